//! A send can mark a transaction with the property TRAN_MSG, with a sysFlag bit, or with both.

use std::time::Duration;

use anyhow::Result;
use flotilla_api::properties;
use flotilla_api::remoting::codes::response;
use flotilla_e2e::client::{expect, send_request};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::transaction::{Half, half_request};
use flotilla_e2e::wait;

const TOPIC: &str = "payments";
const PRODUCERS: &str = "payers";
const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn tran_msg_property_alone_holds_a_message_until_commit() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    let leader = cluster.queue_leader(TOPIC, 0)?;
    let mut client = cluster.client((leader + 1) % 3)?;
    let mut send = |body: &'static str| {
        let request = send_request(TOPIC, 0, body)
            .with_field("producerGroup", PRODUCERS)
            .with_field("properties", properties::encode([("TRAN_MSG", "true")]));
        Half::sent(&client.call_idempotent(request)?)
    };
    send("undecided")?;
    let (rolled_back, committed) = (send("rolled back")?, send("committed")?);
    assert_eq!(client.max_offset(TOPIC, 0)?, 0);

    let batch = half_request(TOPIC, 0, "batch", PRODUCERS).with_field("batch", "true");
    let refusal = client.call_idempotent(batch)?;
    expect(&refusal, &[response::MESSAGE_ILLEGAL])?;
    assert!(refusal.remark.unwrap_or_default().contains("transactional"));

    // Clients before 4.6.1 keep both marks when they retry a message of a committed transaction.
    client.set_consumer_offset("old", TOPIC, 0, 0)?;
    let retry = half_request("%RETRY%old", 0, "again", PRODUCERS).with_field("reconsumeTimes", 1);
    wait::until("the retry is stored", TIMEOUT, || {
        expect(&client.call(retry.clone())?, &[response::SUCCESS])?;
        Ok((client.max_offset("%RETRY%old", 0)? > 0).then_some(()))
    })?;

    cluster.kill(leader)?;
    let delivered = wait::until("the committed message is delivered", TIMEOUT, || {
        client.call(rolled_back.end(PRODUCERS, false, false))?;
        client.call(committed.end(PRODUCERS, true, false))?;
        Ok(Some(client.pull(TOPIC, 0, 0)?).filter(|messages| !messages.is_empty()))
    })?;
    assert_eq!(delivered, [(0, "committed".to_owned())]);
    Ok(())
}
