//! A standby site has everything that its source has, or its link cannot be deleted.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::remoting::codes::response;
use flotilla_api::{message, properties};
use flotilla_e2e::client::{SUCCESS, expect, pull_request, send_back_request, send_request};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::http::Http;
use flotilla_e2e::light_queues::{self, dispatch_request, lite_request, read_lmq, receive_until};
use flotilla_e2e::pop::{PopAsk, Popper};
use flotilla_e2e::transaction::{Half, half_request};
use flotilla_e2e::{links, wait};
use serde_json::{Value, json};

use super::{GROUP, LIMIT, TOPIC, await_bodies, post, send, source_with, standby_of, two_sites};

const ORDERS: &str = "/v1/topics/orders";

fn change(cluster: &Cluster, settings: &Value) -> Result<()> {
    cluster.http(0).update_topic(TOPIC, settings)
}

fn detach(http: &Http) -> Result<()> {
    wait::until("the link is deleted", LIMIT, || {
        let answer = http.request("DELETE", links::PATH, None)?;
        ensure!(matches!(answer.status, 200 | 404), "{}", answer.text);
        Ok(Some(()))
    })
}

/// Asks for a retry of the topic's first message.
fn send_back(cluster: &Cluster, group: &str, delay_level: i32) -> Result<()> {
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    http.put_retrying(&format!("/v1/consumer-groups/{group}"), &json!({}))?;
    let pulled = client.call_idempotent(pull_request(TOPIC, 0, 0, Duration::ZERO))?;
    let first = message::records(&pulled.body).next().unwrap()?;
    expect(&client.call(send_back_request(group, &first, delay_level))?, &[SUCCESS])
}

/// Purges the dead letters as operators do, and stores new ones.
pub(super) fn replace_dead_letters(cluster: &Cluster, bodies: &[&str]) -> Result<()> {
    let (http, escaped) = (cluster.http(0), format!("%25DLQ%25{GROUP}"));
    http.put_retrying(&format!("/v1/consumer-groups/{GROUP}"), &json!({}))?;
    http.request("DELETE", &format!("/v1/topics/{escaped}"), None)?;
    http.create_topic(&escaped, 1)?;
    let mut client = cluster.client(0)?;
    bodies
        .iter()
        .try_for_each(|body| client.send(&format!("%DLQ%{GROUP}"), 0, body).map(drop))
}

#[test]
fn standby_site_copies_dead_letters_before_failover_even_after_a_purge() -> Result<()> {
    let (main, standby) = two_sites()?;
    let mut all = Vec::new();
    // Fewer, and then more than were copied of the topic before.
    for bodies in [&["1", "2", "3"][..], &["4"], &["5", "6"]] {
        post(&standby.http(0), "pause", &json!({}))?;
        replace_dead_letters(&main, bodies)?;
        post(&standby.http(0), "resume", &json!({}))?;
        all.extend(bodies.iter().copied());
        wait::until("each dead letter is copied once", LIMIT, || {
            let copied = links::read(&mut standby.client(0)?, &format!("%DLQ%{GROUP}"), 0)?;
            ensure!(copied.iter().map(|message| &message.body).eq(&all), "{copied:?}");
            Ok(Some(()))
        })?;
    }
    Ok(())
}

#[test]
fn a_failover_and_its_failback_copy_each_dead_letter_once() -> Result<()> {
    let (main, bodies) = (source_with(&["a"])?, ["1", "2", "3"]);
    replace_dead_letters(&main, &bodies)?;
    let standby = standby_of(&main)?;
    let assert_each_once = |site: &Cluster| -> Result<()> {
        let copied = links::read(&mut site.client(0)?, &format!("%DLQ%{GROUP}"), 0)?;
        assert!(copied.iter().map(|message| &message.body).eq(&bodies), "{copied:?}");
        Ok(())
    };
    post(&standby.http(0), "promote", &json!({ "force": true }))?;
    post(&standby.http(0), "resume", &json!({}))?;
    detach(&standby.http(0))?;
    assert_each_once(&standby)?;

    let http = main.http(0);
    http.delete_topic(TOPIC)?;
    http.delete_topic(&format!("%25DLQ%25{GROUP}"))?;
    links::put(&http, &json!({ "source": [standby.name_servers()] }))?;
    await_bodies(&main, &["a"])?;
    wait::until("the topic is promoted", LIMIT, || {
        post(&http, "promote", &json!({})).map(Some)
    })?;
    detach(&http)?;
    assert_each_once(&main)
}

#[test]
fn a_failback_passes_over_the_dead_letters_that_the_main_site_still_has() -> Result<()> {
    let (main, topic) = (source_with(&["a"])?, format!("%DLQ%{GROUP}"));
    replace_dead_letters(&main, &["1", "2", "2"])?;
    let standby = standby_of(&main)?;
    let assert_has = |site: &Cluster, bodies: &[&str]| -> Result<()> {
        let stored = links::read(&mut site.client(0)?, &topic, 0)?;
        assert!(stored.iter().map(|message| &message.body).eq(bodies), "{stored:?}");
        Ok(())
    };
    let fail_over = || {
        post(&standby.http(0), "promote", &json!({ "force": true }))?;
        post(&standby.http(0), "resume", &json!({}))?;
        detach(&standby.http(0))
    };
    let fail_back = || {
        let http = main.http(0);
        http.delete_topic(TOPIC)?;
        links::put(&http, &json!({ "source": [standby.name_servers()] }))?;
        await_bodies(&main, &["a"])?;
        wait::until("the topic is promoted", LIMIT, || {
            post(&http, "promote", &json!({})).map(Some)
        })?;
        detach(&http)
    };
    fail_over()?;
    // The second equals two that both sites have.
    for body in ["3", "2"] {
        standby.client(0)?.send(&topic, 0, body)?;
    }
    fail_back()?;
    let all = ["1", "2", "2", "3", "2"];
    assert_has(&main, &all)?;

    // The standby site is set up again. Its link can be deleted although it appends nothing.
    standby.http(0).delete_topic(TOPIC)?;
    let settings = json!({ "source": [main.name_servers()], "read_only": true });
    links::put(&standby.http(0), &settings)?;
    await_bodies(&standby, &["a"])?;
    fail_over()?;
    assert_has(&standby, &all)
}

#[test]
fn the_check_names_a_consumer_group_that_also_consumes_a_topic_outside_the_link() -> Result<()> {
    let (source, here) = (source_with(&["a"])?, Cluster::standalone_named("here")?);
    let mut client = source.client(0)?;
    source.http(0).create_topic("legacy", 1)?;
    client.set_consumer_offset("moves", TOPIC, 0, 0)?;
    for group in [GROUP, "stays"] {
        client.set_consumer_offset(group, "legacy", 0, 0)?;
    }
    let named = |topics: &[&str], read_only: bool| -> Result<Vec<String>> {
        let settings = json!({ "source": [source.name_servers()], "topics": topics, "read_only": read_only });
        let check = here.http(0).post_ok(&format!("{}/check", links::PATH), &settings)?;
        let findings = check["findings"].as_array().into_iter().flatten();
        let named = findings.filter(|finding| finding["reason"].to_string().contains("consumes topic legacy"));
        let shown = named.map(|finding| format!("{} {}", finding["severity"], finding["subject"]).replace('"', ""));
        Ok(shown.collect())
    };
    assert_eq!(named(&[TOPIC], false)?, ["error consumer group billing"]);
    assert_eq!(named(&[TOPIC], true)?, ["warning consumer group billing"]);
    assert!(named(&[TOPIC, "legacy"], false)?.is_empty());

    links::put(
        &here.http(0),
        &json!({ "source": [source.name_servers()], "topics": [TOPIC] }),
    )?;
    await_bodies(&here, &["a"])?;
    assert_eq!(named(&[TOPIC], false)?, ["error consumer group billing"]);
    Ok(())
}

#[test]
fn link_failed_over_without_topics_is_compared_with_its_source_before_deletion() -> Result<()> {
    let (main, standby) = (Cluster::start(1)?, Cluster::standalone_named("standby")?);
    let http = standby.http(0);
    main.http(0)
        .put_retrying(&format!("/v1/consumer-groups/{GROUP}"), &json!({}))?;
    links::put(&http, &json!({ "source": [main.name_servers()], "read_only": true }))?;
    wait::until("the consumer group is copied", LIMIT, || {
        Ok(http.get_ok(links::PATH)?["consumer_groups"][0]
            .is_object()
            .then_some(()))
    })?;
    post(&http, "promote", &json!({ "force": true }))?;
    post(&http, "pause", &json!({}))?;
    main.http(0).create_topic(TOPIC, 1)?;
    send(&main, "a")?;
    send_back(&main, GROUP, 18)?;
    links::await_refusal(&http, &["topic orders", "group billing has 1 retries"], LIMIT)
}

#[test]
fn link_deletion_is_rejected_while_source_has_delayed_or_half_messages() -> Result<()> {
    let (main, standby) = two_sites()?;
    let (http, mut there) = (standby.http(0), main.client(0)?);
    let half = Half::sent(&there.call_idempotent(half_request(TOPIC, 0, "half", "producers"))?)?;
    post(&http, "promote", &json!({ "force": true }))?;
    post(&http, "resume", &json!({}))?;
    links::await_refusal(&http, &["topic orders has 1 delayed messages, half messages"], LIMIT)?;
    let mut delayed = send_request(TOPIC, 0, "tomorrow");
    delayed.fields.set(
        "properties",
        properties::encode([(properties::TIMER_DELAY_SEC, "86400")]),
    );
    there.call_ok(delayed)?;
    links::await_refusal(&http, &["topic orders has 2 delayed messages"], LIMIT)?;
    there.call_ok(half.end("producers", true, false))?;
    await_bodies(&standby, &["a", "half"])?;
    links::await_refusal(&http, &["topic orders has 1 delayed messages"], LIMIT)
}

#[test]
fn a_standby_site_lowers_its_retention_only_for_the_topic_that_it_has_copied() -> Result<()> {
    let (main, standby) = two_sites()?;
    let await_topic = |time: &str, unique_keys: u32| {
        wait::until("the standby site follows", LIMIT, || {
            let topic = standby.http(0).get_ok(ORDERS)?;
            Ok((topic["unique_keys"] == unique_keys).then(|| assert_eq!(topic["retention"]["time"], time)))
        })
    };
    change(&main, &json!({ "retention": { "time": "2d" }, "unique_keys": 1 }))?;
    await_topic("2d", 1)?;
    main.http(0).request("DELETE", ORDERS, None)?;
    let again = json!({ "queues": 1, "retention": { "time": "1s" }, "unique_keys": 2 });
    main.http(0).put_retrying(ORDERS, &again)?;
    await_topic("2d", 2)?;
    await_bodies(&standby, &["a"])
}

#[test]
fn post_failover_queues_settings_and_dead_letters_are_copied_before_link_deletion() -> Result<()> {
    let (main, standby) = two_sites()?;
    let (http, dead_letters) = (standby.http(0), format!("%DLQ%{GROUP}"));
    post(&http, "promote", &json!({ "force": true }))?;
    change(&main, &json!({ "queues": 2, "retention": { "time": "100000m" } }))?;
    main.client(0)?.send(TOPIC, 1, "in the new queue")?;
    replace_dead_letters(&main, &["dead"])?;
    links::await_refusal(
        &http,
        &["has queues", "has settings", "has dead letters", "resume the link"],
        LIMIT,
    )?;

    post(&http, "resume", &json!({}))?;
    detach(&http)?;
    let mut client = standby.client(0)?;
    assert_eq!(links::read(&mut client, TOPIC, 1)?[0].body, "in the new queue");
    assert_eq!(links::read(&mut client, &dead_letters, 0)?[0].body, "dead");
    assert_eq!(http.get_ok(ORDERS)?["retention"]["time"], "100000m");
    Ok(())
}

/// A consumer group has no offsets if its topic was deleted, or if it stopped before its first commit.
#[test]
fn retries_of_a_consumer_group_without_offsets_are_copied_before_link_deletion() -> Result<()> {
    let (main, standby) = two_sites()?;
    let http = standby.http(0);
    post(&http, "promote", &json!({ "force": true }))?;
    send_back(&main, "due", 1)?;
    send_back(&main, "waiting", 18)?;
    wait::until("the first retry is due", LIMIT, || {
        Ok(links::read(&mut main.client(0)?, "%RETRY%due", 0)?.pop())
    })?;
    links::await_refusal(&http, &["group due has retries", "group waiting has 1 retries"], LIMIT)?;

    let deleted = main.http(0).request("DELETE", "/v1/consumer-groups/waiting", None)?;
    assert_eq!(deleted.status, 204, "{}", deleted.text);
    post(&http, "resume", &json!({}))?;
    detach(&http)?;
    assert_eq!(links::read(&mut standby.client(0)?, "%RETRY%due", 0)?[0].body, "a");
    Ok(())
}

#[test]
fn retries_are_copied_also_after_the_source_has_purged_its_retry_topic() -> Result<()> {
    let (main, standby) = two_sites()?;
    let (http, mut copied) = (standby.http(0), 0);
    post(&http, "promote", &json!({ "force": true }))?;
    for count in [2, 1] {
        main.http(0).request("DELETE", "/v1/topics/%25RETRY%25billing", None)?;
        (0..count).try_for_each(|_| send_back(&main, GROUP, 1))?;
        post(&http, "resume", &json!({}))?;
        copied += count;
        wait::until("each retry is copied once, and marked as consumed", LIMIT, || {
            let retries = links::read(&mut standby.client(0)?, "%RETRY%billing", 0)?;
            let consumed = main.client(0)?.consumer_offset(GROUP, "%RETRY%billing", 0)?;
            ensure!(
                retries.len() == copied && consumed == Some(count as i64),
                "{retries:?}, {consumed:?}"
            );
            Ok(Some(()))
        })?;
        post(&http, "pause", &json!({}))?;
    }
    Ok(())
}

fn a_new_topic_is_not_drained_in_part(late: &[&str]) -> Result<()> {
    let (main, standby) = two_sites()?;
    let (http, all) = (standby.http(0), [&["a"], late].concat());
    post(&http, "promote", &json!({ "force": true }))?;
    for body in late {
        post(&http, "resume", &json!({}))?;
        send(&main, body)?;
        await_bodies(&standby, &all)?;
        post(&http, "pause", &json!({}))?;
    }
    main.http(0).request("DELETE", ORDERS, None)?;
    main.http(0).create_topic(TOPIC, 1)?;
    send(&main, "x")?;
    send(&main, "y")?;
    send(&main, "z")?;
    post(&http, "resume", &json!({}))?;
    wait::until("draining stops", LIMIT, || {
        let topic = links::topic(&http, TOPIC)?;
        Ok(topic["error"].to_string().contains("created again").then_some(()))
    })?;
    links::await_refusal(&http, &["created again"], LIMIT)?;
    await_bodies(&standby, &all)
}

#[test]
fn topic_recreated_at_the_source_is_not_partially_drained() -> Result<()> {
    a_new_topic_is_not_drained_in_part(&[])
}

#[test]
fn topic_recreated_after_a_late_message_is_not_partially_drained() -> Result<()> {
    a_new_topic_is_not_drained_in_part(&["late"])
}

#[test]
fn an_lmq_consumer_does_not_keep_a_link_without_topics_from_copying_lmqs() -> Result<()> {
    let (main, standby) = (Cluster::start(1)?, Cluster::standalone_named("standby")?);
    let settings = json!({ "source": [main.name_servers()], "read_only": true });
    links::put(&standby.http(0), &settings)?;
    let mut client = standby.client(0)?;
    let early = client.call_idempotent(pull_request("%LMQ%car", 0, 0, Duration::ZERO))?;
    assert_eq!(early.code, response::TOPIC_NOT_EXIST, "{:?}", early.remark);

    main.http(0).create_topic("events", 1)?;
    let request = dispatch_request("events", "%LMQ%car", "start");
    main.client(0)?.call_ok(request)?;
    wait::until("the LMQ is copied", LIMIT, || {
        Ok((!read_lmq(&mut client, "%LMQ%car", "events")?.is_empty()).then_some(()))
    })
}

#[test]
fn a_standby_site_copies_light_queues_and_follows_settings() -> Result<()> {
    let main = source_with(&["a"])?;
    let limits = json!({ "time": "100000m", "bytes": 1 << 30 });
    change(&main, &json!({ "retention": limits }))?;
    light_queues::create(&main.http(0), "chat", 2)?;
    main.http(0).create_topic("events", 1)?;
    for request in [
        lite_request("chat", "ann", "hello"),
        dispatch_request("events", "%LMQ%car", "start"),
    ] {
        main.client(0)?.call_ok(request)?;
    }
    let standby = standby_of(&main)?;
    let (http, mut client) = (standby.http(0), standby.client(0)?);
    assert_eq!(http.get_ok(ORDERS)?["retention"], limits);
    receive_until(&http, "chat", "readers", "ann", "hello")?;
    let refused = client.call_idempotent(dispatch_request("events", "%LMQ%car", "refused"))?;
    assert_eq!(refused.code, response::NO_PERMISSION, "{:?}", refused.remark);
    let bodies = wait::until("the LMQ is copied", LIMIT, || {
        Ok(Some(read_lmq(&mut client, "%LMQ%car", "events")?).filter(|bodies| !bodies.is_empty()))
    })?;
    assert!(bodies.iter().all(|body| body == "start"), "{bodies:?}");

    change(&standby, &json!({ "unique_keys": 7 }))?;
    change(&main, &json!({ "retention": { "time": "400d" } }))?;
    wait::until("the standby site follows, and keeps its own setting", LIMIT, || {
        let topic = http.get_ok(ORDERS)?;
        ensure!(
            topic["retention"] == json!({ "time": "400d" }) && topic["unique_keys"] == 7,
            "{topic}"
        );
        Ok(Some(()))
    })
}

#[test]
fn failover_redelivers_only_unacknowledged_pop_messages() -> Result<()> {
    let (main, standby) = two_sites()?;
    for body in ["stuck", "b", "c"] {
        send(&main, body)?;
    }
    let (mut there, mut ask) = (Popper::over(main.client(0)?), PopAsk::new(TOPIC, GROUP));
    ask.invisible = Duration::from_secs(3_600);
    let popped = there.pop(&ask)?;
    assert_eq!(popped.len(), 3);
    popped[1..].iter().try_for_each(|message| there.ack(message))?;
    send(&main, "new")?;
    await_bodies(&standby, &["a", "stuck", "b", "c", "new"])?;
    // A round copies all of a consumer group's queues together, so this offset shows when the acknowledgements have arrived.
    main.http(0).create_topic("marker", 1)?;
    main.client(0)?.send("marker", 0, "x")?;
    main.client(0)?.set_consumer_offset(GROUP, "marker", 0, 1)?;
    wait::until("the offsets are copied", LIMIT, || {
        Ok((standby.client(0)?.consumer_offset(GROUP, "marker", 0)? == Some(1)).then_some(()))
    })?;
    drop(main);
    post(&standby.http(0), "promote", &json!({ "force": true }))?;

    let (mut here, mut bodies) = (Popper::over(standby.client(0)?), Vec::new());
    wait::until("the consumer has the new message", LIMIT, || {
        bodies.extend(here.pop(&ask)?.into_iter().map(|message| message.body));
        Ok(bodies.iter().any(|body| body == "new").then_some(()))
    })?;
    assert_eq!(bodies, ["stuck", "new"]);
    Ok(())
}
