//! Moves messages that are due much later from memory to disk ([`flotilla_state::waiting::paged`]).
//!
//! A send stores such a message on disk directly. This task finds the others: those from before the cluster's feature
//! level allowed paging, and committed transactions with a delay.

use std::io;
use std::time::{Duration, Instant};

use anyhow::Context;
use flotilla_api::{message, properties};
use flotilla_cluster_view::Broker;
use flotilla_process::runner::{Next, Outcome};
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::{self, EntryReader};
use flotilla_state::FrameHead;
use flotilla_state::set_back::is_ahead;
use flotilla_state::waiting::{WaitKind, WaitingId, WaitingRecord};
use flotilla_store::machine::WaitingMessage;
use tokio::time::sleep;

use super::carry;

/// Maximum messages in one entry, and its bytes. The last message may exceed them.
const MESSAGES_MAX: usize = 2_000;
const BYTES_MAX: usize = 1024 * 1024;
/// A message is paged out if it is due this many times later than one that is paged in, so that it does not go back and
/// forth between leaders with different clocks.
const WINDOWS: i64 = 2;
/// Pause after a pass that has left such messages in memory.
const PASS_BACKOFF: Duration = Duration::from_secs(60);

/// Passes over all waiting messages once, if any is due much later.
pub(super) async fn round(broker: &Broker, replica: &Replica) -> Outcome {
    let window_ms = broker.settings.policy.delay_memory_ms();
    let after_ms = broker.clock.now_ms() + WINDOWS * window_ms;
    let distant = || replica.state.with(|state| state.waiting.has_scheduled_after(after_ms));
    if distant() {
        let passed = pass(broker, replica, after_ms).await;
        passed.context("failed to page out delayed messages")?;
        if distant() {
            // Those that must stay in memory would be read from the log again and again.
            return Ok(Next::After(PASS_BACKOFF));
        }
    }
    Ok(Next::Interval)
}

async fn pass(broker: &Broker, replica: &Replica, after_ms: i64) -> io::Result<()> {
    let now_ms = broker.clock.now_ms();
    // `future_timestamps.rs` corrects a message from a wrong clock only while it is in memory.
    let is_distant = |record: &WaitingRecord| {
        record.is_scheduled() && record.due_ms > after_ms && !is_ahead(record.since_ms, now_ms)
    };
    let mut from = WaitingId(0);
    while !broker.condition.is_disk_full() {
        let started = Instant::now();
        let (mut distant, next) = replica.state.waiting_where(from, MESSAGES_MAX, is_distant);
        distant.sort_unstable_by_key(|waiting| waiting.message.place);
        page_out(broker, replica, &distant).await?;
        if next == WaitingId(0) {
            break;
        }
        from = next;
        // Leaves half of the time to sends.
        sleep(started.elapsed()).await;
    }
    Ok(())
}

async fn page_out(broker: &Broker, replica: &Replica, distant: &[WaitingMessage]) -> io::Result<()> {
    let (mut reader, mut frames, mut bytes) = (EntryReader::new(replica), Vec::new(), 0);
    for (index, waiting) in distant.iter().enumerate() {
        let WaitingRecord { place, queue, .. } = waiting.message;
        let frame = reader.frame(place.log_index(), place.slot()).await?;
        let stored = frame.as_deref().and_then(entry_reader::message);
        if let Some(stored) = stored.filter(|stored| can_be_recalled_on_disk(&waiting.message, stored)) {
            let head = FrameHead::PageOut { id: waiting.id };
            frames.push(carry::frame(
                &head,
                &waiting.topic,
                queue.queue(),
                replica.clock.now_ms(),
                stored,
            ));
            bytes += stored.len();
        }
        if !frames.is_empty() && (bytes >= BYTES_MAX || index + 1 == distant.len()) {
            // Apply rejects only messages that are no longer waiting.
            let proposed = replica.group.propose(std::mem::take(&mut frames)).await;
            proposed.map_err(io::Error::other)?;
            bytes = 0;
            if broker.condition.is_disk_full() {
                break;
            }
        }
    }
    Ok(())
}

/// A recall finds a paged message by the due time in its handle. A message whose time was corrected stays in memory.
fn can_be_recalled_on_disk(record: &WaitingRecord, stored: &[u8]) -> bool {
    let stored = message::peek_properties(stored).unwrap_or_default();
    let promised = properties::get(stored, properties::TIMER_OUT_MS).and_then(|due| due.parse().ok());
    record.what != WaitKind::Time || promised.is_none_or(|due_ms: i64| due_ms == record.due_ms)
}
