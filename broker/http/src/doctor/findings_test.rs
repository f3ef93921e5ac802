use flotilla_api::http::{
    Cluster, Controller, DiskReport, FindingKind, Member, Node, ProcessReport, RaftGroup, Role, Upgrade, Warning,
};
use flotilla_controller::protocol::BackupStatus;

use super::findings::{Facts, Traffic, find};

const HOUR_MS: u64 = 3_600_000;

/// Three nodes and three controllers on three machines in three zones. Each disk takes 100 GB, and retains 36 GB.
fn fit() -> Facts {
    let report = |number: usize| ProcessReport {
        machine: format!("m{number}"),
        requires_authentication: true,
        requires_client_tls: true,
        requires_peer_tls: true,
        home_address: "mq:10911".to_owned(),
        retention_ms: 10 * HOUR_MS,
        backup_interval_ms: 60_000,
        clock_agrees: true,
        open_files_max: Some(18_432),
        open_files_needed: 18_432,
        disk: DiskReport {
            file_system: "xfs".to_owned(),
            fsync_us: 10_000,
            usable_bytes: 100_000_000_000,
            ..DiskReport::default()
        },
        ..ProcessReport::default()
    };
    let reports = |prefix| (1..=3).map(|n| (format!("{prefix}{n}"), Ok(report(n)))).collect();
    let node = |n| Node {
        node: format!("n{n}"),
        zone: format!("z{n}"),
        ..Node::default()
    };
    let controller = |n| Controller {
        node: format!("c{n}"),
        voter: true,
        ..Controller::default()
    };
    let member = |n| Member {
        node: format!("n{n}"),
        ..Member::default()
    };
    let group = RaftGroup {
        name: "g1".to_owned(),
        number: 1,
        members: (1..=3).map(member).collect(),
        ..RaftGroup::default()
    };
    let traffic = Traffic {
        bytes_per_second: 1e6,
        ..Traffic::default()
    };
    Facts {
        cluster: Cluster {
            nodes: (1..=3).map(node).collect(),
            controllers: (1..=3).map(controller).collect(),
            groups: vec![group],
            ..Cluster::default()
        },
        nodes: reports("n"),
        controllers: reports("c"),
        backup: Ok(BackupStatus {
            enabled: true,
            age_ms: Some(900_000),
            ..BackupStatus::default()
        }),
        is_restoring: false,
        traffic: [(1, vec![traffic])].into(),
    }
}

fn process<'a>(facts: &'a mut Facts, name: &str) -> &'a mut ProcessReport {
    let report = facts.nodes.get_mut(name).or(facts.controllers.get_mut(name));
    report.unwrap().as_mut().unwrap()
}

fn queue(facts: &mut Facts) -> &mut Traffic {
    &mut facts.traffic.get_mut(&1).unwrap()[0]
}

fn backup(facts: &mut Facts) -> &mut BackupStatus {
    facts.backup.as_mut().unwrap()
}

type Change = fn(&mut Facts);

#[test]
fn each_fault_causes_its_finding_and_no_other() {
    use FindingKind::*;
    assert_eq!(find(&fit()), []);
    let cases: &[(FindingKind, &str, Change)] = &[
        (Unhealthy, "quorum lost", |facts| {
            facts.cluster.problems.push("quorum lost".into())
        }),
        (Unhealthy, "", |facts| facts.cluster.warnings.push(Warning::default())),
        (Unchecked, "no report from n2: refused", |facts| {
            drop(facts.nodes.insert("n2".into(), Err("refused".into())))
        }),
        (Unchecked, "backup is unknown", |facts| {
            facts.backup = Err("no leader".into())
        }),
        (Unchecked, "rate of g1", |facts| facts.traffic.clear()),
        (Unchecked, "(no space) on n1", |facts| {
            process(facts, "n1").disk = DiskReport {
                error: Some("no space".into()),
                ..DiskReport::default()
            };
        }),
        (Replicas, "replicas: g1", |facts| {
            facts.cluster.groups[0].members[2].role = Role::Learner
        }),
        (Replicas, "no Raft group", |facts| facts.cluster.groups.clear()),
        (Controllers, "is 2", |facts| facts.cluster.controllers[0].voter = false),
        (Machines, "machine m1: g1.", |facts| {
            process(facts, "n3").machine = "m1".into()
        }),
        (Machines, "machine x: the controllers.", |facts| {
            process(facts, "c1").machine = "x".into();
            process(facts, "c2").machine = "x".into();
        }),
        (Zones, "zone z1: g1, the controllers.", |facts| {
            facts.cluster.nodes[1].zone = "z1".into()
        }),
        (Zones, "No zone is set on n2.", |facts| {
            facts.cluster.nodes[1].zone.clear()
        }),
        (Authentication, "off on c2.", |facts| {
            process(facts, "c2").requires_authentication = false
        }),
        (ClientTls, "on n1.", |facts| {
            process(facts, "n1").requires_client_tls = false
        }),
        (PeerTls, "on c3.", |facts| {
            process(facts, "c3").requires_peer_tls = false
        }),
        (HomeAddress, "on n3.", |facts| process(facts, "n3").home_address.clear()),
        (Backup, "not backed up", |facts| backup(facts).enabled = false),
        (Backup, "No restore point", |facts| backup(facts).age_ms = None),
        (Backup, "16 minutes old", |facts| backup(facts).age_ms = Some(960_000)),
        (
            FreeSpace,
            "n2 must retain 33.5 GiB, and its disk takes 1.0 GiB",
            |facts| {
                process(facts, "n2").disk.usable_bytes = 1 << 30;
            },
        ),
        (FileSystem, "is btrfs on n1.", |facts| {
            process(facts, "n1").disk.file_system = "btrfs".into()
        }),
        (Fsync, "25 ms on n1.", |facts| {
            process(facts, "n1").disk.fsync_us = 25_000
        }),
        (Flush, "on n2.", |facts| process(facts, "n2").flushes_async = true),
        (Restore, "not finished", |facts| facts.is_restoring = true),
        (Clock, "on c1.", |facts| process(facts, "c1").clock_agrees = false),
        (OpenFiles, "1024 instead of 18432 on n1.", |facts| {
            process(facts, "n1").open_files_max = Some(1_024)
        }),
        (Upgrade, "not finished", |facts| {
            facts.cluster.upgrade = Some(self::Upgrade::default())
        }),
    ];
    for (kind, says, change) in cases {
        let mut facts = fit();
        change(&mut facts);
        let found = find(&facts);
        let is_expected = matches!(&found[..], [one] if one.kind == *kind && one.message.contains(says));
        assert!(is_expected, "{kind:?}, {says}: {found:#?}");
    }
}

#[test]
fn five_nodes_in_three_zones_are_uneven_and_six_are_not() {
    let mut facts = fit();
    let add_node = |facts: &mut Facts, zone: usize| {
        facts.cluster.nodes.push(Node {
            node: format!("n{}", zone + 3),
            zone: format!("z{zone}"),
            ..Node::default()
        });
    };
    add_node(&mut facts, 1);
    add_node(&mut facts, 2);
    let found = find(&facts);
    let is_expected =
        matches!(&found[..], [one] if one.kind == FindingKind::UnevenZones && one.message.contains("all data on n3,"));
    assert!(is_expected, "{found:#?}");
    add_node(&mut facts, 3);
    assert_eq!(find(&facts), []);
    facts.cluster.nodes[5].evacuating = true;
    assert_eq!(find(&facts), found);
}

#[test]
fn a_shorter_retention_or_a_size_limit_makes_traffic_fit() {
    let remedies: [Change; 5] = [
        |facts| queue(facts).kept_ms = Some(HOUR_MS),
        |facts| queue(facts).bytes_max = Some(1 << 30),
        |facts| {
            facts
                .nodes
                .values_mut()
                .flatten()
                .for_each(|node| node.retention_bytes = 1 << 30)
        },
        // Messages that are stored already take space that the new ones will get.
        |facts| facts.cluster.groups[0].commitlog.bytes = 30_000_000_000,
        |facts| process(facts, "n2").disk.archive_bytes = 30_000_000_000,
    ];
    for remedy in remedies {
        let mut facts = fit();
        process(&mut facts, "n2").disk.usable_bytes = 10_000_000_000;
        assert_eq!(find(&facts).len(), 1);
        remedy(&mut facts);
        assert_eq!(find(&facts), []);
    }
}

#[test]
fn settings_that_a_process_does_not_use_and_a_daily_backup_are_no_findings() {
    let mut facts = fit();
    let controller = process(&mut facts, "c1");
    (controller.home_address, controller.open_files_max) = (String::new(), Some(1_024));
    controller.backup_interval_ms = 24 * HOUR_MS;
    backup(&mut facts).age_ms = Some(25 * HOUR_MS);
    process(&mut facts, "n1").open_files_max = None;
    assert_eq!(find(&facts), []);
}

/// Reported as apache/rocketmq#1868.
#[test]
fn node_with_another_retention_is_named() {
    let mut facts = fit();
    process(&mut facts, "n3").retention_ms = HOUR_MS;
    let found = find(&facts);
    let is_expected =
        matches!(&found[..], [one] if one.kind == FindingKind::Retention && one.message.contains("1 hours on n3, but"));
    assert!(is_expected, "{found:#?}");
}
