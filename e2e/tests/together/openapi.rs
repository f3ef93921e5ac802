//! Checks that the server implements every operation in `/openapi.json` as described.

use std::time::Duration;

use flotilla_e2e::admin::{GROUP, SOON, ask, at, get, is_problem, send};
use flotilla_e2e::cluster::Shape;
use flotilla_e2e::command::{idle, succeeds};
use flotilla_e2e::http::Answer;
use flotilla_e2e::moves;
use flotilla_e2e::storage;
use flotilla_e2e::storage::restore::RestorePoint;
use flotilla_e2e::transaction::half_request;
use flotilla_e2e::wait;
use serde_json::{Value, json};

/// A node that was emptied.
const EMPTIED: &str = "n3";
/// Its replica is made on another node, which then takes over.
const EMPTIED_WITHIN: Duration = Duration::from_secs(60);
const USER: &str = "shop";

/// Whether a value is all that a schema of the document says, and nothing else.
///
/// `schema_tester` has a library validate all answers. That lets fields pass that the document does not name; this does not.
fn fits(document: &Value, schema: &Value, value: &Value) -> bool {
    if let Some(name) = schema["$ref"].as_str() {
        return fits(document, document.pointer(&name[1..]).expect(name), value);
    }
    if let Some(choices) = schema["oneOf"].as_array() {
        return choices.iter().any(|choice| fits(document, choice, value));
    }
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let list = |name: &str| schema[name].as_array();
    let of_kind = list("type").map_or(schema["type"] == kind, |kinds| kinds.contains(&json!(kind)));
    let mut required = list("required").into_iter().flatten().filter_map(Value::as_str);
    let (named, others) = (&schema["properties"], &schema["additionalProperties"]);
    let open = named.is_null() && others.is_null();
    of_kind
        && list("enum").is_none_or(|values| values.contains(value))
        && (!value.is_object() || required.all(|name| value.get(name).is_some()))
        && (value.as_array().into_iter().flatten()).all(|item| fits(document, &schema["items"], item))
        && (value.as_object().into_iter().flatten())
            .all(|(name, part)| open || fits(document, named.get(name).unwrap_or(others), part))
}

/// The status, content type and body that the document tells of this operation, for success.
fn is_as_described(document: &Value, operation: &Value, answer: &Answer) -> bool {
    let response = &operation["responses"][answer.status.to_string()];
    let kind = answer.header("content-type").split(';').next().unwrap_or_default();
    let schema = response["content"].get(kind).map(|content| &content["schema"]);
    let body = answer.json().unwrap_or_else(|_| json!(answer.text));
    let described = match schema {
        Some(schema) => fits(document, schema, &body),
        None => response["content"].is_null() && answer.text.is_empty(),
    };
    (200..300).contains(&answer.status) && response.is_object() && described
}

#[test]
fn every_openapi_operation_is_served_as_documented_and_other_methods_are_rejected() {
    // A Raft group on each node; the last node is emptied and switched off, to be forgotten.
    let bucket = tempfile::tempdir().expect("a directory");
    let variables = storage::directory_environment(bucket.path());
    let mut cluster = Shape::of(3)
        .replicas(1)
        .start_with_environment(variables.clone())
        .expect("three nodes start");
    // Only a restored cluster serves `/v1/restore`.
    let point = RestorePoint::take(&cluster.http(0)).expect("a restore point");
    let restored = point.restore(Shape::of(1), variables).expect("a restored cluster");
    let emptied = format!("/v1/nodes/{EMPTIED}");
    let asked = ask(&cluster.http(0), "POST", &format!("{emptied}/evacuate"), "");
    assert_eq!(asked.status / 100, 2, "{asked:?}");
    wait::until("an empty node", EMPTIED_WITHIN, || {
        Ok((get(&cluster.http(0), &emptied)["evacuated"] == true).then_some(()))
    })
    .expect("emptied");
    cluster.kill(2).expect("kill");
    wait::until("a node that does not live", SOON, || {
        Ok((get(&cluster.http(0), &emptied)["alive"] == false).then_some(()))
    })
    .expect("dead");
    let (http, server) = (cluster.http(0), at(cluster.nodes()[0].ports.remoting));
    http.create_topic("described", 1).expect("topic");
    let message = json!({ "body": "hello", "tag": "a", "keys": ["k"], "properties": { "b": "c" } });
    send(&http, "described", message);
    let read = format!("--topic described --group readers --from first --count 1 {}", idle(10));
    succeeds(&format!("consume --server {server} {read}"), "");
    // Two queues that can move: one to look at, the other for the operation that moves one.
    moves::topic_in(&http, "moved", 2, "g2").expect("topic");
    let begun = ask(&http, "POST", "/v1/topics/moved/queues/1/move", r#"{"group":"g1"}"#);
    let id = begun.json().expect("a move")["id"].to_string();
    let received = ask(&http, "POST", "/v1/topics/described/receive", r#"{"group":"openers"}"#);
    let handles = json!({ "handles": [received.json().expect("messages")["items"][0]["handle"]] }).to_string();
    ask(&http, "PUT", &format!("/v1/users/{USER}"), r#"{"password":"first"}"#);
    // A link without topics, whose source is the restored cluster.
    let link = json!({ "source": [restored.name_servers()], "topics": ["none-*"] }).to_string();
    let linked = ask(&restored.http(0), "PUT", "/v1/consumer-groups/linked", "{}");
    assert_eq!(linked.status / 100, 2, "{linked:?}");
    ask(&http, "PUT", "/v1/links/old", &link);
    ask(&http, "PUT", "/v1/topics/keyed", r#"{"compaction":{}}"#);
    ask(&http, "PUT", "/v1/topics/keyed/keys/k", r#"{"body":"hello"}"#);
    ask(&http, "PUT", "/v1/topics/lite", r#"{"type":"lite"}"#);
    send(&http, "lite", json!({ "body": "hello", "light_queue": "a" }));
    let document = get(&http, "/openapi.json");
    // Groups are made in the order in which nodes come.
    let holder = get(&http, &format!("/v1/groups/{GROUP}"))["members"][0]["node"].clone();
    let without = if holder == "n1" { "n2" } else { "n1" };
    let mut wrong = String::new();
    // What removes the topic comes last.
    for method in ["get", "put", "post", "patch", "delete"] {
        for (described, methods) in document["paths"].as_object().expect("paths") {
            let group = if described.contains("/offsets/") {
                "openers"
            } else if described.contains("consumer") {
                "readers"
            } else {
                GROUP
            };
            let topic = if described.ends_with("/move") {
                "moved"
            } else {
                "described"
            };
            let mut path = described
                .replace("{topic}/keys/{key}", "keyed/keys/k")
                .replace("{topic}/light-queues/{name}", "lite/light-queues/a")
                .replace("{topic}/light-queues", "lite/light-queues")
                .replace("{topic}", topic)
                .replace("{group}", group);
            // An empty node that is off cannot be reopened, and sends no report.
            let node =
                if described.contains("members") || described.ends_with("reopen") || described.ends_with("report") {
                    without
                } else {
                    EMPTIED
                };
            if method == "post" && path.contains("/waiting/{id}") {
                let sent = cluster
                    .client(0)
                    .and_then(|mut client| client.call_ok(half_request(topic, 0, "half", "payers")));
                path = path.replace(
                    "{id}",
                    sent.expect("a half message").fields.get("msgId").expect("an id"),
                );
            }
            path = path
                .replace("{queue}", "0")
                .replace("{id}", &id)
                .replace("{user}", USER)
                .replace("{controller}", "c3")
                .replace("{link}", "old")
                .replace("{node}", node);
            assert!(!path.contains('{'), "what stands in {path}?");
            path.push_str(match described.as_str() {
                "/v1/messages" => "?topic=described&queue=0&offset=0",
                "/v1/acls/{user}/check" => "?action=Pub&resource=Topic:described",
                _ => "",
            });
            let operation = &methods[method];
            let body = match operation["operationId"].as_str().unwrap_or_default() {
                "transferLeader" => &json!({ "node": holder }).to_string(),
                "putTopic" => r#"{"queues":2,"type":"normal","retention":{"time":"1h","bytes":1000000}}"#,
                "putQueue" => r#"{"groups":[]}"#,
                "adoptStorage" => &json!({ "cluster_id": point.cluster_id }).to_string(),
                "send" | "putKey" => r#"{"body":"hello"}"#,
                "addMember" => &json!({ "node": without }).to_string(),
                "moveQueue" => r#"{"group":"g1"}"#,
                "rebalance" => r#"{"dry_run":true}"#,
                "resetOffsets" => r#"{"topic":"described","timestamp":0}"#,
                "receive" => r#"{"group":"receivers"}"#,
                "acknowledge" => &handles,
                "putLink" | "checkLink" => &link,
                "revertConsumerGroup" => r#"{"group":"linked"}"#,
                "putUser" | "checkPassword" => r#"{"password":"second"}"#,
                "putAcl" | "addAcl" => r#"{"rules":[{"resource":"Topic:*","actions":["Pub"],"decision":"allow"}]}"#,
                _ => "",
            };
            let http = match described.as_str() {
                "/v1/tokens" => http.clone().signed_in(USER, "second"),
                "/v1/restore" | "/v1/restore/finish" | "/v1/storage/adopt" => restored.http(0),
                _ => http.clone(),
            };
            // The original cluster has written to the bucket recently.
            let query = if described == "/v1/storage/adopt" {
                "?force=true"
            } else {
                ""
            };
            let cancels = operation["operationId"] == "cancelReplicaMove";
            if cancels {
                cluster.arm("members-report-stalls").expect("arm");
                let members = format!("/v1/groups/{GROUP}/members");
                ask(&http, "POST", &members, &json!({ "node": without }).to_string());
            }
            let answer = ask(&http, &method.to_uppercase(), &format!("{path}{query}"), body);
            if cancels {
                cluster.disarm("members-report-stalls").expect("disarm");
            }
            let right = match operation {
                Value::Null => is_problem(&answer, 405, false) && !answer.header("allow").is_empty(),
                operation => is_as_described(&document, operation, &answer),
            };
            if !right {
                wrong.push_str(&format!("{method} {path}: {answer:?}\n"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}
