//! Corrects timestamps that a previous leader with a wrong clock set in the future. A leader with a correct clock sets
//! them back ([`flotilla_state::set_back`]), so that waiting messages wait no longer than their producers requested.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use flotilla_api::message;
use flotilla_bucket::backup::point_id::rfc3339;
use flotilla_cluster_view::OnReplica;
use flotilla_config::DelayLevels;
use flotilla_controller::features::Feature;
use flotilla_leader_requests::leader::send_kind::{FIRST_CHECK_MS, due_when_committed};
use flotilla_process::clock::ClockVerdict;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_replica::entry_reader::{self, EntryReader};
use flotilla_replica::{Replica, propose};
use flotilla_state::Command;
use flotilla_state::waiting::paged::PagedKey;
use flotilla_state::waiting::{DueCorrection, WaitKind, WaitingId};
use flotilla_store::machine::WaitingMessage;
use tracing::{info, warn};

use crate::waiting::page_in;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum waiting messages corrected per round.
const WAITING_MAX: usize = 2_000;
/// Pause between rounds while messages are being corrected.
const ROUND_PAUSE: Duration = Duration::from_millis(20);

/// Holds where the searches among the messages in memory and on disk continue.
#[derive(Default)]
pub struct FutureTimestamps {
    from: u64,
    paged_from: Option<PagedKey>,
    is_correcting: bool,
}

impl Task<OnReplica> for FutureTimestamps {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "future-timestamps")
        .on_leader()
        .requires(Feature::TimesGoBack)
        .during_restore();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        if broker.clock.verdict() != ClockVerdict::Correct {
            return Ok(Next::Interval);
        }
        let searched = page_in::future_messages(broker, replica, self.paged_from).await;
        let (next, has_corrected) =
            correct_timestamps(replica, WaitingId(self.from), &broker.settings.policy.delay_levels).await;
        self.from = next.0;
        // A search that has found something continues to its end without waiting.
        self.is_correcting = has_corrected || self.is_correcting && self.from != 0;
        self.paged_from = searched.context("failed to search for future timestamps")?;
        Ok(match self.is_correcting || self.paged_from.is_some() {
            true => Next::After(ROUND_PAUSE),
            false => Next::Interval,
        })
    }

    fn suspend(&mut self, _: &OnReplica) {
        // Another leader may add messages behind the key that the search has reached.
        self.paged_from = None;
    }
}

/// Returns where the search continues, and whether a message was corrected.
async fn correct_timestamps(replica: &Replica, from: WaitingId, levels: &DelayLevels) -> (WaitingId, bool) {
    let now_ms = replica.clock.now_ms();
    if replica.state.with(|state| state.runs_ahead(now_ms)) {
        info!(
            group = replica.name,
            now = rfc3339(now_ms),
            "correcting future timestamps written by a wrong clock"
        );
        if let Err(error) = propose::one(replica, &Command::SetBack { now_ms }).await {
            warn!(group = replica.name, %error, "failed to correct future timestamps");
        }
    }
    let (ahead, next) = replica.state.waiting_ahead(from, now_ms, WAITING_MAX);
    let mut reader = EntryReader::new(replica);
    let mut frames = Vec::new();
    for waiting in &ahead {
        match corrected_due(&mut reader, waiting, now_ms, levels).await {
            Ok(due) => frames.push(Command::SetDue(due).encode()),
            Err(error) => warn!(group = replica.name, topic = %waiting.topic, %error, "failed to read waiting message"),
        }
    }
    if frames.is_empty() {
        return (next, false);
    }
    let proposed = replica.group.propose(frames).await;
    if let Err(error) = &proposed {
        warn!(group = replica.name, %error, "failed to correct delivery times");
    }
    (next, proposed.is_ok())
}

/// Computes the due time of a waiting message as if it had arrived at `now_ms`, never later than its current one.
async fn corrected_due(
    reader: &mut EntryReader<'_>,
    waiting: &WaitingMessage,
    now_ms: i64,
    levels: &DelayLevels,
) -> io::Result<DueCorrection> {
    let location = waiting.message.place;
    let frame = reader.frame(location.log_index(), location.slot()).await?;
    let message = frame.as_deref().and_then(entry_reader::message);
    let message = message.and_then(|message| message::view(message).ok());
    let message =
        message.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "waiting message not found in log"))?;
    let latest_ms = match waiting.message.what {
        WaitKind::Time | WaitKind::Committed => due_when_committed(message.properties, now_ms, levels),
        WaitKind::Half => now_ms + FIRST_CHECK_MS,
        WaitKind::Parked => i64::MAX,
    };
    Ok(DueCorrection {
        id: waiting.id,
        due_ms: waiting.message.due_ms.min(latest_ms),
        since_ms: now_ms,
    })
}
