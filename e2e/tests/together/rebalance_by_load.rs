//! Rebalancing evens out the measured incoming load: on request, with a dry run that explains the plan, and
//! automatically by policy when nodes join. Writes and reads continue throughout, and no message is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use flotilla_e2e::admin::get;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::http::Http;
use flotilla_e2e::moves;
use flotilla_e2e::progress;
use flotilla_e2e::traffic::Traffic;
use flotilla_e2e::{time_bound, verify, wait};
use serde_json::{Value, json};

const TOPIC: &str = "skewed";
const QUEUES: u32 = 8;
/// Between two sends to a queue that carries much, and to another one.
const HEAVY: Duration = Duration::from_millis(5);
const LIGHT: Duration = Duration::from_millis(400);
/// The load of the one group is so many times that of the other before anything moves,
const UNEVEN_RATIO: f64 = 4.0;
/// and at most so many times afterwards.
const EVEN_RATIO: f64 = 1.5;
const SERVED: Duration = Duration::from_secs(20);
const MEASURED: Duration = Duration::from_secs(60);
const MOVED: Duration = Duration::from_secs(20);
/// Some seconds in which everything is well, a look a second, and what a busy machine adds.
const BY_ITSELF: Duration = Duration::from_secs(60);

/// Messages a second that come into each Raft group, as its leader measures them.
fn rates(http: &Http) -> Result<BTreeMap<String, f64>> {
    let groups = http.get_ok("/v1/groups")?;
    let groups = groups["items"].as_array().context("items")?;
    let rates = groups.iter().map(|group| {
        let name = group["name"].as_str().context("name")?;
        let rate = group["rate"]["messages"].as_f64();
        Ok((name.to_owned(), rate.with_context(|| format!("rate in {group}"))?))
    });
    rates.collect()
}

/// How many times the least loaded group's load the most loaded one carries.
fn ratio(rates: &BTreeMap<String, f64>) -> f64 {
    let most = rates.values().copied().fold(0.0, f64::max);
    let least = rates.values().copied().fold(f64::INFINITY, f64::min);
    most / least.max(1.0)
}

fn await_ratio(http: &Http, what: &str, limit: Duration, is_so: impl Fn(f64) -> bool) -> BTreeMap<String, f64> {
    let found = wait::until(what, limit, || {
        let rates = rates(http)?;
        Ok(is_so(ratio(&rates)).then_some(rates))
    });
    found.expect(what)
}

/// How many queues of the topic each of these groups has.
fn counts(http: &Http, groups: &[String]) -> Result<Vec<usize>> {
    let owners = http.owners(TOPIC)?;
    let count = |group: &String| owners.iter().filter(|owner| *owner == group).count();
    Ok(groups.iter().map(count).collect())
}

fn finish(cluster: &Cluster, traffic: Traffic, begin: Instant) {
    let failed = verify::unacknowledged(&traffic, begin);
    progress::line(format!("{} sends not acknowledged", failed.len()));
    verify::traffic(traffic, cluster);
    time_bound!(failed.is_empty(), "{failed:?}");
}

#[test]
fn rebalance_evens_out_measured_rates_and_dry_run_reports_the_plan() {
    let cluster = Cluster::steady(2).expect("two nodes start");
    let http = cluster.http(0);
    http.create_topic(TOPIC, QUEUES).expect("topic");
    let owners = http.owners(TOPIC).expect("owners");
    let busy = owners[0].clone();
    let heavy: BTreeSet<u32> = (0..)
        .zip(&owners)
        .filter(|(_, owner)| **owner == busy)
        .map(|(queue, _)| queue)
        .collect();
    let begin = Instant::now();
    let traffic = Traffic::paced(&cluster, TOPIC, QUEUES, |queue| match heavy.contains(&queue) {
        true => HEAVY,
        false => LIGHT,
    });
    traffic.await_all_lanes(2, SERVED, begin).expect("every lane is served");
    let before = await_ratio(&http, "one group carries much more", MEASURED, |ratio| {
        ratio >= UNEVEN_RATIO
    });

    // Rates are averages over some seconds: they still grow when the groups are already uneven.
    wait::until(
        "heavy queues, and no others, show 30 messages a second",
        MEASURED,
        || {
            let shown = get(&cluster.http(1), &format!("/v1/topics/{TOPIC}/queues"));
            let mut busy = BTreeSet::new();
            for queue in shown["queues"].as_array().expect("queues") {
                let rate = queue["rate"]["messages"].as_u64();
                if rate.unwrap_or_else(|| panic!("rate in {queue}")) >= 30 {
                    busy.insert(queue["queue"].as_u64().expect("number") as u32);
                }
            }
            Ok((busy == heavy).then_some(()))
        },
    )
    .expect("the rates of queues");
    let (status, plan) = cluster
        .http(1)
        .post("/v1/rebalance", &json!({ "dry_run": true }))
        .expect("dry run");
    assert_eq!(status, 200, "{plan}");
    let planned = plan["moves"].as_array().expect("moves");
    assert!((2..=6).contains(&planned.len()), "{plan}");
    for planned in planned {
        let reason = planned["reason"].as_str().expect("reason");
        let told = reason.contains("balances the load") && reason.matches("messages/s").count() == 4;
        assert!(told && reason.contains(&format!("{busy} receives")), "{reason}");
    }
    let share = |which: &str| -> BTreeMap<String, f64> {
        let groups = plan["groups"].as_array().expect("groups").iter();
        let rate = |group: &Value| group[which]["messages"].as_f64().expect("a rate");
        groups
            .map(|group| (group["group"].as_str().expect("name").to_owned(), rate(group)))
            .collect()
    };
    let (told_before, told_after) = (ratio(&share("rate_before")), ratio(&share("rate_after")));
    assert!(told_before >= UNEVEN_RATIO && told_after <= EVEN_RATIO, "{plan}");

    let ids = moves::start_all(&http, "/v1/rebalance", &json!({})).expect("rebalance");
    assert_eq!(ids.len(), planned.len(), "what the dry run said");
    let moved = moves::await_ended(&http, &ids, MOVED).expect("moves end");
    assert!(moved.iter().all(|one| one.bytes_copied == 0), "{moved:?}");
    moves::redo_cancelled(&http, "/v1/rebalance", &moved, MOVED).expect("moves are done");
    let groups: Vec<String> = before.keys().cloned().collect();
    assert_eq!(counts(&http, &groups).expect("counts"), [4, 4], "as even as before");
    let after = await_ratio(&http, "the groups carry alike", MEASURED, |ratio| ratio <= EVEN_RATIO);
    progress::line(format!(
        "messages/s before {before:?}, after {} moves {after:?}",
        moved.len()
    ));
    wait::until("nothing that had better move", MEASURED, || {
        let (_, plan) = http.post("/v1/rebalance", &json!({ "dry_run": true }))?;
        Ok((plan["remaining"] == 0).then_some(()))
    })
    .expect("it is even");
    let measured = cluster
        .metric_sum("flotilla_group_messages_in_per_second")
        .expect("metrics");
    assert!(measured > 0.0, "no group reports a rate");
    time_bound!(measured >= 100.0, "{measured} messages/s of all groups");
    finish(&cluster, traffic, begin);
}

#[test]
fn queues_move_automatically_to_joining_nodes() {
    let mut cluster = Shape::of(2)
        .auto_rebalance()
        .steady_leaders()
        .start()
        .expect("two nodes start");
    let http = cluster.http(0);
    http.create_topic(TOPIC, 12).expect("topic");
    let begin = Instant::now();
    let traffic = Traffic::start(&cluster, TOPIC, 12);
    traffic.await_all_lanes(2, SERVED, begin).expect("every lane is served");
    for nodes in [3, 4] {
        cluster.add_node().expect("one more node");
        let joined = Instant::now();
        let groups: Vec<String> = cluster.leaders().expect("leaders").into_keys().collect();
        assert_eq!(groups.len(), nodes);
        let spread = wait::until("queues in every group, and no move in progress", BY_ITSELF, || {
            let counts = counts(&http, &groups)?;
            let moves = http.get_ok("/v1/moves")?;
            let mut moves = moves["moves"].as_array().context("moves")?.iter();
            let at_rest = moves.all(|known| known["state"] == "done" || known["state"] == "cancelled");
            // Queues that just came to the third stay there for a while.
            let (least, most) = (counts.iter().min(), counts.iter().max());
            Ok((at_rest && least >= Some(&2) && most <= Some(&4)).then_some(counts))
        });
        progress::line(format!(
            "{nodes} nodes: {:?} after {:?}",
            spread.expect("they flow"),
            joined.elapsed()
        ));
    }
    let all = get(&http, "/v1/moves")["moves"].clone();
    let all = all.as_array().expect("moves").iter();
    let (cancelled, all): (Vec<_>, Vec<_>) = all.partition(|known| known["state"] == "cancelled");
    time_bound!(cancelled.is_empty(), "{cancelled:?}");
    assert!(
        all.iter()
            .all(|known| known["reason"] == "auto_rebalance: queues are uneven"),
        "{all:?}"
    );
    let mut queues = BTreeSet::new();
    assert!(
        all.iter()
            .all(|known| queues.insert((known["topic"].as_str(), known["queue"].as_u64()))),
        "one moved twice: {all:?}"
    );
    finish(&cluster, traffic, begin);
}
