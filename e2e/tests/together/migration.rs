//! Moves running applications from Apache RocketMQ with the commands of `docs/migration.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::properties;
use flotilla_e2e::apache::{ADMIN, ApacheCluster};
use flotilla_e2e::applications::{Applications, GROUPS, TOPICS};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::grpc_clients::GrpcClient;
use flotilla_e2e::guide::Guide;
use flotilla_e2e::java::Java;
use flotilla_e2e::links::{self, TASK};
use flotilla_e2e::signed_clients::SignedClients;
use flotilla_e2e::{time_bound, wait};
use parking_lot::Mutex;

/// Longer than any wait in these tests.
const LIMIT: Duration = Duration::from_secs(90);
/// The FIFO topic of [`Tracking`], its consumer group, and its numbers of queues and message groups.
const SHIPMENTS: &str = "shipments";
const TRACKING: &str = "tracking";
const QUEUES: u32 = 4;
const MESSAGE_GROUPS: usize = 8;

/// Each test runs many JVMs. Beside another, Apache's proxy may never finish its start within its own timeout of 3 s.
static ALONE: Mutex<()> = Mutex::new(());

fn guide(source: String) -> Guide {
    Guide {
        page: include_str!("../../../docs/migration.md"),
        values: vec![("rocketmq:9876", source)],
    }
}

fn await_active_here(cluster: &Cluster, group: &str) -> Result<()> {
    wait::until(&format!("{group} is active here"), LIMIT, || {
        let link = cluster.http(0).get_ok(links::PATH)?;
        let mut groups = link["consumer_groups"].as_array().into_iter().flatten();
        ensure!(
            groups.any(|row| row["group"] == group && row["active"] == "here"),
            "{link}"
        );
        Ok(Some(()))
    })
}

/// An application on the gRPC client: a producer and an ordered consumer. The last of each list is running.
#[derive(Default)]
struct Tracking {
    producers: Vec<GrpcClient>,
    consumers: Vec<GrpcClient>,
}

impl Tracking {
    fn restart_producer(&mut self, cluster: &Cluster, address: &str) -> Result<()> {
        self.producers.last_mut().map_or(Ok(()), GrpcClient::end)?;
        let run = self.producers.len();
        let task = format!("send topic={SHIPMENTS} body=run{run} groups={MESSAGE_GROUPS} count=1000000 pause=100");
        let producer = links::grpc(cluster.folder(), address, &task, "sent ", MESSAGE_GROUPS)?;
        self.producers.push(producer);
        Ok(())
    }

    fn restart_consumer(&mut self, cluster: &Cluster, address: &str) -> Result<()> {
        self.consumers.last_mut().map_or(Ok(()), GrpcClient::end)?;
        let task = format!("push topic={SHIPMENTS} group={TRACKING}");
        self.consumers
            .push(links::grpc(cluster.folder(), address, &task, "got ", 1)?);
        Ok(())
    }

    fn sends(&self, outcome: &str) -> Vec<String> {
        self.producers.iter().flat_map(|run| run.told(TASK, outcome)).collect()
    }

    /// Checks that sends still succeed, and that all acknowledged ones first arrived in the order of their message group.
    /// Returns the sends that failed.
    fn finish(mut self, cluster: &Cluster) -> Result<Vec<String>> {
        let producer = self.producers.last_mut().context("no producer")?;
        producer.await_told(
            TASK,
            "sent ",
            producer.told(TASK, "sent ").len() + MESSAGE_GROUPS,
            LIMIT,
        )?;
        producer.end()?;
        let by_group = |mut bodies: Vec<String>| {
            bodies.sort_by_key(|body| Some(body.split_once('-')?.1.parse::<usize>().ok()? % MESSAGE_GROUPS));
            bodies
        };
        let lines = self.sends("sent ");
        let sent = lines.iter().filter_map(|line| line.split(' ').next());
        let sent = by_group(sent.map(str::to_owned).collect());
        let got = wait::until("every shipment is consumed", LIMIT, || {
            let mut missing: BTreeSet<&String> = sent.iter().collect();
            let got = self.consumers.iter().flat_map(|run| run.got(TASK));
            let got: Vec<String> = got.map(|got| got.body).filter(|body| missing.remove(body)).collect();
            ensure!(missing.is_empty(), "{missing:?}");
            Ok(Some(got))
        })?;
        assert_eq!(by_group(got), sent);
        // A consumer that keeps up would hide a message group that changed its queue.
        let mut queues = BTreeMap::new();
        for queue in 0..QUEUES {
            for message in links::read(&mut cluster.client(0)?, SHIPMENTS, queue)? {
                let group = properties::get(&message.properties, properties::SHARDING_KEY).map(str::to_owned);
                assert_eq!(*queues.entry(group).or_insert(queue), queue, "{message:?}");
            }
        }
        Ok(self.sends("refused "))
    }
}

/// Follows the guide while two remoting applications feed each other and a gRPC application runs, and calls `after_step`
/// between its steps. Returns the sends that failed.
fn migrate(mut after_step: impl FnMut(&mut Cluster, &mut ApacheCluster) -> Result<()>) -> Result<Vec<String>> {
    let java = Java::build("5.3.3")?;
    let mut source = ApacheCluster::start(2)?;
    let mut cluster = Cluster::start(3)?;
    TOPICS.iter().try_for_each(|topic| source.create_topic(topic, 2))?;
    GROUPS.iter().try_for_each(|group| source.create_group(group, false))?;
    let mut tracking = None;
    if let Some(proxy) = source.start_proxy()? {
        // On one master, because the proxy sends a message group elsewhere while its master is down.
        source.create_typed_topic(SHIPMENTS, 1, QUEUES, "FIFO")?;
        source.create_group(TRACKING, true)?;
        let tracking = tracking.insert(Tracking::default());
        tracking.restart_producer(&cluster, &proxy)?;
        tracking.restart_consumer(&cluster, &proxy)?;
    }
    let mut applications = Applications::spawn(&java, cluster.folder())?;
    let instances = [("shop", 1), ("billing", 1), ("billing", 2), ("shop", 2)];
    for (application, instance) in instances {
        applications.start(application, instance, &source.name_server())?;
    }
    applications.await_sends();
    applications.await_round_trip()?;

    let guide = guide(source.name_server());
    guide.run(&cluster, "1. Check", 0)?;
    guide.run(&cluster, "2. Copy", 0)?;
    after_step(&mut cluster, &mut source)?;
    guide.run(&cluster, "2. Copy", 0)?;

    for (moved, (application, instance)) in instances.into_iter().enumerate() {
        applications.start(application, instance, &cluster.name_servers())?;
        applications.await_sends();
        match (moved, &mut tracking) {
            (0, Some(tracking)) => tracking.restart_producer(&cluster, &links::grpc_addresses(&cluster))?,
            (3, Some(tracking)) => tracking.restart_consumer(&cluster, &links::grpc_addresses(&cluster))?,
            _ => {}
        }
        if moved == 1 {
            // Each application now runs on both sides.
            let refusal = guide.try_run(&cluster, "4. Promote", 0).unwrap_err().to_string();
            assert!(refusal.contains("members at the source"), "{refusal}");
            after_step(&mut cluster, &mut source)?;
        }
    }
    GROUPS.iter().try_for_each(|group| await_active_here(&cluster, group))?;
    guide.run(&cluster, "3. Move", 0)?;
    applications.await_round_trip()?;
    after_step(&mut cluster, &mut source)?;

    guide.run(&cluster, "4. Promote", 0)?;
    for topic in TOPICS {
        links::await_topic(&cluster.http(0), topic, "state", "draining")?;
    }
    applications.await_sends();
    after_step(&mut cluster, &mut source)?;

    guide.run(&cluster, "5. Detach", 0)?;
    after_step(&mut cluster, &mut source)?;
    drop(source);
    applications.await_sends();
    let mut failed = applications.finish()?;
    if let Some(tracking) = tracking {
        failed.extend(tracking.finish(&cluster)?);
    }
    cluster.await_alike(LIMIT)?;
    Ok(failed)
}

#[test]
fn rolling_migration_following_the_guide_fails_no_send() -> Result<()> {
    let _alone = ALONE.lock();
    let failed = migrate(|_, _| Ok(()))?;
    time_bound!(failed.is_empty(), "{} sends failed: {:?}", failed.len(), failed.first());
    Ok(())
}

#[test]
fn rolling_migration_preserves_order_despite_leader_and_master_kills() -> Result<()> {
    let _alone = ALONE.lock();
    let mut step = 0;
    let kill = |cluster: &mut Cluster, source: &mut ApacheCluster| {
        step += 1;
        source.crash_with(step % 2, cluster, TOPICS[step % 2])
    };
    migrate(kill).map(drop)
}

/// Waits until a topic has these bodies, and as many messages as at the source, which may repeat a timer after a crash.
/// Returns that number.
fn await_bodies(cluster: &Cluster, source: &ApacheCluster, topic: &str, expected: &[&str]) -> Result<i64> {
    wait::until(&format!("{topic} has {expected:?}"), LIMIT, || {
        let messages = links::read(&mut cluster.client(0)?, topic, 0)?;
        let mut bodies: Vec<_> = messages
            .iter()
            .map(|message| String::from_utf8_lossy(&message.body))
            .collect();
        let count = source.client(0)?.max_offset(topic, 0)?;
        ensure!(bodies.len() as i64 == count, "{bodies:?}, but the source has {count}");
        bodies.sort();
        bodies.dedup();
        ensure!(bodies == expected, "{bodies:?}");
        Ok(Some(count))
    })
}

/// The source has ACLs, which restrict the reading of its retry topics.
#[test]
fn pending_and_late_source_messages_arrive_exactly_once() -> Result<()> {
    let _alone = ALONE.lock();
    const TOPIC: &str = "late";
    let java = Java::build("5.3.3")?;
    let mut source = ApacheCluster::start_with_users()?;
    let proxy = source.start_proxy()?.context("RocketMQ 4 has no proxy")?;
    let mut cluster = Cluster::start(3)?;
    source.create_topic(TOPIC, 1)?;
    source.create_group("pullers", false)?;
    source.create_group("poppers", false)?;
    let (home, here) = (cluster.folder().to_owned(), links::grpc_addresses(&cluster));
    let send = |address: &str, body: &str| {
        links::grpc(&home, address, &format!("send topic={TOPIC} body={body}"), "sent ", 1).map(drop)
    };
    let receive = format!("simple topic={TOPIC} group=poppers");

    // A gRPC consumer receives a message, defers it and stops. The source's offset is past that message.
    send(&proxy, "popped")?;
    links::grpc(&home, &proxy, &format!("{receive} again=30"), "got ", 1)?.end()?;

    // A pulling consumer sends one message back as a dead letter, and another for a retry.
    let admin = format!("{}:{}", ADMIN.0, ADMIN.1);
    let mut old = SignedClients::java(&java, source.folder(), [&source.name_server(), TOPIC, "pullers"])?;
    old.execute("send", &admin, "retried")?;
    old.execute("return", &admin, "0 -1")?;
    old.execute("return", &admin, "1 18")?;
    source.client(0)?.set_consumer_offset("pullers", TOPIC, 0, 2)?;
    old.execute("send", &admin, "timer 120")?;
    old.execute("send", &admin, "far 3600")?;

    let credentials = home.join("source-credentials");
    std::fs::write(&credentials, &admin)?;
    let guide = guide(format!(
        "{} --source-credentials {}",
        source.name_server(),
        credentials.display()
    ));
    guide.run(&cluster, "2. Copy", 0)?;
    let popper = links::grpc(&home, &here, &receive, "ready", 1)?;
    source.crash_with(0, &mut cluster, TOPIC)?;
    guide.run(&cluster, "2. Copy", 0)?;
    send(&here, "forwarded")?;
    source.crash_with(0, &mut cluster, TOPIC)?;
    guide.run(&cluster, "4. Promote", 0)?;
    links::await_topic(&cluster.http(0), TOPIC, "state", "draining")?;
    old.execute("send", &admin, "late")?;
    source.crash_with(0, &mut cluster, TOPIC)?;

    let all = ["forwarded-0", "late", "popped-0", "retried", "timer"];
    await_bodies(&cluster, &source, TOPIC, &all)?;
    await_bodies(&cluster, &source, "%RETRY%pullers", &["retried"])?;
    await_bodies(&cluster, &source, "%DLQ%pullers", &["popped-0"])?;
    links::await_received(&popper, all.len())?;
    let mut puller = SignedClients::java(&java, &home, [&cluster.name_servers(), TOPIC, "pullers"])?;
    puller.consume("-")?;
    wait::until("the moved pulling consumer has the retry and the rest", LIMIT, || {
        let expected = ["retried", "forwarded-0", "late", "timer"];
        Ok(expected.iter().all(|body| puller.has_got(body)).then_some(()))
    })?;
    assert!(!puller.has_got("popped-0"), "the consumer group lost its offset");
    let topic = links::await_topic(&cluster.http(0), TOPIC, "pending_at_source", 1)?;
    let refusal = guide.try_run(&cluster, "5. Detach", 0).unwrap_err().to_string();
    assert!(refusal.contains("pending at the source"), "{refusal}");
    let late = await_bodies(&cluster, &source, TOPIC, &all)? - 3;
    time_bound!(
        topic["late_messages"] == late,
        "the timer was due before the promotion: {topic}"
    );
    cluster.await_alike(LIMIT)
}
