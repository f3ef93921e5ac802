//! Converts a consumer group's retry schedule into a backoff policy that the client understands. Push consumers apply the
//! policy themselves, and not all of them support both kinds.

use std::iter::successors;

use flotilla_api::grpc::retry_policy::Strategy;
use flotilla_api::grpc::{CustomizedBackoff, ExponentialBackoff, Language, Ua};
use flotilla_api::limits::INVISIBLE_MILLIS_MAX;
use flotilla_conversions::retry_policy::RetrySchedule;

use super::names::duration;

/// A client retries by changing the invisible time, and repeats that call forever if the delay is above its limit.
const DELAY_MS_MAX: u64 = INVISIBLE_MILLIS_MAX as u64;
/// Doubling reaches [`DELAY_MS_MAX`] from 1 ms within this many steps.
const EXPONENTIAL_STEPS_MAX: usize = 32;

/// The policies that a client can apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BackoffSupport {
    Both,
    /// Python retries every second under an exponential policy.
    ListOnly,
    /// Node.js 1.0 ignores a list, and reads the seconds of an exponential policy as milliseconds.
    ExponentialInMillis,
}

impl BackoffSupport {
    pub(super) fn of(agent: Option<&Ua>) -> Self {
        match agent {
            Some(agent) if agent.language() == Language::Python => Self::ListOnly,
            Some(agent) if agent.language() == Language::NodeJs && agent.version.starts_with("1.0.") => {
                Self::ExponentialInMillis
            }
            _ => Self::Both,
        }
    }

    /// Returns the policy that is closest to `schedule` for a consumer.
    pub(super) fn strategy(self, schedule: &RetrySchedule) -> Strategy {
        match (self, schedule) {
            (Self::ListOnly, _) | (Self::Both, RetrySchedule::Listed(_)) => {
                let next = delays_ms(schedule).into_iter().map(duration).collect();
                Strategy::CustomizedBackoff(CustomizedBackoff { next })
            }
            (
                _,
                RetrySchedule::Exponential {
                    initial_ms,
                    max_ms,
                    multiplier,
                },
            ) => self.exponential(*initial_ms, *max_ms, *multiplier as f32),
            // Grows from the first delay to the longest in as many steps as the list.
            (Self::ExponentialInMillis, RetrySchedule::Listed(_)) => {
                let delays = delays_ms(schedule);
                let first = delays.first().copied().unwrap_or_default().max(1);
                let longest = delays.iter().copied().max().unwrap_or_default();
                let steps = delays.iter().position(|ms| *ms == longest).unwrap_or_default().max(1);
                let multiplier = (longest as f64 / first as f64).powf(1.0 / steps as f64);
                self.exponential(first, longest, multiplier as f32)
            }
        }
    }

    pub(super) fn exponential(self, initial_ms: u64, max_ms: u64, multiplier: f32) -> Strategy {
        let scale = if self == Self::ExponentialInMillis { 1_000 } else { 1 };
        Strategy::ExponentialBackoff(ExponentialBackoff {
            initial: Some(duration(initial_ms.min(DELAY_MS_MAX) * scale)),
            max: Some(duration(max_ms.min(DELAY_MS_MAX) * scale)),
            multiplier,
        })
    }
}

/// Returns the delay for a message that failed after `retries` retries.
pub(super) fn delay_ms(schedule: &RetrySchedule, retries: usize) -> Option<i64> {
    let delays = delays_ms(schedule);
    i64::try_from(*delays.get(retries).or(delays.last())?).ok()
}

/// Lists the successive delays. The last one repeats.
fn delays_ms(schedule: &RetrySchedule) -> Vec<u64> {
    match schedule {
        RetrySchedule::Listed(delays) => delays.iter().map(|ms| DELAY_MS_MAX.min(*ms)).collect(),
        RetrySchedule::Exponential {
            initial_ms,
            max_ms,
            multiplier,
        } => {
            let max_ms = DELAY_MS_MAX.min(*max_ms);
            let next = |ms: &u64| Some(ms.saturating_mul(*multiplier).min(max_ms)).filter(|next| next != ms);
            successors(Some(max_ms.min(*initial_ms)), next)
                .take(EXPONENTIAL_STEPS_MAX)
                .collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRIPLING: RetrySchedule = RetrySchedule::Exponential {
        initial_ms: 2_000,
        max_ms: 20_000,
        multiplier: 3,
    };

    fn listed(delays: &[u64]) -> Strategy {
        let next = delays.iter().copied().map(duration).collect();
        Strategy::CustomizedBackoff(CustomizedBackoff { next })
    }

    #[test]
    fn nodejs_backoff_has_milliseconds_in_the_seconds_field() {
        let read = |schedule: RetrySchedule| match BackoffSupport::ExponentialInMillis.strategy(&schedule) {
            Strategy::ExponentialBackoff(backoff) => (
                backoff.initial.unwrap().seconds,
                backoff.max.unwrap().seconds,
                backoff.multiplier,
            ),
            Strategy::CustomizedBackoff(_) => panic!("Node.js ignores a list"),
        };
        assert_eq!(read(TRIPLING), (2_000, 20_000, 3.0));
        assert_eq!(read(RetrySchedule::Listed(vec![600_000])), (600_000, 600_000, 1.0));
        assert_eq!(read(RetrySchedule::Listed(vec![10, 50, 250, 250])), (10, 250, 5.0));
        assert_eq!(read(RetrySchedule::Listed(vec![0])), (1, 0, 0.0));
    }

    #[test]
    fn python_gets_an_exponential_schedule_as_a_list() {
        assert_eq!(
            BackoffSupport::ListOnly.strategy(&TRIPLING),
            listed(&[2_000, 6_000, 18_000, 20_000])
        );
    }

    #[test]
    fn no_delay_exceeds_the_longest_invisible_time() {
        let schedule = RetrySchedule::Listed(vec![700, u64::MAX]);
        assert_eq!(BackoffSupport::Both.strategy(&schedule), listed(&[700, DELAY_MS_MAX]));
        assert_eq!(delay_ms(&schedule, 0), Some(700));
        assert_eq!(delay_ms(&schedule, 9), Some(INVISIBLE_MILLIS_MAX));
    }
}
