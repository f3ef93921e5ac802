//! Decides what makes a cluster unfit for production. This module is pure: the caller gathers the facts.

use std::collections::BTreeMap;

use flotilla_api::http::{Cluster, Finding, FindingKind, Member, ProcessReport, RaftGroup, Role};
use flotilla_controller::protocol::BackupStatus;
use flotilla_transport::peer::Retention;

/// The fewest voters that have a quorum after one of them fails.
const VOTERS_MIN: usize = 3;
/// A send waits for an fsync on two nodes, and an SSD takes a fraction of this.
const FSYNC_US_MAX: u64 = 10_000;
/// A restore point is too old after this time, which the chart's alert uses too, or after three intervals if that is longer.
const BACKUP_AGE_MS_MAX: u64 = 900_000;
/// Maximum number of names in one finding.
const NAMES_MAX: usize = 8;

/// The report of a process, or why there is none.
pub(super) type Report = Result<ProcessReport, String>;

pub(super) struct Facts {
    pub cluster: Cluster,
    pub nodes: BTreeMap<String, Report>,
    pub controllers: BTreeMap<String, Report>,
    pub backup: Result<BackupStatus, String>,
    /// Whether the cluster was restored from a backup, and that restore is not finished.
    pub is_restoring: bool,
    /// By the number of the Raft group. Groups without a measured rate are missing.
    pub traffic: BTreeMap<u16, Vec<Traffic>>,
}

/// The messages that arrive in one queue, and how long its nodes keep them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub bytes_per_second: f64,
    /// `None` for the default retention of the node.
    pub kept_ms: Option<u64>,
    pub bytes_max: Option<u64>,
}

/// A check of each process's report, which yields one finding for all processes that fail it.
struct ProcessCheck {
    kind: FindingKind,
    includes_controllers: bool,
    /// Returns the start of the message, which the names complete, if the process fails the check.
    fault: fn(&ProcessReport) -> Option<String>,
    risk: &'static str,
    remedy: &'static str,
}

const PROCESS_CHECKS: [ProcessCheck; 10] = [
    ProcessCheck {
        kind: FindingKind::Authentication,
        includes_controllers: true,
        fault: |report| (!report.requires_authentication).then(|| "Authentication is off".into()),
        risk: "Anyone who reaches a port can read messages and delete topics.",
        remedy: "Create users, then set `auth.enabled = true`; in the chart, `secure: true`.",
    },
    ProcessCheck {
        kind: FindingKind::ClientTls,
        includes_controllers: true,
        fault: |report| (!report.requires_client_tls).then(|| "Clients may connect without TLS".into()),
        risk: "Messages and HTTP passwords can be read on the network.",
        remedy: "Move all clients to TLS, then set `tls.mode = \"enforcing\"`.",
    },
    ProcessCheck {
        kind: FindingKind::PeerTls,
        includes_controllers: true,
        fault: |report| (!report.requires_peer_tls).then(|| "Other processes may connect without mutual TLS".into()),
        risk: "Anyone who reaches the peer or controller port is treated as a node.",
        remedy: "Give every process a peer certificate, then set `tls.peers = \"enforcing\"`.",
    },
    ProcessCheck {
        kind: FindingKind::HomeAddress,
        includes_controllers: false,
        fault: |report| {
            report
                .home_address
                .is_empty()
                .then(|| "`home_address` is not set".into())
        },
        risk: "When a node dies, some requests of its clients fail until they refresh their routes, for up to 30 s.",
        remedy: "Set `home_address` to a load balancer in front of the nodes' remoting ports.",
    },
    ProcessCheck {
        kind: FindingKind::Unchecked,
        includes_controllers: true,
        fault: |report| {
            Some(format!(
                "The disk could not be measured ({})",
                report.disk.error.as_ref()?
            ))
        },
        risk: "Its file system, free space and fsync time are not checked.",
        remedy: "Check the disk and the log of the process.",
    },
    ProcessCheck {
        kind: FindingKind::FileSystem,
        includes_controllers: true,
        fault: |report| {
            let name = report.disk.file_system.as_str();
            (!["", "ext4", "xfs"].contains(&name)).then(|| format!("The file system of the data directory is {name}"))
        },
        risk: "Memory and container file systems lose the data, and copy-on-write or network file systems make each send \
               slower.",
        remedy: "Put the data directory on ext4 or XFS, on a disk that outlives the process.",
    },
    ProcessCheck {
        kind: FindingKind::Fsync,
        includes_controllers: false,
        fault: |report| {
            let is_slow = report.disk.fsync_us > FSYNC_US_MAX;
            is_slow.then(|| format!("An fsync takes {} ms", report.disk.fsync_us / 1_000))
        },
        risk: "A durable send waits at least that long.",
        remedy: "Use a local or provisioned SSD that no other program keeps busy.",
    },
    ProcessCheck {
        kind: FindingKind::Flush,
        includes_controllers: false,
        fault: |report| {
            report
                .flushes_async
                .then(|| "Sends are acknowledged before their fsync".into())
        },
        risk: "A power failure of several machines loses acknowledged messages.",
        remedy: "Set `log.flush = \"sync\"`.",
    },
    ProcessCheck {
        kind: FindingKind::Clock,
        includes_controllers: true,
        fault: |report| (!report.clock_agrees).then(|| "The clock is not known to agree with most nodes".into()),
        risk: "Messages do not expire there, and a node gives up its leaderships.",
        remedy: "Synchronize the clocks of all machines with NTP, and start the nodes that are down.",
    },
    ProcessCheck {
        kind: FindingKind::OpenFiles,
        includes_controllers: false,
        fault: |report| {
            let (limit, needed) = (report.open_files_max?, report.open_files_needed);
            (limit < needed).then(|| format!("The open file limit is {limit} instead of {needed}"))
        },
        risk: "The node refuses clients before it reaches `policy.connections_max`.",
        remedy: "Raise the hard limit with `LimitNOFILE` or `ulimit -n`, or lower `policy.connections_max`.",
    },
];

/// Returns all findings. A check that lacks its facts yields a finding too.
pub(super) fn find(facts: &Facts) -> Vec<Finding> {
    let mut all = health(&facts.cluster);
    all.extend(missing_reports(facts));
    all.extend(redundancy(&facts.cluster));
    all.extend(machines(facts));
    all.extend(zones(facts));
    all.extend(uneven_zones(&facts.cluster));
    all.extend(PROCESS_CHECKS.iter().flat_map(|check| check.run(facts)));
    all.extend(backup(facts));
    all.extend(free_space(facts));
    all.extend(retention(facts));
    all.extend(upgrade(&facts.cluster));
    all.extend(facts.is_restoring.then(unfinished_restore));
    all
}

fn finding(kind: FindingKind, message: String, risk: &str, remedy: &str) -> Finding {
    Finding {
        kind,
        message,
        risk: risk.to_owned(),
        remedy: remedy.to_owned(),
    }
}

fn list(names: &[&str]) -> String {
    match names.split_at(names.len().min(NAMES_MAX)) {
        (all, []) => all.join(", "),
        (first, rest) => format!("{} and {} more", first.join(", "), rest.len()),
    }
}

/// Returns each distinct key with the names that have it.
fn by_key<'a, K: Ord>(pairs: impl IntoIterator<Item = (K, &'a str)>) -> BTreeMap<K, Vec<&'a str>> {
    let mut names: BTreeMap<K, Vec<&str>> = BTreeMap::new();
    for (key, name) in pairs {
        names.entry(key).or_default().push(name);
    }
    names
}

fn reported(reports: &BTreeMap<String, Report>) -> impl Iterator<Item = (&str, &ProcessReport)> {
    let reports = reports.iter();
    reports.filter_map(|(name, report)| Some((name.as_str(), report.as_ref().ok()?)))
}

fn voters(group: &RaftGroup) -> impl Iterator<Item = &Member> {
    group.members.iter().filter(|member| member.role != Role::Learner)
}

impl ProcessCheck {
    fn run(&self, facts: &Facts) -> Vec<Finding> {
        let controllers = reported(&facts.controllers).filter(|_| self.includes_controllers);
        let processes = reported(&facts.nodes).chain(controllers);
        let faults = by_key(processes.filter_map(|(name, report)| Some(((self.fault)(report)?, name))));
        let describe = |(fault, names): (String, Vec<&str>)| {
            finding(
                self.kind,
                format!("{fault} on {}.", list(&names)),
                self.risk,
                self.remedy,
            )
        };
        faults.into_iter().map(describe).collect()
    }
}

fn health(cluster: &Cluster) -> Vec<Finding> {
    let problems = cluster.problems.iter().map(|problem| {
        let (risk, remedy) = ("Part of the cluster is unavailable.", "Run `flotilla cluster health`.");
        finding(FindingKind::Unhealthy, format!("{problem}."), risk, remedy)
    });
    let warnings = cluster.warnings.iter().map(|warning| {
        let risk = "The cluster tolerates less than it is meant to.";
        finding(FindingKind::Unhealthy, warning.message.clone(), risk, &warning.remedy)
    });
    problems.chain(warnings).collect()
}

fn missing_reports(facts: &Facts) -> Vec<Finding> {
    let processes = facts.nodes.iter().chain(&facts.controllers);
    let reasons = by_key(processes.filter_map(|(name, report)| Some((report.as_ref().err()?, name.as_str()))));
    let describe = |(reason, names): (&String, Vec<&str>)| {
        finding(
            FindingKind::Unchecked,
            format!("There is no report from {}: {reason}.", list(&names)),
            "Their settings, disks and clocks are not checked.",
            "Start or remove a process that is down, and finish an upgrade.",
        )
    };
    reasons.into_iter().map(describe).collect()
}

fn redundancy(cluster: &Cluster) -> Vec<Finding> {
    let few = cluster.groups.iter().filter(|group| voters(group).count() < VOTERS_MIN);
    let few: Vec<&str> = few.map(|group| group.name.as_str()).collect();
    let replicas = match (cluster.groups.is_empty(), few.is_empty()) {
        (true, _) => Some("There is no Raft group yet.".to_owned()),
        (_, false) => Some(format!("Raft groups have fewer than three replicas: {}.", list(&few))),
        (_, true) => None,
    };
    let replicas = replicas.map(|message| {
        let risk = "One failed node stops their queues, and a lost disk can lose acknowledged messages.";
        let remedy = "Run at least three nodes, and set `policy.replicas = 3` on the controllers.";
        finding(FindingKind::Replicas, message, risk, remedy)
    });
    let count = cluster.controllers.iter().filter(|controller| controller.voter).count();
    let controllers = (count < VOTERS_MIN).then(|| {
        finding(
            FindingKind::Controllers,
            format!("The number of voting controllers is {count}."),
            "While one is down, topics cannot be created and queues cannot move.",
            "Run three controllers.",
        )
    });
    replicas.into_iter().chain(controllers).collect()
}

/// Returns each site whose loss leaves a Raft group or the controllers without a quorum, and what it stops. The functions
/// return the site of a node and of a controller, if it is known. Too few voters are left to [`redundancy`].
fn critical_sites<'a>(
    cluster: &'a Cluster,
    of_node: impl Fn(&str) -> Option<&'a str>,
    of_controller: impl Fn(&str) -> Option<&'a str>,
) -> BTreeMap<&'a str, Vec<&'a str>> {
    let sites_of = |group| voters(group).map(|member| of_node(&member.node)).collect();
    let groups = cluster
        .groups
        .iter()
        .map(|group| (group.name.as_str(), sites_of(group)));
    let controllers = cluster.controllers.iter().filter(|controller| controller.voter);
    let controllers: Vec<Option<&str>> = controllers.map(|controller| of_controller(&controller.node)).collect();
    let mut critical = Vec::new();
    for (name, sites) in groups.chain([("the controllers", controllers)]) {
        for (site, voters) in by_key(sites.iter().flatten().map(|site| (*site, name))) {
            if sites.len() >= VOTERS_MIN && 2 * voters.len() >= sites.len() {
                critical.push((site, name));
            }
        }
    }
    by_key(critical)
}

fn machine<'a>(reports: &'a BTreeMap<String, Report>, name: &str) -> Option<&'a str> {
    Some(&reports.get(name)?.as_ref().ok()?.machine)
}

fn machines(facts: &Facts) -> Vec<Finding> {
    let critical = critical_sites(
        &facts.cluster,
        |node| machine(&facts.nodes, node),
        |controller| machine(&facts.controllers, controller),
    );
    let describe = |(machine, stopped): (&str, Vec<&str>)| {
        finding(
            FindingKind::Machines,
            format!("No quorum remains without machine {machine}: {}.", list(&stopped)),
            "One failed machine stops them, and can lose acknowledged messages.",
            "Give each node a machine of its own, and likewise each controller. If machines share a host name, set `machine`.",
        )
    };
    critical.into_iter().map(describe).collect()
}

/// Finds the zones that hold a replica of every Raft group on fewer nodes than another zone has. Placement cannot avoid
/// that: two replicas in a larger zone would let its outage stop the group.
fn uneven_zones(cluster: &Cluster) -> Vec<Finding> {
    let staying = cluster.nodes.iter().filter(|node| !node.evacuating && !node.evacuated);
    let zoned = staying.filter(|node| !node.zone.is_empty());
    let zones = by_key(zoned.map(|node| (node.zone.as_str(), node.node.as_str())));
    let most = zones.values().map(Vec::len).max().unwrap_or(0);
    let has_one_replica_of_each = |nodes: &[&str]| {
        let replicas = |group| {
            voters(group)
                .filter(|member| nodes.contains(&member.node.as_str()))
                .count()
        };
        !cluster.groups.is_empty() && cluster.groups.iter().all(|group| replicas(group) == 1)
    };
    if !zones.values().all(|nodes| has_one_replica_of_each(nodes)) {
        return Vec::new();
    }
    let describe = |(zone, nodes): (&&str, &Vec<&str>)| {
        let names = list(nodes);
        finding(
            FindingKind::UnevenZones,
            format!(
                "Zone {zone} keeps a copy of all data on {names}, while another zone spreads its copy over {most} nodes."
            ),
            "The smallest zone limits the storage and the send rate of the cluster.",
            "Give every zone the same number of nodes, for example 3, 6 or 9 nodes in three zones.",
        )
    };
    let smaller = zones.iter().filter(|(_, nodes)| nodes.len() < most);
    smaller.map(describe).collect()
}

fn zones(facts: &Facts) -> Vec<Finding> {
    const REMEDY: &str = "Spread the nodes and the controllers over three zones, and set `zone` on each node.";
    let nodes = &facts.cluster.nodes;
    let zoned = || nodes.iter().filter(|node| !node.zone.is_empty());
    let of_node = |name: &str| Some(zoned().find(|node| node.node == name)?.zone.as_str());
    // A controller has no zone of its own, so it is known only from a node on the same machine.
    let of_controller = |name: &str| {
        let own = machine(&facts.controllers, name)?;
        let neighbour = zoned().find(|node| machine(&facts.nodes, &node.node) == Some(own))?;
        Some(neighbour.zone.as_str())
    };
    let unzoned = nodes.iter().filter(|node| node.zone.is_empty());
    let unzoned: Vec<&str> = unzoned.map(|node| node.node.as_str()).collect();
    let unknown = (!unzoned.is_empty()).then(|| {
        let risk = "The replicas of a Raft group may be placed so that they fail together.";
        finding(
            FindingKind::Zones,
            format!("No zone is set on {}.", list(&unzoned)),
            risk,
            REMEDY,
        )
    });
    let critical = critical_sites(&facts.cluster, of_node, of_controller).into_iter();
    let critical = critical.map(|(zone, stopped)| {
        let message = format!("No quorum remains without zone {zone}: {}.", list(&stopped));
        finding(
            FindingKind::Zones,
            message,
            "An outage of that zone stops them.",
            REMEDY,
        )
    });
    unknown.into_iter().chain(critical).collect()
}

fn backup(facts: &Facts) -> Option<Finding> {
    const DIAGNOSE: &str = "Run `flotilla backup create`, which gives the reason if it fails.";
    let intervals = reported(&facts.controllers).map(|(_, report)| report.backup_interval_ms);
    let age_max = BACKUP_AGE_MS_MAX.max(intervals.max().unwrap_or(0).saturating_mul(3));
    let (message, remedy) = match &facts.backup {
        Err(reason) => {
            let message = format!("The state of the backup is unknown: {reason}.");
            let (risk, remedy) = ("The backup may be old.", "Start the controllers that are down.");
            return Some(finding(FindingKind::Unchecked, message, risk, remedy));
        }
        Ok(status) if !status.enabled => (
            "The cluster is not backed up.".to_owned(),
            "Set `storage.url` on all processes, and `backup.enabled = true` on the controllers.",
        ),
        Ok(status) => match status.age_ms {
            None => ("No restore point is known.".to_owned(), DIAGNOSE),
            Some(ms) if ms > age_max => (
                format!("The last restore point is {} minutes old.", ms / 60_000),
                DIAGNOSE,
            ),
            Some(_) => return None,
        },
    };
    let risk = "Replicas do not bring back a deleted topic or a lost cluster.";
    Some(finding(FindingKind::Backup, message, risk, remedy))
}

fn retention(facts: &Facts) -> Option<Finding> {
    let settings = reported(&facts.nodes).map(|(name, report)| ((report.retention_ms, report.retention_bytes), name));
    let describe = |((ms, bytes), nodes): ((u64, u64), Vec<&str>)| {
        let limit = if bytes == 0 {
            String::new()
        } else {
            format!(" and {bytes} bytes")
        };
        format!("{} hours{limit} on {}", ms / 3_600_000, list(&nodes))
    };
    let distinct: Vec<String> = by_key(settings).into_iter().map(describe).collect();
    (distinct.len() > 1).then(|| {
        finding(
            FindingKind::Retention,
            format!("The retention is {}.", distinct.join(", but ")),
            "The largest values apply, so disks can fill. A node that restarts while those nodes are down deletes sooner.",
            "Give all nodes the same `policy.retention_hours` and `policy.retention_bytes`.",
        )
    })
}

/// Returns the bytes that a node keeps of a Raft group once this traffic has lasted for the whole retention time.
fn retained_bytes(traffic: &[Traffic], retention: Retention) -> u64 {
    let of_queue = |queue: &Traffic| {
        let seconds = queue.kept_ms.unwrap_or(retention.ms) as f64 / 1e3;
        ((queue.bytes_per_second * seconds) as u64).min(queue.bytes_max.unwrap_or(u64::MAX))
    };
    let bytes = traffic.iter().map(of_queue).fold(0, u64::saturating_add);
    match retention.bytes {
        0 => bytes,
        limit => bytes.min(limit),
    }
}

fn retention_of(report: &ProcessReport) -> Retention {
    Retention {
        ms: report.retention_ms,
        bytes: report.retention_bytes,
    }
}

fn free_space(facts: &Facts) -> Vec<Finding> {
    let groups = &facts.cluster.groups;
    let retentions = reported(&facts.nodes).map(|(_, report)| retention_of(report));
    let longest = retentions.reduce(Retention::union);
    let mut all = Vec::new();
    for (name, report) in reported(&facts.nodes).filter(|(_, report)| report.disk.error.is_none()) {
        let retention = longest.unwrap_or_else(|| retention_of(report));
        let (mut needed, mut capacity) = (0_u64, report.disk.usable_bytes + report.disk.archive_bytes);
        let is_here = |group: &&RaftGroup| group.members.iter().any(|member| member.node == name);
        for group in groups.iter().filter(is_here) {
            let traffic = facts.traffic.get(&group.number).map_or(&[][..], Vec::as_slice);
            needed = needed.saturating_add(retained_bytes(traffic, retention));
            capacity += group.commitlog.bytes;
        }
        if needed > capacity {
            let [needed, capacity] = [needed, capacity].map(|bytes| bytes as f64 / f64::from(1 << 30));
            all.push(finding(
                FindingKind::FreeSpace,
                format!(
                    "At the current rate, {name} must retain {needed:.1} GiB, and its disk takes {capacity:.1} GiB."
                ),
                "Once the disk is full, sends are rejected or messages are deleted before they expire.",
                "Enlarge the disk, shorten retention, or add nodes.",
            ));
        }
    }
    let unmeasured = groups.iter().filter(|group| !facts.traffic.contains_key(&group.number));
    let unmeasured: Vec<&str> = unmeasured.map(|group| group.name.as_str()).collect();
    if !unmeasured.is_empty() {
        all.push(finding(
            FindingKind::Unchecked,
            format!("The incoming rate of {} is not measured yet.", list(&unmeasured)),
            "The disks may be too small for the retention time.",
            "Check again in a few seconds, once each has a leader.",
        ));
    }
    all
}

fn upgrade(cluster: &Cluster) -> Option<Finding> {
    let level = cluster.upgrade.as_ref()?.next_level;
    Some(finding(
        FindingKind::Upgrade,
        format!("The upgrade to feature level {level} is not finished."),
        "The features and repairs of that level are off, and the next release cannot be installed.",
        "Follow `flotilla upgrade status`, then run `flotilla upgrade finish`.",
    ))
}

fn unfinished_restore() -> Finding {
    finding(
        FindingKind::Restore,
        "The restore of this cluster is not finished.".to_owned(),
        "No message expires, so the disks fill.",
        "Check the data, then run `flotilla restore finish`.",
    )
}
