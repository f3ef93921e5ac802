//! Holds this process's connections to the sources of links, and what its tasks last learned from them.

mod connections;
pub mod message;
pub mod source;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use flotilla_api::http::LinkFinding;
use flotilla_client::credentials::Credentials;
use flotilla_controller::link::{Link, LinkSettings, secret_owner};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use source::{Source, SourceError};
use tokio::time::Instant;

use flotilla_access::Access;

pub struct Links {
    access: Arc<Access>,
    /// By link, each with the settings that it was made from.
    sources: Mutex<BTreeMap<String, (LinkSettings, Arc<Source>)>>,
    /// The queues that this node mirrors, by topic and number.
    queues: Mutex<BTreeMap<String, BTreeMap<u32, MirrorState>>>,
    /// By link, for the links whose sources this node surveys.
    pub surveys: Mutex<BTreeMap<String, SurveyResult>>,
}

/// The outcome of the last comparison of a source's topics, consumer groups and users with ours.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurveyResult {
    pub error: Option<String>,
    pub findings: Vec<LinkFinding>,
}

/// What the mirror of a queue last saw.
#[derive(Clone, Debug, Default)]
pub struct MirrorState {
    pub source_end: Option<i64>,
    /// Since when the queue may have lacked messages of the source. `None` while it has them all.
    pub behind_since: Option<Instant>,
    pub error: Option<String>,
    pub diverged: bool,
}

/// The progress of a mirrored queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueProgress {
    /// The source's next offset when it last responded, or -1 if it never did.
    pub source_end: i64,
    /// For how long the queue has been behind the source.
    pub lag_ms: u64,
    pub error: Option<String>,
    pub diverged: bool,
}

impl Links {
    pub fn new(access: Arc<Access>) -> Self {
        Self {
            access,
            sources: Mutex::default(),
            queues: Mutex::default(),
            surveys: Mutex::default(),
        }
    }

    /// Returns the client for a link's source. It is shared until the link's settings change.
    pub fn source(&self, link: &Link) -> Result<Arc<Source>, SourceError> {
        let mut sources = self.sources.lock();
        if let Some((_, source)) = sources
            .get(&link.name)
            .filter(|(made_from, _)| *made_from == link.settings)
        {
            return Ok(source.clone());
        }
        let mut credentials = None;
        if let Some(given) = &link.settings.credentials {
            let password = self.access.reveal(&secret_owner(&link.name), &given.secret);
            let password = password
                .map_err(|error| SourceError::Unreachable(format!("failed to decrypt the link's password: {error}")))?;
            let user = given.user.clone();
            credentials = Some(Credentials { user, password });
        }
        let source = Arc::new(Source::new(&link.settings, credentials)?);
        sources.insert(link.name.clone(), (link.settings.clone(), source.clone()));
        Ok(source)
    }

    /// Closes the connections of the links for which `exists` is false.
    pub fn retain_sources(&self, exists: impl Fn(&str) -> bool) {
        self.sources.lock().retain(|link, _| exists(link));
    }

    /// Returns the progress of a queue that this node mirrors.
    pub fn progress(&self, topic: &str, queue: u32) -> Option<QueueProgress> {
        let queues = self.queues.lock();
        let state = queues.get(topic)?.get(&queue)?;
        Some(QueueProgress {
            source_end: state.source_end.unwrap_or(-1),
            lag_ms: state.behind_since.map_or(0, |since| since.elapsed().as_millis() as u64),
            error: state.error.clone(),
            diverged: state.diverged,
        })
    }

    /// Publishes the state of a queue's mirror, or with `None` that it has ended.
    pub fn report(&self, topic: &str, queue: u32, state: Option<MirrorState>) {
        let mut queues = self.queues.lock();
        match (queues.get_mut(topic), state) {
            (Some(of_topic), Some(state)) => drop(of_topic.insert(queue, state)),
            (None, Some(state)) => drop(queues.insert(topic.to_owned(), BTreeMap::from([(queue, state)]))),
            (Some(of_topic), None) => {
                of_topic.remove(&queue);
                if of_topic.is_empty() {
                    queues.remove(topic);
                }
            }
            (None, None) => {}
        }
    }
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Links").finish_non_exhaustive()
    }
}
