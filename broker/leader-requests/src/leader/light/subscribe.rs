//! Changes the names that a client subscribes to.
//!
//! An exclusive subscription is the queue lock of the name's scoped group, so it survives failovers and moves. It is not
//! renewed: it lasts until its client unsubscribes, another client adds the name, or the leader finds that the holder is
//! gone (`broker/tasks/src/light_queues.rs`). A repeated whole set takes only free names.

use flotilla_connected_clients::light::SetChange;
use flotilla_errors::Failure;
use flotilla_replica::propose;
use flotilla_state::{Command, OffsetUpdate, light};
use flotilla_store::machine::LightLookup;

use super::{LedTopic, index};
use crate::leader::offset;
use crate::queue_offsets;
use crate::requests::light::{Start, Subscription};
use crate::requests::offsets::QueueBound;

/// Commands per log entry.
const COMMANDS_MAX: usize = 512;

/// The state of one consumer group in one light queue.
struct Scope<'a> {
    topic: LedTopic<'a>,
    queue: u32,
    group: String,
}

impl<'a> Scope<'a> {
    fn new(topic: LedTopic<'a>, consumer_group: &str, name: &str) -> Self {
        Self {
            topic,
            queue: topic.queue_of(name),
            group: light::scoped(consumer_group, name),
        }
    }

    fn holder(&self) -> Option<String> {
        self.topic.replica.state.with(|state| {
            let lock = state.locks.get(&self.group, self.topic.name, self.queue)?;
            Some(lock.client_id.clone())
        })
    }

    fn lock(&self, client_id: &str) -> Command {
        Command::LockQueues {
            group: self.group.clone(),
            client_id: client_id.to_owned(),
            queues: vec![(self.topic.name.to_owned(), self.queue)],
            now_ms: self.topic.broker.clock.now_ms(),
        }
    }

    fn unlock(&self, client_id: &str) -> Command {
        Command::UnlockQueues {
            group: self.group.clone(),
            client_id: client_id.to_owned(),
            queues: vec![(self.topic.name.to_owned(), self.queue)],
        }
    }

    fn move_to(&self, offset: i64) -> Command {
        Command::UpdateConsumerOffsets(vec![OffsetUpdate {
            group: self.group.clone(),
            topic: self.topic.name.to_owned(),
            queue: self.queue,
            offset,
        }])
    }
}

/// Applies a change. Returns the client id and name of each exclusive subscription that was lost or refused.
pub(super) async fn subscribe(topic: LedTopic<'_>, wanted: &Subscription) -> Result<Vec<(String, String)>, Failure> {
    let Subscription {
        group,
        client_id,
        change,
        names,
        ..
    } = wanted;
    let config = topic.broker.directory.subscription_group(group);
    let settings = config.map(|config| config.light()).unwrap_or_default();
    let sessions = &topic.broker.clients.light_sessions;
    let key = topic.session_key(group, Some(client_id.as_str()));
    let session = sessions.open(key)?;
    // A Java client sends each change through all its nodes. Only the first may move the consumer offset.
    let _turn = session.turn.lock().await;
    let removed = session.removed_by(*change, names, wanted.synced_ms);
    let mut removed: Vec<&str> = removed.iter().map(|name| &**name).collect();
    let (mut added, mut lost, mut commands) = (Vec::<&str>::new(), Vec::new(), Vec::new());
    for name in &removed {
        let scope = Scope::new(topic, group, name);
        if scope.holder().as_ref() == Some(client_id) {
            commands.push(scope.unlock(client_id));
        }
        if *change == SetChange::Remove && settings.resets_on_unsubscribe {
            commands.push(scope.move_to(0));
        }
    }
    for name in names {
        let scope = Scope::new(topic, group, name);
        match (change, topic.check_open(scope.queue)) {
            (SetChange::Add | SetChange::Remove, Err(failure)) => return Err(failure),
            (SetChange::Remove, Ok(())) => continue,
            // The queue may be about to arrive, with its locks.
            (SetChange::Replace, Err(_)) => {}
            (_, Ok(())) if settings.is_exclusive => match scope.holder() {
                None => commands.push(scope.lock(client_id)),
                Some(holder) if holder == *client_id => {}
                Some(holder) if *change == SetChange::Add => {
                    commands.extend([scope.unlock(&holder), scope.lock(client_id)]);
                    commands.extend(settings.resets_on_takeover.then(|| scope.move_to(0)));
                    lost.push((holder, name.clone()));
                }
                Some(_) => {
                    removed.push(name);
                    lost.push((client_id.clone(), name.clone()));
                    continue;
                }
            },
            (_, Ok(())) => {}
        }
        if let Some(start) = wanted.start.filter(|_| !session.has(name)) {
            commands.push(scope.move_to(start_offset(topic, scope.queue, name, start).await?));
        }
        added.push(name);
    }
    for some in commands.chunks(COMMANDS_MAX) {
        propose::batch(topic.replica, some).await?;
    }
    if *change == SetChange::Add && settings.is_exclusive {
        let is_held = |name: &&str| Scope::new(topic, group, name).holder().as_ref() == Some(client_id);
        if !added.iter().all(is_held) {
            let reason = "the light queue moved, or another client subscribed to it at the same time";
            return Err(Failure::Unavailable(reason.to_owned()));
        }
    }
    sessions.change(key, &added, &removed)?;
    for (loser, name) in &lost {
        sessions.change(topic.session_key(group, Some(loser.as_str())), &[], &[name.as_str()])?;
    }
    Ok(lost)
}

/// Returns the consumer offset at which a light queue is read from `start`.
async fn start_offset(topic: LedTopic<'_>, queue: u32, name: &str, start: Start) -> Result<i64, Failure> {
    let end = offset::bounds(topic.replica, topic.name, queue).1;
    let found = match start {
        Start::Offset(offset) => offset,
        Start::Tail(0) => end,
        Start::Tail(tail) => {
            let lookup = LightLookup {
                tail,
                ..LightLookup::of(name)
            };
            let extent = index::one(topic, queue, lookup).await?;
            extent
                .and_then(|extent| extent.tail.get(tail - 1).copied())
                .unwrap_or(0)
        }
        Start::Time(ms) => queue_offsets::bound(topic.broker, topic.name, queue, QueueBound::FirstSince(ms)).await?,
    };
    Ok(found.clamp(0, end))
}
