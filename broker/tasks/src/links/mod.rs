//! Runs the links on a node: a mirror for each linked queue that it leads, and the surveys of the links that are placed here.

pub mod check;
pub(crate) mod divergence;
pub mod import;
mod mirror;
pub(crate) mod offsets;
mod pace;
pub(crate) mod pull;
pub mod survey;
mod users;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::links::{Links, SurveyResult};
use flotilla_cluster_view::{Broker, RoutingKey};
use flotilla_controller::link::{Link, LinkPhase, LinkSettings};
use flotilla_controller::metadata::Metadata;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use mirror::MirrorJob;
use pace::Pace;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::{info, warn};

/// Interval between comparisons of the running tasks with the leaderships and the metadata.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);
const SURVEY_BACKOFF: Duration = Duration::from_secs(2);

impl Task<Broker> for LinkTasks {
    const SCHEDULE: Schedule = Schedule::every(RECONCILE_INTERVAL, "links");

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        Ok(if self.reconcile(broker) {
            Next::Interval
        } else {
            Next::WHEN_WOKEN
        })
    }

    fn suspend(&mut self, broker: &Broker) {
        for (name, mut running) in std::mem::take(&mut self.links) {
            running.stop(broker, &name);
        }
    }

    /// Waits for the first link, or for one that is paused or resumed.
    async fn wake(&mut self, broker: &Broker) {
        let mut epochs = broker.metadata.subscribe();
        let is_first = || {
            let metadata = &broker.metadata;
            self.links.is_empty()
                && metadata.read(|metadata| !metadata.links.is_empty() && !metadata.suspends_retention())
        };
        while !is_first() && !self.has_missed_pause(broker) && epochs.changed().await.is_ok() {}
    }
}

/// A task that ends when this is dropped.
struct Spawned(JoinHandle<()>);

impl Drop for Spawned {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Starts and stops the tasks of links.
#[derive(Default)]
pub struct LinkTasks {
    /// By link.
    links: BTreeMap<String, RunningLink>,
}

/// The tasks of one link. They are all replaced when its settings change.
struct RunningLink {
    settings: LinkSettings,
    paused: bool,
    pace: Arc<Pace>,
    survey: Option<Spawned>,
    /// By topic id and queue.
    mirrors: BTreeMap<(u64, u32), (MirrorJob, Spawned)>,
}

impl LinkTasks {
    /// Returns whether a link was paused or resumed. An operator may change the source right after a pause.
    fn has_missed_pause(&self, broker: &Broker) -> bool {
        broker.metadata.read(|metadata| {
            let mut links = self.links.iter();
            links.any(|(name, running)| {
                metadata
                    .links
                    .get(name)
                    .is_some_and(|link| link.paused != running.paused)
            })
        })
    }

    /// Returns whether there are links.
    fn reconcile(&mut self, broker: &Arc<Broker>) -> bool {
        if self.links.is_empty() && broker.metadata.read(|metadata| metadata.links.is_empty()) {
            return false;
        }
        let metadata = broker.metadata.snapshot();
        self.links.retain(|name, running| {
            let link = metadata.links.get(name);
            let is_current =
                link.is_some_and(|link| link.settings == running.settings && link.paused == running.paused);
            if !is_current {
                running.stop(broker, name);
            }
            is_current
        });
        broker.links.retain_sources(|name| metadata.links.contains_key(name));
        for link in metadata.links.values() {
            let running = self.links.entry(link.name.clone()).or_insert_with(|| RunningLink {
                settings: link.settings.clone(),
                paused: link.paused,
                pace: Arc::default(),
                survey: None,
                mirrors: BTreeMap::new(),
            });
            running.reconcile_survey(broker, link);
            running.reconcile_mirrors(broker, &metadata, link);
            running.update_gauges(broker, &link.name);
        }
        !metadata.links.is_empty()
    }
}

impl RunningLink {
    fn reconcile_survey(&mut self, broker: &Arc<Broker>, link: &Link) {
        if !Links::runs_here(broker, &link.name) {
            self.survey = None;
            broker.links.surveys.lock().remove(&link.name);
        } else if self.survey.as_ref().is_none_or(|task| task.0.is_finished()) {
            let surveys = keep_surveying(broker.clone(), link.name.clone());
            self.survey = Some(Spawned(tokio::spawn(surveys)));
        }
    }

    fn reconcile_mirrors(&mut self, broker: &Arc<Broker>, metadata: &Metadata, link: &Arc<Link>) {
        let mut before = std::mem::take(&mut self.mirrors);
        let mut queues = 0;
        for (topic, linked) in metadata.topics_of_link(&link.name).filter(|(_, linked)| !linked.forced) {
            queues += linked.queues.len() * usize::from(linked.phase == LinkPhase::Mirroring);
            let id = metadata.topic(topic).map(|topic| topic.id);
            for (from, queue) in linked.queues.iter().zip(0..) {
                let owner = broker.directory.owner(RoutingKey::Queue(topic, queue));
                let Some(replica) = owner.and_then(|owner| broker.leaderships.led(owner)) else {
                    continue;
                };
                let here = replica.state.linked_queue(topic, queue);
                let Some(here) = here.filter(|here| Some(here.uid) == id && here.next_to_drain.is_none()) else {
                    continue;
                };
                let kept = before.remove(&(here.uid, queue));
                let kept = kept.filter(|(job, task)| Arc::ptr_eq(&job.replica, &replica) && !task.0.is_finished());
                let mirror = kept.unwrap_or_else(|| {
                    let job = MirrorJob {
                        link: link.clone(),
                        pace: self.pace.clone(),
                        replica,
                        topic: topic.clone(),
                        uid: here.uid,
                        queue,
                        from: from.clone(),
                    };
                    let task = Spawned(tokio::spawn(mirror::run(broker.clone(), job.clone())));
                    (job, task)
                });
                self.mirrors.insert((here.uid, queue), mirror);
            }
        }
        for (job, _task) in before.into_values() {
            broker.links.report(&job.topic, job.queue, None);
        }
        let limit = link.settings.bytes_per_second;
        self.pace.set_share(limit, self.mirrors.len(), queues);
    }

    fn update_gauges(&self, broker: &Broker, link: &str) {
        let survey_failed = broker
            .links
            .surveys
            .lock()
            .get(link)
            .map(|survey| survey.error.is_some());
        let (mut is_up, mut lag_ms, mut diverged) = (survey_failed != Some(true), 0, 0);
        for (job, _) in self.mirrors.values() {
            if let Some(progress) = broker.links.progress(&job.topic, job.queue) {
                is_up &= progress.error.is_none() || progress.diverged;
                lag_ms = progress.lag_ms.max(lag_ms);
                diverged += i64::from(progress.diverged);
            }
        }
        let (metrics, labels) = (&broker.metrics, &[link]);
        metrics.link_up.with_label_values(labels).set(i64::from(is_up));
        let lag_seconds = (lag_ms / 1_000) as i64;
        metrics.link_lag_seconds.with_label_values(labels).set(lag_seconds);
        metrics.link_diverged.with_label_values(labels).set(diverged);
        // An alert sees the first increase only if the series starts at 0.
        metrics.link_skipped_messages.with_label_values(labels).inc_by(0);
    }

    /// Ends the tasks, and removes what they have published.
    fn stop(&mut self, broker: &Broker, link: &str) {
        self.survey = None;
        broker.links.surveys.lock().remove(link);
        for (job, _task) in std::mem::take(&mut self.mirrors).into_values() {
            broker.links.report(&job.topic, job.queue, None);
        }
        let metrics = &broker.metrics;
        for gauge in [&metrics.link_up, &metrics.link_lag_seconds, &metrics.link_diverged] {
            // Fails only if the series was never set.
            let _ = gauge.remove_label_values(&[link]);
        }
    }
}

/// Copies the source's new topics, queues, consumer groups and users, again and again.
async fn keep_surveying(broker: Arc<Broker>, name: String) {
    while let Some(link) = broker.metadata.read(|metadata| metadata.links.get(&name).cloned()) {
        let result = import::survey_and_import(&broker, &link).await;
        let pause = match result.error {
            Some(_) => SURVEY_BACKOFF,
            None => SURVEY_INTERVAL,
        };
        let before = broker.links.surveys.lock().insert(name.clone(), result.clone());
        log_changes(&name, &before.unwrap_or_default(), &result);
        sleep(pause).await;
    }
}

fn log_changes(link: &str, before: &SurveyResult, now: &SurveyResult) {
    match &now.error {
        Some(error) if now.error != before.error => warn!(link, error, "failed to survey the source; retrying"),
        None if before.error.is_some() => info!(link, "the source responds again"),
        _ => {}
    }
    for finding in now.findings.iter().filter(|finding| !before.findings.contains(finding)) {
        warn!(link, subject = finding.subject, "{}", finding.reason);
    }
}
