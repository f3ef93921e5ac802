//! Keeps the addresses and status that this node advertises to its peers up to date.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_transport::peer::{NodeInfo, Peers};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{BoundPorts, address};

/// Interval at which the node's own addresses are resolved again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct NodeAdvertiser {
    /// The peer table that publishes the information.
    pub peers: Arc<Peers>,
    /// Host name or address of this node.
    pub host: String,
    /// Host and port advertised to remoting clients.
    pub clients: (String, u16),
    /// Host and port advertised to gRPC clients, and whether the host is passed on unresolved. `None` if gRPC is not
    /// served.
    pub grpc: Option<(String, u16, bool)>,
    /// Stable `host:port` at which some node always accepts clients; empty if there is none.
    pub home: String,
    /// The ports that this node has bound.
    pub ports: BoundPorts,
    /// The advertised information.
    pub info: NodeInfo,
    pub leaving: watch::Receiver<bool>,
    pub withdrawn: watch::Receiver<Option<Instant>>,
}

impl NodeAdvertiser {
    /// Resolves this node's addresses and publishes them. An address that fails to resolve keeps its previous value.
    pub async fn refresh(&mut self) {
        let (host, port) = &self.clients;
        if let Some(remoting) = address::resolve(host, *port).await {
            self.info.remoting = Some(remoting);
        }
        match &self.grpc {
            None => {}
            Some((host, port, true)) if host.contains(':') => self.info.grpc = Some(format!("[{host}]:{port}")),
            Some((host, port, true)) => self.info.grpc = Some(format!("{host}:{port}")),
            Some((host, port, false)) => {
                if let Some(grpc) = address::resolve(host, *port).await {
                    self.info.grpc = Some(grpc.to_string());
                }
            }
        }
        if let Some(own) = address::resolve(&self.host, self.ports.http).await {
            self.info.http = Some(own);
            self.info.name_server = Some(SocketAddr::new(own.ip(), self.ports.name_server));
        }
        if let Some((host, port)) = self.home.rsplit_once(':')
            && let Ok(port) = port.parse()
            && let Some(home) = address::resolve(host, port).await
        {
            self.info.home = Some(home);
        }
        self.peers.set_local(self.info.clone());
    }
}

impl Task<Broker> for NodeAdvertiser {
    const SCHEDULE: Schedule = Schedule::every(REFRESH_INTERVAL, "advertiser").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        self.info.failing_tasks = broker.metrics.tasks.failing();
        self.info.ending_certificates = broker.metrics.ending_certificates();
        self.info.withdrawn = self.withdrawn.borrow_and_update().is_some();
        self.info.leaving = *self.leaving.borrow_and_update();
        self.refresh().await;
        Ok(Next::Interval)
    }

    async fn wake(&mut self, _: &Broker) {
        tokio::select! {
            Ok(()) = self.leaving.changed() => {}
            Ok(()) = self.withdrawn.changed() => {}
            else => std::future::pending().await,
        }
    }
}
