//! Messages in flight stay hidden, and acknowledged ones stay gone, when the leader dies or the queue moves.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use anyhow::Result;
use flotilla_api::remoting::codes::response;
use flotilla_e2e::client::{Client, send_request};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::pop::{PopAsk, Popped, Popper};
use flotilla_e2e::raw::Raw;
use flotilla_e2e::{moves, progress, time_bound, wait};

use super::{HIDDEN, SOON, bodies, pop_all, popper, send};

const MOVED_WITHIN: Duration = Duration::from_secs(30);
const POPPED_WITHIN: Duration = Duration::from_secs(60);

/// Messages of a topic, of which some are acknowledged and some in flight.
struct Begun {
    in_flight: Vec<Popped>,
    untouched: BTreeSet<String>,
    /// Before the first pop, and after the last.
    since: Instant,
    handed_out: Instant,
}

fn begin(cluster: &Cluster, topic: &str, queues: u32) -> Begun {
    let mut sent = send(cluster, topic, queues, 300);
    let ask = PopAsk {
        invisible: HIDDEN,
        ..PopAsk::new(topic, "G")
    };
    let mut popper = popper(cluster, 0);
    let since = Instant::now();
    let mut in_flight: Vec<Popped> = (0..4).flat_map(|_| popper.pop(&ask).expect("pop")).collect();
    let handed_out = Instant::now();
    assert!(in_flight.len() > 30, "{}", in_flight.len());
    for message in &in_flight {
        sent.remove(&message.body);
    }
    for message in in_flight.drain(..in_flight.len() / 2) {
        popper.ack(&message).expect("ack");
    }
    Begun {
        in_flight,
        untouched: sent,
        since,
        handed_out,
    }
}

/// All that was not handed out comes now, what is in flight when its time is over, and what is acknowledged never.
fn finish(cluster: &Cluster, topic: &str, begun: Begun) {
    let ask = PopAsk::new(topic, "G");
    let fresh = wait::until("a pop after what happened", SOON, || {
        Ok(Some(pop_all(cluster, &ask)).filter(|messages| !messages.is_empty()))
    });
    let (popped, elapsed) = (fresh.expect("the rest"), begun.since.elapsed());
    time_bound!(elapsed < HIDDEN, "the messages in flight were due after {elapsed:?}");
    let (fresh, mut again): (Vec<_>, Vec<_>) = popped.into_iter().partition(|message| message.reconsume_times == 0);
    assert!(
        again.is_empty() || elapsed >= HIDDEN,
        "redelivered after {elapsed:?}: {again:?}"
    );
    assert_eq!(bodies(&fresh), begun.untouched, "what nobody had");
    // The handles are good still.
    let mut in_flight = begun.in_flight;
    let acknowledged = in_flight.remove(0);
    popper(cluster, 0).ack(&acknowledged).expect("ack");
    again.retain(|message| message.body != acknowledged.body);
    std::thread::sleep((HIDDEN + Duration::from_secs(1)).saturating_sub(begun.handed_out.elapsed()));
    again.extend(pop_all(cluster, &ask));
    assert_eq!(bodies(&again), bodies(&in_flight), "what was in flight");
    assert!(again.iter().all(|message| message.reconsume_times == 1));
}

#[test]
fn leader_failover_neither_loses_nor_redelivers_popped_messages() {
    let mut cluster = Cluster::start(3).expect("three nodes start");
    let topic = "leader-dies";
    moves::topic_in(&cluster.http(0), topic, 2, "g2").expect("topic");
    let begun = begin(&cluster, topic, 2);
    let leader = cluster.leader_but_first("g2").expect("leader");
    let killed = Instant::now();
    cluster.kill(leader).expect("kill");
    wait::until("a new leader answers", SOON, || {
        let offset = cluster.client(0)?.consumer_offset("G", topic, 0);
        Ok(offset.is_ok().then_some(()))
    })
    .expect("another leader");
    progress::line(format!("answered {:?} after the kill", killed.elapsed()));
    finish(&cluster, topic, begun);
}

/// Sends so many messages to the queues in turn, many at a time.
fn fill(cluster: &Cluster, topic: &str, queues: u32, messages: usize) {
    let mut connection = Raw::connect(cluster.remoting(0).port()).expect("connect");
    for some in (0..i32::try_from(messages).expect("few"))
        .collect::<Vec<_>>()
        .chunks(500)
    {
        for number in some {
            let queue = i64::from(*number) % i64::from(queues);
            let mut request = send_request(topic, queue, number.to_string());
            request.opaque = *number;
            connection.ask(&request).expect("ask");
        }
        for _ in some {
            assert_eq!(connection.answer().expect("an answer").code, response::SUCCESS);
        }
    }
}

/// Pops and acknowledges through one node until told to stop; each message goes to `got`.
fn consume(address: SocketAddr, ask: &PopAsk, stop: &AtomicBool, got: &Sender<(u32, i64)>) {
    let once = |popper: &mut Popper| -> Result<()> {
        let messages = popper.pop(ask)?;
        for message in &messages {
            got.send((message.queue, message.offset))?;
        }
        messages.iter().try_for_each(|message| popper.ack(message))
    };
    let mut popper = None;
    while !stop.load(Ordering::Relaxed) {
        let connected = popper
            .take()
            .map_or_else(|| Client::connect_to(address, SOON).map(Popper::over), Ok);
        popper = connected.and_then(|mut popper| once(&mut popper).map(|()| popper)).ok();
    }
}

#[test]
fn concurrent_pop_consumers_get_every_message_despite_leader_kills() {
    let mut cluster = Cluster::start(3).expect("three nodes start");
    let (topic, queues, members, some) = ("all-at-once", 6, 6, 1_500);
    cluster.http(0).create_topic(topic, queues).expect("topic");
    let ask = PopAsk {
        // What is lost with a node comes back soon.
        invisible: Duration::from_secs(5),
        poll: Duration::from_millis(200),
        ..PopAsk::new(topic, "G")
    };
    let (stop, address) = (AtomicBool::new(false), cluster.remoting(0));
    let (got, popped) = channel();
    let (mut places, mut all, kills) = (BTreeSet::new(), 0, 2);
    std::thread::scope(|scope| {
        for _ in 0..members {
            let (got, ask, stop) = (got.clone(), &ask, &stop);
            scope.spawn(move || consume(address, ask, stop, &got));
        }
        let mut count = |wanted: usize| {
            wait::until(&format!("{wanted} are popped"), POPPED_WITHIN, || {
                for place in popped.try_iter() {
                    places.insert(place);
                    all += 1;
                }
                Ok((places.len() >= wanted).then_some(()))
            })
        };
        let run = (|| -> Result<()> {
            for kill in 1..=kills {
                fill(&cluster, topic, queues, some);
                count(some * (kill - 1) + some / 5)?;
                cluster.kill(kill)?;
                cluster.launch(kill)?;
                cluster.await_ready()?;
            }
            count(some * kills)?;
            // What was in flight at a node that died is acknowledged when it came back.
            let mut client = cluster.client(0)?;
            for queue in 0..queues {
                let end = client.max_offset(topic, queue)?;
                wait::until("all is acknowledged", POPPED_WITHIN, || {
                    Ok((client.consumer_offset("G", topic, queue)? == Some(end)).then_some(()))
                })?;
            }
            Ok(())
        })();
        stop.store(true, Ordering::Relaxed);
        run.expect("every message comes");
    });
    let again = all - places.len();
    progress::line(format!("{} messages popped, {again} deliveries again", places.len()));
    assert_eq!(places.len(), some * kills);
    // A stall that outlasts the invisible time causes more redeliveries.
    time_bound!(again <= kills * members * 32, "{again} deliveries again");
}

#[test]
fn queue_move_neither_loses_nor_redelivers_popped_messages() {
    let cluster = Cluster::steady(3).expect("three nodes start");
    let (topic, http) = ("moves", cluster.http(0));
    moves::topic_in(&http, topic, 2, "g1").expect("topic");
    let begun = begin(&cluster, topic, 2);
    for (queue, group) in [(0, "g2"), (1, "g3"), (0, "g3")] {
        moves::complete(&http, topic, queue, group, MOVED_WITHIN).expect("a move");
    }
    finish(&cluster, topic, begun);
}
