//! A change to a user's rules affects exactly the rules that it names, and is in effect when it is acknowledged.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::admin::{ask, is_problem};
use flotilla_e2e::client::expect;
use flotilla_e2e::cluster::{Cluster, Shape, users};
use flotilla_e2e::command::{fails, succeeds};
use flotilla_e2e::http::Http;
use flotilla_e2e::{timing, wait};
use serde_json::json;

use super::{ANN, put_rules, put_user};

/// Starts a cluster that stores users but requires no credentials.
fn start_with_user() -> Result<Cluster> {
    let mut cluster = Shape::of(1).start()?;
    cluster.nodes_mut()[0].set_environment(users(false));
    cluster.kill_and_restart(0)?;
    put_user(&cluster.http(0), ANN)?;
    Ok(cluster)
}

fn resources(http: &Http) -> Result<Vec<String>> {
    let shown = http.get_ok("/v1/acls/ann")?;
    let rules = shown["rules"].as_array().context("rules")?.iter();
    Ok(rules
        .filter_map(|rule| rule["resource"].as_str().map(str::to_owned))
        .collect())
}

#[test]
fn delete_acl_deletes_every_listed_resource() -> Result<()> {
    let cluster = start_with_user()?;
    let http = cluster.http(0);
    let rules = ["Topic:a", "Topic:b", "Topic:c"]
        .map(|resource| json!({ "resource": resource, "actions": ["Pub"], "decision": "allow" }));
    put_rules(&http, ANN, json!(rules))?;
    let mut client = cluster.client(0)?;
    for (list, code) in [
        ("Topic:a,Topic:b", response::SUCCESS),
        // `mqadmin` repeats the request at every broker.
        ("Topic:a,Topic:b", response::SUCCESS),
        ("Topic:c,d", response::INVALID_PARAMETER),
        (",", response::INVALID_PARAMETER),
    ] {
        let request = RemotingCommand::request(codes::AUTH_DELETE_ACL)
            .with_field("subject", "User:ann")
            .with_field("resource", list);
        expect(&client.call_idempotent(request)?, &[code]).context(list)?;
        assert_eq!(resources(&http)?, ["Topic:c"], "{list}");
    }
    Ok(())
}

#[test]
fn admin_acls_lists_and_deletes_rules_selected_by_its_options() -> Result<()> {
    let cluster = start_with_user()?;
    let http = cluster.http(0);
    let admin = cluster.admin_command(0);
    let acls = |options: &str| format!("{admin} acls ann {options}");
    succeeds(&acls("--allow Pub --on Topic:a --from 10.0.0.1,10.0.0.2"), "");
    succeeds(&acls("--deny Sub --on Topic:b --default"), "");
    let listed = succeeds(&format!("{admin} acls"), "");
    let rows: Vec<String> = listed
        .lines()
        .map(|row| row.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect();
    let expected = [
        "USER RESOURCE DECISION ACTIONS SOURCES DEFAULT",
        "ann Topic:a allow Pub 10.0.0.1,10.0.0.2 -",
        "ann Topic:b deny Sub - true",
    ];
    assert_eq!(rows, expected);

    for (options, code, says) in [
        ("--delete --from 10.0.0.1", 2, "--on"),
        ("--delete --default", 2, "--on"),
        ("--delete --on Topic:a --from 10.0.0.1", 1, "other sources"),
        ("--delete --on Topic:a,Topic:b", 1, "404"),
        ("--deny Pub --on Topic:c,Topic:d", 1, "a rule for each"),
        ("--check Pub --on Topic:a --from 10.0.0.1,10.0.0.3", 1, "one address"),
        ("--check Pub --on Topic:a --default", 2, "--default"),
        ("--on Topic:a --from 10.0.0.1", 2, "--allow"),
    ] {
        fails(&acls(options), code, &[says]);
    }
    let refused = ask(&http, "DELETE", "/v1/acls/ann?default=true", "");
    ensure!(is_problem(&refused, 400, true), "{refused:?}");
    assert_eq!(resources(&http)?, ["Topic:a", "Topic:b"]);

    succeeds(&acls("--delete --on Topic:a --from 10.0.0.2,10.0.0.1/32"), "");
    assert_eq!(resources(&http)?, ["Topic:b"]);
    succeeds(&acls("--delete"), "");
    ensure!(resources(&http)?.is_empty());
    Ok(())
}

#[test]
fn an_acknowledged_change_is_in_effect_at_every_controller() -> Result<()> {
    /// How long a change waits for each process. One that took longer may not be in effect everywhere.
    const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
    let cluster = Shape::of(1).controllers(3).auth().start()?;
    let http = cluster.http(0);
    put_user(&http, ANN)?;
    let controllers = cluster.controllers().iter();
    let controllers: Vec<Http> = controllers.map(|one| one.http().signed_in(ANN.0, ANN.1)).collect();
    let mut changes = [("allow", 200), ("deny", 403)].into_iter().cycle();
    let mut checked = 0;
    wait::until("200 changes are confirmed in time", timing::HANG, || {
        for (decision, expected) in changes.by_ref().take(20) {
            let rules = json!([{ "resource": "*", "actions": ["All"], "decision": decision }]);
            let begun = Instant::now();
            put_rules(&http, ANN, rules)?;
            if begun.elapsed() >= CONFIRMATION_TIMEOUT {
                continue;
            }
            // Concurrently, because a request that is allowed gives the next controller time to catch up.
            let statuses: Vec<u16> = std::thread::scope(|scope| {
                let requests = controllers.iter();
                let requests: Vec<_> = requests.map(|one| scope.spawn(move || one.get("/v1/topics"))).collect();
                let responses = requests.into_iter().map(|request| request.join().expect("no panic"));
                responses.map(|response| response.expect("a response").0).collect()
            });
            assert_eq!(statuses, [expected; 3], "{decision}, after {checked} changes");
            checked += 1;
        }
        Ok((checked >= 200).then_some(()))
    })
}
