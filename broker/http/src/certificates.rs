//! Turns the certificates that processes report as ending into the cluster's warnings and problems.

use flotilla_api::http::{Warning, WarningKind};
use flotilla_cluster_view::Broker;
use flotilla_controller::protocol::EndingCertificate;

use super::upgrade::PolledController;

/// Returns the ending certificates of the running processes, each with the name of its process.
pub fn ending(broker: &Broker, controllers: &[PolledController]) -> Vec<(String, EndingCertificate)> {
    let statuses = controllers.iter().filter_map(|(_, _, status)| status.as_ref());
    let of_controllers = statuses.map(|status| (status.name.clone(), status.ending_certificates.clone()));
    let live = broker.peers.nodes().into_iter().filter(|node| node.live);
    let of_nodes = live.filter_map(|node| Some((node.name, node.info?.ending_certificates)));
    let processes = of_controllers.chain(of_nodes);
    let all = processes.flat_map(|(name, ending)| ending.into_iter().map(move |one| (name.clone(), one)));
    all.collect()
}

pub fn warning((process, ending): (String, EndingCertificate)) -> Warning {
    Warning {
        kind: WarningKind::CertificateEnds,
        message: format!("On {process}, {}.", ending.description),
        subject: process,
        remedy: "Replace it in its file, which needs no restart.".to_owned(),
    }
}

/// Names the processes that work only as long as their connections stay open, so that none of the cluster may be stopped.
pub fn problem(ending: &[(String, EndingCertificate)]) -> Option<String> {
    let blocked = ending.iter().filter(|(_, ending)| ending.blocks_start);
    let names = blocked.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "expired peer certificates: {names} can neither reconnect nor start again; replace the certificates before you \
             stop any process"
        )
    })
}
