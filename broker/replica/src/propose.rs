//! Encodes message frames, proposes commands to a replica's Raft group and returns their replies.

use std::io;

use bytes::{Bytes, BytesMut};
use flotilla_errors::Failure;
use flotilla_state::index_hints::IndexHints;
use flotilla_state::{AppendHeader, Command, FrameHead, Reply};

use crate::Replica;

/// Encodes a frame for a message that is already in wire form.
pub fn frame_with_head(head: &FrameHead, header: &AppendHeader<'_>, message: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(head.encoded_len() + header.encoded_len() + message.len());
    head.put(&mut out);
    header.put(&mut out);
    out.extend_from_slice(message);
    out.freeze()
}

/// Proposes one command and returns its reply, even if that is a rejection.
pub async fn reply(replica: &Replica, command: &Command) -> Result<Reply, Failure> {
    let replies = replies(replica, std::slice::from_ref(command)).await?;
    replies.into_iter().next().ok_or_else(no_reply)
}

fn no_reply() -> Failure {
    Failure::Unknown("the state machine returned no reply to the command".to_owned())
}

/// Proposes one command and returns its reply. A rejection is returned as an error.
pub async fn one(replica: &Replica, command: &Command) -> Result<Reply, Failure> {
    batch(replica, std::slice::from_ref(command)).await
}

/// Proposes commands as one entry, in order, and returns the reply to the last one. If any command is rejected, returns
/// an error, but the others are still applied.
pub async fn batch(replica: &Replica, commands: &[Command]) -> Result<Reply, Failure> {
    let mut last = Reply::Done;
    for reply in replies(replica, commands).await? {
        last = outcome(Some(reply))?;
    }
    Ok(last)
}

/// Proposes commands as one entry, in order, and returns their replies, including rejections.
pub async fn replies(replica: &Replica, commands: &[Command]) -> Result<Vec<Reply>, Failure> {
    let frames = commands.iter().map(Command::encode).collect();
    let proposed = match commands.iter().all(is_consumer_command) {
        true => replica.group.propose_ahead(frames).await,
        false => replica.group.propose(frames).await,
    };
    Ok(proposed?.replies)
}

/// Returns whether a command records only a consumer's progress, locks or membership, and so may overtake queued sends.
fn is_consumer_command(command: &Command) -> bool {
    use Command::*;
    matches!(
        command,
        Pop(_)
            | PopAck(_)
            | PopChange(_)
            | PopSuspend(_)
            | PopDiscount { .. }
            | PopPaging(..)
            | LockQueues { .. }
            | UnlockQueues { .. }
            | Join(_)
            | Leave { .. }
    )
}

/// Converts a reply into a result. A rejection or a missing reply is an error.
pub fn outcome(reply: Option<Reply>) -> Result<Reply, Failure> {
    match reply.ok_or_else(no_reply)? {
        Reply::Refused(refusal) => Err(refusal.into()),
        reply => Ok(reply),
    }
}

/// Proposes commands that search the queue index as one entry, and returns their replies. With `has_hints`, the searches
/// are made here and travel in the entry, so that apply does not wait for the disk.
pub async fn with_hints(replica: &Replica, mut commands: Vec<Command>, has_hints: bool) -> io::Result<Vec<Reply>> {
    let count = commands.len();
    if has_hints {
        let prepared = replica.read_state(move |state| {
            let mut hints = IndexHints::default();
            for command in &mut commands {
                state.add_hints(command, &mut hints)?;
            }
            if !hints.is_empty() {
                commands.insert(0, Command::IndexHints(hints));
            }
            Ok(commands)
        });
        commands = prepared.await?;
    }
    let proposed = replica
        .group
        .propose(commands.iter().map(Command::encode).collect())
        .await;
    let mut replies = proposed.map_err(io::Error::other)?.replies;
    Ok(replies.split_off(replies.len().saturating_sub(count)))
}
