//! Checks the invariants of waiting messages: each is in exactly the indexes that its kind requires.

use std::collections::BTreeMap;

use flotilla_raft_store::invariant::CheckResult;
use flotilla_raft_store::must_hold;

use super::{ChunkedMap, WaitKind, WaitingId, WaitingRecord, WaitingTable};
use crate::records::QueueId;

const TABLE: &str = "waiting messages";

/// How many messages are in each index.
#[derive(Debug, Default, PartialEq, Eq)]
struct Counts {
    due: usize,
    checks: usize,
    carried: usize,
    undecided: usize,
    in_outboxes: usize,
}

impl WaitingTable {
    /// Queues with waiting messages or an outbox.
    pub(crate) fn queues(&self) -> impl Iterator<Item = QueueId> {
        let paged = self.paged.queues().map(|(queue, _)| queue);
        self.due.keys().chain(self.outboxes.keys()).copied().chain(paged)
    }

    pub(crate) fn check(&self) -> CheckResult {
        let mut found = Counts::default();
        for (id, message) in self.messages.iter() {
            self.check_message(id, message, &mut found)?;
        }
        let counted = Counts {
            due: self.due.values().map(ChunkedMap::len).sum(),
            checks: self.checks.len(),
            carried: self.carried.len(),
            undecided: self.undecided,
            in_outboxes: self.outboxes.values().map(|outbox| outbox.ids.len()).sum(),
        };
        must_hold!(
            counted == found,
            TABLE,
            "all",
            "index sizes are {counted:?}, expected {found:?}"
        );
        let first = |(queue, due): (&QueueId, &ChunkedMap<(i64, WaitingId)>)| Some((due.first()?.0, *queue));
        let (next, firsts) = (self.next.len(), self.due.iter().filter_map(first));
        must_hold!(
            next == self.due.len(),
            TABLE,
            "next",
            "next-due index has {next} entries for {} queues",
            self.due.len()
        );
        let lost = firsts.into_iter().find(|first| !self.next.contains(first));
        must_hold!(
            lost.is_none(),
            TABLE,
            "next",
            "{lost:?} is the first due message of its queue, but is missing from the next-due index"
        );
        self.paged.check()?;
        self.check_outboxes()
    }

    fn check_message(&self, id: WaitingId, message: &WaitingRecord, found: &mut Counts) -> CheckResult {
        if message.is_scheduled() {
            found.due += 1;
            let due = self
                .due
                .get(&message.queue)
                .and_then(|due| due.get((message.due_ms, id)));
            must_hold!(
                due.is_some(),
                TABLE,
                id,
                "{message:?} is missing from the due index of its queue"
            );
        }
        if message.what == WaitKind::Half {
            found.checks += 1;
            let known = self.checks.contains(&(message.due_ms, id));
            must_hold!(
                known,
                TABLE,
                id,
                "{message:?} is missing from the transaction check index"
            );
        }
        if message.place == id {
            let first = self.first_uncarried;
            must_hold!(
                first <= id,
                TABLE,
                id,
                "was not carried forward, but the first such message is recorded as {first:?}"
            );
        } else {
            found.carried += 1;
            let known = self.carried.contains(&(message.place, id));
            must_hold!(
                known,
                TABLE,
                id,
                "{message:?} is missing from the index of carried messages"
            );
        }
        found.undecided += usize::from(message.what.is_undecided());
        found.in_outboxes += usize::from(message.in_outbox);
        Ok(())
    }

    fn check_outboxes(&self) -> CheckResult {
        let mut seen: BTreeMap<WaitingId, QueueId> = BTreeMap::new();
        for (queue, outbox) in &self.outboxes {
            let on_disk = self.paged.queue(*queue).map_or(0, |paged| paged.messages);
            must_hold!(
                outbox.paged.len() as u64 <= on_disk && (outbox.paged.is_empty() || outbox.ids.is_empty()),
                TABLE,
                queue,
                "has {on_disk} paged messages, and the outbox {outbox:?}"
            );
            for id in &outbox.ids {
                let message = self.get(*id);
                let holds = message.is_some_and(|message| message.in_outbox && message.queue == *queue);
                must_hold!(
                    holds,
                    TABLE,
                    id,
                    "is in the outbox of {queue:?}, but its record is {message:?}"
                );
                let other = seen.insert(*id, *queue);
                must_hold!(
                    other.is_none(),
                    TABLE,
                    id,
                    "is in the outboxes of both {other:?} and {queue:?}"
                );
            }
        }
        Ok(())
    }
}
