//! Decides the exit status of commands whose request can succeed although their work did not. The
//! response is printed first, so a message can refer to it.

use anyhow::ensure;
use flotilla_api::http::{DigestAnswer, Move, MoveState, Moves, RenewedSecrets, ResentDeadLetters};
use serde_json::Value;

use super::admin_client::parse;

/// Prints the warnings of the topics or consumer groups in a response. They do not change the exit status.
pub(super) fn print_warnings(response: &Value) -> anyhow::Result<()> {
    let items = response["items"].as_array();
    for item in items.map_or(std::slice::from_ref(response), Vec::as_slice) {
        let name = item["topic"].as_str().or(item["name"].as_str()).unwrap_or_default();
        for warning in item["warnings"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            eprintln!("warning: {name}: {warning}");
        }
    }
    Ok(())
}

pub(super) fn digests_equal(response: &Value) -> anyhow::Result<()> {
    let DigestAnswer {
        equal, index, members, ..
    } = parse(response)?;
    ensure!(equal, "the replicas have different digests at log index {index}");
    let unchecked = members
        .iter()
        .filter(|member| member.digest.is_none() && !member.leaving);
    let unchecked: Vec<&str> = unchecked.map(|member| member.node.as_str()).collect();
    ensure!(
        unchecked.is_empty(),
        "these nodes sent no digest, so their replicas were not compared: {}",
        unchecked.join(",")
    );
    Ok(())
}

pub(super) fn all_resent(response: &Value) -> anyhow::Result<()> {
    let ResentDeadLetters { items, .. } = parse(response)?;
    ensure!(!items.is_empty(), "nothing was resent: no dead letters were found");
    let failed = items.iter().filter(|item| item.problem.is_some()).count();
    ensure!(
        failed == 0,
        "failed to resend {failed} of {} dead letters; the output gives the reasons",
        items.len()
    );
    Ok(())
}

pub(super) fn all_renewed(response: &Value) -> anyhow::Result<()> {
    let RenewedSecrets { unreadable, .. } = parse(response)?;
    ensure!(
        unreadable.is_empty(),
        "failed to decrypt the secrets of {} users; restore their key, or give them new passwords",
        unreadable.len()
    );
    Ok(())
}

pub(super) fn move_done(response: &Value) -> anyhow::Result<()> {
    let Move { id, state, .. } = parse(response)?;
    ensure!(
        state == Some(MoveState::Done),
        "the move did not finish within --wait and continues; follow it with `flotilla queue describe-move {}`",
        id.unwrap_or_default()
    );
    Ok(())
}

pub(super) fn rebalance_done(response: &Value) -> anyhow::Result<()> {
    let Moves { moves, remaining, .. } = parse(response)?;
    let cancelled = moves.iter().filter(|one| one.state == Some(MoveState::Cancelled));
    let cancelled = cancelled.count();
    ensure!(
        cancelled == 0 && remaining == 0,
        "the rebalance is incomplete: {cancelled} moves were cancelled and {remaining} were not started; run it again"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    type OutcomeCheck = fn(&Value) -> anyhow::Result<()>;

    #[test]
    fn incomplete_work_fails_the_command() {
        let digest = |equal: bool| json!({ "index": 7, "equal": equal, "members": [] });
        let silent =
            |leaving: bool| json!({ "index": 7, "equal": true, "members": [{ "node": "n3", "leaving": leaving }] });
        let cases: [(OutcomeCheck, Value, Value, &str); 8] = [
            (digests_equal, silent(true), silent(false), "not compared: n3"),
            (digests_equal, digest(true), digest(false), "log index 7"),
            (
                all_resent,
                json!({ "items": [{ "message_id": "A" }] }),
                json!({ "items": [{ "message_id": "A" }, { "problem": "no topic" }] }),
                "1 of 2",
            ),
            (
                all_resent,
                json!({ "items": [{}] }),
                json!({ "items": [] }),
                "nothing was resent",
            ),
            (
                all_renewed,
                json!({ "renewed": 2, "unreadable": {} }),
                json!({ "renewed": 1, "unreadable": { "ann": "unknown key" } }),
                "1 users",
            ),
            (
                move_done,
                json!({ "id": 4, "state": "done" }),
                json!({ "id": 4, "state": "preparing" }),
                "describe-move 4",
            ),
            (
                rebalance_done,
                json!({ "moves": [{ "state": "done" }] }),
                json!({ "moves": [{ "state": "done" }, { "state": "cancelled" }] }),
                "1 moves were cancelled",
            ),
            (
                rebalance_done,
                json!({}),
                json!({ "remaining": 3 }),
                "3 were not started",
            ),
        ];
        for (check, complete, incomplete, says) in cases {
            check(&complete).unwrap();
            let error = check(&incomplete).unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
    }
}
