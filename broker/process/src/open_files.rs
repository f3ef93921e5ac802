//! Manages the file descriptor limit of the process.
//!
//! Shells and service managers typically set a soft limit of 1,024 and a higher hard limit. A process that runs out of
//! descriptors cannot open log files, so client connections may use only a share of them.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// File descriptors that client connections may not use. At most half of the limit is reserved.
const RESERVED: u64 = 2_048;

/// Raises the soft limit to the hard limit.
pub fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return;
    }
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        warn!(%error, now = limit.current, allowed = limit.maximum, "failed to raise the open file limit");
    }
}

/// Returns the open file limit, or `None` if there is none.
pub fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Returns the lowest open file limit that allows this many client connections.
pub fn needed_for(connections: usize) -> u64 {
    connections as u64 + RESERVED.min(connections as u64)
}

/// Returns `wanted`, reduced to the number of client connections that the open file limit allows.
pub fn connections_max(wanted: usize) -> usize {
    let most = at_most(wanted, limit());
    if most < wanted {
        warn!(
            connections_max = most,
            wanted,
            "open file limit is too low for the configured number of client connections; raise it with ulimit -n or LimitNOFILE"
        );
    }
    most
}

fn at_most(wanted: usize, open_files: Option<u64>) -> usize {
    let share = open_files.map_or(u64::MAX, |open_files| open_files - RESERVED.min(open_files / 2));
    wanted.min(usize::try_from(share).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_reserves_descriptors_for_files() {
        assert_eq!(at_most(16_384, None), 16_384);
        assert_eq!(at_most(16_384, Some(1 << 20)), 16_384);
        assert_eq!(at_most(20_000, Some(20_000)), 17_952);
        assert_eq!(at_most(16_384, Some(1_024)), 512);
        assert_eq!(at_most(100, Some(1_024)), 100);
        for wanted in [100, 2_048, 16_384] {
            assert_eq!(at_most(wanted, Some(needed_for(wanted))), wanted);
        }
    }

    #[test]
    fn soft_limit_is_raised_to_hard_limit() {
        raise_limit();
        let limit = getrlimit(Resource::Nofile);
        assert_eq!(limit.current, limit.maximum);
    }
}
