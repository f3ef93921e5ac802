//! Allocates queues to the members of a consumer group, with the same strategies as the official clients.

/// A queue allocation strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AllocationStrategy {
    /// Contiguous ranges of queues.
    Average,
    /// Round robin.
    AverageByCircle,
}

impl AllocationStrategy {
    /// Parses RocketMQ's name of a strategy.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        match name {
            "AVG" => Some(Self::Average),
            "AVG_BY_CIRCLE" => Some(Self::AverageByCircle),
            _ => None,
        }
    }

    /// Returns the queues allocated to the member at `index`.
    pub(super) fn allocate(self, index: usize, members: usize, queues: usize) -> Vec<usize> {
        if index >= members {
            return Vec::new();
        }
        match self {
            Self::Average => {
                let more = queues % members;
                let size = queues / members + usize::from(index < more);
                let start = index * (queues / members) + index.min(more);
                (start..start + size).collect()
            }
            Self::AverageByCircle => (index..queues).step_by(members).collect(),
        }
    }

    /// Returns the queues that a member pops: its own and those of the next `others` members.
    pub(super) fn allocate_for_pop(self, index: usize, members: usize, queues: usize, others: usize) -> Vec<usize> {
        if members > queues {
            // Every member gets a queue.
            return (0..queues).filter(|queue| *queue == index % queues).collect();
        }
        let owners = (index..=index + others).map(|owner| owner % members);
        let mut popped: Vec<usize> = owners.flat_map(|owner| self.allocate(owner, members, queues)).collect();
        popped.sort_unstable();
        popped.dedup();
        popped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_allocation_matches_official_client() {
        let all = |strategy: AllocationStrategy, members, queues| {
            let shares = (0..members).map(|index| strategy.allocate(index, members, queues));
            shares.collect::<Vec<_>>()
        };
        assert_eq!(
            all(AllocationStrategy::Average, 3, 8),
            [vec![0, 1, 2], vec![3, 4, 5], vec![6, 7]]
        );
        assert_eq!(all(AllocationStrategy::Average, 3, 2), [vec![0], vec![1], vec![]]);
        assert_eq!(
            all(AllocationStrategy::AverageByCircle, 3, 8),
            [vec![0, 3, 6], vec![1, 4, 7], vec![2, 5]]
        );
        for members in 1..9 {
            for queues in 0..20 {
                for strategy in [AllocationStrategy::Average, AllocationStrategy::AverageByCircle] {
                    let mut shared = all(strategy, members, queues).concat();
                    shared.sort_unstable();
                    assert_eq!(shared, (0..queues).collect::<Vec<_>>(), "each queue once");
                }
            }
        }
    }

    #[test]
    fn pop_allocation_includes_queues_of_following_members() {
        assert_eq!(AllocationStrategy::Average.allocate_for_pop(3, 4, 8, 1), [0, 1, 6, 7]);
        assert_eq!(
            AllocationStrategy::Average.allocate_for_pop(0, 4, 8, 2),
            [0, 1, 2, 3, 4, 5]
        );
        assert_eq!(
            AllocationStrategy::Average.allocate_for_pop(4, 5, 2, 1),
            [0],
            "more members than queues"
        );
    }
}
