//! Moves queues through the HTTP API and reports the results.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::Http;
use crate::{time_bound, timing, wait};

/// The topic whose queues are the coordinator slots.
pub const SLOTS: &str = "rmq_sys_coordinator_slots";

/// The fail points of a move, as named in `fail_point.rs`: on the old leader, the new leader and the leading
/// controller.
pub const STEPS: [&str; 11] = [
    "move-taken-up",
    "reserve-asked",
    "reserved",
    "seal-next",
    "sealed",
    "open-asked",
    "opened",
    "open-heard",
    "end-asked",
    "end-logged",
    "start-logged",
];

/// How long it may take until other nodes lead.
const LED_APART: Duration = Duration::from_secs(20);

/// One finished move.
#[derive(Clone, Debug)]
pub struct Moved {
    /// The move id.
    pub id: u64,
    /// The topic of the queue.
    pub topic: String,
    /// `done` or `cancelled`.
    pub state: String,
    /// Duration of the write pause in milliseconds.
    pub writer_pause_ms: u64,
    /// Duration of the move in milliseconds.
    pub duration_ms: u64,
    /// Stored bytes that were copied.
    pub bytes_copied: u64,
}

impl Moved {
    fn has_ended(&self) -> bool {
        self.state == "done" || self.state == "cancelled"
    }
}

fn read(document: &Value) -> Result<Moved> {
    let number = |name: &str| document[name].as_u64();
    Ok(Moved {
        id: number("id").with_context(|| format!("id in {document}"))?,
        topic: document["topic"].as_str().unwrap_or_default().to_owned(),
        state: document["state"].as_str().unwrap_or_default().to_owned(),
        writer_pause_ms: number("writer_pause_ms").unwrap_or(0),
        duration_ms: number("duration_ms").unwrap_or(0),
        bytes_copied: number("bytes_copied").unwrap_or(u64::MAX),
    })
}

/// Creates a topic with all queues in one Raft group, without pinning it there.
pub fn topic_in(http: &Http, topic: &str, queues: u32, group: &str) -> Result<()> {
    create_topic_with(http, topic, json!({ "queues": queues }), Some(group))
}

/// Creates a topic that must not exist yet. With `group`, all queues start in that Raft group but may move.
pub(crate) fn create_topic_with(http: &Http, topic: &str, mut settings: Value, group: Option<&str>) -> Result<()> {
    let path = format!("/v1/topics/{topic}");
    let put = |settings: &Value, expected: u16| {
        let (status, document) = http.put_retrying(&path, settings)?;
        ensure!(
            status == expected || status == 200,
            "PUT {path} {settings}: {status} {document}"
        );
        // An attempt that timed out may have created the topic.
        time_bound!(status == expected, "PUT {path} {settings}: {status} {document}");
        Ok(())
    };
    let Some(group) = group else {
        return put(&settings, 201);
    };
    settings["groups"] = json!([group]);
    put(&settings, 201)?;
    settings["groups"] = json!([]);
    put(&settings, 200)
}

/// Requests a move of one queue and returns its id.
pub fn start(http: &Http, topic: &str, queue: u32, group: &str) -> Result<u64> {
    let path = format!("/v1/topics/{topic}/queues/{queue}/move");
    let (status, document) = http.post_retrying(&path, &json!({ "group": group }))?;
    ensure!(status == 202 || status == 200, "POST {path}: {status} {document}");
    Ok(read(&document)?.id)
}

/// Ensures that different nodes lead the two Raft groups. After failovers one node may lead both; leadership is then
/// transferred.
pub fn lead_apart(cluster: &Cluster, from: &str, to: &str) -> Result<()> {
    wait::until("groups led by different nodes", LED_APART, || {
        let leaders = cluster.leaders()?;
        let (Some(old), Some(new)) = (leaders.get(from), leaders.get(to)) else {
            return Ok(None);
        };
        if old != new {
            return Ok(Some(()));
        }
        let other = cluster
            .nodes()
            .iter()
            .find(|node| node.name != cluster.nodes()[*old].name);
        let wanted = json!({ "node": other.context("another node")?.name });
        cluster.http(*old).post(&format!("/v1/groups/{to}/leader"), &wanted)?;
        Ok(None)
    })
}

/// Requests an operation that starts several moves (`rebalance`, `drain`) and returns their ids.
pub fn start_all(http: &Http, path: &str, body: &Value) -> Result<Vec<u64>> {
    let (status, document) = http.post_retrying(path, body)?;
    ensure!(status == 202 || status == 200, "POST {path}: {status} {document}");
    let moves = document["moves"]
        .as_array()
        .with_context(|| format!("moves in {document}"))?;
    moves.iter().map(|one| Ok(read(one)?.id)).collect()
}

/// Waits until these moves have ended, and returns their results.
pub fn await_ended(http: &Http, ids: &[u64], limit: Duration) -> Result<Vec<Moved>> {
    let mut ended = Vec::new();
    for id in ids {
        let path = format!("/v1/moves/{id}");
        ended.push(wait::until(&format!("move {id} ended"), limit, || {
            let moved = read(&http.get_ok(&path)?)?;
            Ok(moved.has_ended().then_some(moved))
        })?);
    }
    Ok(ended)
}

/// Waits until no move is in progress.
pub fn await_none(http: &Http, limit: Duration) -> Result<()> {
    wait::until("no move in progress", limit, || {
        Ok(list(http)?.iter().all(Moved::has_ended).then_some(()))
    })
}

fn list(http: &Http) -> Result<Vec<Moved>> {
    let document = http.get_ok("/v1/moves")?;
    document["moves"]
        .as_array()
        .context("moves")?
        .iter()
        .map(read)
        .collect()
}

/// Moves one queue and waits until that is done. No other move may start meanwhile.
///
/// A stall can cancel a move or lose the response to its request. Outside `make soak` the move is then requested again.
pub fn complete(http: &Http, topic: &str, queue: u32, group: &str, limit: Duration) -> Result<Moved> {
    let last_before = list(http)?.iter().map(|one| one.id).max();
    let mut requests = 0;
    let moved = wait::until(&format!("queue {queue} of {topic} moves to {group}"), limit, || {
        let mut attempts = list(http)?;
        attempts.retain(|one| Some(one.id) > last_before);
        let done = attempts.iter().find(|one| one.state == "done");
        if done.is_none() && attempts.iter().all(Moved::has_ended) {
            requests += 1;
            start(http, topic, queue, group)?;
        }
        Ok(done.cloned())
    })?;
    time_bound!(requests == 1, "the move took {requests} requests: {moved:?}");
    Ok(moved)
}

/// Moves a queue from `g1` to `g2`, or from any other Raft group to `g1`. Returns its new Raft group.
pub fn move_elsewhere(http: &Http, topic: &str, queue: u32, limit: Duration) -> Result<&'static str> {
    let owners = http.owners(topic)?;
    let source = owners.get(queue as usize).context("no such queue")?;
    let target = if source == "g1" { "g2" } else { "g1" };
    complete(http, topic, queue, target, limit)?;
    Ok(target)
}

/// Checks that the moves which a request to `path` started are done. Outside `make soak` a stall may have cancelled some:
/// then the request is repeated until nothing is left to move.
pub fn redo_cancelled(http: &Http, path: &str, ended: &[Moved], limit: Duration) -> Result<()> {
    let all_done = ended.iter().all(|one| one.state == "done");
    time_bound!(all_done, "{path}: {ended:?}");
    if !all_done {
        carry_out(http, path, limit)?;
    }
    Ok(())
}

/// Requests an operation that starts several moves, and repeats it until no work remains.
pub fn carry_out(http: &Http, path: &str, limit: Duration) -> Result<Vec<Moved>> {
    let (mut all, mut last_progress) = (Vec::new(), Instant::now());
    loop {
        let ids = start_all(http, path, &json!({}))?;
        if ids.is_empty() {
            return Ok(all);
        }
        let ended = await_ended(http, &ids, limit)?;
        let (done, cancelled): (Vec<_>, Vec<_>) = ended.into_iter().partition(|one| one.state == "done");
        // A stall cancels the moves that it delays. The next round requests them again.
        time_bound!(cancelled.is_empty(), "{path}: {cancelled:?}");
        if done.is_empty() {
            ensure!(last_progress.elapsed() < timing::HANG, "{path}: {cancelled:?}");
        } else {
            last_progress = Instant::now();
        }
        all.extend(done);
    }
}
