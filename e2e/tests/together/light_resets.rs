//! Resets a consumer group in a lite topic, whose light queues each have their own consumer offset.

use anyhow::Result;
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::http::Http;
use flotilla_e2e::light_queues::{self, lite_request, receive_until, received};
use serde_json::{Value, json};

use super::console::Browser;

const TOPIC: &str = "chat";
const GROUP: &str = "phones";
const FIVE: [&str; 5] = ["0", "1", "2", "3", "4"];

fn start(queues: u32) -> Result<(Cluster, Http)> {
    let cluster = Cluster::start(1)?;
    let http = cluster.http(0);
    light_queues::create(&http, TOPIC, queues)?;
    http.put_ok(&format!("/v1/consumer-groups/{GROUP}"), &json!({}))?;
    FIVE.iter().try_for_each(|body| send(&cluster, "room", body))?;
    Ok((cluster, http))
}

fn send(cluster: &Cluster, name: &str, body: &str) -> Result<()> {
    cluster.client(0)?.call_ok(lite_request(TOPIC, name, body)).map(drop)
}

fn reset(http: &Http, mut target: Value) -> Result<()> {
    target["topic"] = json!(TOPIC);
    http.post_ok(&format!("/v1/consumer-groups/{GROUP}/reset"), &target)
        .map(drop)
}

fn lag(http: &Http) -> Result<Value> {
    Ok(http.get_ok(&format!("/v1/consumer-groups/{GROUP}"))?["lag"].clone())
}

#[test]
fn a_reset_to_the_start_replays_the_light_queues() -> Result<()> {
    let (cluster, http) = start(4)?;
    assert_eq!(receive_until(&http, TOPIC, GROUP, "room", "4")?, FIVE);
    reset(&http, json!({ "timestamp": 0 }))?;
    assert_eq!(lag(&http)?, 5);

    // A batch that is in flight does not hold the replay back.
    let wanted = json!({ "group": GROUP, "light_queue": "room", "max": 2, "invisible": "1h", "wait": "20s" });
    let (held, _) = received(&http.post_ok(&format!("/v1/topics/{TOPIC}/receive"), &wanted)?)?;
    assert_eq!(held, FIVE[..2]);
    let form = [("group", GROUP), ("topic", TOPIC), ("to", "beginning")];
    Browser::at(cluster.nodes()[0].ports.http).act("/console/reset-offsets", &form, "every light queue", || ());
    assert_eq!(receive_until(&http, TOPIC, GROUP, "room", "4")?, FIVE);
    assert_eq!(lag(&http)?, 0);

    let queue = &http.get_ok(&format!("/v1/consumer-groups/{GROUP}"))?["queues"][0]["queue"];
    reset(&http, json!({ "queue": queue, "offset": 3 }))?;
    assert_eq!(receive_until(&http, TOPIC, GROUP, "room", "4")?, FIVE[3..]);
    Ok(())
}

#[test]
fn a_reset_to_the_end_skips_light_queues_that_were_never_read() -> Result<()> {
    let (cluster, http) = start(1)?;
    // More names than one page of a reset has.
    let sends = (0..600).map(|number| lite_request(TOPIC, &format!("n{number:03}"), "old"));
    cluster.client(0)?.call_all_ok(sends)?;
    reset(&http, json!({ "timestamp": -1 }))?;
    for name in ["n000", "n511", "n512", "room", "unborn"] {
        send(&cluster, name, "new")?;
        assert_eq!(receive_until(&http, TOPIC, GROUP, name, "new")?, ["new"], "{name}");
    }
    assert_eq!(lag(&http)?, 0);
    Ok(())
}

#[test]
fn the_requests_of_mqadmin_reset_and_clone_light_queues() -> Result<()> {
    let (cluster, http) = start(1)?;
    let reset = |timestamp: i64, force: &str| {
        let request = RemotingCommand::request(request::INVOKE_BROKER_TO_RESET_OFFSET)
            .with_field("topic", TOPIC)
            .with_field("group", GROUP)
            .with_field("timestamp", timestamp)
            .with_field("isForce", force);
        cluster.client(0)?.call_ok(request)
    };
    for (timestamp, force) in [(-1, "false"), (0, "false"), (0, "true")] {
        reset(timestamp, force)?;
        assert_eq!(receive_until(&http, TOPIC, GROUP, "room", "4")?, FIVE);
    }
    let clone = RemotingCommand::request(request::CLONE_GROUP_OFFSET)
        .with_field("srcGroup", GROUP)
        .with_field("destGroup", "tablets")
        .with_field("topic", TOPIC)
        .with_field("offline", "false");
    cluster.client(0)?.call_ok(clone)?;
    send(&cluster, "room", "5")?;
    assert_eq!(receive_until(&http, TOPIC, "tablets", "room", "5")?, ["5"]);
    Ok(())
}

#[test]
fn a_consumer_group_that_pulls_whole_queues_gets_no_offsets_in_light_queues() -> Result<()> {
    let (cluster, http) = start(1)?;
    let mut client = cluster.client(0)?;
    client.set_consumer_offset(GROUP, TOPIC, 0, 1)?;
    reset(&http, json!({ "queue": 0, "offset": 3 }))?;
    assert_eq!(client.consumer_offset(GROUP, TOPIC, 0)?, Some(3));
    assert_eq!(lag(&http)?, 2);
    Ok(())
}
