//! Tests requests, settings and files as people type and save them: each has the intended effect, or an error that names
//! the cause.

use flotilla_e2e::admin::{EMPTY, all, ask, get, is_problem, queues, steady_three, topics};
use serde_json::json;

#[test]
fn a_mistyped_name_is_rejected_and_other_unknown_names_are_reported() {
    let cluster = steady_three();
    let http = cluster.http(0);
    let settings = json!({ "queues": 1, "retention": { "time": "30d" } });
    http.put_retrying("/v1/topics/t", &settings).expect("topic");
    for (method, path, body, says) in [
        (
            "PUT",
            "/v1/topics/new",
            r#"{"retension":{"time":"30d"}}"#,
            "`retention`?",
        ),
        ("PUT", "/v1/topics/new", r#"{"retention_hours":720}"#, "`retention`?"),
        ("PUT", "/v1/topics/new?queues=2", "", "body field `queues`?"),
        (
            "PUT",
            "/v1/topics/t",
            r#"{"retention":{"days":30}}"#,
            "`retention.days`",
        ),
        (
            "PUT",
            "/v1/topics/t",
            r#"{"limits":{"message":5}}"#,
            "`limits.messages`?",
        ),
        ("POST", "/v1/topics/t/messages", r#"{"body":"x","tags":"a"}"#, "`tag`?"),
        (
            "POST",
            "/v1/topics/t/messages",
            r#"{"body":"x","orderingKey":"a"}"#,
            "`ordering_key`?",
        ),
        ("POST", "/v1/topics/t/receive", r#"{"group":"g","tag":"a"}"#, "`tags`?"),
        (
            "POST",
            "/v1/consumer-groups/g/reset",
            r#"{"topic":"t","offset":0,"queueId":0}"#,
            "`queue`?",
        ),
        ("POST", "/v1/rebalance?dry_run=true", "", "body field `dry_run`?"),
        (
            "DELETE",
            "/v1/acls/u",
            r#"{"resource":"Topic:t"}"#,
            "query parameter `resource`?",
        ),
        ("GET", "/v1/topics/t/waiting?undecide=true", "", "`undecided`?"),
    ] {
        for http in all(&cluster) {
            let answer = ask(&http, method, path, body);
            assert!(is_problem(&answer, 400, method != "GET"), "{path} {body}: {answer:?}");
            assert!(answer.text.contains(says), "{path} {body}: {answer:?}");
        }
    }
    assert_eq!(topics(&http), [json!("t")]);
    assert_eq!(queues(&http, "t"), [EMPTY]);
    let mut topic = get(&http, "/v1/topics/t");
    assert_eq!(topic["retention"], settings["retention"]);

    // A program that sends back what it has read, from a file with a byte order mark.
    topic["queues"] = json!(2);
    let answer = ask(&http, "PUT", "/v1/topics/t?trace=1", &format!("\u{feff}{topic}"));
    assert_eq!(
        answer.header("warning"),
        "299 - \"ignored unknown body field `attributes`, body field `perm`, body field `topic`, query parameter `trace`\"",
        "{answer:?}"
    );
    assert_eq!(http.put_retrying("/v1/topics/t", &topic).expect("update").0, 200);
    assert_eq!(get(&http, "/v1/topics/t")["queues"], 2);
    assert_eq!(ask(&http, "GET", "/v1/topics/t", "").header("warning"), "");
}
