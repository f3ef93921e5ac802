//! Implements `flotilla cluster health`, a health check that runs before each step of a rolling restart to verify that the
//! cluster can tolerate stopping one process.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Args;
use flotilla_api::http::{Cluster, Role};
use flotilla_config::parse_duration;
use serde_json::Value;

use super::admin_client::{AdminClient, is_unreachable, parse};
use super::upgrade::check_version;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// With `--if-any`, the cluster is assumed not to exist if it has been unreachable for this long since the start.
pub(super) const ABSENT_AFTER: Duration = Duration::from_secs(15);
/// Maximum lag of a healthy replica, in bytes. Allows for a brief burst of writes.
const LAG_BYTES_MAX: u64 = 16 << 20;

/// Check that every controller responds and every Raft group has a leader and all its replicas. Prints the problems and
/// fails if any remain after --wait. Also warns about too few replicas, full disks and stalled operations.
#[derive(Debug, Args)]
pub struct HealthArgs {
    /// How long to wait for the cluster to become healthy, such as `2m`.
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = duration)]
    wait: Duration,
    /// Succeed if no node responds within 15 seconds, as when the cluster does not exist yet.
    #[arg(long)]
    if_any: bool,
    /// Fail if this binary's version could not join the cluster, as after a finished upgrade to a newer one.
    #[arg(long, env = "FLOTILLA_CHECK_VERSION")]
    check_version: bool,
    /// Fail on warnings too.
    #[arg(long, env = "FLOTILLA_HEALTH_STRICT")]
    strict: bool,
}

pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let parsed = parse_duration(text).map(Duration::from_millis);
    parsed.ok_or_else(|| "expected a duration such as 30s or 2m".to_owned())
}

impl HealthArgs {
    pub(super) fn run(self, client: &AdminClient) -> anyhow::Result<Value> {
        let begun = Instant::now();
        self.run_with_clock(client, || begun.elapsed())
    }

    fn run_with_clock(self, client: &AdminClient, mut elapsed: impl FnMut() -> Duration) -> anyhow::Result<Value> {
        // Only `--if-any` allows for a missing cluster, and only until any request was answered.
        let mut cluster_exists = !self.if_any;
        let mut reported = Vec::new();
        loop {
            match client.get("/v1/cluster") {
                Ok(cluster) => {
                    cluster_exists = true;
                    let parsed: Cluster = parse(&cluster)?;
                    if self.check_version {
                        check_version(&parsed)?;
                    }
                    let mut missing = missing(&parsed);
                    if self.strict && cluster.get("warnings").is_none() {
                        let version = &parsed.version;
                        missing.push(format!(
                            "the node runs version {version}, which reports no warnings; upgrade it"
                        ));
                    }
                    // The warnings of a check that passes are printed with its response.
                    let passes = missing.is_empty() && !self.strict;
                    let warnings = parsed.warnings.iter().filter(|_| !passes);
                    missing.extend(warnings.map(|warning| format!("warning: {} {}", warning.message, warning.remedy)));
                    if missing.is_empty() {
                        return Ok(cluster);
                    }
                    if elapsed() >= self.wait {
                        bail!("{}", missing.join("\n"));
                    }
                    if missing != reported {
                        eprintln!("waiting: {}", missing.join("; "));
                        reported = missing;
                    }
                }
                Err(error) => {
                    cluster_exists |= !is_unreachable(&error);
                    if !cluster_exists && elapsed() >= ABSENT_AFTER {
                        eprintln!("{error:#}; no node responds, so there is no cluster to check");
                        return Ok(Value::Null);
                    }
                    if cluster_exists && elapsed() >= self.wait {
                        return Err(error);
                    }
                    eprintln!("{error:#}; retrying");
                }
            }
            sleep(POLL_INTERVAL);
        }
    }
}

/// Returns one line for each problem of the cluster.
fn missing(cluster: &Cluster) -> Vec<String> {
    let mut missing = cluster.problems.clone();
    let silent = cluster.controllers.iter().filter(|controller| !controller.alive);
    missing.extend(silent.map(|controller| format!("controller {} is not responding", controller.node)));
    if cluster.controllers.iter().all(|controller| !controller.leader) {
        missing.push("the controllers have no leader".to_owned());
    }
    for group in &cluster.groups {
        let name = &group.name;
        if group.leader.is_none() {
            missing.push(format!("{name} has no leader"));
        }
        for member in group.members.iter().filter(|member| !member.leaving) {
            let node = &member.node;
            let lag = member.lag_bytes.unwrap_or_default();
            if !member.alive {
                missing.push(format!("{name} lacks its replica on {node}, which is not responding"));
            } else if let Some(reason) = &member.closed {
                missing.push(format!("{name} lacks its replica on {node}, which stopped: {reason}"));
            } else if member.lag_bytes.is_none() && group.leader.is_some() {
                missing.push(format!("{name} lacks its replica on {node}, which is not open"));
            } else if member.role == Role::Learner || lag > LAG_BYTES_MAX {
                missing.push(format!(
                    "{name} lacks its replica on {node}, which is still catching up"
                ));
            }
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use serde_json::json;

    use super::*;
    use crate::test_server::respond;

    #[test]
    fn cluster_that_stops_responding_fails_the_check_despite_if_any() {
        let (address, answering) = respond(&["200 OK"], json!({ "controllers": [], "groups": [] }).to_string());
        let client = AdminClient::new(&address, None).unwrap();
        let wait = Duration::from_millis(500);
        // No time has passed at the only response. The port is closed from then on, and every timeout has expired.
        let mut server = Some(answering);
        let elapsed = || match server.take() {
            Some(server) => {
                server.join().unwrap();
                Duration::ZERO
            }
            None => ABSENT_AFTER,
        };
        let outcome = HealthArgs {
            wait,
            if_any: true,
            check_version: false,
            strict: false,
        }
        .run_with_clock(&client, elapsed);
        assert!(is_unreachable(&outcome.unwrap_err()));
    }

    #[test]
    fn no_response_is_a_failure_unless_the_cluster_may_be_missing() {
        let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let client = AdminClient::new(&closed.to_string(), None).unwrap();
        let wait = Duration::ZERO;
        let run = |if_any| {
            HealthArgs {
                wait,
                if_any,
                check_version: false,
                strict: false,
            }
            .run_with_clock(&client, || ABSENT_AFTER)
        };
        assert!(is_unreachable(&run(false).unwrap_err()));
        assert_eq!(run(true).unwrap(), Value::Null);
    }

    #[test]
    fn warnings_fail_only_a_strict_check() {
        let check = |strict, warnings: Option<Value>| {
            let mut cluster = json!({ "version": "0.4.0", "controllers": [{ "alive": true, "leader": true }] });
            if let Some(warnings) = warnings {
                cluster["warnings"] = warnings;
            }
            let (address, answering) = respond(&["200 OK"], cluster.to_string());
            let args = HealthArgs {
                wait: Duration::ZERO,
                if_any: false,
                check_version: false,
                strict,
            };
            let outcome = args.run(&AdminClient::new(&address, None).unwrap());
            answering.join().unwrap();
            outcome.err().map(|error| error.to_string())
        };
        let warned = Some(json!([{ "kind": "of_a_later_release", "message": "Wrong.", "remedy": "Act." }]));
        assert_eq!(check(false, warned.clone()), None);
        assert_eq!(check(true, warned).unwrap(), "warning: Wrong. Act.");
        assert_eq!(check(true, Some(json!([]))), None);
        assert_eq!(check(false, None), None);
        assert!(check(true, None).unwrap().contains("0.4.0, which reports no warnings"));
    }

    fn cluster(member: Value) -> Cluster {
        let whole = json!({ "node": "n1", "alive": true, "role": "leader", "lag_bytes": 0, "closed": null });
        let cluster = json!({
            "controllers": [{ "node": "c1", "alive": true, "leader": true }],
            "groups": [{ "name": "g1", "leader": "n1", "members": [whole, member] }],
        });
        parse(&cluster).unwrap()
    }

    #[test]
    fn unavailable_and_lagging_members_are_reported() {
        let member = |alive, role, lag, leaving| {
            let member = json!({
                "node": "n2", "alive": alive, "role": role, "lag_bytes": lag, "closed": null, "leaving": leaving,
            });
            missing(&cluster(member)).join("\n")
        };
        assert_eq!(member(true, "follower", 70_000, false), "");
        assert_eq!(
            member(false, "follower", 0, true),
            "",
            "another one has taken its place"
        );
        assert!(member(false, "follower", 0, false).contains("g1 lacks its replica on n2"));
        assert!(member(true, "learner", 0, false).contains("still catching up"));
        assert!(member(true, "follower", 1 << 30, false).contains("still catching up"));
        let unopened = cluster(json!({ "node": "n2", "alive": true, "role": "follower" }));
        assert_eq!(missing(&unopened), ["g1 lacks its replica on n2, which is not open"]);

        let mut broken = cluster(json!({ "node": "n2", "alive": true, "role": "follower", "closed": "disk" }));
        broken.groups[0].leader = None;
        (broken.controllers[0].alive, broken.controllers[0].leader) = (false, false);
        assert_eq!(missing(&broken).len(), 4, "{:?}", missing(&broken));
    }
}
