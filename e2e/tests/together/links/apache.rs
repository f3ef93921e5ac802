//! Mirrors topics and users from Apache RocketMQ's own brokers. `make soak` repeats this with DLedger and RocketMQ 4.

use anyhow::Result;
use flotilla_api::remoting::codes::response::NO_PERMISSION;
use flotilla_e2e::admin::SOON;
use flotilla_e2e::apache::{ADMIN, ApacheCluster, SHOP, SHOP_TOPIC};
use flotilla_e2e::client::{Client, send_request};
use flotilla_e2e::cluster::Shape;
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::links::{self, PATH};
use flotilla_e2e::signed_clients::SignedClients;
use flotilla_e2e::wait;
use serde_json::json;

use super::every_kind;

impl every_kind::Source for ApacheCluster {
    fn address(&self) -> String {
        self.name_server()
    }

    fn grpc_address(&mut self) -> Result<Option<String>> {
        self.start_proxy()
    }

    fn create(&self, topic: &str, queues: u32) -> Result<()> {
        self.create_topic(topic, queues / self.masters() as u32)
    }

    fn connect(&self) -> Result<Vec<Client>> {
        (0..self.masters()).map(|master| self.client(master)).collect()
    }

    fn crash(&mut self) -> Result<()> {
        self.kill(1)?;
        self.restart(1)
    }
}

#[test]
fn mirror_matches_two_masters_for_every_message_kind_at_every_offset() -> Result<()> {
    every_kind::check(&mut ApacheCluster::start(2)?)
}

#[test]
fn an_imported_user_keeps_its_secret_and_its_rules() -> Result<()> {
    let mut source = ApacheCluster::start_with_users()?;
    source.create_topic("payments", 1)?;
    source.client(0)?.send("payments", 0, "old")?;
    let mut target = Shape::of(1).auth().start()?;
    let http = target.http(0);
    http.create_topic(SHOP_TOPIC, 1)?;
    let settings = |password: &str| {
        let credentials = json!({ "user": ADMIN.0, "password": password });
        json!({ "source": [source.name_server()], "users": true, "credentials": credentials })
    };
    let (_, check) = http.post(&format!("{PATH}/check"), &settings("a-wrong-secret"))?;
    assert_eq!(check["findings"][0]["severity"], "error", "{check}");
    let (_, check) = http.post(&format!("{PATH}/check"), &settings(ADMIN.1))?;
    // The tests' sources have short delay levels and transaction checks.
    assert_eq!(check["findings"][0]["severity"], "warning", "{check}");
    for setting in ["policy.delay_levels", "policy.transaction_check_seconds"] {
        assert!(check["findings"].to_string().contains(setting), "{check}");
    }

    links::put(&http, &settings(ADMIN.1))?;
    links::await_ends(&http, "payments", &[1])?;
    source.crash_with(0, &mut target, "payments")?;
    source.client(0)?.send("payments", 0, "after the crash")?;
    links::await_ends(&target.http(0), "payments", &[2])?;
    let mut shop = target.client(0)?;
    shop.sign_in(SHOP.0, SHOP.1);
    wait::until("the imported user sends", SOON, || {
        shop.send(SHOP_TOPIC, 0, "new").map(Some)
    })?;
    let (user, java) = (format!("{}:{}", SHOP.0, SHOP.1), Java::build(VERSIONS[1])?);
    let mut remoting = SignedClients::java(&java, target.folder(), [&target.name_servers(), SHOP_TOPIC, "shop"])?;
    assert_eq!(remoting.send(&user)?, "SEND_OK");
    let task = format!("send topic={SHOP_TOPIC} user={user}");
    links::grpc(target.folder(), &links::grpc_addresses(&target), &task, "sent ", 1)?;
    assert_eq!(shop.call(send_request("payments", 0, "denied"))?.code, NO_PERMISSION);
    shop.sign_in(SHOP.0, "another-secret");
    assert!(shop.send(SHOP_TOPIC, 0, "denied").is_err());

    let (http, rules) = (target.http(0), format!("/v1/acls/{}", SHOP.0));
    assert_eq!(http.put_retrying(&rules, &json!({ "rules": [] }))?.0, 200);
    // A survey copies users last, so the topic of a second one shows that the first has ended.
    for topic in ["first", "second"] {
        source.create_topic(topic, 1)?;
        links::await_ends(&http, topic, &[0])?;
    }
    assert_eq!(http.get_ok(&rules)?["rules"], json!([]));
    Ok(())
}

#[test]
fn source_that_lost_its_tail_is_diverged_even_after_regrowing() -> Result<()> {
    const TOPIC: &str = "orders";
    let mut source = ApacheCluster::start(1)?;
    source.create_topic(TOPIC, 1)?;
    let mut target = Shape::of(1).start()?;
    // These numbers are plain messages. Apache would deliver a delayed one again after the roll-back.
    links::official_send(source.folder(), &source.name_server(), TOPIC, 3..13)?;
    source.kill_and_save(0)?;
    source.restart(0)?;
    links::official_send(source.folder(), &source.name_server(), TOPIC, 13..23)?;
    let http = target.http(0);
    links::put(&http, &json!({ "source": [source.name_server()] }))?;
    links::await_ends(&http, TOPIC, &[20])?;
    let copied = links::read(&mut target.client(0)?, TOPIC, 0)?;

    source.kill_and_roll_back(0)?;
    source.restart(0)?;
    links::await_topic(&http, TOPIC, "state", "diverged")?;
    links::restart_leader(&mut target, TOPIC)?;
    links::official_send(source.folder(), &source.name_server(), TOPIC, 28..48)?;
    wait::until("the mirror compares the last message", SOON, || {
        let row = links::topic(&http, TOPIC)?;
        Ok(row["error"]
            .to_string()
            .contains("another message at offset 19")
            .then_some(()))
    })?;
    assert_eq!(links::topic(&http, TOPIC)?["state"], "diverged");
    let (home, address) = (target.folder(), links::grpc_addresses(&target));
    links::grpc(home, &address, &format!("send topic={TOPIC}"), "refused ", 1)?;
    let reader = links::grpc(home, &address, &format!("push topic={TOPIC} group=readers"), "ready", 1)?;
    links::await_received(&reader, 20)?;
    assert_eq!(links::read(&mut target.client(0)?, TOPIC, 0)?, copied);
    Ok(())
}
