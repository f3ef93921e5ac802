//! Reclaiming a log file reads it only a few times, however many queues share its entries.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_e2e::client::send_request;
use flotilla_e2e::cluster::Shape;
use flotilla_e2e::resources::Usage;
use flotilla_e2e::{filler, moves, wait};
use serde_json::json;

const KEPT: &str = "kept";
const FILLER: &str = "filler";
const QUEUES: u32 = 200;
/// Messages in each queue of [`KEPT`]. With the filler, they take more than a log file.
const MESSAGES: u32 = 44;
/// Messages of [`FILLER`] after each one of [`KEPT`].
const FILLERS: usize = 3;
/// Messages of [`KEPT`] that are sent together. Their entry is too small for the entry cache, which hides rereads.
const TOGETHER: usize = 12;
const BODY_BYTES: usize = 1024;
const LIMIT: Duration = Duration::from_secs(120);

fn body(queue: u32, offset: u32) -> String {
    filler::text((queue, offset), BODY_BYTES)
}

#[test]
fn a_file_with_many_retained_queues_is_read_at_most_four_times() -> Result<()> {
    let mut cluster = Shape::of(1).steady_leaders().start()?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    moves::topic_in(&http, KEPT, QUEUES, "g1")?;
    moves::topic_in(&http, FILLER, 1, "g1")?;
    let (numbers, mut seeds) = (Vec::from_iter(0..QUEUES * MESSAGES), 0_u64..);
    for numbers in numbers.chunks(TOGETHER) {
        let mut requests = Vec::new();
        for number in numbers {
            let (queue, offset) = (number % QUEUES, number / QUEUES);
            requests.push(send_request(KEPT, queue.into(), body(queue, offset)));
            let fillers = seeds.by_ref().take(FILLERS);
            requests.extend(fillers.map(|seed| send_request(FILLER, 0, filler::text(seed, BODY_BYTES))));
        }
        client.call_all_ok(requests.into_iter())?;
    }
    // The restart removes the entries from memory.
    cluster.restart(0)?;

    let (http, node) = (cluster.http(0), Usage::of(&cluster, "n1")?);
    let before = node.read_bytes()?;
    let expiring = json!({ "retention": { "time": "1s" } });
    http.update_topic(FILLER, &expiring)?;
    let file_bytes = wait::until("the first log file is removed", LIMIT, || {
        let log = http.get_ok("/v1/groups/g1")?["commitlog"].clone();
        Ok(log["min_offset"].as_u64().filter(|offset| *offset > 0))
    })?;
    let read = node.read_bytes()? - before;
    println!("{read} bytes were read for a file of {file_bytes}");
    assert!((file_bytes / 8..=4 * file_bytes).contains(&read));

    for (queue, found) in cluster.client(0)?.dump(KEPT, QUEUES)?.0 {
        let sent = (0..MESSAGES).map(|offset| (i64::from(offset), body(queue, offset)));
        ensure!(found.messages.into_iter().eq(sent), "queue {queue} differs");
    }
    Ok(())
}
