//! Bootstraps the cluster, or joins it, when a controller first starts.
//!
//! The controller with the lowest name bootstraps the cluster once every configured controller has reported that it is
//! empty and has the same cluster name. It generates the cluster id, durably writes the *bootstrap record* (each
//! controller's replica id and volume), and only then initializes the Raft group. The others fetch the record from any
//! controller that has it. With `restore` settings, the cluster starts from existing metadata (`seed.rs`). Unless they
//! ask for a rebuild, it is not bootstrapped while nodes of an existing cluster call (`objections.rs`).
//!
//! A controller that is added later finds the record at one of its `peers`, and joins like one whose disk was wiped. So
//! does a removed controller, which the leader refuses until an operator admits it again.
//!
//! Invariants: a volume participates only if the bootstrap record names it, or under a new replica id assigned by the
//! leader. A controller whose disk was wiped may have forgotten votes or acknowledgements, so it never returns under
//! its old id. The cluster is not bootstrapped while any controller is unreachable. After a crash, a volume without the
//! record starts over, and a volume with it continues.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use flotilla_cluster_view::quorums::REBUILD_ADVICE;
use flotilla_config::{ControllerPeer, ControllerSettings};
use flotilla_controller::features::{self, BinaryVersion, WrongLevel};
use flotilla_controller::protocol::{BootstrapMember, BootstrapRecord, Request, Response, Status};
use flotilla_controller::state::Reply;
use flotilla_process::health::ProcessHealth;
use flotilla_process::volume::{OpenedReplica, Volume, VolumeError, new_id};
use flotilla_transport::peer::controllers::ControllerClient;
use tracing::info;

use super::address_book::AddressBook;
use super::objections::Objections;
use super::seed_error::SeedError;
use super::{GROUP_CREATION, GROUP_NAME, seed};

/// Interval between rounds of status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long after its start a controller listens for the nodes of an existing cluster before it bootstraps. A node that
/// has no controller calls one every 200 ms.
const LISTEN_TIME: Duration = Duration::from_millis(400);
/// Backoff while the seed is not available, or this controller is removed.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Timeout of a round of status requests.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a join request, including the search for the leader.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a controller cannot join the cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// Another controller is configured for another cluster.
    #[error(
        "controller {node} belongs to cluster {theirs}, but this controller is configured for {ours}; check `cluster` and `peers`"
    )]
    OtherCluster {
        /// The other controller.
        node: String,
        /// The other controller's cluster name.
        theirs: String,
        /// This controller's cluster name.
        ours: String,
    },
    /// This binary does not support the cluster's feature level.
    #[error(transparent)]
    Level(#[from] WrongLevel),
    /// The volume cannot be written, or belongs to another cluster.
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// The metadata to start from cannot be used or stored.
    #[error(transparent)]
    Seed(#[from] anyhow::Error),
}

/// This controller's identity and role in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerMembership {
    /// The Raft id of this controller.
    pub replica: u64,
    /// The cluster's bootstrap record.
    pub bootstrap: BootstrapRecord,
    /// Whether this controller initializes the Raft group.
    pub bootstraps: bool,
}

/// The action that follows from one round of status responses.
#[derive(Debug, PartialEq, Eq)]
enum BootstrapDecision {
    /// The bootstrap record names this volume.
    Participate(BootstrapRecord),
    /// This controller bootstraps the cluster with these members.
    Bootstrap(BTreeMap<String, BootstrapMember>),
    /// The cluster exists and does not know this volume: request a new replica id from the leader.
    Join,
    /// Retry. Lists the controllers that did not respond, or the controller that has to bootstrap.
    Wait(Vec<String>),
    /// The named controller belongs to another cluster.
    OtherCluster(String, String),
}

/// What a controller needs to bootstrap or join the cluster.
pub struct BootstrapContext<'a> {
    pub settings: &'a ControllerSettings,
    pub members: &'a [ControllerPeer],
    pub book: &'a AddressBook,
    pub others: &'a ControllerClient,
    pub objections: &'a Objections,
    /// Receives the reason why the controller is still waiting.
    pub startup: &'a ProcessHealth,
    /// Whether the nodes run in this process. They start together with it, so there are no calls to listen for.
    pub is_embedded: bool,
}

/// Bootstraps or joins the cluster. Returns once this volume's membership is durable.
pub async fn bootstrap_or_join(
    volume: &mut Volume,
    context: &BootstrapContext<'_>,
) -> Result<ControllerMembership, BootstrapError> {
    let (settings, members) = (context.settings, context.members);
    volume.check_cluster(&settings.cluster)?;
    if let Some(known) = stored_membership(volume, settings, members) {
        if known.bootstrap.cluster != settings.cluster {
            return Err(BootstrapError::OtherCluster {
                node: format!("with data directory {}", volume.directory().display()),
                theirs: known.bootstrap.cluster,
                ours: settings.cluster.clone(),
            });
        }
        if context.book.is_removed(known.replica) {
            return Ok(rejoin(volume.id(), &known.bootstrap.id, context).await);
        }
        return Ok(known);
    }
    seed::discard_staged(&settings.data).context("failed to remove an unused seed")?;
    // Its `peers` may name only itself, and it would then bootstrap a second cluster.
    let is_configured = |name: &String| members.iter().any(|member| member.name == *name);
    let has_grown = settings.restore.nodes.is_empty() && !context.book.addresses().keys().all(is_configured);
    if let Some(label) = volume.cluster().filter(|_| has_grown).cloned() {
        let membership = rejoin(volume.id(), &label.id, context).await;
        volume.set_bootstrap(membership.bootstrap.clone())?;
        return Ok(membership);
    }
    let started = Instant::now();
    loop {
        let responses = fetch_statuses(settings, members, context.others).await;
        for status in responses.iter().filter_map(|(_, response)| response.as_ref()) {
            features::check(status.feature_level, &status.feature_version)?;
            if let Some(bootstrap) = &status.founding {
                features::check(bootstrap.feature_level, &status.program.version)?;
            }
        }
        // A rebuild expects the nodes that call. A restore does not: its settings may be left over from an earlier one.
        let objection = current_objection(context, &responses).filter(|_| settings.restore.nodes.is_empty());
        let is_listening = started.elapsed() < LISTEN_TIME && !context.is_embedded;
        let mut pause = POLL_INTERVAL;
        let outcome = match (decide(settings, volume.id(), members, &responses), objection) {
            (BootstrapDecision::Participate(bootstrap), _) => {
                info!(members = ?bootstrap.members.keys().collect::<Vec<_>>(), "joining cluster as an initial member");
                Ok(initial_membership(bootstrap, context))
            }
            (BootstrapDecision::Join, _) => join(volume.id(), context).await,
            (BootstrapDecision::OtherCluster(node, theirs), _) => {
                let ours = settings.cluster.clone();
                return Err(BootstrapError::OtherCluster { node, theirs, ours });
            }
            (BootstrapDecision::Wait(missing), objection) if responses.iter().any(|(_, status)| status.is_none()) => {
                // The missing controllers may have the metadata, so it is too early to advise a rebuild.
                let advice = match objection {
                    Some(_) => "; nodes of an existing cluster are calling, so start the controllers with their data",
                    None => "",
                };
                let missing = missing.join(", ");
                Err(format!("waiting for cluster bootstrap, which needs {missing}{advice}"))
            }
            (_, Some(objection)) => Err(objection),
            (BootstrapDecision::Wait(missing), None) => {
                Err(format!("waiting for cluster bootstrap by {}", missing.join(", ")))
            }
            (BootstrapDecision::Bootstrap(_), None) if is_listening => {
                Err("listening for the nodes of an existing cluster".to_owned())
            }
            (BootstrapDecision::Bootstrap(members), None) => {
                pause = RETRY_BACKOFF;
                match new_record(members, common_level(&responses), context).await {
                    Ok(bootstrap) => {
                        info!(cluster = bootstrap.cluster, id = bootstrap.id, "bootstrapping cluster");
                        Ok(initial_membership(bootstrap, context))
                    }
                    Err(SeedError::Wait(reason)) => Err(reason),
                    Err(SeedError::Fatal(error)) => return Err(error.into()),
                }
            }
        };
        match outcome {
            Ok(membership) => {
                volume.set_bootstrap(membership.bootstrap.clone())?;
                context.startup.set_not_ready(None);
                return Ok(membership);
            }
            Err(reason) => report_waiting(context, reason),
        }
        tokio::time::sleep(pause).await;
    }
}

/// Waits until the leader gives this controller a new replica id, because it was removed or has given up a corrupt replica.
async fn rejoin(volume: &str, cluster_id: &str, context: &BootstrapContext<'_>) -> ControllerMembership {
    loop {
        // Its addresses may lead to another cluster by now.
        let joined = match context.book.poll(cluster_id).await.is_empty() {
            true => Err("this controller is not a member, and no other controller of its cluster responds; start them, or stop it".to_owned()),
            false => join(volume, context).await,
        };
        match joined {
            Ok(membership) => {
                context.startup.set_not_ready(None);
                return membership;
            }
            Err(reason) => report_waiting(context, reason),
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

fn report_waiting(context: &BootstrapContext<'_>, reason: String) {
    if context.startup.set_not_ready(Some(reason.clone())).as_ref() != Some(&reason) {
        info!("{reason}");
    }
}

/// Returns an objection that this controller or another has received.
fn current_objection(context: &BootstrapContext<'_>, responses: &[(String, Option<Status>)]) -> Option<String> {
    let mut others = responses
        .iter()
        .filter_map(|(_, status)| status.as_ref()?.blocked.clone());
    context.objections.current().or_else(|| others.next())
}

fn initial_membership(bootstrap: BootstrapRecord, context: &BootstrapContext<'_>) -> ControllerMembership {
    let name = &context.settings.node;
    ControllerMembership {
        replica: bootstrap.members.get(name).map_or(0, |member| member.replica),
        bootstraps: *name == bootstrap_controller(context.members),
        bootstrap,
    }
}

/// Returns the bootstrap record of a new cluster, or of the one that the configured seed describes. `feature_level` is
/// the highest that all controllers support.
async fn new_record(
    members: BTreeMap<String, BootstrapMember>,
    feature_level: u32,
    context: &BootstrapContext<'_>,
) -> Result<BootstrapRecord, SeedError> {
    let settings = context.settings;
    features::check(feature_level, "").map_err(|error| SeedError::Fatal(error.into()))?;
    let record = BootstrapRecord {
        cluster: settings.cluster.clone(),
        id: new_id(),
        members,
        feature_level,
    };
    let Some(seed) = seed::find(settings, context.others.tls()).await? else {
        return Ok(record);
    };
    let (level, version) = (seed.cluster.feature_level, &seed.cluster.feature_version);
    if level > feature_level {
        return Err(SeedError::Wait(format!(
            "the metadata has feature level {level}, which some controller does not support; run version {version} or newer"
        )));
    }
    let staged = seed::stage(settings, seed, record).await;
    staged.context("failed to store the metadata").map_err(SeedError::Fatal)
}

/// Asks the leader for a new replica id. An error is the reason to wait.
async fn join(volume: &str, context: &BootstrapContext<'_>) -> Result<ControllerMembership, String> {
    let request = Request::Join {
        name: context.settings.node.clone(),
        address: own_member(context.settings, context.members).address,
        volume: volume.to_owned(),
    };
    let deadline = Instant::now() + JOIN_TIMEOUT;
    match context.others.send_to_leader(&request, deadline).await {
        Ok(Response::Joined {
            replica,
            founding: bootstrap,
        }) => {
            info!(
                replica,
                cluster = bootstrap.cluster,
                "joining cluster with a new replica id"
            );
            Ok(ControllerMembership {
                replica,
                bootstrap,
                bootstraps: false,
            })
        }
        Ok(Response::Reply(Reply::Refused(refusal))) => Err(refusal.to_string()),
        Ok(other) => Err(format!("failed to join cluster: unexpected response {other:?}")),
        Err(error) => Err(format!(
            "waiting for the controller leader to admit this controller ({error}); if most controllers have lost their \
             data, that is a quorum lost for good: {REBUILD_ADVICE}"
        )),
    }
}

/// Returns the membership stored on the volume. Returns `None` if the volume joined but never opened its replica and is
/// not an initial member; it then has to join again.
fn stored_membership(
    volume: &Volume,
    settings: &ControllerSettings,
    members: &[ControllerPeer],
) -> Option<ControllerMembership> {
    let bootstrap = volume.bootstrap()?.clone();
    let named = bootstrap
        .members
        .get(&settings.node)
        .filter(|member| member.volume == volume.id())
        .map(|member| member.replica);
    let opened = volume
        .opened(GROUP_NAME)
        .filter(|OpenedReplica { creation, .. }| *creation == GROUP_CREATION)
        .map(|opened| opened.replica);
    let replica = opened.or(named)?;
    Some(ControllerMembership {
        replica,
        bootstraps: named == Some(replica) && settings.node == bootstrap_controller(members),
        bootstrap,
    })
}

/// Returns the controller that bootstraps the cluster: the one with the lowest name.
fn bootstrap_controller(members: &[ControllerPeer]) -> String {
    let names = members.iter().map(|member| member.name.clone());
    names.min().unwrap_or_default()
}

fn own_member(settings: &ControllerSettings, members: &[ControllerPeer]) -> ControllerPeer {
    let own = members.iter().find(|member| member.name == settings.node);
    own.cloned().unwrap_or_else(|| ControllerPeer {
        name: settings.node.clone(),
        address: String::new(),
    })
}

/// Fetches the status of all other controllers; `None` for each that does not respond.
async fn fetch_statuses(
    settings: &ControllerSettings,
    members: &[ControllerPeer],
    controllers: &ControllerClient,
) -> Vec<(String, Option<Status>)> {
    let deadline = Instant::now() + STATUS_TIMEOUT;
    let others = members.iter().filter(|member| member.name != settings.node);
    let requests = others.map(|member| async move {
        let response = controllers.status(&member.address, deadline).await;
        (member.name.clone(), response)
    });
    futures_util::future::join_all(requests).await
}

/// Returns the highest feature level supported by this controller and all that responded.
fn common_level(responses: &[(String, Option<Status>)]) -> u32 {
    let others = responses.iter().filter_map(|(_, response)| response.as_ref());
    let newest = others.map(|status| status.program.newest);
    newest.chain([BinaryVersion::own().newest]).min().unwrap_or_default()
}

fn decide(
    settings: &ControllerSettings,
    volume: &str,
    members: &[ControllerPeer],
    responses: &[(String, Option<Status>)],
) -> BootstrapDecision {
    let statuses = || {
        responses
            .iter()
            .filter_map(|(name, response)| Some((name, response.as_ref()?)))
    };
    if let Some((name, other)) = statuses().find(|(_, status)| status.cluster != settings.cluster) {
        return BootstrapDecision::OtherCluster(name.clone(), other.cluster.clone());
    }
    if let Some(bootstrap) = statuses().find_map(|(_, status)| status.founding.clone()) {
        return match bootstrap.members.get(&settings.node) {
            Some(member) if member.volume == volume => BootstrapDecision::Participate(bootstrap),
            _ => BootstrapDecision::Join,
        };
    }
    let bootstrapper = bootstrap_controller(members);
    if settings.node != bootstrapper {
        return BootstrapDecision::Wait(vec![bootstrapper]);
    }
    let missing: Vec<String> = responses
        .iter()
        .filter(|(_, response)| response.is_none())
        .map(|(name, _)| name.clone())
        .collect();
    if !missing.is_empty() {
        return BootstrapDecision::Wait(missing);
    }
    let volumes: BTreeMap<&str, &str> = statuses()
        .map(|(name, status)| (name.as_str(), status.volume.as_str()))
        .chain([(settings.node.as_str(), volume)])
        .collect();
    let initial_members = members.iter().zip(1..).map(|(member, replica)| {
        let initial = BootstrapMember {
            replica,
            volume: volumes
                .get(member.name.as_str())
                .copied()
                .unwrap_or_default()
                .to_owned(),
            address: member.address.clone(),
        };
        (member.name.clone(), initial)
    });
    BootstrapDecision::Bootstrap(initial_members.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members() -> Vec<ControllerPeer> {
        let member = |name: &str| ControllerPeer {
            name: name.to_owned(),
            address: format!("{name}:9878"),
        };
        vec![member("c1"), member("c2"), member("c3")]
    }

    fn settings(node: &str) -> ControllerSettings {
        ControllerSettings {
            node: node.to_owned(),
            ..ControllerSettings::default()
        }
    }

    fn answer(name: &str, bootstrap: Option<BootstrapRecord>) -> (String, Option<Status>) {
        let status = Status {
            name: name.to_owned(),
            cluster: "flotilla".to_owned(),
            volume: format!("v-{name}"),
            founding: bootstrap,
            ..Status::default()
        };
        (name.to_owned(), Some(status))
    }

    fn bootstrap() -> BootstrapRecord {
        let members = [("c1", 1), ("c2", 2), ("c3", 3)].map(|(name, replica)| {
            let initial = BootstrapMember {
                replica,
                volume: format!("v-{name}"),
                address: format!("{name}:9878"),
            };
            (name.to_owned(), initial)
        });
        BootstrapRecord {
            cluster: "flotilla".to_owned(),
            id: "0".repeat(32),
            members: members.into(),
            feature_level: features::NEWEST,
        }
    }

    #[test]
    fn initial_feature_level_is_the_lowest_among_members() {
        let mut responses = [answer("c2", None), answer("c3", None)];
        for (_, status) in &mut responses {
            status.as_mut().unwrap().program = BinaryVersion::own();
        }
        assert_eq!(common_level(&responses), features::NEWEST);
        responses[1].1.as_mut().unwrap().program = BinaryVersion::default();
        assert_eq!(common_level(&responses), 1);
    }

    #[test]
    fn bootstrap_waits_for_every_controller() {
        let responses = [answer("c2", None), ("c3".to_owned(), None)];
        let verdict = decide(&settings("c1"), "v-c1", &members(), &responses);
        assert_eq!(verdict, BootstrapDecision::Wait(vec!["c3".to_owned()]));
        let responses = [answer("c2", None), answer("c3", None)];
        let verdict = decide(&settings("c1"), "v-c1", &members(), &responses);
        assert_eq!(verdict, BootstrapDecision::Bootstrap(bootstrap().members));
    }

    #[test]
    fn only_the_first_controller_bootstraps() {
        let responses = [answer("c1", None), answer("c3", None)];
        let verdict = decide(&settings("c2"), "v-c2", &members(), &responses);
        assert_eq!(verdict, BootstrapDecision::Wait(vec!["c1".to_owned()]));
    }

    #[test]
    fn an_initial_member_fetches_the_bootstrap_record_and_a_wiped_one_joins() {
        let responses = [("c1".to_owned(), None), answer("c3", Some(bootstrap()))];
        let verdict = decide(&settings("c2"), "v-c2", &members(), &responses);
        assert_eq!(verdict, BootstrapDecision::Participate(bootstrap()));
        let responses = [answer("c2", Some(bootstrap())), ("c3".to_owned(), None)];
        assert_eq!(
            decide(&settings("c1"), "another", &members(), &responses),
            BootstrapDecision::Join
        );
    }

    #[test]
    fn controller_of_another_cluster_blocks_bootstrap() {
        let mut stranger = answer("c2", None);
        if let Some(status) = &mut stranger.1 {
            status.cluster = "other".to_owned();
        }
        let verdict = decide(&settings("c1"), "v-c1", &members(), &[stranger]);
        assert_eq!(
            verdict,
            BootstrapDecision::OtherCluster("c2".to_owned(), "other".to_owned())
        );
    }
}
