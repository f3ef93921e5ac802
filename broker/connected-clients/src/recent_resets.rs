//! Recognizes the repeats of an offset reset, at the coordinator of its consumer group.
//!
//! A tool sends its reset to every broker name in the topic's route. Each node would execute it for all queues, and
//! running consumers would replay the messages once per node.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How soon after one node's response the tool's request reaches the next.
const REPEAT_WINDOW: Duration = Duration::from_secs(5);
/// Maximum tracked resets. At the limit, a repeat is executed again.
const ENTRIES_MAX: usize = 1_024;

#[derive(Debug)]
struct RecentReset {
    at: Instant,
    /// A process numbers all its requests in one sequence, so a repeat has a higher number. The gap has no bound, because
    /// other threads of a dashboard or an application send requests meanwhile.
    number: i64,
    /// The nodes that have received it.
    nodes: Vec<String>,
}

/// Resets by an id that covers the tool's address and all parameters.
#[derive(Debug, Default)]
pub struct RecentResets(Mutex<HashMap<i64, RecentReset>>);

impl RecentResets {
    /// Records that `node` has executed the request with this number.
    pub fn record(&self, id: i64, number: i64, node: &str, at: Instant) {
        let mut all = self.0.lock();
        all.retain(|_, reset| at.saturating_duration_since(reset.at) < REPEAT_WINDOW);
        if all.len() < ENTRIES_MAX {
            let nodes = vec![node.to_owned()];
            all.insert(id, RecentReset { at, number, nodes });
        }
    }

    /// Returns whether a request repeats one that another node has executed. A second one at the same node is a new reset.
    pub fn is_repeat(&self, id: i64, number: i64, node: &str, at: Instant) -> bool {
        let mut all = self.0.lock();
        let Some(reset) = all.get_mut(&id) else { return false };
        let is_repeat = at.saturating_duration_since(reset.at) < REPEAT_WINDOW
            && number > reset.number
            && reset.nodes.iter().all(|known| known != node);
        if is_repeat {
            (reset.at, reset.number) = (at, number);
            reset.nodes.push(node.to_owned());
        }
        is_repeat
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_request_of_the_same_tool_at_another_node_is_a_repeat() {
        let (recent, now) = (RecentResets::default(), Instant::now());
        assert!(!recent.is_repeat(1, 10, "n1", now));
        recent.record(1, 10, "n1", now);
        assert!(!recent.is_repeat(2, 11, "n2", now), "another reset");
        assert!(!recent.is_repeat(1, 10, "n2", now), "another run of the tool");
        assert!(!recent.is_repeat(1, 11, "n2", now + REPEAT_WINDOW));
        assert!(recent.is_repeat(1, 11, "n2", now) && recent.is_repeat(1, 5_000, "n3", now));
        assert!(!recent.is_repeat(1, 5_001, "n2", now), "the tool resets again");
    }
}
