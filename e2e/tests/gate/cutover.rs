//! A send goes through a link to its source. After a forced promotion, a late message still arrives.

use flotilla_e2e::admin::SOON;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::links::{self, PATH};
use flotilla_e2e::wait;
use serde_json::json;

const TOPIC: &str = "orders";
const GAP: i64 = 1_000_000_000;

#[test]
fn the_source_assigns_offsets_until_the_promotion() -> anyhow::Result<()> {
    let (source, target) = (Cluster::standalone_named("source")?, Cluster::standalone()?);
    source.http(0).create_topic(TOPIC, 1)?;
    let (mut there, mut here, http) = (source.client(0)?, target.client(0)?, target.http(0));
    there.send(TOPIC, 0, "direct")?;
    links::put(&http, &json!({ "source": [source.name_servers()] }))?;
    let forwarded = wait::until("a send is forwarded", SOON, || {
        here.send(TOPIC, 0, "forwarded").map(Some)
    })?;
    assert_eq!(there.max_offset(TOPIC, 0)?, forwarded + 1);

    http.post_ok(&format!("{PATH}/promote"), &json!({ "force": true }))?;
    links::await_topic(&http, TOPIC, "state", "draining")?;
    assert_eq!(here.send(TOPIC, 0, "ours")?, forwarded + 1 + GAP);
    assert_eq!(there.send(TOPIC, 0, "late")?, forwarded + 1);
    http.post_ok(&format!("{PATH}/resume"), &json!({}))?;
    links::await_topic(&http, TOPIC, "late_messages", 1)?;
    let stored = links::read(&mut here, TOPIC, 0)?;
    let last: Vec<&[u8]> = stored.iter().rev().take(3).map(|message| &message.body[..]).collect();
    assert_eq!(last, ["late", "ours", "forwarded"].map(str::as_bytes));
    Ok(())
}
