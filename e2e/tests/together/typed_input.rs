//! Tests requests, settings and files as people type and save them: each has the intended effect, or an error that names
//! the cause.

use std::fs;
use std::process::Command;

use flotilla_e2e::admin::{EMPTY, SOON, all, ask, at, get, is_problem, one, queues, steady_three, topics};
use flotilla_e2e::cluster::{ADMINS_PASSWORD, Shape};
use flotilla_e2e::command::{idle, succeeds};
use flotilla_e2e::{process, wait};
use serde_json::json;

/// Runs the program with these variables. Returns whether it succeeded, its standard output and its standard error.
fn run(arguments: &str, variables: &[(&str, &str)]) -> (bool, String, String) {
    let mut command = Command::new(process::program().expect("the program"));
    command.args(arguments.split(' ')).env_remove("RUST_LOG");
    let output = command.envs(variables.iter().copied()).output().expect("it runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.success(), text(output.stdout), text(output.stderr))
}

/// Encodes text as Windows PowerShell's `>` does.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect()
}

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

#[test]
fn settings_are_read_as_the_type_of_their_key() {
    let directory = tempfile::tempdir().expect("directory");
    let file = directory.path().join("broker.toml");
    let text =
        "controllers = [\"a:9878;b:9878\"]\r\nadvertise = \"n1:10911\"\r\npolicy.message_bytes_max = 8000000\r\n";
    fs::write(&file, utf16(text)).expect("write");
    let variables = [
        ("FLOTILLA_ZONE", "1"),
        ("FLOTILLA_MACHINE", "\"2\""),
        ("FLOTILLA_ZONES", "m1=a,m2=b"),
        ("FLOTILLA_AUTH_OPEN_METRICS", "True"),
        ("FLOTILLA_PORTS_HTTP", "81\n"),
        ("FLOTILLA_POLICY_RETENSION_HOURS", "720"),
    ];
    let arguments = format!("broker --print-config --node 007 --config {}", file.display());
    let (succeeded, out, errors) = run(&arguments, &variables);
    assert!(succeeded, "{errors}");
    let printed: String = out.split_whitespace().collect();
    for part in [
        r#"node="007""#,
        r#"advertise="n1""#,
        r#"zone="1""#,
        r#"machine="2""#,
        r#"zones=["m1=a","m2=b",]"#,
        r#"controllers=["a:9878","b:9878",]"#,
        "open_metrics=true",
        "http=81",
        "message_bytes_max=4194304",
    ] {
        assert!(printed.contains(part), "no {part} in {out}");
    }
    for warning in ["did you mean FLOTILLA_POLICY_RETENTION_HOURS?", "instead of 8000000"] {
        assert!(errors.contains(warning), "no {warning} in {errors}");
    }

    let (succeeded, out, errors) = run("controller --print-config", &[("FLOTILLA_PEERS", "c1=a:1;c2=b:1")]);
    assert!(succeeded && out.contains(r#""c2=b:1""#), "{out}{errors}");
    for (name, value, says) in [
        ("FLOTILLA_PORTS_HTTP", "x", "FLOTILLA_PORTS_HTTP"),
        ("FLOTILLA_ADVERTISE", "n1:31910", "has a port"),
        // An empty list would start a cluster of one controller.
        ("FLOTILLA_PEERS", "", "peers"),
    ] {
        let (succeeded, _, errors) = run("controller --print-config", &[(name, value)]);
        assert!(!succeeded && errors.contains(says), "{name}: {errors}");
    }
}

#[test]
fn standalone_reports_ignored_settings() {
    let variables = [("FLOTILLA_TLS_MODE", "enforcing"), ("FLOTILLA_AUTH_ENABLED", "true")];
    // The invalid flag ends the process before it listens.
    let (succeeded, _, errors) = run("standalone --groups 0", &variables);
    assert!(!succeeded, "{errors}");
    assert_eq!(errors.matches("ignoring FLOTILLA_TLS_MODE").count(), 1, "{errors}");
    assert!(!errors.contains("FLOTILLA_AUTH_ENABLED"), "{errors}");
}

#[test]
fn characters_added_by_an_editor_are_stripped_from_password_files() {
    let cluster = Shape::of(1).controllers(1).replicas(1).auth().start().expect("cluster");
    let address = at(cluster.nodes()[0].ports.http);
    let directory = tempfile::tempdir().expect("directory");
    let (credentials, password) = (directory.path().join("credentials"), directory.path().join("password"));
    fs::write(&credentials, format!("\u{feff}admin:{ADMINS_PASSWORD}\r\n \r\n")).expect("write");
    let admin = ("FLOTILLA_CREDENTIALS", credentials.to_str().expect("text"));
    let from_file = format!(" --password-file {}", password.display());
    for (user, content, source) in [
        ("marked", "\u{feff}s3cret\r\n".as_bytes().to_vec(), from_file.as_str()),
        ("blank", b"\ns3cret\n \n".to_vec(), from_file.as_str()),
        ("wide", utf16("s3cret\r\n"), from_file.as_str()),
        ("variable", Vec::new(), ""),
    ] {
        fs::write(&password, content).expect("write");
        let arguments = format!("admin --http {address} users {user} --put --super true{source}");
        wait::until("the user is created", SOON, || {
            let (succeeded, _, errors) = run(&arguments, &[admin, ("FLOTILLA_NEW_PASSWORD", "s3cret\n")]);
            assert!(succeeded || errors.contains("503"), "{user}: {errors}");
            Ok(succeeded.then_some(()))
        })
        .expect("created");
        let http = cluster.http(0).signed_in(user, "s3cret");
        assert_eq!(get(&http, &format!("/v1/users/{user}"))["user"], user);
    }
    get(&cluster.http(0).signed_in("variable", "s3cret\n"), "/v1/users");
}

#[test]
fn produce_sends_every_line_that_is_not_empty() {
    let cluster = one();
    cluster.http(0).create_topic("lines", 1).expect("topic");
    let ports = cluster.nodes()[0].ports;
    let target = format!(
        "--server {};{} --topic lines",
        at(ports.name_server),
        at(ports.remoting)
    );
    let sent = succeeds(&format!("produce {target} --lines"), "\u{feff}one\r\n\r\n two\n\nthree");
    assert_eq!(sent.lines().count(), 3, "{sent}");
    let arguments = format!(
        "consume {target} --group g --from first --format body --count 3 {}",
        idle(10)
    );
    assert_eq!(succeeds(&arguments, ""), "one\n two\nthree\n");
}
