use flotilla_controller::features::NEWEST;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::restore::Restore;
use futures_util::FutureExt;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::*;
use crate::metrics::Metrics;
use crate::tasks::TaskGroup;
use crate::timeouts::HANG;

const TASK: Schedule = Schedule::every(Duration::from_secs(1), "test");

struct Replica {
    feed: Feed,
    leadership: watch::Sender<Leadership>,
}

impl Replica {
    fn new(metadata: Metadata) -> Arc<Self> {
        let (feed, leadership) = (Feed::new(metadata), watch::Sender::default());
        Arc::new(Self { feed, leadership })
    }

    fn elect(&self, term: u64, is_leader: bool) {
        self.leadership.send_replace(Leadership {
            term,
            leader: None,
            is_leader,
        });
    }
}

impl Scope for Replica {
    fn metadata(&self) -> Option<&Feed> {
        Some(&self.feed)
    }

    fn leadership(&self) -> Leadership {
        self.leadership.borrow().clone()
    }

    fn leadership_changed<'a>(&'a self, seen: &'a Leadership) -> BoxFuture<'a, Leadership> {
        Box::pin(async move {
            self.leadership
                .subscribe()
                .wait_for(|now| now != seen)
                .await
                .unwrap()
                .clone()
        })
    }
}

/// Returns what follows a round with this outcome, or `None` if the round does not run.
fn step(schedule: Schedule, replica: &Replica, outcome: Outcome) -> Option<Next> {
    let mut runner = Runner::new(schedule, replica, Metrics::new().tasks);
    runner.step(Box::pin(async { outcome })).now_or_never().unwrap().ok()
}

#[test]
fn round_runs_only_while_its_conditions_hold() {
    let runs = |schedule, replica: &Replica| step(schedule, replica, Ok(Next::Interval)).is_some();
    let mut metadata = Metadata::default();
    let old = Replica::new(metadata.clone());
    assert!(runs(TASK, &old));
    assert!(!runs(TASK.requires(Feature::Tiering), &old));
    assert!(!runs(TASK.on_leader(), &old));
    old.elect(1, true);
    assert!(runs(TASK.on_leader(), &old));
    assert!(!runs(TASK.on_reconciled_leader(), &old));

    metadata.cluster.feature_level = NEWEST;
    assert!(runs(TASK.requires(Feature::Tiering), &Replica::new(metadata.clone())));
    metadata.restore = Some(Restore::default());
    let restored = Replica::new(metadata);
    assert!(!runs(TASK, &restored), "a task must ask to run during a restore");
    assert!(runs(TASK.during_restore(), &restored));
}

#[test]
fn failed_round_backs_off_unless_only_a_part_failed() {
    let (replica, backoff) = (Replica::new(Metadata::default()), Duration::from_secs(7));
    let after = |outcome| step(TASK.backoff(backoff), &replica, outcome);
    assert_eq!(after(Err("no disk".into())), Some(Next::After(backoff)));
    assert_eq!(after(Next::NOW.despite(["no disk"])), Some(Next::NOW));
    let without_interval = step(Schedule::on_metadata_change("test"), &replica, Err("no disk".into()));
    assert_eq!(without_interval, Some(Next::After(Duration::from_secs(1))));
    assert_eq!(Next::NOW.despite(1..=6).unwrap_err().reason, "1; 2; 3; 4; and 2 more");
}

#[test]
fn intervals_end_on_common_ticks() {
    let (first_tick, ms) = (Instant::now(), Duration::from_millis);
    let end = |interval, now| end_of_interval(interval, first_tick + ms(now), first_tick).map(|end| end - first_tick);
    for now in [250, 301, 349] {
        assert_eq!(end(ms(1_000), now), Some(ms(1_300)));
        assert_eq!(end(ms(100), now), Some(ms(400)));
    }
    assert_eq!(end(ms(1_000), 350), Some(ms(1_400)));
    assert_eq!(end(ms(1), 301), Some(ms(302)));
    assert_eq!(end(Duration::MAX, 301), None);
}

/// Reports the term of each round, which never ends, and 0 for each suspension.
struct Endless(mpsc::UnboundedSender<u64>);

impl Task<Replica> for Endless {
    const SCHEDULE: Schedule = TASK.on_leader();

    async fn round(&mut self, replica: &Arc<Replica>) -> Outcome {
        self.0.send(replica.leadership().term).unwrap();
        pending().await
    }

    fn suspend(&mut self, _: &Replica) {
        self.0.send(0).unwrap();
    }
}

#[tokio::test]
async fn round_is_cancelled_by_a_new_term_and_at_shutdown() {
    let (replica, (sender, mut events)) = (Replica::new(Metadata::default()), mpsc::unbounded_channel());
    let mut tasks = TaskGroup::new(&Metrics::new());
    tasks.start(&replica, Endless(sender));
    for term in [1, 2] {
        replica.elect(term, true);
        let mut suspensions = 0;
        while let Some(event) = timeout(HANG, events.recv())
            .await
            .unwrap()
            .filter(|event| *event != term)
        {
            assert_eq!(event, 0);
            suspensions += 1;
        }
        assert_eq!(
            suspensions > 0,
            term > 1,
            "a new term discards the state of the previous one"
        );
    }
    tasks.stop("the test").await;
    assert_eq!((events.recv().await, events.recv().await), (Some(0), None));
    assert!(!tasks.has_panicked());
}
