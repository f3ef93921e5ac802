//! Official gRPC clients in five languages behave as they do against RocketMQ, on a standalone cluster and on three
//! nodes whose leader dies while queues move. Messages and consumer groups are shared with the remoting protocol.
//!
//! Clients spend most of their time waiting, up to 20 s on shutdown. Therefore each language runs all its cases
//! concurrently in one process, and all languages run in parallel.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use flotilla_api::limits::MESSAGE_BYTES_MAX;
use flotilla_e2e::cluster::{CLUSTER_NAME, Cluster};
use flotilla_e2e::grpc_clients::{Got, GrpcClient, Language, Program, long_timeout};
use flotilla_e2e::grpc_flows::{self, Flow, Kind, QUEUES, address, group};
use flotilla_e2e::mqadmin::{End, Mqadmin};
use flotilla_e2e::progress;
use flotilla_e2e::{light_queues, moves};
use flotilla_e2e::{time_bound, timing, wait};
use serde_json::json;

use super::grpc_calls;

/// Clients of five languages start at once, on a busy machine.
const SOON: Duration = Duration::from_secs(90);
/// A client may find out only with its next look at the routes, every 30 s, that its node is gone.
const FOUND_WITHIN: Duration = Duration::from_secs(240);

/// Runs this for all items at once; fails with all that failed.
fn at_once<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    run: impl Fn(I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let run = &run;
    let ended: Vec<Result<T>> = std::thread::scope(|scope| {
        let runs: Vec<_> = items.into_iter().map(|item| scope.spawn(move || run(item))).collect();
        let ended = runs
            .into_iter()
            .map(|run| run.join().expect("a run returns its errors"));
        ended.collect()
    });
    let failed = ended.iter().filter_map(|result| result.as_ref().err());
    let failed: Vec<String> = failed.map(|error| format!("{error:#}")).collect();
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    ended.into_iter().collect()
}

/// Begins a task whose messages must come exactly once. A client repeats a call that times out, and the first one may have
/// arrived too. So the timeout only ends what hangs.
fn tell(client: &GrpcClient, task: &str) -> Result<()> {
    let seconds = timing::timeout(Duration::from_secs(60)).as_secs();
    client.tell(&format!("{task} timeout={seconds}"))
}

/// A topic for messages of this type, whose name says so.
fn topic(cluster: &Cluster, language: Language, kind: &str) -> Result<String> {
    let name = format!("{}-{kind}", language.name());
    grpc_flows::topic(cluster, &name, kind, None)?;
    Ok(name)
}

/// A topic for one case, and a consumer group of the same name.
fn consumed_topic(cluster: &Cluster, language: Language, case: &str, kind: &str) -> Result<String> {
    let name = format!("{}-{case}", language.name());
    grpc_flows::topic(cluster, &name, kind, None)?;
    group(cluster, &name, &name, &json!({}))?;
    Ok(name)
}

/// Ids of messages by their bodies: as a producer was told them.
fn sent(client: &GrpcClient, task: &str) -> BTreeMap<String, String> {
    let sent = client.told(task, "sent ");
    let sent = sent.iter().filter_map(|line| line.split_once(' '));
    sent.map(|(body, id)| (body.to_owned(), id.to_owned())).collect()
}

/// Waits until a consumer has these messages so often, under the ids that they were sent with, and no others.
fn await_got(client: &GrpcClient, task: &str, expected: &BTreeMap<String, String>, times: usize) -> Result<()> {
    client.await_told(task, "got", expected.len() * times, SOON)?;
    let got = client.got(task);
    let bodies: BTreeMap<String, String> = got.iter().map(|got| (got.body.clone(), got.id.clone())).collect();
    ensure!(&bodies == expected, "{task} got {bodies:?} for {expected:?}");
    for body in expected.keys() {
        let attempts: Vec<u32> = got
            .iter()
            .filter(|got| &got.body == body)
            .map(|got| got.attempt)
            .collect();
        let growing: Vec<u32> = (1..).take(times).collect();
        ensure!(attempts == growing, "{task} got {body} as attempts {attempts:?}");
    }
    Ok(())
}

/// Plain messages: filtered by tag and by property, deferred, and retried after failed consumption.
fn plain(cluster: &Cluster, language: Language, client: &GrpcClient) -> Result<()> {
    let topic = topic(cluster, language, "normal")?;
    let named = |what: &str| format!("{}-{what}", language.name());
    for what in ["tagged", "numbered", "pushed", "dying"] {
        let retries = if what == "dying" { 1 } else { 16 };
        group(cluster, &named(what), &topic, &json!({ "retryMaxTimes": retries }))?;
    }
    // Each consumer has a group of its own.
    let consume = |verb: &str, task: &str, options: &str| {
        let group = named(task);
        tell(
            client,
            &format!("{verb} as={task} topic={topic} group={group} {options}"),
        )
    };
    consume("simple", "tagged", "tag=a||c")?;
    consume("simple", "numbered", "sql=number>2 again=1")?;
    if language != Language::Rust {
        consume("push", "pushed", "fail=1")?;
        consume("push", "dying", "tag=c fail=9")?;
    }
    for (task, tag, count) in [("one", "a", 5), ("two", "b", 5), ("three", "c", 1)] {
        tell(client, &format!("send as={task} topic={topic} tag={tag} count={count}"))?;
    }
    for task in ["one", "two", "three"] {
        client.await_told(task, "done", 1, SOON)?;
    }
    let [one, two, three] = ["one", "two", "three"].map(|task| sent(client, task));
    let all = |parts: &[&BTreeMap<String, String>]| -> BTreeMap<String, String> {
        let messages = parts.iter().flat_map(|part| part.iter());
        messages.map(|(body, id)| (body.clone(), id.clone())).collect()
    };
    ensure!(all(&[&one, &two, &three]).len() == 11, "sent {one:?} {two:?} {three:?}");
    await_got(client, "tagged", &all(&[&one, &three]), 1)?;
    let mut numbered = all(&[&one, &two]);
    numbered.retain(|body, _| body.ends_with(['3', '4']));
    // The Rust client cannot put off what it got.
    await_got(
        client,
        "numbered",
        &numbered,
        if language == Language::Rust { 1 } else { 2 },
    )?;
    if language != Language::Rust {
        await_got(client, "pushed", &all(&[&one, &two, &three]), 2)?;
        await_got(client, "dying", &three, 2)?;
        await_dead_letter(cluster, &named("dying"))?;
    }
    Ok(())
}

fn await_dead_letter(cluster: &Cluster, group: &str) -> Result<()> {
    let path = format!("/v1/consumer-groups/{group}/dead-letters");
    wait::until("a dead letter", SOON, || {
        let letters = cluster.http(0).get_ok(&path)?;
        Ok((letters["items"].as_array().context("items")?.len() == 1).then_some(()))
    })
}

/// Messages of a message group come in order, whichever of two consumers gets them. One that fails is given up.
fn ordered(cluster: &Cluster, language: Language, client: &GrpcClient) -> Result<()> {
    const GROUPS: u32 = 3;
    const COUNT: usize = 24;
    let topic = topic(cluster, language, "fifo")?;
    let group_name = format!("{}-ordered", language.name());
    group(cluster, &group_name, &topic, &json!({ "consumeMessageOrderly": true }))?;
    // Such a consumer tries again by itself, and then tells the server to bury the message.
    let stuck = format!("{}-stuck", language.name());
    if language != Language::Rust {
        group(
            cluster,
            &stuck,
            &topic,
            &json!({ "consumeMessageOrderly": true, "retryMaxTimes": 1 }),
        )?;
        tell(
            client,
            &format!("push as=stuck topic={topic} group={stuck} sql=number<1 fail=9"),
        )?;
    }
    let verb = language.consumer();
    tell(client, &format!("{verb} as=left topic={topic} group={group_name}"))?;
    tell(client, &format!("{verb} as=right topic={topic} group={group_name}"))?;
    tell(
        client,
        &format!("send as=fifo topic={topic} groups={GROUPS} count={COUNT}"),
    )?;
    client.await_told("fifo", "done", 1, SOON)?;
    wait::until("all ordered messages", SOON, || {
        let got = [client.got("left"), client.got("right")].concat();
        Ok((got.len() >= COUNT).then_some(()))
    })?;
    for task in ["left", "right"] {
        let mut last = BTreeMap::new();
        for Got { body, .. } in client.got(task) {
            let number: u32 = body.strip_prefix("fifo-").context("the body")?.parse()?;
            let before = last.insert(number % GROUPS, number);
            ensure!(
                before.is_none_or(|before| before < number),
                "{task} got {number} after {before:?}"
            );
        }
    }
    let all: BTreeSet<String> = [client.got("left"), client.got("right")]
        .concat()
        .into_iter()
        .map(|got| got.body)
        .collect();
    ensure!(all.len() == COUNT, "got {all:?}");
    if language != Language::Rust {
        await_dead_letter(cluster, &stuck)?;
        let tried: Vec<String> = client.got("stuck").into_iter().map(|got| got.body).collect();
        ensure!(tried == ["fifo-0", "fifo-0"], "tried {tried:?}");
    }
    Ok(())
}

/// Waits until a topic has no delayed or half messages any more.
fn await_none_waiting(cluster: &Cluster, topic: &str) -> Result<()> {
    wait::until("no waiting messages", SOON, || {
        let waiting = cluster.http(0).get_ok(&format!("/v1/topics/{topic}/waiting"))?;
        Ok(waiting["items"].as_array().context("items")?.is_empty().then_some(()))
    })
}

/// Delayed messages come when they are due; a recalled one waits no more and does not come.
fn delayed(cluster: &Cluster, language: Language, client: &GrpcClient) -> Result<()> {
    const DELAY_MS: u32 = 8_000;
    // A message that is due cannot be recalled, and a client on a busy machine may take any time between two calls.
    const HOUR_MS: u32 = 3_600_000;
    let topic = topic(cluster, language, "delay")?;
    let group_name = format!("{}-awaiting", language.name());
    group(cluster, &group_name, &topic, &json!({}))?;
    tell(client, &format!("simple as=awaiting topic={topic} group={group_name}"))?;
    if is_recent(language) {
        tell(
            client,
            &format!("send as=recalled topic={topic} delay={HOUR_MS} recall=1"),
        )?;
        client.await_told("recalled", "recalled", 1, SOON)?;
        await_none_waiting(cluster, &topic)?;
    }
    tell(client, &format!("send as=later topic={topic} delay={DELAY_MS}"))?;
    client.await_told("later", "sent", 1, SOON)?;
    await_got(client, "awaiting", &sent(client, "later"), 1)?;
    let due: u64 = client.told("later", "due").first().context("when it is due")?.parse()?;
    // Some clients write times in whole seconds.
    let due = SystemTime::UNIX_EPOCH + Duration::from_secs(due / 1_000);
    let now = SystemTime::now();
    ensure!(now >= due, "a message for {due:?} was there at {now:?}");
    Ok(())
}

/// Half messages: what the producer commits comes, and what it rolls back does not.
fn transactions(cluster: &Cluster, language: Language, client: &GrpcClient) -> Result<()> {
    let topic = consumed_topic(cluster, language, "transaction", "transaction")?;
    tell(client, &format!("simple as=decided topic={topic} group={topic}"))?;
    for end in ["rollback", "commit"] {
        tell(client, &format!("send as={end} topic={topic} end={end} count=2"))?;
        client.await_told(end, "done", 1, SOON)?;
        ensure!(sent(client, end).len() == 2, "{:?}", client.told(end, ""));
    }
    // No checker of this topic answers, so a decision that was lost leaves its message waiting.
    await_none_waiting(cluster, &topic)?;
    await_got(client, "decided", &sent(client, "commit"), 1)
}

/// Half messages that the producer leaves undecided are delivered when its checker commits them.
///
/// The topic has only one producer: a Go producer that was shut down keeps its stream, and would receive checks that it
/// never responds to.
fn checks(cluster: &Cluster, language: Language, client: &GrpcClient) -> Result<()> {
    let topic = consumed_topic(cluster, language, "checks", "transaction")?;
    tell(client, &format!("simple as=settled topic={topic} group={topic}"))?;
    tell(client, &format!("send as=open topic={topic} end=check count=2"))?;
    client.await_told("open", "sent", 2, SOON)?;
    client.await_told("open", "checked", 2, SOON)?;
    await_none_waiting(cluster, &topic)?;
    await_got(client, "settled", &sent(client, "open"), 1)
}

/// A body and properties at their limits arrive whole. With a byte or a property more they are refused.
fn limits(cluster: &Cluster, language: Language, client: &GrpcClient) -> Result<()> {
    // Its key, the property `number` and the name of the long one count too.
    const LONG: usize = 16 * 1024 - "limit-0".len() - "number0".len() - "p0".len();
    let topic = consumed_topic(cluster, language, "limits", "normal")?;
    let fitting = [
        format!("{MESSAGE_BYTES_MAX}:1:1"),
        "10:127:1".to_owned(),
        format!("10:1:{LONG}"),
    ];
    let beyond = [
        format!("{}:1:1", MESSAGE_BYTES_MAX + 1),
        "10:128:1".to_owned(),
        format!("10:1:{}", LONG + 1),
    ];
    // The others take no answer of more than 4 MiB, so they can send the longest body but not receive it.
    let first = usize::from(![Language::Java, Language::Python].contains(&language));
    tell(
        client,
        &format!("simple as=whole topic={topic} group={topic} sql=number>={first}"),
    )?;
    let sizes = format!("{},{}", fitting.join(","), beyond.join(","));
    tell(client, &format!("send as=limit topic={topic} count=6 sizes={sizes}"))?;
    client.await_told("limit", "done", 1, SOON)?;
    let (mut taken, refused) = (sent(client, "limit"), client.told("limit", "refused"));
    ensure!(
        taken.keys().eq(["limit-0", "limit-1", "limit-2"]),
        "sent {taken:?}, refused {refused:?}"
    );
    // Most clients look at the body themselves, each in its own words.
    let reasons = ["body", "properties", "properties"];
    let is_told = refused
        .iter()
        .zip(reasons)
        .all(|(why, part)| why.to_lowercase().contains(part));
    ensure!(refused.len() == reasons.len() && is_told, "refused {refused:?}");
    if first > 0 {
        taken.remove("limit-0");
    }
    await_got(client, "whole", &taken, 1)?;
    let mut sizes = client.told("whole", "size");
    sizes.sort_unstable();
    let expected = fitting.iter().enumerate().skip(first);
    let expected: Vec<String> = expected
        .map(|(number, size)| format!("limit-{number} {size}"))
        .collect();
    ensure!(sizes == expected, "got {sizes:?} for {expected:?}");
    Ok(())
}

/// Whether the client knows recalls, priorities and lite topics.
fn is_recent(language: Language) -> bool {
    ![Language::Go, Language::Rust].contains(&language)
}

/// Of messages that wait, the most urgent comes first.
fn priorities(cluster: &Cluster, language: Language, client: &GrpcClient) -> Result<()> {
    if !is_recent(language) {
        return Ok(());
    }
    let topic = format!("{}-priority", language.name());
    grpc_calls::create_topic(
        cluster,
        &topic,
        QUEUES,
        grpc_calls::READ_WRITE,
        "+message.type=PRIORITY",
    )?;
    group(cluster, &topic, &topic, &json!({}))?;
    tell(client, &format!("send as=urgent topic={topic} count=3 urgent=1"))?;
    client.await_told("urgent", "done", 1, SOON)?;
    tell(client, &format!("simple as=hurried topic={topic} group={topic}"))?;
    await_got(client, "hurried", &sent(client, "urgent"), 1)?;
    let got: Vec<String> = client.got("hurried").into_iter().map(|got| got.body).collect();
    ensure!(got == ["urgent-2", "urgent-1", "urgent-0"], "got {got:?}");
    Ok(())
}

/// A lite consumer gets only its own light queue. One that is bound to a normal topic is refused, and its process goes on.
fn lite(cluster: &Cluster, language: Language, client: &GrpcClient) -> Result<()> {
    if !is_recent(language) {
        return Ok(());
    }
    let topic = format!("{}-lite", language.name());
    grpc_flows::topic(cluster, &topic, "normal", None)?;
    tell(client, &format!("send as=small topic={topic} lite=one"))?;
    tell(client, &format!("lite as=picky topic={topic} group={topic} lite=one"))?;
    // A producer sees in the route that the topic takes no such messages.
    for (task, reason) in [("small", "type"), ("picky", "has no light queues")] {
        client.await_told(task, "refused", 1, SOON)?;
        let refused = client.told(task, "refused").concat();
        ensure!(refused.to_lowercase().contains(reason), "{task}: {refused}");
    }
    let topic = format!("{}-rooms", language.name());
    light_queues::create(&cluster.http(0), &topic, 1)?;
    light_queues::bind(cluster, &topic, &topic, &[])?;
    // The Python client subscribes to each letter of a name.
    for name in ["b", "a"] {
        tell(
            client,
            &format!("send as=room-{name} topic={topic} lite={name} count=3"),
        )?;
        client.await_told(&format!("room-{name}"), "done", 1, SOON)?;
    }
    tell(client, &format!("lite as=member topic={topic} group={topic} lite=a"))?;
    await_got(client, "member", &sent(client, "room-a"), 1)
}

/// What one protocol sends the other reads, and tools see members of both.
fn beside_remoting(cluster: &Cluster, client: &GrpcClient) -> Result<()> {
    const TOPIC: &str = "both";
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    group(cluster, TOPIC, TOPIC, &json!({}))?;
    tell(client, &format!("push as=consumer topic={TOPIC} group={TOPIC}"))?;
    let mut remoting = cluster.client(0)?;
    remoting.send(TOPIC, 1, "by-remoting")?;
    client.await_told("consumer", "got by-remoting", 1, SOON)?;
    tell(client, &format!("send as=by-grpc topic={TOPIC}"))?;
    client.await_told("by-grpc", "done", 1, SOON)?;
    let stored = remoting.dump(TOPIC, QUEUES)?;
    ensure!(format!("{stored:?}").contains("by-grpc-0"), "{stored:?}");

    // The official tool's scene has official remoting consumers of this group.
    let home = cluster.folder().join("mqadmin");
    std::fs::create_dir_all(&home)?;
    let mut tool = Mqadmin::start(&home, &cluster.name_servers(), CLUSTER_NAME)?;
    tell(client, "push as=billing topic=Orders group=Billing")?;
    client.await_told("billing", "ready", 1, SOON)?;
    wait::until("members of both protocols", SOON, || {
        let members = cluster.http(0).members("Billing")?;
        let languages: BTreeSet<&str> = members.iter().filter_map(|one| one["language"].as_str()).collect();
        Ok((members.len() == 2 && languages.len() == 2).then_some(()))
    })?;
    let words = ["consumerConnection", "-g", "Billing"].map(str::to_owned);
    let run = tool.run(None, &words)?;
    let shows_both = run.printed.contains("JAVA") && run.printed.contains("PYTHON");
    ensure!(run.end == End::Done && shows_both, "{}", run.printed);
    Ok(())
}

/// The certificate of a node, for clients that take only what they know.
fn certificate(cluster: &Cluster, node: usize) -> Result<PathBuf> {
    fn find(directory: &Path) -> Option<PathBuf> {
        let entries = std::fs::read_dir(directory).ok()?.flatten().map(|entry| entry.path());
        entries.into_iter().find_map(|path| match path.is_dir() {
            true => find(&path),
            false => path.ends_with("certificate.pem").then_some(path),
        })
    }
    find(cluster.nodes()[node].data()).context("the node's certificate")
}

type Case = fn(&Cluster, Language, &GrpcClient) -> Result<()>;

const CASES: [(&str, Case); 8] = [
    ("plain", plain),
    ("ordered", ordered),
    ("delayed", delayed),
    ("transactions", transactions),
    ("checks", checks),
    ("limits", limits),
    ("priorities", priorities),
    ("lite", lite),
];

/// All cases of one client.
fn cases(cluster: &Cluster, program: &Program, trusted: Option<&Path>) -> Result<()> {
    let language = program.language;
    let home = cluster.folder().join(language.name());
    let mut client = program.start(&home, &address(cluster, 0), trusted)?;
    let begin = Instant::now();
    at_once(CASES, |(name, case)| case(cluster, language, &client).context(name))?;
    // Afterwards, when the others only wait: the tool's clients do not start on a machine that is too busy.
    if language == Language::Python {
        beside_remoting(cluster, &client).context("beside remoting")?;
    }
    client.end()?;
    progress::line(format!(
        "gRPC client for {}: every case within {:?}",
        language.name(),
        begin.elapsed()
    ));
    Ok(())
}

#[test]
fn standalone_serves_official_clients_in_every_language() {
    let programs = Program::all().expect("the clients are installed");
    let cluster = Cluster::standalone_named(CLUSTER_NAME).expect("standalone starts");
    let certificate = certificate(&cluster, 0).expect("a certificate");
    let served = at_once(&programs, |program| {
        // Both on the same port; the Rust client has no TLS.
        let speaks_tls = [Language::Go, Language::Java, Language::NodeJs].contains(&program.language);
        let trusted = speaks_tls.then_some(certificate.as_path());
        cases(&cluster, program, trusted).context(program.language.name())
    });
    served.expect("every client is served");
}

/// Plain messages that each client sends, one after the other, while things happen.
const MESSAGES: usize = 200;

/// A client that sends and consumes messages of every type, in topics whose queues all lie in one Raft group at first.
struct Load {
    client: GrpcClient,
    flows: Vec<Flow>,
}

impl Load {
    /// Starts the flows, which go on until they are stopped.
    fn start(cluster: &Cluster, program: &Program, raft_group: &str) -> Result<Self> {
        let home = cluster.folder().join(program.language.name());
        // Each node has a certificate of its own, and only these two clients take any.
        let speaks_tls = [Language::Go, Language::Java].contains(&program.language);
        let trusted = speaks_tls.then(|| certificate(cluster, 0)).transpose()?;
        let client = program.start_for_failover(&home, &address(cluster, 0), trusted.as_deref())?;
        let words = format!("pause=250 {}", long_timeout());
        let mut flows = Vec::new();
        for kind in [Kind::Fifo, Kind::Delay, Kind::Transaction] {
            flows.push(Flow::start_with(cluster, &client, kind, Some(raft_group), &words)?);
        }
        at_once(&flows, |flow| flow.await_more(&client, SOON))?;
        Ok(Self { client, flows })
    }

    fn plain_topic(&self) -> String {
        format!("{}-busy", self.client.language.name())
    }

    /// Starts the plain messages, which end after some seconds. With time bounds their clients keep the default timeout.
    fn start_plain(&self, cluster: &Cluster, raft_group: &str) -> Result<()> {
        let (client, topic) = (&self.client, self.plain_topic());
        moves::topic_in(&cluster.http(0), &topic, QUEUES, raft_group)?;
        group(cluster, &topic, &topic, &json!({}))?;
        let verb = client.language.consumer();
        let timeout = if timing::enforced() {
            String::new()
        } else {
            format!(" {}", long_timeout())
        };
        client.tell(&format!("{verb} as=consumer topic={topic} group={topic}{timeout}"))?;
        client.await_told("consumer", "ready", 1, SOON)?;
        client.tell(&format!(
            "send as=producer topic={topic} count={MESSAGES} pause=60{timeout}"
        ))?;
        client.await_told("producer", "sent", 20, SOON)
    }

    /// While a node is dead, messages of every type are taken, and all plain ones are consumed.
    fn goes_on(&mut self) -> Result<()> {
        at_once(&self.flows, |flow| flow.await_more(&self.client, FOUND_WITHIN))?;
        for flow in &self.flows {
            flow.stop(&mut self.client)?;
        }
        let name = self.client.language.name();
        let again = await_consumed(&self.client).context(name)?;
        let refused = self.client.told("producer", "refused").len();
        progress::line(format!(
            "gRPC client for {name}: {refused} sends failed, {again} messages came again"
        ));
        Ok(())
    }

    /// All comes, and in order; then the client takes leave.
    fn end(&mut self) -> Result<()> {
        for flow in &self.flows {
            flow.check(&self.client, FOUND_WITHIN)?;
            progress::line(format!("over gRPC, {}", flow.counts(&self.client)));
        }
        self.client.end()
    }
}

/// Waits until all that was acknowledged is consumed; how many deliveries there were beyond that.
fn await_consumed(client: &GrpcClient) -> Result<usize> {
    client.await_told("producer", "done", 1, FOUND_WITHIN)?;
    let sent = sent(client, "producer");
    time_bound!(
        sent.len() >= MESSAGES / 2,
        "only {} of {MESSAGES} were taken",
        sent.len()
    );
    let missing = || {
        let got: BTreeSet<String> = client.got("consumer").into_iter().map(|got| got.body).collect();
        sent.keys()
            .filter(|body| !got.contains(*body))
            .cloned()
            .collect::<Vec<_>>()
    };
    wait::until("all that was acknowledged", FOUND_WITHIN, || {
        Ok(missing().is_empty().then_some(()))
    })
    .with_context(|| format!("missing: {:?}", missing()))?;
    Ok(client.got("consumer").len() - sent.len())
}

#[test]
fn clients_keep_working_during_queue_moves_and_leader_failover() {
    const FROM: &str = "g2";
    let programs = Program::all().expect("the clients are installed");
    let mut cluster = Cluster::start(3).expect("three nodes start");
    grpc_calls::handles_are_good_at_every_node(&cluster).expect("a receipt handle is good at every node");
    let mut loads = at_once(&programs, |program| Load::start(&cluster, program, FROM)).expect("flows start");
    at_once(&loads, |load| load.start_plain(&cluster, FROM)).expect("plain messages start");
    let flows = loads.iter().flat_map(|load| &load.flows);
    let topics = loads
        .iter()
        .map(Load::plain_topic)
        .chain(flows.map(|flow| flow.name.clone()));
    let moved = topics.map(|topic| moves::start(&cluster.http(0), &topic, 0, "g3"));
    let moved: Vec<u64> = moved.collect::<Result<_>>().expect("moves start");
    let ended = moves::await_ended(&cluster.http(0), &moved, SOON).expect("moves end");
    assert!(ended.iter().all(|one| one.state == "done"), "{ended:?}");
    let leader = cluster.leader_but_first(FROM).expect("a leader");
    cluster.kill(leader).expect("kill");
    at_once(&mut loads, Load::goes_on).expect("clients go on");
    // The Python client does not end before the node that gave it a message took its acknowledgement.
    grpc_calls::launch_with_grace_period(&mut cluster, leader).expect("the dead node is back");
    at_once(&mut loads, Load::end).expect("all comes, and in order");
    grpc_calls::sends_clients_away(&mut cluster, leader).expect("a node that stops sends its clients away");
}
