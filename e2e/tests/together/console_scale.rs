//! Reports the load time and memory cost of each console page in a large cluster. It enforces no time bound.

use std::time::Instant;

use flotilla_e2e::admin::{SOON, ask, send, steady_three};
use flotilla_e2e::client::Client;
use flotilla_e2e::consumer::heartbeat;
use flotilla_e2e::progress;
use flotilla_e2e::resources::{Usage, allow_open_files, mib};
use flotilla_e2e::settings::setting;
use flotilla_e2e::wait;
use serde_json::json;

const TOPICS: usize = 1_000;
/// Of each topic.
const QUEUES: u32 = 100;
const CLIENTS: usize = 10_000;
/// Clients share them.
const CONSUMER_GROUPS: usize = 100;
/// How often each page is loaded.
const TIMES: usize = 5;
/// Of each queue of the topic whose messages are looked at.
const MESSAGES: u32 = 5;
/// Each page whose size or effort depends on how much there is. `ID` is that of a message.
const PAGES: [&str; 14] = [
    "/",
    "/console/nodes",
    "/console/groups",
    "/console/groups/g1",
    "/console/topics",
    "/console/topics?find=t9&from=50",
    "/console/topics/t7",
    "/console/consumers",
    "/console/consumers?from=50",
    "/console/consumers/c7",
    "/console/messages?topic=t7",
    "/console/messages?topic=t7&time=2001-01-01T00:00",
    "/console/messages?id=ID",
    "/console/create-topic",
];

#[test]
#[ignore = "a measurement of some minutes: make soak SOAK_ARGS=\"--rows console-scale\""]
fn reports_page_load_time_and_memory_for_a_large_cluster() {
    // A hundredth of it, to try this test.
    let part: usize = setting("CONSOLE_SCALE_PART", 1);
    let (topics, clients) = (TOPICS / part, CLIENTS / part);
    // This program has one end of each connection.
    allow_open_files(clients as u64 + 500, Some(clients as u64 + 500)).expect("open files");
    let cluster = steady_three();
    let http = cluster.http(0);
    let begin = Instant::now();
    for topic in 0..topics {
        http.create_topic(&format!("t{topic}"), QUEUES).expect("a topic");
    }
    progress::line(format!(
        "{topics} topics with {QUEUES} queues each, made in {:?}",
        begin.elapsed()
    ));
    let begin = Instant::now();
    let connected = (0..clients).map(|number| {
        let mut client = cluster.client(number % cluster.len()).expect("connect");
        let group = format!("c{}", number % CONSUMER_GROUPS);
        let topic = format!("t{}", number % CONSUMER_GROUPS % topics);
        let beat = heartbeat(&format!("client-{number}"), &[group], &topic);
        assert_eq!(client.call(beat).expect("a heartbeat").code, 0, "client {number}");
        client
    });
    let connected: Vec<Client> = connected.collect();
    progress::line(format!("{clients} clients, connected in {:?}", begin.elapsed()));
    wait::until("all consumer groups are known", SOON, || {
        let page = http.request("GET", "/console/consumers/c7", None)?;
        Ok((page.status == 200).then_some(()))
    })
    .expect("a consumer group");
    let message = |number: u32| json!({ "body": "x".repeat(1_024), "queue": number % QUEUES });
    let sent: Vec<_> = (0..MESSAGES * QUEUES)
        .map(|number| send(&http, "t7", message(number)))
        .collect();
    let id = sent[0]["message_id"].as_str().expect("an id");

    let node = Usage::of(&cluster, "n1").expect("the process");
    let before = node.resident_bytes().expect("memory");
    for path in PAGES {
        let times = (0..TIMES).map(|_| {
            let begin = Instant::now();
            let page = ask(&http, "GET", &path.replace("ID", id), "");
            assert_eq!(page.status, 200, "{path}: {}", page.text);
            (begin.elapsed(), page.text.len())
        });
        let mut times: Vec<_> = times.collect();
        times.sort_unstable();
        let ((half, bytes), (slowest, _)) = (times[TIMES / 2], times[TIMES - 1]);
        progress::line(format!("{path}: {half:?}, at most {slowest:?}, {} KiB", bytes / 1024));
    }
    let after = node.resident_bytes().expect("memory");
    progress::line(format!(
        "memory of the node: {} before, {} after",
        mib(before),
        mib(after)
    ));
    drop(connected);
}
