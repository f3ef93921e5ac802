//! Delayed messages with one due time take most of a small disk, so there is no room for a second copy. All arrive.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::properties;
use flotilla_e2e::client::send_request;
use flotilla_e2e::clock::now_ms;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::resources::mib;
use flotilla_e2e::small_disk::SmallDisk;
use flotilla_e2e::{filler, moves, progress, time_bound, wait};
use serde_json::json;

use super::full_disk::{DISK_BYTES, FREE_BYTES_MIN, RESERVE_BYTES, disk, is_refusal, start_with_large_files};

const TOPIC: &str = "backlog";
const QUEUES: u32 = 6;
const BODY_BYTES: u64 = 64 << 10;
/// Sending takes less than this, unless the machine stalls. The remaining messages are then not delayed.
const DELAY_MS: i64 = 40_000;
const LOG_END: &str = "flotilla_commitlog_max_offset";
const TIMEOUT: Duration = Duration::from_secs(120);

fn body(number: u64) -> String {
    filler::padded(&format!("{number} "), BODY_BYTES as usize)
}

/// The first node has its data on `disk`.
struct Backlog<'a> {
    cluster: Cluster,
    disk: &'a SmallDisk,
    due_ms: i64,
    sent: u64,
    /// The number of those that were acknowledged before their due time.
    sent_in_time: u64,
}

impl<'a> Backlog<'a> {
    fn start(nodes: usize, disk: &'a SmallDisk, retention: &str) -> Result<Self> {
        let cluster = start_with_large_files(nodes, std::slice::from_ref(disk), "")?;
        cluster.http(0).create_topic(TOPIC, QUEUES)?;
        let settings = json!({ "queues": QUEUES, "retention": { "time": retention } });
        cluster.http(0).update_topic(TOPIC, &settings)?;
        Ok(Self {
            cluster,
            disk,
            due_ms: now_ms() + DELAY_MS,
            sent: 0,
            sent_in_time: 0,
        })
    }

    fn percent(&self) -> u64 {
        self.sent * BODY_BYTES * 100 / DISK_BYTES
    }

    /// Sends to the queues in turn, whenever the disk is below its limit.
    fn send_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        let mut client = self.cluster.client(0)?;
        let due = properties::encode([(properties::TIMER_DELIVER_MS, self.due_ms.to_string())]);
        while !is_done(self) {
            let request = send_request(TOPIC, (self.sent % u64::from(QUEUES)) as i64, body(self.sent));
            // Leaders reject nothing for a follower's sake.
            let has_room = self.cluster.len() == 1 || self.disk.free_bytes()? >= RESERVE_BYTES;
            match has_room.then(|| client.call_ok(request.with_field("properties", due.clone()))) {
                Some(Ok(_)) => {
                    self.sent += 1;
                    self.sent_in_time += u64::from(now_ms() < self.due_ms);
                }
                Some(Err(error)) if !is_refusal(&error) => return Err(error),
                // Polls: the disk gets room again as the node reclaims its log.
                _ => std::thread::sleep(Duration::from_millis(50)),
            }
            ensure!(
                now_ms() < self.due_ms + TIMEOUT.as_millis() as i64,
                "the disk stays full"
            );
        }
        let free = mib(self.disk.free_bytes()?);
        progress::line(format!(
            "the backlog takes {} % of the disk, {free} are free",
            self.percent()
        ));
        Ok(())
    }

    fn send_55_percent(&mut self) -> Result<()> {
        self.send_until(|backlog| backlog.percent() >= 55)?;
        time_bound!(now_ms() < self.due_ms, "sending took longer than the delay");
        Ok(())
    }

    /// Sends leave the reserve, which is a quarter of this disk.
    fn send_up_to_the_limit(&mut self) -> Result<()> {
        self.send_until(|backlog| now_ms() >= backlog.due_ms - 1_000)?;
        time_bound!(self.percent() >= 65, "the backlog takes {} %", self.percent());
        Ok(())
    }

    fn await_delivered(&self) -> Result<()> {
        let (mut client, mut least_free) = (self.cluster.client(0)?, u64::MAX);
        wait::until("all messages arrive", TIMEOUT, || {
            let free = self.disk.free_bytes()?;
            least_free = least_free.min(free);
            let ends = (0..QUEUES).map(|queue| client.max_offset(TOPIC, queue));
            let arrived = ends.sum::<Result<i64>>()? as u64;
            ensure!(
                arrived == self.sent,
                "{arrived} of {}, with {} free",
                self.sent,
                mib(free)
            );
            Ok(Some(()))
        })?;
        let late_ms = now_ms() - self.due_ms;
        progress::line(format!(
            "delivered in {late_ms} ms, with at least {} free",
            mib(least_free)
        ));
        ensure!(least_free >= FREE_BYTES_MIN, "only {} were left", mib(least_free));
        Ok(())
    }

    fn check_order(&self) -> Result<()> {
        for (queue, found) in self.cluster.client(0)?.dump(TOPIC, QUEUES)?.0 {
            let numbers = |end| (u64::from(queue)..end).step_by(QUEUES as usize);
            let mut found: Vec<String> = found.messages.into_iter().map(|(_, body)| body).collect();
            // A send that reaches the node after its due time is an ordinary one, and passes the backlog.
            for late in numbers(self.sent)
                .filter(|number| *number >= self.sent_in_time)
                .map(body)
            {
                let place = found.iter().position(|body| *body == late);
                found.remove(place.context("a late message is missing")?);
            }
            let is_in_order = numbers(self.sent_in_time).map(body).eq(found);
            ensure!(is_in_order, "queue {queue} has other messages, or another order");
        }
        Ok(())
    }

    fn await_space_and_sends(&self) -> Result<()> {
        wait::until("the disk is mostly free, and sends work", TIMEOUT, || {
            let free = self.disk.free_bytes()?;
            ensure!(free >= DISK_BYTES / 4 * 3, "only {} are free", mib(free));
            let mut client = self.cluster.client(0)?;
            (0..QUEUES).try_for_each(|queue| client.send(TOPIC, queue, "again").map(drop))?;
            Ok(Some(()))
        })
    }
}

#[test]
fn a_backlog_of_more_than_half_the_disk_arrives() -> Result<()> {
    let Some(disk) = disk() else { return Ok(()) };
    let mut backlog = Backlog::start(1, &disk, "1s")?;
    backlog.send_55_percent()?;
    backlog.await_delivered()?;
    backlog.await_space_and_sends()
}

#[test]
fn a_backlog_that_has_filled_the_disk_arrives_after_a_restart() -> Result<()> {
    let Some(disk) = disk() else { return Ok(()) };
    let mut backlog = Backlog::start(1, &disk, "1s")?;
    backlog.send_up_to_the_limit()?;
    backlog.cluster.kill_and_restart(0)?;
    backlog.await_delivered()?;
    backlog.await_space_and_sends()
}

#[test]
fn a_backlog_that_has_filled_the_disk_arrives_in_order_although_nothing_expires() -> Result<()> {
    let Some(disk) = disk() else { return Ok(()) };
    let mut backlog = Backlog::start(1, &disk, "72h")?;
    backlog.send_up_to_the_limit()?;
    backlog.await_delivered()?;
    backlog.check_order()
}

/// Each Raft group then relays some messages while it stores others.
#[test]
fn a_kept_backlog_arrives_although_its_queues_have_moved() -> Result<()> {
    let Some(disk) = disk() else { return Ok(()) };
    let mut backlog = Backlog::start(3, &disk, "72h")?;
    backlog.send_55_percent()?;
    for queue in 0..QUEUES {
        moves::move_elsewhere(&backlog.cluster.http(0), TOPIC, queue, TIMEOUT)?;
    }
    backlog.cluster.kill_and_restart(1)?;
    let logged = |backlog: &Backlog<'_>| Ok::<_, anyhow::Error>(backlog.cluster.http(0).metrics()?.sum(LOG_END));
    let before = logged(&backlog)?;
    backlog.await_delivered()?;
    let copies = (logged(&backlog)? - before) / (backlog.sent * BODY_BYTES) as f64;
    ensure!(copies < 1.5, "delivery logged {copies:.2} copies of each message");
    backlog.check_order()?;
    backlog.cluster.await_alike(TIMEOUT)?;
    wait::until("the disk is below its limit", TIMEOUT, || {
        Ok((disk.free_bytes()? >= RESERVE_BYTES).then_some(()))
    })
}

#[test]
fn deliveries_wait_for_a_follower_with_a_smaller_disk() -> Result<()> {
    let Some(disk) = disk() else { return Ok(()) };
    let mut backlog = Backlog::start(3, &disk, "1s")?;
    backlog.send_55_percent()?;
    backlog.await_delivered()?;
    backlog.await_space_and_sends()?;
    backlog.cluster.await_alike(TIMEOUT)
}
