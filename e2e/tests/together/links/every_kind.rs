//! Mirrors binary, compressed, delayed and committed messages from any source, while both sides lose processes.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_e2e::client::Client;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::moves::move_elsewhere;
use flotilla_e2e::{links, wait};
use serde_json::json;

const TOPIC: &str = "every-kind";
const QUEUES: u32 = 4;
const MESSAGES: u32 = 5_000;
/// Low enough for the faults to hit a mirror that is copying.
const BYTES_PER_SECOND: u64 = 100_000;
const PROGRESS: Duration = Duration::from_secs(60);

/// The cluster at the other end of the link.
pub trait Source {
    fn address(&self) -> String;
    /// Returns the address for gRPC clients, if the source can serve them.
    fn grpc_address(&mut self) -> Result<Option<String>>;
    /// Creates a topic with this many queues in all.
    fn create(&self, topic: &str, queues: u32) -> Result<()>;
    /// Connects to each broker name that has readable queues, in the order of the names.
    fn connect(&self) -> Result<Vec<Client>>;
    /// Kills a process, and starts it again.
    fn crash(&mut self) -> Result<()>;
}

/// Returns the client and the source's queue id for one of our queues.
fn place(clients: &mut [Client], queue: u32) -> (&mut Client, u32) {
    let per_broker = QUEUES / clients.len() as u32;
    (&mut clients[(queue / per_broker) as usize], queue % per_broker)
}

/// Waits until the source has stored `count` messages, the delayed ones included. Returns the ends of its queues.
fn await_stored(source: &impl Source, count: u32) -> Result<Vec<i64>> {
    wait::until("the source has all messages", PROGRESS, || {
        // Apache closes a connection that is idle for two minutes, and the sends before this can take longer.
        let (mut clients, mut ends) = (source.connect()?, Vec::new());
        for queue in 0..QUEUES {
            let (client, id) = place(&mut clients, queue);
            ends.push(client.max_offset(TOPIC, id)?);
        }
        ensure!(
            ends.iter().sum::<i64>() >= i64::from(count),
            "its queues end at {ends:?}"
        );
        Ok(Some(ends))
    })
}

pub fn check(source: &mut impl Source) -> Result<()> {
    let mut target = Cluster::start(3)?;
    source.create(TOPIC, QUEUES)?;
    let mut by_grpc = 0;
    if let Some(address) = source.grpc_address()? {
        by_grpc = 100;
        let task = format!("send topic={TOPIC} count={by_grpc}");
        links::grpc(target.folder(), &address, &task, "sent ", by_grpc as usize)?;
    }
    links::official_send(target.folder(), &source.address(), TOPIC, 0..MESSAGES / 2)?;
    await_stored(source, by_grpc + MESSAGES / 2)?;
    let settings = json!({ "source": [source.address()], "topics": [TOPIC], "bytes_per_second": BYTES_PER_SECOND });
    links::put(&target.http(0), &settings)?;
    wait::until("the first copies", PROGRESS, || {
        Ok((target.client(0)?.max_offset(TOPIC, 0)? > 0).then_some(()))
    })?;

    links::restart_leader(&mut target, TOPIC)?;
    move_elsewhere(&target.http(0), TOPIC, 1, PROGRESS)?;
    source.crash()?;
    links::official_send(target.folder(), &source.address(), TOPIC, MESSAGES / 2..MESSAGES)?;
    let total = by_grpc + MESSAGES;
    await_stored(source, total)?;
    links::restart_leader(&mut target, TOPIC)?;
    source.crash()?;
    let mut clients = source.connect()?;

    // After its crash, Apache may deliver delayed messages a second time, so the source's ends can still move.
    let mut here = target.client(0)?;
    for queue in 0..QUEUES {
        let (there, id) = place(&mut clients, queue);
        let (originals, copies) = wait::until("the mirror has caught up", PROGRESS, || {
            let (theirs, ours) = (there.max_offset(TOPIC, id)?, here.max_offset(TOPIC, queue)?);
            ensure!(
                theirs == ours,
                "{ours} of {theirs}: {:?}",
                links::topic(&target.http(0), TOPIC)
            );
            let read = (links::read(there, TOPIC, id)?, links::read(&mut here, TOPIC, queue)?);
            Ok((there.max_offset(TOPIC, id)? == theirs).then_some(read))
        })?;
        links::ensure_copied(&originals, &copies)?;
        println!("figure: M messages equal to their originals: {}", copies.len());
    }
    let row = links::await_topic(&target.http(0), TOPIC, "lag_messages", 0)?;
    ensure!(row["state"] == "mirroring" && row["skipped_messages"] == 0, "{row}");
    let found = target
        .http(0)
        .get_ok(&format!("/v1/messages?topic={TOPIC}&key=key-4999"))?;
    ensure!(
        found["items"].as_array().is_some_and(|items| items.len() == 1),
        "{found}"
    );
    // The official clients decode every copy, and decompress its body.
    let (address, task) = (
        links::grpc_addresses(&target),
        format!("push topic={TOPIC} group=readers"),
    );
    links::await_received(
        &links::grpc(target.folder(), &address, &task, "ready", 1)?,
        total as usize,
    )?;
    let (java, home) = (Java::build(VERSIONS[1])?, tempfile::tempdir()?);
    links::official_read_rate(&java, home.path(), &target.name_servers(), TOPIC, total.into())?;
    target.await_alike(PROGRESS)
}
