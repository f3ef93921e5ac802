//! The state machine of the controllers' Raft group. It keeps the pure state in memory, persists it in one file, and
//! publishes changes to the feed.
//!
//! Only [`StateMachine::flush`] persists applied entries, by rewriting the whole file. Entries applied since then are
//! replayed from the log after a crash. A corrupt file is an error and is never replaced with an empty state. The state
//! is small enough to rewrite because it grows with topics and queues, not with messages.
//!
//! Invariants: each frame gets exactly one reply. An unknown frame or unsupported feature level stops the replica
//! before any part of the entry is applied, because skipping it would make this replica diverge. The feed has the
//! current metadata after every entry, after opening and after a restore.
//!
//! See also: `flotilla_raft_store` for the ordering and durability of entries, [`crate::state`] for the meaning of
//! commands, and `state_file.rs` for the file format.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_raft_store::frames::Frames;
use flotilla_raft_store::invariant::{self, CheckSchedule};
use flotilla_raft_store::log_id::LogId;
use flotilla_raft_store::state_machine::{Checkpoint, StateMachine};

pub use crate::deprecated::machine::*;
use crate::features::{self, BinaryVersion};
use crate::feed::Feed;
use crate::metadata::Change;
use crate::state::{Command, CommandDecodeError, Refusal, Reply, State};
pub use crate::state_file::FORMAT as STATE_FORMAT;
use crate::state_file::{self, StateSnapshot};

#[derive(Debug)]
pub struct ControllerStateMachine {
    directory: PathBuf,
    contents: StateSnapshot,
    /// Whether the file is up to date with `contents`.
    flushed: bool,
    feed: Arc<Feed>,
    rounds: CheckSchedule,
}

impl ControllerStateMachine {
    /// Opens the state in `directory`, or starts with an empty state if there is no file.
    pub fn open(directory: &Path, feed: Arc<Feed>) -> io::Result<Self> {
        state_file::prepare(directory)?;
        let found = state_file::read(directory)?;
        if let Some(found) = &found {
            check_level(found)?;
        }
        let machine = Self {
            directory: directory.to_owned(),
            flushed: found.is_some(),
            contents: found.unwrap_or_default(),
            feed,
            rounds: CheckSchedule::default(),
        };
        if invariant::full_checks_enabled() {
            machine.contents.state.check()?;
        }
        machine.reset_feed();
        Ok(machine)
    }

    /// Durably stores `state` in `directory` as the result of the entry `applied`, for a log that starts there.
    pub fn create(directory: &Path, state: State, applied: LogId) -> io::Result<Self> {
        let contents = StateSnapshot {
            applied: Some(applied),
            membership: None,
            state,
        };
        state_file::prepare(directory)?;
        state_file::write(directory, &contents)?;
        Ok(Self {
            directory: directory.to_owned(),
            feed: Arc::new(Feed::new(contents.state.metadata().clone())),
            contents,
            flushed: true,
            rounds: CheckSchedule::default(),
        })
    }

    /// Applies the commands of an entry. `None` is a malformed command, which every version rejects.
    fn apply_commands(
        &mut self,
        commands: Vec<Option<Command>>,
        log_index: u64,
        changes: &mut Vec<Change>,
    ) -> io::Result<Vec<Reply>> {
        let state = &mut self.contents.state;
        let mut replies = Vec::with_capacity(commands.len());
        for command in commands {
            let Some(command) = command else {
                replies.push(Reply::Refused(Refusal::Malformed));
                continue;
            };
            let (reply, new_changes) = state.apply(command, log_index);
            state.check_changes(&new_changes)?;
            replies.push(reply);
            changes.extend(new_changes);
        }
        if invariant::full_checks_enabled() && self.rounds.is_due(state.weight()) {
            state.check()?;
        }
        Ok(replies)
    }

    fn reset_feed(&self) {
        self.feed.replace(self.contents.state.metadata().clone());
    }

    /// Decodes the command in a frame. Returns `None` for a malformed command, which every version rejects.
    fn decode_command(&self, frame: &[u8]) -> io::Result<Option<Command>> {
        let command = match Command::decode(frame) {
            Ok(command) => command,
            Err(CommandDecodeError::Malformed) => return Ok(None),
            Err(CommandDecodeError::Unknown(why)) => {
                let cluster = &self.contents.state.metadata().cluster;
                return Err(too_new(format!(
                    "the log contains a command that this binary does not know ({why}); this binary is {}, and the cluster was \
                     raised to feature level {} by version {}",
                    BinaryVersion::own(),
                    cluster.feature_level,
                    cluster.feature_version,
                )));
            }
        };
        if let Command::Found {
            feature_level: level,
            feature_version: version,
            ..
        }
        | Command::RaiseLevel { level, version } = &command
        {
            features::check(*level, version).map_err(too_new)?;
        }
        Ok(Some(command))
    }
}

/// Returns an error for data from a newer release, which is not treated as corruption.
fn too_new(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, why)
}

fn check_level(contents: &StateSnapshot) -> io::Result<()> {
    let cluster = &contents.state.metadata().cluster;
    features::check(cluster.feature_level, &cluster.feature_version).map_err(too_new)
}

impl StateMachine for ControllerStateMachine {
    type Reply = Reply;

    fn applied(&self) -> Option<LogId> {
        self.contents.applied
    }

    fn membership(&self) -> Option<(LogId, Bytes)> {
        self.contents.membership.clone()
    }

    fn apply(&mut self, log_id: LogId, frames: &Frames) -> io::Result<Vec<Reply>> {
        // Decode all frames before applying any, so that an entry is applied atomically.
        let commands: Vec<Option<Command>> = frames
            .iter()
            .map(|frame| self.decode_command(&frame))
            .collect::<io::Result<_>>()?;
        let mut changes = Vec::new();
        let replies = invariant::caught("controllers", || {
            self.apply_commands(commands, log_id.index, &mut changes)
        })?;
        self.contents.applied = Some(log_id);
        self.flushed = false;
        if !changes.is_empty() {
            self.feed.apply(log_id.index, changes);
        }
        Ok(replies)
    }

    fn apply_membership(&mut self, log_id: LogId, membership: Option<Bytes>) -> io::Result<()> {
        self.contents.applied = Some(log_id);
        if let Some(membership) = membership {
            self.contents.membership = Some((log_id, membership));
        }
        self.flushed = false;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<Option<LogId>> {
        if !self.flushed {
            state_file::write(&self.directory, &self.contents)?;
            self.flushed = true;
        }
        Ok(self.contents.applied)
    }

    fn checkpoint(&mut self, into: &Path) -> io::Result<Checkpoint> {
        let applied = self.flush()?;
        state_file::link(&self.directory, into)?;
        Ok(Checkpoint::done(applied))
    }

    fn verify(&mut self, from: &Path) -> io::Result<()> {
        read_checkpoint(from).map(drop)
    }

    fn restore(&mut self, from: &Path) -> io::Result<()> {
        let contents = read_checkpoint(from)?;
        state_file::write(&self.directory, &contents)?;
        self.contents = contents;
        self.flushed = true;
        self.reset_feed();
        Ok(())
    }
}

fn read_checkpoint(from: &Path) -> io::Result<StateSnapshot> {
    let contents = state_file::read(from)?.ok_or_else(|| {
        let text = format!("no controller state found in {}", from.display());
        io::Error::new(io::ErrorKind::InvalidData, text)
    })?;
    check_level(&contents)?;
    Ok(contents)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use flotilla_raft_store::frames::pack;
    use tempfile::TempDir;

    use super::*;
    use crate::metadata::{Metadata, Policy, Update};
    use crate::testing::{self, put_topic, raise_level, register};

    fn found() -> Command {
        testing::found(Policy {
            replicas: 1,
            ..Policy::default()
        })
    }

    fn topic(name: &str) -> Command {
        put_topic(name, 4, &[])
    }

    fn feed() -> Arc<Feed> {
        Arc::new(Feed::new(Metadata::default()))
    }

    fn open(directory: &TempDir) -> ControllerStateMachine {
        ControllerStateMachine::open(&directory.path().join("state"), feed()).unwrap()
    }

    /// Applies one entry and checks that the feed follows.
    fn check(machine: &mut ControllerStateMachine, index: u64, commands: &[Command]) -> Vec<Reply> {
        let frames: Vec<Bytes> = commands.iter().map(Command::encode).collect();
        let replies = machine
            .apply(LogId::new(1, index), &Frames::parse(pack(&frames)).unwrap())
            .unwrap();
        assert_eq!(replies.len(), commands.len());
        check_feed(machine);
        replies
    }

    fn check_feed(machine: &ControllerStateMachine) {
        assert_eq!(*machine.feed.snapshot(), *machine.contents.state.metadata());
    }

    fn with_a_topic(directory: &TempDir) -> ControllerStateMachine {
        let mut machine = open(directory);
        machine
            .apply_membership(LogId::new(1, 0), Some(Bytes::from_static(b"\xffmembers")))
            .unwrap();
        check(&mut machine, 1, &[found(), register("n1", "v")]);
        check(&mut machine, 2, &[topic("t")]);
        machine
    }

    #[test]
    fn flushed_state_survives_reopen() {
        let directory = TempDir::new().unwrap();
        let mut machine = with_a_topic(&directory);
        assert_eq!(machine.flush().unwrap(), Some(LogId::new(1, 2)));
        let before = machine.contents;
        let mut machine = open(&directory);
        assert_eq!(machine.contents, before);
        assert_eq!(machine.applied(), Some(LogId::new(1, 2)));
        let members = Bytes::from_static(b"\xffmembers");
        assert_eq!(machine.membership(), Some((LogId::new(1, 0), members)));
        check_feed(&machine);
        assert_eq!(machine.feed.epoch(), 2);
        // Ids go on where they were.
        check(&mut machine, 3, &[topic("u")]);
        assert_eq!(machine.contents.state.metadata().topics["u"].id, 2);
    }

    #[test]
    fn crash_reverts_state_to_last_flush() {
        let directory = TempDir::new().unwrap();
        let mut machine = with_a_topic(&directory);
        machine.flush().unwrap();
        check(&mut machine, 3, &[topic("u")]);
        machine.apply_membership(LogId::new(2, 4), None).unwrap();
        let before = machine.contents;
        let mut machine = open(&directory);
        assert_eq!(machine.applied(), Some(LogId::new(1, 2)));
        check_feed(&machine);
        // The log brings back what is missing.
        check(&mut machine, 3, &[topic("u")]);
        machine.apply_membership(LogId::new(2, 4), None).unwrap();
        assert_eq!(machine.contents, before);
    }

    #[test]
    fn checkpoint_restore_replaces_existing_state() {
        let (directory, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let mut machine = with_a_topic(&directory);
        let copy = directory.path().join("out/state");
        assert_eq!(machine.checkpoint(&copy).unwrap().applied, Some(LogId::new(1, 2)));
        let at_checkpoint = machine.contents.state.clone();
        check(&mut machine, 3, &[topic("u")]);

        let mut target = open(&other);
        check(&mut target, 1, &[found()]);
        target.verify(&copy).unwrap();
        assert_eq!(target.applied(), Some(LogId::new(1, 1)), "verifying changes nothing");
        target.restore(&copy).unwrap();
        assert_eq!(target.contents.state, at_checkpoint);
        check_feed(&target);
        assert!(matches!(target.feed.since(1), Some(Update::Full(_))));
        // Durable at once.
        let target = open(&other);
        assert_eq!(target.contents.state, at_checkpoint);
        assert_eq!(target.applied(), Some(LogId::new(1, 2)));
        assert!(target.membership().is_some());
    }

    #[test]
    fn corrupted_state_fails_verify_restore_and_open() {
        let directory = TempDir::new().unwrap();
        let mut machine = with_a_topic(&directory);
        let copy = directory.path().join("out");
        machine.checkpoint(&copy).unwrap();
        let file = copy.join("state.json");
        let mut bytes = fs::read(&file).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 4;
        // Removed first: the other name of the same file stays whole.
        fs::remove_file(&file).unwrap();
        fs::write(&file, &bytes).unwrap();
        let before = machine.contents.state.clone();
        for outcome in [machine.verify(&copy), machine.restore(&copy)] {
            assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
        assert_eq!(machine.contents.state, before);
        let empty = directory.path().join("empty");
        fs::create_dir(&empty).unwrap();
        assert_eq!(machine.verify(&empty).unwrap_err().kind(), io::ErrorKind::InvalidData);

        fs::write(directory.path().join("state/state.json"), &bytes).unwrap();
        let outcome = ControllerStateMachine::open(&directory.path().join("state"), feed());
        assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn malformed_command_is_rejected_and_rest_of_batch_is_applied() {
        let directory = TempDir::new().unwrap();
        let mut machine = open(&directory);
        let nameless = Command::DeleteTopic { name: String::new() };
        let replies = check(&mut machine, 1, &[nameless.clone(), found(), nameless]);
        let malformed = Reply::Refused(Refusal::Malformed);
        assert_eq!(replies, [malformed.clone(), Reply::Done { epoch: 1 }, malformed]);
    }

    #[test]
    fn entry_from_newer_binary_fails_apply_and_leaves_state_unchanged() {
        let directory = TempDir::new().unwrap();
        let mut machine = with_a_topic(&directory);
        machine.flush().unwrap();
        let file = directory.path().join("state/state.json");
        let (before, stored) = (machine.contents.state.clone(), fs::read(&file).unwrap());
        let raised = raise_level(features::NEWEST + 1);
        let newer = [
            Bytes::from_static(b"\x01{\"tomorrow\":{}}"),
            Bytes::from_static(b"\x02?"),
            raised.encode(),
        ];
        for frame in newer {
            let frames = Frames::parse(pack(&[topic("u").encode(), frame])).unwrap();
            let refusal = machine.apply(LogId::new(1, 3), &frames).unwrap_err();
            assert_eq!(refusal.kind(), io::ErrorKind::Unsupported);
            assert!(refusal.to_string().contains(env!("CARGO_PKG_VERSION")), "{refusal}");
            assert_eq!(machine.contents.state, before);
            assert_eq!(machine.applied(), Some(LogId::new(1, 2)));
            machine.flush().unwrap();
            assert_eq!(fs::read(&file).unwrap(), stored);
            check_feed(&machine);
        }
        // With the right program it goes on.
        check(&mut machine, 3, &[topic("u")]);
    }

    #[test]
    fn state_with_newer_feature_level_is_rejected_and_left_unchanged() {
        let directory = TempDir::new().unwrap();
        let mut machine = with_a_topic(&directory);
        let raised = raise_level(features::NEWEST + 1);
        machine.contents.state.apply(raised, 3);
        machine.flushed = false;
        machine.flush().unwrap();
        let state = directory.path().join("state");
        let stored = fs::read(state.join("state.json")).unwrap();
        let refusal = ControllerStateMachine::open(&state, feed()).unwrap_err();
        assert_eq!(refusal.kind(), io::ErrorKind::Unsupported);
        assert!(refusal.to_string().contains("9.9.9"), "{refusal}");
        assert_eq!(machine.verify(&state).unwrap_err().kind(), io::ErrorKind::Unsupported);
        assert_eq!(fs::read(state.join("state.json")).unwrap(), stored);
    }

    #[test]
    fn watchers_are_notified_once_per_entry_with_changes() {
        let directory = TempDir::new().unwrap();
        let mut machine = with_a_topic(&directory);
        let feed = machine.feed.clone();
        let mut watcher = feed.subscribe();
        watcher.mark_unchanged();
        check(&mut machine, 3, &[topic("u"), topic("v")]);
        assert_eq!(*watcher.borrow_and_update(), 3);
        assert_eq!(feed.changed_topics_since(2).unwrap(), ["u", "v"]);
        // An entry that changes nothing is not announced.
        let replies = check(&mut machine, 4, &[topic("u"), register("n1", "v")]);
        assert_eq!(
            replies,
            [
                Reply::Topic {
                    created: false,
                    epoch: 3
                },
                Reply::Done { epoch: 3 }
            ]
        );
        assert!(!watcher.has_changed().unwrap());
        assert_eq!(machine.applied(), Some(LogId::new(1, 4)));
    }
}
