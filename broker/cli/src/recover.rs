//! Implements `flotilla cluster recover`.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use flotilla_api::http::{Recovery, RecoveryRequest, RecoveryState};
use flotilla_bucket::backup::point_id::rfc3339;
use flotilla_controller::recovery::OFFSET_GAP_DEFAULT;
use serde_json::Value;

use super::admin_client::{AdminClient, parse};
use super::moves::ProgressPrinter;
use super::table::Tables;

const PATH: &str = "/v1/cluster/recover";
/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) const TABLES: Tables = &[
    (
        "groups",
        &[
            ("group", "group"),
            ("survivor", "survivor"),
            ("last index", "last_index"),
            ("last store time", "last_store_time"),
            ("queues", "queues"),
        ],
    ),
    ("", &[("state", "state")]),
];

/// Recover the Raft groups that have lost their quorum for good, each from its most recent remaining replica.
///
/// Without --accept-data-loss, prints the plan and changes nothing.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Nodes that are gone for good, such as n2,n3. Omit nodes that run again with an empty volume.
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    lost_nodes: Vec<String>,
    /// How far the offsets of the recovered queues advance. Must exceed the number of messages that one queue has lost.
    #[arg(long, value_name = "N", default_value_t = OFFSET_GAP_DEFAULT)]
    offset_gap: u64,
    /// Start the recovery and wait until it is done. Messages that only the lost replicas had are lost.
    #[arg(long)]
    accept_data_loss: bool,
}

impl RecoverArgs {
    pub(super) fn run(self, client: &AdminClient) -> anyhow::Result<Value> {
        let request = RecoveryRequest {
            lost_nodes: self.lost_nodes,
            offset_gap: Some(self.offset_gap),
            accept_data_loss: self.accept_data_loss,
        };
        let mut shown = client.post(PATH, &request)?;
        let mut progress = ProgressPrinter::default();
        let mut recovery: Recovery = parse(&shown)?;
        eprint!("{}", consequences(&recovery));
        while self.accept_data_loss && progress.remains(unfinished(&recovery), "Raft groups to recover") {
            sleep(POLL_INTERVAL);
            let polled = client.get(PATH);
            shown = polled.context("the recovery continues; repeat this command to follow it")?;
            recovery = parse(&shown)?;
        }
        Ok(shown)
    }
}

fn unfinished(recovery: &Recovery) -> u64 {
    recovery.groups.iter().filter(|group| !group.done).count() as u64
}

/// Says what a recovery loses, and how to start one that is only planned.
fn consequences(recovery: &Recovery) -> String {
    if recovery.groups.is_empty() {
        return "every Raft group has a quorum; there is nothing to recover\n".to_owned();
    }
    let mut lines = Vec::new();
    for group in &recovery.groups {
        let name = &group.group;
        lines.push(match (&group.survivor, group.last_store_time) {
            (Some(node), Some(time)) => {
                format!(
                    "{name} continues from {node}; messages stored after {} may be lost",
                    rfc3339(time)
                )
            }
            (Some(node), None) => format!("{name} continues from {node}; any of its messages may be lost"),
            (None, _) => format!("{name} has no surviving replica; all its messages are lost"),
        });
        for (topic, queues) in &group.topics {
            let former = group.waiting_only.get(topic).map_or(&[][..], Vec::as_slice);
            let (waiting, stored): (Vec<u32>, Vec<u32>) = queues.iter().partition(|queue| former.contains(queue));
            let only =
                ": only the delayed messages, half messages and retries that may have stayed when they moved away";
            for (queues, remark) in [(stored, ""), (waiting, only)] {
                let queues: Vec<String> = queues.iter().map(u32::to_string).collect();
                if !queues.is_empty() {
                    lines.push(format!("  topic {topic}, queues {}{remark}", queues.join(",")));
                }
            }
        }
    }
    if !recovery.lost_nodes.is_empty() {
        let nodes = recovery.lost_nodes.join(",");
        lines.push(format!(
            "lost nodes leave the cluster, and may return only with empty volumes: {nodes}"
        ));
    }
    if recovery.state == RecoveryState::Planned {
        lines.push("nothing has changed; repeat with --accept-data-loss to recover".to_owned());
    }
    lines.join("\n") + "\n"
}
