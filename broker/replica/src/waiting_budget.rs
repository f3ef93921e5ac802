//! Divides the memory for waiting messages between delayed messages, retries and half messages. Does no I/O.
//!
//! Only a leader asks these questions, and its decisions are in the frames that it logs. A half message must stay in
//! memory, so a quarter of the budget is reserved for them. Delayed messages and retries go to disk instead of being
//! rejected. Until the cluster's feature level allows that, the last tenth is reserved for retries and half messages.

use flotilla_state::limits::WAITING_MAX;

/// The waiting messages in the memory of a node, or of one Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitingUsage {
    pub messages: usize,
    /// The half messages among them.
    pub undecided: usize,
    pub limit: usize,
}

impl WaitingUsage {
    /// Returns the most half messages that are accepted.
    pub fn undecided_limit(&self) -> usize {
        self.limit / 4 * 3
    }
}

/// What waiting messages of one Raft group may use: the node's budget, and the limit that apply enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitingBudget([WaitingUsage; 2]);

impl WaitingBudget {
    /// `group` is the number of the Raft group's messages in memory, and of the undecided ones among them.
    pub fn new(node: WaitingUsage, (messages, undecided): (usize, usize)) -> Self {
        let limit = WAITING_MAX;
        Self([
            node,
            WaitingUsage {
                messages,
                undecided,
                limit,
            },
        ])
    }

    fn all(&self, holds: impl Fn(&WaitingUsage) -> bool) -> bool {
        self.0.iter().all(holds)
    }

    /// Returns whether a new message that is due soon may stay in memory instead of going to disk.
    pub fn keeps_delayed(&self) -> bool {
        self.all(|used| used.messages < used.limit / 2)
    }

    /// Returns whether a delayed message or a retry is accepted while nothing can be paged out.
    pub fn admits_without_paging(&self, is_retry: bool) -> bool {
        self.all(|used| used.messages < used.limit - if is_retry { 0 } else { used.limit / 10 })
    }

    /// Returns whether a half message is accepted.
    pub fn admits_half(&self, can_page: bool) -> bool {
        self.all(|used| {
            // Committed messages stay in memory until they are delivered, so the reserve has a limit too.
            let is_reserved = used.undecided < used.limit / 4 && used.messages < used.limit / 4 * 5;
            let fits = used.messages < used.limit;
            match can_page {
                true => is_reserved || fits && used.undecided < used.undecided_limit(),
                false => fits,
            }
        })
    }

    /// Returns how many messages may be paged in ahead of their time.
    pub fn page_in_capacity(&self) -> usize {
        let capacity = |used: &WaitingUsage| {
            let reserved = (used.limit / 8).saturating_sub(used.messages - used.undecided);
            (used.limit / 4 * 3).saturating_sub(used.messages).max(reserved)
        };
        self.0.iter().map(capacity).min().unwrap_or(0)
    }

    /// Returns whether the whole budget is used.
    pub fn is_full(&self) -> bool {
        !self.all(|used| used.messages < used.limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(messages: usize, undecided: usize) -> WaitingBudget {
        let limit = 1_000;
        WaitingBudget::new(
            WaitingUsage {
                messages,
                undecided,
                limit,
            },
            (0, 0),
        )
    }

    #[test]
    fn delayed_messages_leave_capacity_for_half_messages() {
        assert!(budget(499, 0).keeps_delayed() && !budget(500, 0).keeps_delayed());
        assert_eq!(budget(500, 0).page_in_capacity(), 250);
        assert_eq!(budget(750, 0).page_in_capacity(), 0);
        assert!(budget(999, 249).admits_half(true));
        // An upgrade can leave more in memory than the budget allows.
        assert!(budget(1_249, 249).admits_half(true) && !budget(1_249, 250).admits_half(true));
        assert!(!budget(1_250, 0).admits_half(true));
    }

    #[test]
    fn half_messages_leave_capacity_for_due_messages() {
        assert!(budget(749, 749).admits_half(true) && !budget(750, 750).admits_half(true));
        assert_eq!(budget(750, 750).page_in_capacity(), 125);
    }

    #[test]
    fn without_paging_the_last_tenth_is_for_retries_and_half_messages() {
        assert!(budget(899, 0).admits_without_paging(false) && !budget(900, 0).admits_without_paging(false));
        assert!(budget(999, 0).admits_without_paging(true) && budget(999, 0).admits_half(false));
        assert!(!budget(1_000, 0).admits_without_paging(true) && !budget(1_000, 0).admits_half(false));
    }

    #[test]
    fn a_large_node_respects_the_limit_of_a_raft_group() {
        let (messages, undecided, limit) = (WAITING_MAX / 2, 0, 100 * WAITING_MAX);
        let budget = WaitingBudget::new(
            WaitingUsage {
                messages,
                undecided,
                limit,
            },
            (messages, 0),
        );
        assert!(!budget.keeps_delayed());
        assert_eq!(budget.page_in_capacity(), WAITING_MAX / 4);
    }
}
