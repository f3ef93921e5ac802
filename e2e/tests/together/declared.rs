//! `flotilla admin apply` and `export`, and the HTTP operations on consumer groups that they use.

use std::io::Write;
use std::process::{Command, Stdio};

use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::admin::at;
use flotilla_e2e::cluster::{ADMINS_PASSWORD, Cluster, Shape};
use flotilla_e2e::process;
use flotilla_e2e::requests::unregister_request;
use serde_json::{Value, json};

/// Returns the example of the manual.
fn example() -> &'static str {
    let page = include_str!("../../../docs/declarative.md");
    page.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap()
}

/// Runs `flotilla admin` as the super user. Returns its output, or its errors if it fails.
fn admin(cluster: &Cluster, arguments: &str, input: &str, password: &str) -> Result<String, String> {
    let mut child = Command::new(process::program().unwrap())
        .args(["admin", "--http", &at(cluster.nodes()[0].ports.http)])
        .args(arguments.split(' '))
        .env("FLOTILLA_USER", "admin")
        .env("FLOTILLA_PASSWORD", ADMINS_PASSWORD)
        .env("SHOP_PASSWORD", password)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

#[test]
fn declared_file_is_applied_idempotently_exported_and_pruned() {
    let cluster = Shape::of(1).steady_leaders().auth().start().unwrap();
    let run = |arguments: &str, input: &str| admin(&cluster, arguments, input, "first");
    let http = cluster.http(0).signed_in("admin", ADMINS_PASSWORD);
    let empty = run("export", "").unwrap();

    let diff = run("apply -f - --dry-run", example()).unwrap();
    assert!(diff.starts_with("create topic orders\n  + queues: 8\n"), "{diff}");
    let broken = example()
        .replace("max_retries: 5", "max_retry: 5")
        .replace("Pub,", "Post,");
    let errors = run("apply -f -", &broken).unwrap_err();
    assert!(errors.contains("-:9: unknown field `max_retry`"), "{errors}");
    assert!(errors.contains("-:15: rules: invalid action `Post`"), "{errors}");
    assert_eq!(run("export", "").unwrap(), empty);

    assert!(run("apply -f -", example()).unwrap().ends_with("changes made: 3\n"));
    assert_eq!(http.get_ok("/v1/topics/orders").unwrap()["type"], "fifo");
    let shop = cluster.http(0).signed_in("shop", "first");
    let token = shop.post("/v1/tokens", &json!({})).unwrap().1;
    // A new connection each time: a node closes one whose request it rejects without reading the body.
    let shop = || cluster.http(0).with_token(token["token"].as_str().unwrap());
    let receive = || {
        let request = json!({ "group": "billing" });
        shop().post("/v1/topics/orders/receive", &request).unwrap().0
    };
    assert_eq!(run("apply -f -", example()).unwrap(), "no changes\n");
    assert_eq!(receive(), 200, "an unchanged password keeps its tokens");
    assert_eq!(shop().put("/v1/consumer-groups/billing", &json!({})).unwrap().0, 403);
    let guess = json!({ "password": "first" });
    assert_eq!(shop().post("/v1/users/shop/check-password", &guess).unwrap().0, 403);
    let diff = admin(&cluster, "apply -f -", example(), "second").unwrap();
    assert_eq!(diff, "update user shop\n  + password: (hidden)\nchanges made: 1\n");
    assert_eq!(receive(), 401);

    let exported = run("export", "").unwrap();
    assert_eq!(run("apply -f - --prune", &exported).unwrap(), "no changes\n");
    run("consumers billing --put --ordered false --retry-delays 1s,2s", "").unwrap();
    run("topics extra --put", "").unwrap();
    assert!(run("apply -f -", &exported).unwrap().ends_with("changes made: 1\n"));
    assert_eq!(
        run("apply -f - --prune", &exported).unwrap(),
        "delete topic extra\nchanges made: 1\n"
    );
    assert_eq!(run("export", "").unwrap(), exported);
    run("apply -f - --prune", &empty).unwrap();
    assert_eq!(run("export", "").unwrap(), empty);
}

#[test]
fn a_dead_letter_topic_gets_its_retention_from_a_file_and_is_never_pruned() {
    let cluster = Shape::of(1).steady_leaders().auth().start().unwrap();
    let run = |arguments: &str, input: &str| admin(&cluster, arguments, input, "");
    let file = "topics: [{name: '%DLQ%billing', retention: {time: 30d}}, {name: '%DLQ%plain'}]";
    assert!(run("apply -f -", file).unwrap().ends_with("changes made: 2\n"));
    assert_eq!(run("apply -f -", file).unwrap(), "no changes\n");
    let exported = run("export", "").unwrap();
    let has_only_retained = exported.contains("%DLQ%billing") && !exported.contains("%DLQ%plain");
    assert!(has_only_retained && exported.contains("30d"), "{exported}");
    assert!(exported.contains("queues: 1\n"), "{exported}");
    for file in [exported.as_str(), "topics: []"] {
        assert_eq!(run("apply -f - --prune", file).unwrap(), "no changes\n");
    }
}

#[test]
fn a_delivery_limit_is_set_by_a_file_and_by_the_command_line() {
    let cluster = Shape::of(1).steady_leaders().auth().start().unwrap();
    let run = |arguments: &str, input: &str| admin(&cluster, arguments, input, "");
    let apply = |limits: &str| {
        let file = format!("consumer_groups:\n  - name: billing\n    limits: {limits}\n");
        run("apply -f -", &file)
    };
    let http = cluster.http(0).signed_in("admin", ADMINS_PASSWORD);
    let limits = || http.get_ok("/v1/consumer-groups/billing").unwrap()["limits"].clone();

    assert!(apply("{messages: 500}").unwrap().ends_with("changes made: 1\n"));
    assert_eq!(limits(), json!({ "messages": 500 }));
    assert_eq!(apply("{messages: 500, bytes: 0}").unwrap(), "no changes\n");
    let exported = run("export", "").unwrap();
    assert_eq!(run("apply -f -", &exported).unwrap(), "no changes\n");
    for (invalid, says) in [("{messages: -1}", "limits"), ("{message: 5}", "`message`")] {
        let errors = apply(invalid).unwrap_err();
        assert!(errors.contains("-:3: ") && errors.contains(says), "{errors}");
    }

    run("consumers billing --put --max-retries 3", "").unwrap();
    assert_eq!(limits(), json!({ "messages": 500 }));
    run("consumers billing --put --limit-messages 7 --limit-bytes 9", "").unwrap();
    assert_eq!(limits(), json!({ "messages": 7, "bytes": 9 }));
    let errors = run("consumers billing --put --limit-bytes 1MB", "").unwrap_err();
    assert!(errors.contains("--limit-bytes"), "{errors}");
    run("consumers billing --put --limit-messages 0", "").unwrap();
    assert_eq!(limits(), json!({}));

    run("apply -f -", &exported).unwrap();
    assert_eq!(limits(), json!({ "messages": 500 }));
    assert!(apply("{}").unwrap().ends_with("changes made: 1\n"));
    assert_eq!(limits(), json!({}));
    assert_eq!(apply("{}").unwrap(), "no changes\n");
}

#[test]
fn consumer_groups_are_created_changed_and_deleted_over_http() {
    const PATH: &str = "/v1/consumer-groups/billing";
    let cluster = Shape::of(3).steady_leaders().start().unwrap();
    let http = cluster.http(0);
    http.create_topic("orders", 1).unwrap();
    let settings = json!({ "ordered": true, "retry_policy": { "delays": ["1s", "2s"] } });
    assert_eq!(http.put(PATH, &settings).unwrap().0, 201);
    let (status, group) = http.put(PATH, &json!({ "max_retries": 3 })).unwrap();
    assert_eq!((status, &group["retry_policy"]), (200, &settings["retry_policy"]));
    for invalid in [json!({ "retry_queues": 20_000 }), json!({ "orderd": true })] {
        assert_eq!(http.put(PATH, &invalid).unwrap().0, 400, "{invalid}");
    }

    let mut client = cluster.client(2).unwrap();
    let read = RemotingCommand::request(request::GET_SUBSCRIPTIONGROUP_CONFIG).with_field("group", "billing");
    let config: Value = serde_json::from_slice(&client.call(read).unwrap().body).unwrap();
    assert_eq!(config["consumeMessageOrderly"], true);
    assert_eq!(config["retryMaxTimes"], 3);
    assert_eq!(
        config["groupRetryPolicy"]["customizedRetryPolicy"]["next"],
        json!([1_000, 2_000])
    );

    client.fill("orders", 1, "billing", 3, "m").unwrap();
    assert_eq!(client.consumer_offset("billing", "orders", 0).unwrap(), Some(1));
    let consumer = json!({
        "groupName": "billing", "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING",
        "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET", "subscriptionDataSet": [],
    });
    let heartbeat = json!({ "clientID": "one", "consumerDataSet": [consumer] }).to_string();
    let heartbeat = RemotingCommand::request(request::HEART_BEAT).with_body(heartbeat.into_bytes());
    assert_eq!(client.call(heartbeat).unwrap().code, 0);
    let delete = || http.request("DELETE", PATH, None).unwrap().status;
    assert_eq!(delete(), 409);
    assert_eq!(client.call(unregister_request("one", "billing")).unwrap().code, 0);
    assert_eq!(delete(), 204);
    assert_eq!(delete(), 404);
    assert_ne!(client.consumer_offset("billing", "orders", 0).unwrap(), Some(1));
    assert_eq!(http.put(PATH, &json!({})).unwrap().1["max_retries"], 16);
}

#[test]
fn the_lag_of_a_group_without_members_covers_all_queues_of_its_topics() {
    let cluster = Shape::of(3).steady_leaders().start().unwrap();
    let http = cluster.http(0);
    http.create_topic("orders", 3).unwrap();
    http.create_topic("unread", 1).unwrap();
    assert_eq!(http.put("/v1/consumer-groups/billing", &json!({})).unwrap().0, 201);
    let mut client = cluster.client(0).unwrap();
    for (topic, queue) in [("orders", 0), ("orders", 1), ("orders", 2), ("unread", 0)] {
        client.send(topic, queue, "m").unwrap();
    }
    client.set_consumer_offset("billing", "orders", 0, 1).unwrap();
    assert_eq!(client.consumer_offset("billing", "orders", 0).unwrap(), Some(1));
    let group = http.get_ok("/v1/consumer-groups/billing").unwrap();
    assert_eq!(group["lag"], 2, "{group}");
    assert_eq!(group["queues"].as_array().unwrap().len(), 3, "{group}");
}
