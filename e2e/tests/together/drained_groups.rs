//! A drain leaves waiting messages in their Raft group, which then has no segment of their queue.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::properties;
use flotilla_e2e::client::send_request;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::command::succeeds_with_progress;
use flotilla_e2e::http::Http;
use flotilla_e2e::transaction::{Half, half_request};
use flotilla_e2e::{moves, wait};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(60);
const TWO_NODES: Shape = Shape::of(2).controllers(1).replicas(1).fixed_replicas();

/// Starts two nodes with one Raft group each, and returns the group of the second node, in which the topics are.
fn start(topics: &[&str]) -> Result<(Cluster, String)> {
    let cluster = TWO_NODES.start()?;
    let mut groups = cluster.leaders()?.into_iter();
    let (group, _) = groups.find(|(_, node)| *node == 1).expect("n2 leads a group");
    for topic in topics {
        moves::topic_in(&cluster.http(0), topic, 1, &group)?;
    }
    Ok((cluster, group))
}

fn send_for_tomorrow(cluster: &Cluster, topic: &str) -> Result<()> {
    let mut delayed = send_request(topic, 0, "tomorrow");
    let delay = properties::encode([(properties::TIMER_DELAY_SEC, "86400")]);
    delayed.fields.set("properties", delay);
    cluster.client(0)?.call_ok(delayed).map(drop)
}

/// Drains a Raft group, and waits until the topics have no segment in it.
fn drain(http: &Http, group: &str, topics: &[&str]) -> Result<()> {
    moves::carry_out(http, &format!("/v1/groups/{group}/drain"), LIMIT)?;
    topics.iter().try_for_each(|topic| {
        wait::until("the empty segment is dropped", LIMIT, || {
            let groups = &http.get_ok(&format!("/v1/topics/{topic}"))?["groups"];
            Ok((groups[0] != group && groups[1].is_null()).then_some(()))
        })
    })
}

#[test]
fn a_recovery_plan_names_the_topics_that_may_wait_in_a_drained_group() -> Result<()> {
    let (mut cluster, group) = start(&["reminders"])?;
    let http = cluster.http(0);
    moves::topic_in(&http, "elsewhere", 1, if group == "g1" { "g2" } else { "g1" })?;
    (0..100).try_for_each(|_| send_for_tomorrow(&cluster, "reminders"))?;
    drain(&http, &group, &["reminders"])?;
    cluster.kill(1)?;

    let plan = wait::until("the plan has the Raft group", LIMIT, || {
        let (_, plan) = http.post("/v1/cluster/recover", &json!({ "lost_nodes": ["n2"] }))?;
        ensure!(plan["groups"][0]["group"] == group, "{plan}");
        Ok(Some(plan["groups"][0].clone()))
    })?;
    let expected = json!({ "reminders": [0] });
    assert_eq!((&plan["topics"], &plan["waiting_only"]), (&expected, &expected));
    let recover = format!("{} recover --lost-nodes n2", cluster.admin_command(0));
    let (_, printed) = succeeds_with_progress(&recover, "");
    assert!(
        printed.contains("topic reminders, queues 0: only the delayed messages"),
        "{printed}"
    );
    Ok(())
}

#[test]
fn a_retired_raft_group_stays_until_no_message_waits_in_it() -> Result<()> {
    let topics = ["reminders", "payments"];
    let (mut cluster, group) = start(&topics)?;
    let http = cluster.http(0);
    send_for_tomorrow(&cluster, "reminders")?;
    let half = half_request("payments", 0, "half", "producers");
    let half = Half::sent(&cluster.client(0)?.call_ok(half)?)?;
    drain(&http, &group, &topics)?;
    http.post_retrying("/v1/nodes/n2/evacuate", &json!({}))?;
    wait::until("n2 is evacuated", LIMIT, || {
        Ok((http.get_ok("/v1/nodes/n2")?["evacuated"] == true).then_some(()))
    })?;
    cluster.terminate(1)?;
    wait::until("n2 is removed", LIMIT, || {
        Ok((http.request("DELETE", "/v1/nodes/n2", None)?.status == 200).then_some(()))
    })?;
    let find = || -> Result<Option<Value>> {
        let all = http.get_ok("/v1/groups")?;
        let mut items = all["items"].as_array().into_iter().flatten();
        Ok(items.find(|item| item["name"] == group).cloned())
    };
    let assert_stays = || -> Result<()> {
        // Three of the rounds in which a leader removes an empty group. No event shows that nothing happens.
        std::thread::sleep(Duration::from_secs(3));
        assert_eq!(find()?.map(|found| found["ending"].clone()), Some(json!(true)));
        Ok(())
    };
    assert_stays()?;
    cluster.client(0)?.call_ok(half.end("producers", true, false))?;
    wait::until("the committed message arrives", LIMIT, || {
        Ok((cluster.client(0)?.max_offset("payments", 0)? == 1).then_some(()))
    })?;
    assert_stays()?;
    http.delete_topic("reminders")?;
    wait::until("the Raft group is removed", LIMIT, || {
        Ok(find()?.is_none().then_some(()))
    })
}
