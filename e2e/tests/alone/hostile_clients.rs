//! Tests malicious and misbehaving clients: slow byte-by-byte writes, thousands of connections, mass reads of old
//! messages, and more sends than a node can handle. Each has a bounded cost, abusive clients are disconnected, and
//! other clients are still served.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use flotilla_api::remoting::codes::response::SYSTEM_BUSY;
use flotilla_e2e::client::{Client, SUCCESS, is_transient, pull_request, send_request};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::progress;
use flotilla_e2e::raw::Raw;
use flotilla_e2e::resources::{self, Usage, mib};
use flotilla_e2e::samples::median_and_most;
use flotilla_e2e::settings::sized;
use flotilla_e2e::{filler, skip, time_bound, timing, wait};

use crate::{alone, requests};

const TOPIC: &str = "hostile-clients";
/// A send and a pull of somebody else take no longer than this, on a machine that is busy with the rest.
const SERVED_WITHIN: Duration = Duration::from_secs(1);
/// How long a node may take to notice that connections came or went.
const KNOWN_WITHIN: Duration = Duration::from_secs(20);
/// Between two sends of somebody else, who would take a whole processor otherwise.
const PAUSE: Duration = Duration::from_millis(5);

fn start(queues: u32) -> (Cluster, Usage) {
    // The long form of the overload writes as fast as the disk allows. Retention runs once a minute, so the log still
    // reaches this limit plus a minute of writes.
    let retention = vec![("FLOTILLA_POLICY_RETENTION_BYTES", (4_u64 << 30).to_string())];
    let cluster = Shape::of(1).start_with_environment(retention).expect("start");
    cluster.http(0).create_topic(TOPIC, queues).expect("topic");
    let usage = Usage::of(&cluster, "n1").expect("the process");
    (cluster, usage)
}

/// Sends and pulls until `done`; the median and the slowest of both together.
fn use_beside(good: &mut Client, done: impl Fn() -> bool) -> (Duration, Duration) {
    let mut next = good.max_offset(TOPIC, 0).expect("end of the queue");
    let mut times = Vec::new();
    while !done() {
        let begin = Instant::now();
        next = requests::round_trip(good, TOPIC, 0, next);
        times.push(begin.elapsed());
        std::thread::sleep(PAUSE);
    }
    median_and_most(&times).unwrap_or_default()
}

#[test]
fn clients_sending_byte_by_byte_are_disconnected() {
    /// The frame may take 15 s, and is looked at every 10 s.
    const CUT_OFF_WITHIN: Duration = Duration::from_secs(40);
    let _alone = alone();
    let clients: usize = sized(500, 5_000);
    let (cluster, usage) = start(1);
    if let Err(error) = resources::allow_open_files(clients as u64 + 500, Some(clients as u64 + 500)) {
        skip::unexpected(format!("{error:#}"));
        return;
    }
    let before = usage.resident_bytes().expect("memory");
    let mut request = BytesMut::new();
    send_request(TOPIC, 0, &b"one that takes its time"[..]).encode(&mut request);
    let port = cluster.nodes()[0].ports.remoting;
    let mut slow: Vec<Raw> = (0..clients).map(|_| Raw::connect(port).expect("connect")).collect();
    let limit = timing::timeout(CUT_OFF_WITHIN);
    let open = AtomicU64::new(clients as u64);
    let mut good = cluster.client(0).expect("connect");
    let begin = Instant::now();
    let (median, slowest) = std::thread::scope(|scope| {
        scope.spawn(|| {
            for byte in &request[..] {
                slow.retain_mut(|client| client.send(&[*byte]).unwrap_or(false));
                open.store(slow.len() as u64, Ordering::Relaxed);
                if slow.is_empty() || begin.elapsed() > limit {
                    return;
                }
                std::thread::sleep(Duration::from_secs(1));
            }
        });
        use_beside(&mut good, || {
            open.load(Ordering::Relaxed) == 0 || begin.elapsed() > limit
        })
    });
    let peak = usage.peak_bytes().expect("memory");
    progress::line(format!(
        "{clients} clients with a byte a second: cut off after {:?}; {} before, {} at most; half of the others served in \
         {median:?}, the slowest in {slowest:?}",
        begin.elapsed(),
        mib(before),
        mib(peak)
    ));
    assert_eq!(open.load(Ordering::Relaxed), 0, "still connected");
    time_bound!(slowest <= SERVED_WITHIN, "another client waited for {slowest:?}");
    assert!(
        peak <= before + (64 << 20) + clients as u64 * 24 * 1024,
        "{}",
        mib(peak)
    );
    println!("figure: H3 clients that send a byte a second, cut off: {clients}");
}

#[test]
fn connection_flood_does_not_block_other_clients() {
    const CONNECTIONS_MIN: u64 = 1_000;
    let _alone = alone();
    let (cluster, usage) = start(1);
    let length = Duration::from_secs(sized(4, 60));
    let port = cluster.nodes()[0].ports.remoting;
    let (stop, made) = (AtomicBool::new(false), AtomicU64::new(0));
    let mut good = cluster.client(0).expect("connect");
    let begin = Instant::now();
    let (median, slowest) = std::thread::scope(|scope| {
        for number in 0..4_u64 {
            let (stop, made) = (&stop, &made);
            scope.spawn(move || {
                let mut turn = number;
                while !stop.load(Ordering::Relaxed) {
                    // Some say something, some only a part of it, most nothing. One that is refused has been noticed.
                    if let Ok(mut raw) = Raw::connect(port) {
                        match turn % 8 {
                            0 => drop(raw.ask(&pull_request(TOPIC, 0, 0, Duration::ZERO))),
                            1 => drop(raw.send(&[0, 0, 0])),
                            _ => {}
                        }
                        made.fetch_add(1, Ordering::Relaxed);
                    }
                    turn += 1;
                }
            });
        }
        // On a slow machine the flood lasts longer.
        let limit = timing::timeout(length);
        let is_enough = || made.load(Ordering::Relaxed) > CONNECTIONS_MIN;
        let times = use_beside(&mut good, || begin.elapsed() > if is_enough() { length } else { limit });
        stop.store(true, Ordering::Relaxed);
        times
    });
    let made = made.load(Ordering::Relaxed);
    progress::line(format!(
        "{} connections a second for {length:?}: half of the others served in {median:?}, the slowest in {slowest:?}",
        made / length.as_secs()
    ));
    assert!(made > CONNECTIONS_MIN, "{made} connections");
    time_bound!(slowest <= SERVED_WITHIN, "another client waited for {slowest:?}");
    wait::until("they are gone", KNOWN_WITHIN, || {
        Ok((requests::connections(&cluster)? < 20).then_some(()))
    })
    .expect("gone");
    assert!(usage.is_alive());
    println!("figure: H5 connections made and dropped: {made}");
}

#[test]
fn mass_reads_of_old_messages_use_bounded_resources() {
    const MESSAGES: usize = 2_000;
    const BODY_BYTES: usize = 16 << 10;
    /// The 512 MiB of answers that a node makes at most, and what they are copied from.
    const MEMORY_GROWTH_MAX: u64 = 768 << 20;
    let _alone = alone();
    let clients: usize = sized(1_000, 10_000);
    let (mut cluster, _) = start(2);
    if let Err(error) = resources::allow_open_files(clients as u64 + 500, Some(clients as u64 + 500)) {
        skip::unexpected(format!("{error:#}"));
        return;
    }
    let mut good = cluster.client(0).expect("connect");
    let body = filler::text(TOPIC, BODY_BYTES);
    for _ in 0..MESSAGES {
        requests::send(&mut good, TOPIC, 1, &body).expect("send");
    }
    // What was in memory is on disk alone.
    cluster.restart(0).expect("restart");
    let usage = Usage::of(&cluster, "n1").expect("the process");
    let before = usage.resident_bytes().expect("memory");
    let mut good = cluster.client(0).expect("connect");
    let port = cluster.nodes()[0].ports.remoting;
    let (answered, timed_out) = (AtomicU64::new(0), AtomicU64::new(0));
    let (median, slowest) = std::thread::scope(|scope| {
        let reading = scope.spawn(|| {
            let mut readers: Vec<Raw> = (0..clients).map(|_| Raw::connect(port).expect("connect")).collect();
            for round in 0..sized(2_usize, 20) {
                for (number, reader) in readers.iter_mut().enumerate() {
                    let offset = (number * 7 + round * 13) % MESSAGES;
                    reader
                        .ask(&pull_request(TOPIC, 1, offset as i64, Duration::ZERO))
                        .expect("ask");
                }
                for reader in &mut readers {
                    let response = reader.answer().expect("answer");
                    // The node responds with SYSTEM_BUSY if a pull has timed out waiting for the response budget.
                    if is_transient(&response) || response.code == SYSTEM_BUSY {
                        timed_out.fetch_add(1, Ordering::Relaxed);
                        continue;
                    }
                    assert_eq!(response.code, SUCCESS);
                    answered.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        use_beside(&mut good, || reading.is_finished())
    });
    let peak = usage.peak_bytes().expect("memory");
    let answered = answered.load(Ordering::Relaxed);
    progress::line(format!(
        "{clients} readers of old messages, {answered} pulls: {} before, {} at most; half of the others served in \
         {median:?}, the slowest in {slowest:?}",
        mib(before),
        mib(peak)
    ));
    assert!(peak <= before + MEMORY_GROWTH_MAX, "{}", mib(peak));
    let timed_out = timed_out.into_inner();
    time_bound!(timed_out == 0, "{timed_out} pulls timed out");
    assert!(answered > 0, "no pull found a message");
    println!("figure: H4 pulls of old messages by slow consumers: {answered}");
}

#[test]
fn send_overload_is_throttled_or_rejected_in_bounded_memory() {
    const SENDERS: usize = 64;
    const IN_FLIGHT: usize = 200;
    const BODY_BYTES: usize = 16 << 10;
    /// The 128 MiB budget of requests, their copies on the way to the log, the log's tail in memory.
    const MEMORY_GROWTH_MAX: u64 = 640 << 20;
    let _alone = alone();
    let (cluster, usage) = start(2);
    let length = Duration::from_secs(sized(6, 120));
    let before = usage.resident_bytes().expect("memory");
    let port = cluster.nodes()[0].ports.remoting;
    let (stored, refused, unknown) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let begin = Instant::now();
    let mut good = cluster.client(0).expect("connect");
    let (median, slowest) = std::thread::scope(|scope| {
        for _ in 0..SENDERS {
            let (stored, refused, unknown) = (&stored, &refused, &unknown);
            scope.spawn(move || {
                let mut raw = Raw::connect(port).expect("connect");
                let request = send_request(TOPIC, 1, filler::text(TOPIC, BODY_BYTES));
                let mut waiting = 0;
                while begin.elapsed() < length || waiting > 0 {
                    while waiting < IN_FLIGHT && begin.elapsed() < length {
                        raw.ask(&request).expect("ask");
                        waiting += 1;
                    }
                    let answer = raw.answer().expect("every send is answered");
                    let remark = answer.remark.unwrap_or_default();
                    let counter = match answer.code {
                        0 => stored,
                        _ if remark.starts_with("[UNKNOWN]") => unknown,
                        _ => refused,
                    };
                    counter.fetch_add(1, Ordering::Relaxed);
                    waiting -= 1;
                }
            });
        }
        use_beside(&mut good, || begin.elapsed() > length)
    });
    let peak = usage.peak_bytes().expect("memory");
    let [stored, refused, unknown] = [stored, refused, unknown].map(|count| count.load(Ordering::Relaxed));
    progress::line(format!(
        "{SENDERS} senders with {IN_FLIGHT} sends in flight each: {stored} stored, {refused} refused, {unknown} took too \
         long; {} before, {} at most; half of the others served in {median:?}, the slowest in {slowest:?}",
        mib(before),
        mib(peak)
    ));
    assert!(stored > 0);
    let end = good.max_offset(TOPIC, 1).expect("end") as u64;
    assert!((stored..=stored + unknown).contains(&end), "{end} in the queue");
    assert!(peak <= before + MEMORY_GROWTH_MAX, "{}", mib(peak));
    println!(
        "figure: H6 sends answered under overload: {}",
        stored + refused + unknown
    );
}
