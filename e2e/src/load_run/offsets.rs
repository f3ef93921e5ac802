//! Samples the consumer offsets of a run in the background.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::client::Client;
use crate::history::OffsetSample;

/// Pause between two looks.
const EVERY: Duration = Duration::from_millis(100);

/// Queries varying nodes, by remoting port, for the offsets of the consumer group named after the topic, until `stop` is set.
pub fn watch(ports: &[u16], topic: &str, queues: u32, stop: &AtomicBool) -> Vec<OffsetSample> {
    let mut samples = Vec::new();
    for port in ports.iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        // A node that is down is no news.
        if let Ok(mut client) = Client::connect(*port) {
            for queue in 0..queues {
                match client.consumer_offset(topic, topic, queue) {
                    Ok(Some(offset)) => samples.push(OffsetSample { queue, offset }),
                    Ok(None) => {}
                    Err(_) => break,
                }
            }
        }
        std::thread::sleep(EVERY);
    }
    samples
}
