//! Checks that every command of the official administration tool behaves as `docs/mqadmin.md` describes: supported
//! commands work, inapplicable ones return the documented reason, and no command is missing.
//!
//! The page is generated from the declarations in `commands.rs` and the results of the newest version. With
//! `FLOTILLA_WRITE_DOCS=1`, it is rewritten instead of compared.

mod commands;
mod document;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use commands::{COMMANDS, Call, Command, Meaning};
use flotilla_api::remoting::bodies::{ClusterInfo, KvTable, TopicList, TopicRouteData};
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::Client;
use flotilla_e2e::cluster::{CLUSTER_NAME, Cluster};
use flotilla_e2e::java::{MQADMIN_VERSION, NEWEST_VERSION};
use flotilla_e2e::mqadmin::{End, Mqadmin, Run};
use flotilla_e2e::progress;

/// What a refusal starts with, before its reason.
const NOT_APPLICABLE: &str = "not applicable, ";

/// What a busy machine may answer at times: nothing was done, and a leader is being elected.
const NO_LEADER: &str = "CODE: 14 ";
/// How often a command is tried again then.
const AGAIN_MAX: usize = 3;

/// Files that commands read.
const FILES: [(&str, &str); 2] = [
    (
        "topics.json",
        r#"[{"topicName":"Listed","readQueueNums":2,"writeQueueNums":2,"perm":6}]"#,
    ),
    ("groups.json", r#"[{"groupName":"ListedGroup","retryMaxTimes":3}]"#),
];

/// What stands for something that is known only once the cluster runs.
fn filled_in(word: &str, tool: &Mqadmin, cluster: &Cluster, home: &Path) -> String {
    let scene = &tool.scene;
    let ports = cluster.nodes()[0].ports;
    [
        ("{broker}", format!("127.0.0.1:{}", ports.remoting)),
        ("{namesrv}", cluster.name_servers()),
        ("{cluster}", CLUSTER_NAME.to_owned()),
        ("{home}", home.display().to_string()),
        ("{key}", scene.unique_key.clone()),
        ("{id}", scene.message_id.clone()),
        ("{queue}", scene.queue.clone()),
        ("{offset}", scene.offset.clone()),
        ("{consumer}", scene.consumer.clone()),
    ]
    .into_iter()
    .fold(word.to_owned(), |word, (name, value)| word.replace(name, &value))
}

fn check(command: &Command, call: &Call, run: &Run, seen: impl Fn(&str) -> String) -> Result<()> {
    let told = || format!("{} {} ended {:?}:\n{}", command.name, call.words, run.end, run.printed);
    ensure!(call.end.contains(&run.end), "{}", told());
    for wanted in call.prints {
        let wanted = seen(wanted);
        ensure!(run.printed.contains(&wanted), "{wanted:?} is missing in {}", told());
    }
    for unwanted in [
        "MQBrokerException",
        "MQClientException",
        "[UNKNOWN]",
        "not supported",
        "] error.",
    ] {
        let refused = command.meaning == Meaning::NotApplicable || call.end == [End::Failed];
        ensure!(refused || !run.printed.contains(unwanted), "{unwanted:?} in {}", told());
    }
    Ok(())
}

/// Every node names the same brokers, each node once; and routes have no name that is not among them.
fn check_names(cluster: &Cluster) -> Result<()> {
    let mut known: Option<ClusterInfo> = None;
    for node in cluster.nodes().iter().cycle().take(3 * cluster.len()) {
        let mut client = Client::connect(node.ports.name_server)?;
        let mut ask = |request: RemotingCommand| -> Result<_> {
            let answer = client.call(request)?;
            ensure!(answer.code == response::SUCCESS, "{:?}", answer.remark);
            Ok(answer.body)
        };
        let route = ask(RemotingCommand::request(request::GET_ROUTEINFO_BY_TOPIC).with_field("topic", "Orders"))?;
        let route = TopicRouteData::from_bytes(&route)?;
        let info = ClusterInfo::from_bytes(&ask(RemotingCommand::request(request::GET_BROKER_CLUSTER_INFO))?)?;
        let first = known.get_or_insert_with(|| info.clone());
        ensure!(*first == info, "{first:?} and {info:?}");
        let addresses: BTreeSet<&String> = info
            .brokers
            .values()
            .flat_map(|broker| broker.addresses.values())
            .collect();
        ensure!(
            addresses.len() == cluster.len() && info.brokers.len() == cluster.len(),
            "{info:?}"
        );
        for broker in &route.brokers {
            let listed = info.brokers.get(&broker.broker_name);
            let listed = listed.with_context(|| format!("{} is not in {info:?}", broker.broker_name))?;
            let is_all = broker.broker_name == format!("{CLUSTER_NAME}-all");
            ensure!(
                is_all || listed.addresses == broker.addresses,
                "{listed:?} and {broker:?}"
            );
        }
    }
    Ok(())
}

/// What dashboards show beside the tool. Asked while the scene's messages are those of the last minute.
fn check_figures(cluster: &Cluster) -> Result<()> {
    let (mut consume_tps, mut earliest) = (0.0, Vec::new());
    for node in 0..cluster.len() {
        let mut client = cluster.client(node)?;
        let mut ask = |request: RemotingCommand| -> Result<_> {
            let answer = client.call(request)?;
            ensure!(answer.code == response::SUCCESS, "{:?}", answer.remark);
            Ok(answer.body)
        };
        let stats = ask(RemotingCommand::request(request::GET_CONSUME_STATS).with_field("consumerGroup", "Billing"))?;
        // Not JSON as a whole: queues are its keys.
        let stats = String::from_utf8_lossy(&stats);
        let tps = stats
            .strip_prefix("{\"consumeTps\":")
            .and_then(|rest| rest.split(',').next());
        consume_tps += tps.context("no consumeTps")?.parse::<f64>()?;
        let runtime = KvTable::from_bytes(&ask(RemotingCommand::request(request::GET_BROKER_RUNTIME_INFO))?)?;
        let time = runtime.table.get("earliestMessageTimeStamp");
        earliest.push(time.context("no earliest time")?.parse::<i64>()?);
        let system = ask(RemotingCommand::request(request::GET_SYSTEM_TOPIC_LIST_FROM_BROKER))?;
        let system = TopicList::from_bytes(&system)?.topics;
        let is_listed = |topic: &str| system.iter().any(|listed| listed == topic);
        ensure!(is_listed("RMQ_SYS_TRACE_TOPIC") && !is_listed("Orders"), "{system:?}");
    }
    ensure!(consume_tps > 0.0, "nothing is consumed");
    ensure!(earliest.iter().all(|time| *time > 1_700_000_000_000), "{earliest:?}");
    Ok(())
}

/// Why a command is refused, as the cluster said it.
fn reason(run: &Run) -> Option<String> {
    let (_, reason) = run.printed.split_once(NOT_APPLICABLE)?;
    // The client adds whom it asked.
    let reason = reason.lines().next()?.split(" BROKER: ").next()?;
    Some(reason.trim().to_owned())
}

/// The attribute `reserve.time` sets the retention time in hours, and -1 restores the default.
fn check_retention(tool: &mut Mqadmin, cluster: &Cluster) -> Result<()> {
    for (change, wanted) in [("+reserve.time=48", Some("2d")), ("+reserve.time=-1", None)] {
        let words = ["updateTopic", "-c", CLUSTER_NAME, "-t", "Kept", "-a", change];
        let run = tool.run(None, &words.map(str::to_owned))?;
        ensure!(run.end == End::Done, "{change}: {}", run.printed);
        let topic = cluster.http(0).get_ok("/v1/topics/Kept")?;
        ensure!(topic["retention"]["time"].as_str() == wanted, "after {change}: {topic}");
    }
    Ok(())
}

fn run_all(version: &str) -> Result<()> {
    let is_newest = version == NEWEST_VERSION;
    let cluster = Cluster::steady(3)?;
    let home: PathBuf = cluster.folder().join("mqadmin");
    fs::create_dir_all(&home)?;
    for (name, text) in FILES {
        fs::write(home.join(name), text)?;
    }
    let mut tool = Mqadmin::start_version(version, &home, &cluster.name_servers(), CLUSTER_NAME)?;
    check_figures(&cluster)?;
    check_names(&cluster)?;
    let mut rows = Vec::new();
    for command in COMMANDS {
        let mut reasons = Vec::new();
        for call in command.calls.iter().filter(|call| is_newest || !call.needs_newest) {
            let mut words = vec![command.name.to_owned()];
            let given = call.words.split(' ').filter(|word| !word.is_empty());
            words.extend(given.map(|word| filled_in(word, &tool, &cluster, &home)));
            let mut run = tool.run(call.seconds, &words)?;
            for _ in 0..AGAIN_MAX {
                if !run.printed.contains(NO_LEADER) {
                    break;
                }
                progress::line(format!("{} again: {NO_LEADER}", command.name));
                run = tool.run(call.seconds, &words)?;
            }
            progress::line(format!("{} {}: {:?}", command.name, call.words, run.end));
            fs::write(
                home.join(format!("printed-{}-{}", command.name, rows.len())),
                &run.printed,
            )?;
            check(command, call, &run, |word| filled_in(word, &tool, &cluster, &home))?;
            reasons.extend(reason(&run));
        }
        if is_newest || command.calls.iter().any(|call| !call.needs_newest) {
            rows.push(document::row(command, &reasons)?);
        }
    }
    check_retention(&mut tool, &cluster)?;
    let missing: Vec<&String> = tool
        .commands
        .iter()
        .filter(|name| !COMMANDS.iter().any(|command| command.name == **name))
        .collect();
    ensure!(missing.is_empty(), "the table lacks {missing:?}");
    for (number, node) in cluster.nodes().iter().enumerate() {
        ensure!(cluster.is_running(number), "{} ended", node.name);
    }
    if is_newest {
        document::compare(&tool.commands, rows).context("docs/mqadmin.md")?;
    }
    Ok(())
}

#[test]
fn every_mqadmin_command_behaves_as_documented() {
    run_all(MQADMIN_VERSION).expect("every command as documented");
}

#[test]
fn every_command_of_the_newest_mqadmin_behaves_as_documented() {
    run_all(NEWEST_VERSION).expect("every command as documented");
}
