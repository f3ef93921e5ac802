//! Tests `flotilla admin users`, `acls` and `token`, and their entries in the audit topic.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_e2e::cluster::{ADMINS_PASSWORD, Cluster, users};
use flotilla_e2e::process::program;
use flotilla_e2e::{retry, wait};
use serde_json::{Value, json};

use super::{ASKED_WITHIN, TOPIC, keeps_secrets};

const ADMIN: (&str, &str) = ("admin", ADMINS_PASSWORD);
/// Its password is one that nothing may show.
const CID: (&str, &str) = ("cid", super::ANN.1);

/// Restarts the first node with an audit topic.
pub fn send_audit_to_topic(cluster: &mut Cluster) -> Result<()> {
    let topic = ("FLOTILLA_AUDIT_TOPIC", "audit".to_owned());
    cluster.nodes_mut()[0].set_environment(users(true).into_iter().chain([topic]));
    cluster.kill_and_restart(0)
}

/// What `flotilla admin` prints when it asks the first node.
fn admin(cluster: &Cluster, (user, password): (&str, &str), words: &str) -> Result<String> {
    let node = &cluster.nodes()[0];
    let mut command = Command::new(program()?);
    command.arg("admin").args(words.split(' '));
    command.env("FLOTILLA_HTTP", format!("{}:{}", node.host.address, node.ports.http));
    command.env("FLOTILLA_USER", user).env("FLOTILLA_PASSWORD", password);
    if words.ends_with("--put") {
        command.env("FLOTILLA_NEW_PASSWORD", CID.1);
    }
    let done = command.output()?;
    ensure!(done.status.success(), "{words}: {done:?}");
    let printed = String::from_utf8(done.stdout)?;
    keeps_secrets(&printed)?;
    Ok(printed)
}

pub fn run(cluster: &Cluster) -> Result<()> {
    let ask = |words: &str| admin(cluster, ADMIN, words);
    ask("users cid --put")?;
    let listed = ask("users")?;
    ensure!(listed.lines().any(|line| line.starts_with("cid ")), "{listed}");

    // Made at one node, shown at the other.
    let token = admin(cluster, CID, "token --lifetime 10m")?;
    let bearer = cluster.http(1).with_token(token.trim_end());
    // Before the new user reaches that node, its token is unknown there.
    let mut previous = 401;
    let mut is_told = |expected: u16, when: &str| -> Result<()> {
        // A change waits only briefly for all nodes to apply it, so a stalled node may still give the previous response.
        let request = || bearer.get(&format!("/v1/topics/{TOPIC}"));
        let (status, body) = retry::while_transient(request, |(status, _)| *status == previous)?;
        ensure!(status == expected, "a token, {when}: {status} {body}");
        previous = expected;
        Ok(())
    };
    is_told(403, "without a rule")?;
    ask("acls cid --allow Get --on Topic:guarded")?;
    is_told(200, "with a rule")?;
    let checked: Value = serde_json::from_str(&ask("acls cid --check Get --on Topic:guarded --output json")?)?;
    ensure!(checked["allowed"] == true, "{checked}");
    let (status, answer) = bearer.post("/v1/tokens", &json!({}))?;
    ensure!(status == 403, "a token for a token: {status} {answer}");
    let (status, answer) = cluster.http(1).post("/v1/tokens", &json!({ "lifetime": "31d" }))?;
    ensure!(status == 400, "a token for too long: {status} {answer}");
    let (_, brief) = cluster.http(0).post("/v1/tokens", &json!({ "lifetime": "1s" }))?;
    let brief = cluster.http(1).with_token(brief["token"].as_str().context("a token")?);
    wait::until("a token ends", ASKED_WITHIN, || {
        let (status, answer) = brief.get("/v1/topics")?;
        Ok((status == 401 && answer["detail"] == "the token has expired").then_some(()))
    })?;
    ask("acls cid --delete --on Topic:guarded")?;
    is_told(403, "after its rule")?;
    ask("users cid --put --super true")?;
    is_told(200, "of a super user")?;
    ask("users cid --put")?;
    is_told(401, "after a new password")?;
    ask("users cid --delete")?;

    let noted = wait::until("the audit topic has the last change", ASKED_WITHIN, || {
        let noted = noted(cluster, CID.0)?;
        Ok(noted
            .iter()
            .any(|line| line.contains("DELETE /v1/users/cid"))
            .then_some(noted))
    })?;
    for expected in [
        "admin PUT /v1/users/cid done: new password",
        "cid POST /v1/tokens done: ",
        "admin POST /v1/acls/cid done: allow Get on Topic:guarded",
        "admin DELETE /v1/acls/cid done: no rule on Topic:guarded",
        "admin PUT /v1/users/cid done: super",
    ] {
        ensure!(noted.iter().any(|line| line == expected), "{expected}: {noted:#?}");
    }
    let topic: Value = serde_json::from_str(&ask("topics audit --output json")?)?;
    ensure!(topic["audit"] == true, "`apply --prune` would delete {topic}");
    Ok(())
}

/// The lines of the audit topic that contain `text`, in short.
pub fn noted(cluster: &Cluster, text: &str) -> Result<Vec<String>> {
    let found = cluster
        .http(1)
        .get_ok("/v1/messages?topic=audit&queue=0&offset=0&max=100")?;
    let mut noted = Vec::new();
    for message in found["items"].as_array().context("messages")? {
        let body = BASE64.decode(message["body_base64"].as_str().context("a body")?)?;
        let line: Value = serde_json::from_slice(&body)?;
        let [user, action, on, outcome, what] =
            ["user", "action", "on", "outcome", "what"].map(|name| line[name].as_str().unwrap_or_default());
        noted.push(format!("{user} {action} {on} {outcome}: {what}"));
    }
    noted.retain(|line| line.contains(text));
    Ok(noted)
}
