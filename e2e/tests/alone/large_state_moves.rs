//! A queue with a large state (offsets of thousands of consumer groups and many in-flight messages) moves as fast as
//! others. Its writers barely pause, and the whole state arrives, even if a process dies during the move.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{Client, SUCCESS, commit_request, expect, is_transient, send_request};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::history::{Outcome, Place, Send};
use flotilla_e2e::moves;
use flotilla_e2e::pop::{PopAsk, Popped, Popper, popped};
use flotilla_e2e::progress;
use flotilla_e2e::settings::setting;
use flotilla_e2e::traffic::{Traffic, outcome};
use flotilla_e2e::{retry, time_bound, verify};

use crate::{alone, requests};

const TOPIC: &str = "known";
/// Consumer groups with an offset in the queue; their names are long.
const GROUPS: u32 = 20_000;
const NAME_BYTES: usize = 110;
/// The same where processes die. Who follows a leader that sealed sends everything again while nobody can write.
const GROUPS_WITH_DEATHS: u32 = 4_000;
/// Consumer groups that pop, and messages each of them has in flight.
const POPPING: usize = 6;
const IN_FLIGHT: usize = 2_000;
/// Requests on their way at a time.
const PIPELINED: usize = 200;
/// One consumer group in so many is asked for afterwards.
const ASKED_OF: u32 = 97;
const MOVED: Duration = Duration::from_secs(60);
/// What a pause may come to on a busy machine. With all of it sent in the pause it would be seconds.
const PAUSE_MAX: Duration = Duration::from_millis(1_500);
/// Where a process dies: while parts arrive before the seal, and when the rest follows.
const POINTS: [&str; 6] = ["copy-asked", "copied", "seal-next", "sealed", "open-asked", "opened"];
/// With a death no queue is without a writer for longer: an election and a second, and what a busy machine adds.
const WITHOUT_WRITER: Duration = Duration::from_secs(3);
const ALIKE: Duration = Duration::from_secs(60);

fn name(number: u32) -> String {
    format!("{number:0>NAME_BYTES$}")
}

fn offset(number: u32) -> i64 {
    i64::from(number % 1_000)
}

/// Pipelines a request for each number, and repeats those that fail in a stall. Returns the responses to all attempts.
fn call_all(
    client: &mut Client,
    numbers: Range<u32>,
    request: impl Fn(u32) -> RemotingCommand,
) -> Result<Vec<(u32, RemotingCommand)>> {
    let mut all = Vec::new();
    for batch in Vec::from_iter(numbers).chunks(PIPELINED) {
        let mut pending = batch.to_vec();
        let attempt = || {
            let responses = client.call_together(pending.iter().map(|number| request(*number)).collect())?;
            for (number, response) in std::mem::take(&mut pending).into_iter().zip(responses) {
                if is_transient(&response) {
                    pending.push(number);
                } else {
                    expect(&response, &[SUCCESS])?;
                }
                all.push((number, response));
            }
            Ok(pending.len())
        };
        let failed = retry::while_transient(attempt, |failed| *failed > 0)?;
        ensure!(failed == 0, "{failed} requests failed");
    }
    Ok(all)
}

/// Sends the first messages, each with its number as the body.
fn send_all(client: &mut Client, count: u32) -> Result<Vec<Send>> {
    let mut sends = BTreeMap::new();
    for (number, response) in call_all(client, 0..count, |number| send_request(TOPIC, 0, number.to_string()))? {
        let tries_before = sends.get(&number).map_or(0, |send: &Send| send.tries_max);
        let send = Send {
            value: number.to_string(),
            outcome: outcome(0, Ok(response)).0,
            tries_max: tries_before + 1,
            begin: 0,
            end: 0,
        };
        sends.insert(number, send);
    }
    let was_retried = sends.values().any(|send| send.tries_max > 1);
    for (number, send) in &sends {
        let offset = i64::from(*number);
        ensure!(
            was_retried || send.outcome == Outcome::Stored(Place { queue: 0, offset }),
            "{send:?}"
        );
    }
    Ok(sends.into_values().collect())
}

/// The messages that a new consumer group has in flight; `None` if a stall made a pop fail, so that they are not known.
fn pop(popper: &mut Popper, group: &str, count: usize) -> Result<Option<Vec<Popped>>> {
    let ask = PopAsk {
        invisible: Duration::from_secs(600),
        ..PopAsk::new(TOPIC, group)
    };
    let mut all = Vec::new();
    while all.len() < count {
        let response = popper.call(ask.request())?;
        if is_transient(&response) {
            return Ok(None);
        }
        expect(&response, &[SUCCESS]).with_context(|| format!("{} messages, then none", all.len()))?;
        all.extend(popped(&ask, &response)?);
    }
    Ok(Some(all))
}

/// What is known of the queue.
struct Known {
    /// The sends of the messages that were there first.
    sends: Vec<Send>,
    groups: u32,
    /// In flight, by consumer group.
    popped: Vec<Vec<Popped>>,
    /// Messages that each of these has dealt with.
    acked: i64,
}

impl Known {
    /// Makes the topic with its queue in `g1`, and has much known of that.
    fn fill(cluster: &Cluster, groups: u32) -> Result<Self> {
        let groups = setting("STATE_GROUPS", groups);
        let popping = setting("STATE_POPPING", POPPING);
        let in_flight = setting("STATE_IN_FLIGHT", IN_FLIGHT);
        moves::topic_in(&cluster.http(0), TOPIC, 1, "g1")?;
        let mut client = cluster.client(0)?;
        let sends = send_all(&mut client, u32::try_from(in_flight + PIPELINED)?)?;
        call_all(&mut client, 0..groups, |number| {
            commit_request(&name(number), TOPIC, 0, offset(number))
        })?;
        let mut popper = Popper::over(client);
        let mut number = 0;
        let mut pop_as_new_group = || {
            number += 1;
            pop(&mut popper, &format!("popping-{number}"), in_flight)
        };
        let popped = (0..popping)
            .map(|_| retry::while_transient(&mut pop_as_new_group, Option::is_none)?.context("a pop failed"));
        Ok(Self {
            sends,
            groups,
            popped: popped.collect::<Result<_>>()?,
            acked: 0,
        })
    }

    /// All of it is known still, and goes on from there.
    fn check(&mut self, cluster: &Cluster) -> Result<()> {
        let mut client = cluster.client(0)?;
        for number in (0..self.groups).step_by(ASKED_OF as usize) {
            let known = client.consumer_offset(&name(number), TOPIC, 0)?;
            ensure!(known == Some(offset(number)), "offset of {number}: {known:?}");
        }
        self.acked += 1;
        let mut popper = Popper::over(cluster.client(0)?);
        for messages in &mut self.popped {
            // Dealt with from the front, the consumer offset follows.
            let first = messages.remove(0);
            popper.ack(&first)?;
            let known = client.consumer_offset(&first.group, TOPIC, 0)?;
            ensure!(known == Some(self.acked), "offset of {}: {known:?}", first.group);
        }
        Ok(())
    }
}

#[test]
fn queue_with_large_state_moves_with_a_short_pause() {
    let _alone = alone();
    let cluster = Cluster::start(3).expect("nodes start");
    let mut known = Known::fill(&cluster, GROUPS).expect("much is known");
    let began = Instant::now();
    let traffic = Traffic::start(&cluster, TOPIC, 1);
    for group in ["g2", "g3", "g1"] {
        let begin = Instant::now();
        let moved = moves::complete(&cluster.http(0), TOPIC, 0, group, MOVED).expect("the queue moves");
        let took = begin.elapsed();
        let slowest = traffic.since(begin).iter().map(|attempt| attempt.time()).max();
        progress::line(format!(
            "to {group} in {took:?}, writer pause {} ms, slowest send {slowest:?}",
            moved.writer_pause_ms
        ));
        let pause = Duration::from_millis(moved.writer_pause_ms);
        time_bound!(pause < PAUSE_MAX, "writers paused for {pause:?}");
        known.check(&cluster).expect("all is known");
    }
    let refused = verify::unacknowledged(&traffic, began);
    time_bound!(refused.is_empty(), "sends failed: {refused:?}");
}

/// Moves the queue while some process dies at `point`, and has it come back when it has moved.
fn die_at(cluster: &mut Cluster, traffic: &Traffic, point: &str, [from, to]: [&str; 2]) -> Result<()> {
    moves::lead_apart(cluster, from, to)?;
    let begin = Instant::now();
    cluster.arm(point)?;
    let http = cluster.http(0);
    let id = requests::move_until(cluster, &http, point, MOVED, || moves::start(&http, TOPIC, 0, to))?;
    let dead = cluster.await_death(point, MOVED)?;
    let living = cluster.running();
    let moved = moves::await_ended(&cluster.http(living[0]), &[id], MOVED)?;
    let end = Instant::now();
    let pause = verify::longest_pause(traffic, living.iter().copied(), 1, begin, end);
    progress::line(format!(
        "{point}: {dead:?} died, {from} to {to} in {:?}, {}, longest pause of a lane {pause:?}",
        end - begin,
        moved[0].state
    ));
    let is_done = moved[0].state == "done";
    time_bound!(is_done, "the move timed out: {moved:?}");
    if !is_done {
        moves::complete(&cluster.http(living[0]), TOPIC, 0, to, MOVED)?;
    }
    time_bound!(pause < WITHOUT_WRITER, "{pause:?} without a writer");
    cluster.launch_all()?;
    cluster.await_alike(ALIKE)
}

#[test]
fn state_sent_ahead_of_a_move_arrives_complete_after_any_process_crash() {
    let _alone = alone();
    let mut cluster = Cluster::start(3).expect("nodes start");
    let mut known = Known::fill(&cluster, GROUPS_WITH_DEATHS).expect("much is known");
    let traffic = Traffic::start(&cluster, TOPIC, 1);
    let ways = ["g1", "g2", "g3"].into_iter().cycle();
    let ways = ways.clone().zip(ways.skip(1));
    for (point, (from, to)) in POINTS.into_iter().zip(ways) {
        die_at(&mut cluster, &traffic, point, [from, to])
            .and_then(|()| known.check(&cluster))
            .with_context(|| point.to_owned())
            .expect("it moves whole");
    }
    let mut history = traffic.finish(&cluster).expect("everything is read");
    history.sends.extend(known.sends);
    verify::history(&history);
}
