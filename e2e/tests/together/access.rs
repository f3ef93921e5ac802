//! Tests authentication and authorization on every protocol. Official remoting and gRPC clients with valid, wrong,
//! missing and revoked credentials, with and without TLS, get the same errors as from RocketMQ. All requests go through
//! a node that leads none of the topic's queues. No secret appears in any output of the processes.

mod calls;
mod changes;
mod client_ids;
mod logs;
mod rules;
mod tools;

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_api::grpc::Code;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::signature::Signer;
use flotilla_bench::caller::Caller;
use flotilla_e2e::admin::{owner, send};
use flotilla_e2e::client::{Client, pull_request};
use flotilla_e2e::cluster::{ADMINS_PASSWORD, Cluster, SECRETS_KEY, Shape};
use flotilla_e2e::grpc_clients::{GrpcClient, Language, Program, long_timeout};
use flotilla_e2e::grpc_requests::{block_on, code, connect_as, route};
use flotilla_e2e::http::{Http, without_reuse};
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::signed_clients::SignedClients;
use flotilla_e2e::transaction::{Half, half_request};
use flotilla_e2e::{progress, time_bound, timing, wait};
use serde_json::{Value, json};
use ureq::Agent;

use self::calls::{receive, settles, walk_calls};

const TOPIC: &str = "guarded";
/// That of gRPC clients.
const CALLED: &str = "guarded-calls";
const GROUP: &str = "guards";
/// May send to the topic and consume it; the right to that is taken away in the end.
const ANN: (&str, &str) = ("ann", "anns-own-secret");
/// Is known, and may do nothing.
const BOB: (&str, &str) = ("bob", "bobs-own-secret");
/// What official clients are told who send, by their credentials, as with RocketMQ's ACL 2.0.
const OUTCOMES: [(&str, &str); 5] = [
    ("ann:anns-own-secret", SENT),
    ("ann:a-mistyped-secret", "16 check signature failed."),
    ("eve:anns-own-secret", "16 User:eve is not found."),
    ("-", "16 username cannot be null."),
    (
        "bob:bobs-own-secret",
        "16 User:bob has no permission to access Topic:guarded from 127.0.0.1",
    ),
];
const SENT: &str = "SEND_OK";
/// What nothing shows.
const SECRETS: [&str; 5] = [ANN.1, BOB.1, "a-mistyped-secret", ADMINS_PASSWORD, SECRETS_KEY];
/// How long clients wait for a message, longer than anything here may take.
const TIMEOUT: Duration = Duration::from_secs(15);
/// What waits ends so soon after the right to it.
const ENDED_WITHIN: Duration = Duration::from_secs(5);
/// A node ends a long poll after this time anyway.
const PARKED_MAX: Duration = Duration::from_secs(20);
const CONSUMED_WITHIN: Duration = Duration::from_secs(40);
/// How long clients may take that start all at once.
const SENT_WITHIN: Duration = Duration::from_secs(60);
/// Consumers ask again after 3 s when they were refused.
const ASKED_WITHIN: Duration = Duration::from_secs(30);

/// Requests that need no user: where the cluster is.
const OPEN_CODES: [i32; 2] = [codes::GET_ROUTEINFO_BY_TOPIC, codes::GET_BROKER_CLUSTER_INFO];
/// Operations that need none.
const OPEN_PATHS: [&str; 3] = ["/healthz", "/readyz", "/openapi.json"];
/// Pages of the console, which no document lists.
const PAGES: [&str; 20] = [
    "/",
    "/console/nodes",
    "/console/nodes/n1",
    "/console/moves",
    "/console/backup",
    "/console/settings",
    "/console/users",
    "/console/users/ann",
    "/console/groups",
    "/console/groups/g1",
    "/console/topics",
    "/console/topics/guarded",
    "/console/topics/guarded/waiting",
    "/console/consumers",
    "/console/consumers/guards",
    "/console/consumers/guards/dead-letters",
    "/console/messages?topic=guarded&queue=0&offset=0",
    "/console/messages?topic=%20guarded",
    "/console/messages?topic=guarded&id=%20",
    "/console/elsewhere",
];

/// The console forms that any authenticated user may submit.
const FORMS: [&str; 22] = [
    "change-topic",
    "create-topic",
    "delete-offsets",
    "delete-rule",
    "delete-topic",
    "delete-user",
    "drain",
    "evacuate",
    "finish-upgrade",
    "forget-node",
    "hand-over",
    "limit-delivery",
    "move-queue",
    "put-rule",
    "put-user",
    "rebalance",
    "reopen-group",
    "reopen-node",
    "resend-dead-letters",
    "reset-offsets",
    "resolve-transaction",
    "send-message",
];

fn put_user(http: &Http, (user, password): (&str, &str)) -> Result<()> {
    let (status, answer) = http.put_retrying(&format!("/v1/users/{user}"), &json!({ "password": password }))?;
    ensure!([200, 201].contains(&status), "{user}: {status} {answer}");
    // A retry may find that the first attempt created the user.
    time_bound!(status == 201, "{user}: {status} {answer}");
    Ok(())
}

fn put_rules(http: &Http, (user, _): (&str, &str), rules: Value) -> Result<()> {
    let (status, answer) = http.put_retrying(&format!("/v1/acls/{user}"), &json!({ "rules": rules }))?;
    ensure!(status == 200, "{user}: {status} {answer}");
    Ok(())
}

/// Two nodes with a Raft group each; also returns the index of the node that leads nothing of the topic.
fn start() -> Result<(Cluster, usize)> {
    // Node.js refuses TLS to an IP address.
    let named = vec![("FLOTILLA_GRPC_ADDRESS", "localhost".to_owned())];
    let mut cluster = Shape::of(2)
        .controllers(1)
        .replicas(1)
        .auth()
        .start_with_environment(named)?;
    tools::send_audit_to_topic(&mut cluster)?;
    let http = cluster.http(0);
    http.create_topic(TOPIC, 1)?;
    http.create_topic(CALLED, 1)?;
    put_user(&http, ANN)?;
    put_user(&http, BOB)?;
    let allow =
        |resource: &str, actions: &[&str]| json!({ "resource": resource, "actions": actions, "decision": "allow" });
    let rules = json!([
        allow(&format!("Topic:{TOPIC}*"), &["Pub", "Sub"]),
        allow(&format!("Group:{GROUP}*"), &["Sub"]),
    ]);
    put_rules(&http, ANN, rules)?;
    let (_, leader) = owner(&cluster, TOPIC, 0);
    Ok((cluster, 1 - leader))
}

fn signer((user, password): (&str, &str)) -> Signer {
    Signer::new(user, password)
}

fn asked(client: &mut Client, mut request: RemotingCommand, user: Option<(&str, &str)>) -> Result<(i32, String)> {
    if let Some(user) = user {
        signer(user).sign(&mut request);
    }
    let code = request.code;
    let answer = client.call(request).with_context(|| format!("request {code}"))?;
    Ok((answer.code, answer.remark.unwrap_or_default()))
}

/// Fails if somebody is told a secret.
fn keeps_secrets(text: &str) -> Result<()> {
    let shown = SECRETS.iter().find(|secret| text.contains(*secret));
    ensure!(shown.is_none(), "a secret is in {text}");
    Ok(())
}

/// Whatever a request is about is this topic, and this consumer group.
fn request(code: i32) -> RemotingCommand {
    let topic = ["topic", "b"].map(|name| (name, TOPIC));
    let groups = ["consumerGroup", "group", "groupName", "srcGroup", "destGroup"].map(|name| (name, GROUP));
    let mut request = RemotingCommand::request(code);
    request.fields = topic.into_iter().chain(groups).collect();
    let body = json!({
        "acks": [{ "c": GROUP, "t": TOPIC }],
        "clientID": "walker",
        "clientId": "walker",
        "consumerDataSet": [{ "groupName": GROUP, "subscriptionDataSet": [{ "topic": TOPIC }] }],
        "consumerGroup": GROUP,
        "groupConfigList": [{ "groupName": GROUP }],
        "groupName": GROUP,
        "groupNameList": [GROUP],
        "mqSet": [{ "brokerName": "b", "queueId": 0, "topic": TOPIC }],
        "subscriptionData": { "topic": TOPIC },
        "topic": TOPIC,
        "topicConfigList": [{ "topicName": TOPIC }],
        "topicList": [TOPIC],
    });
    request.with_body(body.to_string())
}

/// Every request code: refused without a user, and to one without rights.
fn walk_codes(cluster: &Cluster, outsider: usize) -> Result<usize> {
    let half = half_request(TOPIC, 0, "undecided", "walkers");
    let half = Half::sent(&cluster.client(outsider)?.call(half)?)?;
    let client = &mut Client::stall_tolerant(cluster.remoting(outsider))?;
    let request = |code| match code {
        // It names no topic, like the requests of older clients.
        codes::END_TRANSACTION => half.end("walkers", false, false),
        _ => request(code),
    };
    let known = (0..=210_000).filter(|code| codes::name(*code).is_some());
    // An unknown code is refused as well.
    let all: Vec<i32> = known.chain([9_999]).collect();
    for code in &all {
        let nobody = asked(client, request(*code), None)?;
        let bob = asked(client, request(*code), Some(BOB))?;
        keeps_secrets(&bob.1)?;
        if OPEN_CODES.contains(code) {
            ensure!(
                nobody.0 != response::NO_PERMISSION && bob.0 != response::NO_PERMISSION,
                "{code}"
            );
            continue;
        }
        ensure!(
            nobody == (response::NO_PERMISSION, "username cannot be null.".to_owned()),
            "{code}: {nobody:?}"
        );
        ensure!(
            bob.0 == response::NO_PERMISSION && bob.1.starts_with("User:bob has no "),
            "{code}: {bob:?}"
        );
    }
    let ann = asked(client, request(codes::END_TRANSACTION), Some(ANN))?;
    ensure!(ann.0 == response::SUCCESS, "a transaction of her topic: {ann:?}");
    Ok(all.len())
}

/// Every HTTP operation and page.
fn walk_paths(address: SocketAddr) -> Result<usize> {
    let nobody = Http::new(address);
    let (_, document) = nobody.get("/openapi.json")?;
    let paths = document["paths"].as_object().context("paths")?;
    let operations = paths.iter().flat_map(|(path, methods)| {
        let methods = methods.as_object().into_iter().flatten();
        methods.map(move |(method, _)| (method.to_uppercase(), path.replace(['{', '}'], "")))
    });
    let pages = PAGES.map(|page| ("GET".to_owned(), page.to_owned()));
    let missing = [("GET".to_owned(), "/v1/elsewhere".to_owned())];
    let all: Vec<_> = operations.chain(pages).chain(missing).collect();
    let bob = Http::new(address).signed_in(BOB.0, BOB.1);
    let wrong = Http::new(address).signed_in(BOB.0, "a-mistyped-secret");
    for (method, path) in &all {
        let expected = match OPEN_PATHS.contains(&path.as_str()) {
            true => [200; 3],
            // Every user may have a token.
            false if path == "/v1/tokens" => [401, 401, 200],
            false => [401, 401, 403],
        };
        for (caller, expected) in [&nobody, &wrong, &bob].into_iter().zip(expected) {
            let answer = caller.request(method, path, None)?;
            let status = answer.status;
            keeps_secrets(&answer.text)?;
            ensure!(
                status == expected,
                "{method} {path}: {status} instead of {expected}: {}",
                answer.text
            );
            let challenge = answer.header("www-authenticate");
            ensure!(
                challenge.starts_with("Basic ") == (status == 401),
                "{method} {path}: {challenge:?}"
            );
        }
    }
    Ok(all.len())
}

/// A message takes the right to its topic, however it is found.
fn look_messages_up(admin: &Http, address: SocketAddr) -> Result<()> {
    let watcher = ("watcher", "watchers-own-secret");
    put_user(admin, watcher)?;
    let rules = json!([{ "resource": "Cluster:*", "actions": ["Get"], "decision": "allow" }]);
    put_rules(admin, watcher, rules)?;
    let stored = |topic: &str| -> Result<String> {
        admin.create_topic(topic, 1)?;
        let sent = send(admin, topic, json!({ "body": "confidential", "keys": ["k"] }));
        Ok(sent["message_id"].as_str().context("an id")?.to_owned())
    };
    let (anns, other) = (stored("guarded-notes")?, stored("payroll")?);
    let cases = [
        (ANN, format!("id={anns}"), 200),
        (ANN, "id=k&topic=guarded-notes".to_owned(), 200),
        (ANN, format!("id={other}"), 403),
        (ANN, format!("id={other}&topic=guarded-notes"), 403),
        (BOB, format!("id={anns}"), 403),
        (watcher, format!("id={other}"), 403),
        (watcher, "id=k&topic=payroll".to_owned(), 403),
        (watcher, "id=%20&topic=payroll".to_owned(), 403),
    ];
    for ((user, password), query, status) in cases {
        let http = Http::new(address).signed_in(user, password);
        for path in ["/v1/messages", "/console/messages"] {
            let answer = http.request("GET", &format!("{path}?{query}"), None)?;
            ensure!(answer.status == status, "{user}, {path}?{query}: {answer:?}");
            let has_body = answer.text.contains("confidential") || answer.text.contains("body_base64");
            ensure!(has_body == (status == 200), "{user}, {path}?{query}: {answer:?}");
            ensure!(!answer.text.contains("<h2>Trace"), "{user} sees the trace");
        }
    }
    Ok(())
}

/// Every form of the console, sent as its own page does.
fn walk_forms(address: SocketAddr) -> Result<()> {
    let address = format!("http://{address}");
    let bob = format!("Basic {}", BASE64.encode(format!("{}:{}", BOB.0, BOB.1)));
    let agent: Agent = Agent::config_builder().http_status_as_error(false).build().into();
    let token = "0".repeat(32);
    for form in FORMS {
        let path = format!("{address}/console/{form}");
        let shown = agent.get(&path).header("authorization", &bob).call()?;
        ensure!(shown.status() == 200, "{form}: {}", shown.status());
        let sent = without_reuse(agent.post(&path))
            .header("authorization", &bob)
            .header("origin", &address)
            .header("cookie", format!("flotilla-console={token}"));
        let fields = [("token", token.as_str()), ("button", "confirm")];
        let mut answer = sent.send_form(fields)?;
        let page = answer.body_mut().read_to_string()?;
        let refused = answer.status() == 403 && page.contains("User:bob") && page.contains("Nothing was changed");
        ensure!(refused, "{form}: {} {page}", answer.status());
    }
    Ok(())
}

/// Official clients of the remoting protocol, which go through one node.
fn signed_clients(cluster: &Cluster, outsider: usize) -> Result<Vec<SignedClients>> {
    let node = &cluster.nodes()[outsider];
    let name_server = format!("{}:{}", node.host.address, node.ports.name_server);
    let arguments = [name_server.as_str(), TOPIC, GROUP];
    let home = |name: &str| cluster.folder().join(format!("clients-{name}"));
    let mut clients = Vec::new();
    for version in VERSIONS {
        clients.push(SignedClients::java(&Java::build(version)?, &home(version), arguments)?);
    }
    clients.extend(SignedClients::go(&home("go"), arguments)?);
    Ok(clients)
}

/// What they are told; returns how many messages they sent. The Go client has no TLS.
fn talk(clients: &mut SignedClients) -> Result<usize> {
    let ways: &[&str] = if clients.name == "Go" { &[""] } else { &["", "@tls"] };
    let mut sent = 0;
    for (credentials, expected) in OUTCOMES {
        for way in ways {
            let outcome = clients.send(&format!("{credentials}{way}"))?;
            let told = format!("client for {} as {credentials}{way}: {outcome}", clients.name);
            ensure!(outcome.starts_with(expected), "{told}");
            progress::line(told);
            sent += usize::from(expected == SENT);
        }
    }
    Ok(sent)
}

/// Official gRPC clients, which trust the certificates of all nodes.
fn grpc_clients(cluster: &Cluster, address: SocketAddr) -> Result<Vec<(Language, GrpcClient)>> {
    let nodes = cluster.nodes().iter();
    let certificates = nodes.map(|node| fs::read_to_string(node.data().join("certificate.pem")));
    let trusted: PathBuf = cluster.folder().join("trusted.pem");
    fs::write(&trusted, certificates.collect::<Result<Vec<_>, _>>()?.concat())?;
    let started = Program::all()?.into_iter().map(|program| {
        let language = program.language;
        let home = cluster.folder().join(format!("grpc-{}", language.name()));
        let trusted = (language != Language::Rust).then_some(trusted.as_path());
        Ok((language, program.start(&home, &address.to_string(), trusted)?))
    });
    started.collect()
}

/// The same outcomes over gRPC, as far as these clients tell: most keep to themselves why they cannot send. Each goes on
/// sending.
fn call(clients: &mut [(Language, GrpcClient)]) -> Result<()> {
    let mut expected = Vec::new();
    for (place, (language, client)) in clients.iter_mut().enumerate() {
        let ways: &[&str] = if [Language::Go, Language::Rust].contains(language) {
            &[""]
        } else {
            &["", " plain=1"]
        };
        for (number, (credentials, told)) in OUTCOMES.into_iter().enumerate() {
            let user = (credentials != "-").then(|| format!(" user={credentials}"));
            for (way, words) in ways.iter().enumerate() {
                let task = format!("{number}-{way}");
                let user = user.as_deref().unwrap_or_default();
                let timeout_option = if told == SENT {
                    &format!(" {}", long_timeout())
                } else {
                    ""
                };
                client.tell(&format!("send as={task} topic={CALLED}{user}{words}{timeout_option}"))?;
                expected.push((place, task, credentials, told == SENT));
            }
        }
        let [user, password] = [ANN.0, ANN.1];
        // The Python client trusts one node of two whose certificates have the same name.
        client.tell(&format!(
            "send as=revoked topic={CALLED} user={user}:{password} count=1000 pause=250 plain=1 {}",
            long_timeout()
        ))?;
        expected.push((place, "revoked".to_owned(), "ann, again and again", true));
    }
    for (place, task, credentials, is_sent) in expected {
        let (language, client) = &clients[place];
        let what = format!("gRPC client for {} as {credentials}", language.name());
        let outcome = wait::until(&what, SENT_WITHIN, || {
            let mut outcomes = ["sent", "refused", "error"].into_iter();
            Ok(outcomes.find(|outcome| !client.told(&task, outcome).is_empty()))
        })?;
        ensure!((outcome == "sent") == is_sent, "{what}: {outcome}");
    }
    Ok(())
}

/// Nothing that the processes stored, logged, or print of themselves has a secret in it.
fn show_no_secret(cluster: &Cluster) -> Result<()> {
    let found = |words: &[&str]| -> Result<String> {
        let mut search = Command::new("grep");
        search.args(["--recursive", "--files-with-matches", "--text", "--fixed-strings"]);
        for word in words {
            search.args(["-e", word]);
        }
        let nodes = cluster.nodes().iter().map(|node| node.data());
        for data in nodes.chain(cluster.controllers().iter().map(|controller| controller.data())) {
            search.arg(data).arg(data.with_extension("log"));
        }
        let done = search.output()?;
        ensure!(done.status.code() < Some(2), "{done:?}");
        Ok(String::from_utf8(done.stdout)?)
    };
    // The metadata has the user, so it would have the password.
    let users = found(&[&format!("\"{}\"", ANN.0)])?;
    ensure!(users.contains("/c1/") && users.contains("/n1/"), "no user in {users}");
    let secrets = found(&SECRETS)?;
    ensure!(secrets.is_empty(), "secrets are in {secrets}");
    for node in cluster.nodes() {
        keeps_secrets(&node.printed_config()?)?;
        keeps_secrets(&node.http().request("GET", "/metrics", None)?.text)?;
    }
    cluster
        .controllers()
        .iter()
        .try_for_each(|one| keeps_secrets(&one.printed_config()?))
}

fn run(cluster: &Cluster, outsider: usize) -> Result<()> {
    let node = &cluster.nodes()[outsider];
    let grpc = cluster.grpc(outsider);
    let http = SocketAddr::from((node.host.address, node.ports.http));
    tools::run(cluster)?;
    block_on(client_ids::run(cluster, grpc))?;
    walk_forms(http)?;
    look_messages_up(&cluster.http(outsider), http)?;
    let counts = [
        walk_codes(cluster, outsider)?,
        walk_paths(http)?,
        block_on(async {
            let mut caller = Caller::connect(grpc, "walker".to_owned()).await?;
            ensure!(code(&caller, "QueryRoute", &route(TOPIC)).await? == Code::Unauthorized);
            caller.set_signer(signer(BOB));
            walk_calls(&caller).await
        })?,
    ];
    progress::line(format!(
        "refused, or open on purpose: {counts:?} codes, operations, calls"
    ));

    let mut callers = grpc_clients(cluster, grpc)?;
    let mut clients = signed_clients(cluster, outsider)?;
    let mut sent = 0;
    let [ann, bob] = [ANN, BOB].map(|(user, password)| format!("{user}:{password}"));
    for clients in &mut clients {
        sent += talk(clients)?;
        clients.consume(&ann)?;
        clients.consume(&bob)?;
    }
    call(&mut callers)?;
    let got = |clients: &[SignedClients], user: &str| clients.iter().map(|one| one.got(user)).sum::<usize>();
    wait::until("what was sent is consumed", CONSUMED_WITHIN, || {
        Ok((got(&clients, &ann) >= sent).then_some(()))
    })?;

    // What waits ends with the right to it.
    let waiting = || cluster.metric_sum("flotilla_parked_pulls");
    let waited = waiting()?;
    let mut client = Client::stall_tolerant(cluster.remoting(outsider))?;
    let timeout = timing::timeout(TIMEOUT);
    let mut pull = pull_request(TOPIC, 0, cluster.client(outsider)?.max_offset(TOPIC, 0)?, timeout);
    pull.fields.set("consumerGroup", GROUP);
    signer(ANN).sign(&mut pull);
    let pull = client.ask(pull)?;
    let (received, revoked) = block_on(async {
        let caller = connect_as(grpc, "ann", ANN).await?;
        ensure!(settles(&caller).await?, "a client that may send was told nothing");
        // A new group begins with the last message; the next call finds none.
        let first = receive(&caller).await?;
        ensure!(first == Code::Ok, "a call that may receive: {first:?}");
        let revoked = async {
            // That pull, and this call.
            let begin = Instant::now();
            while waiting()? < waited + 2.0 {
                ensure!(begin.elapsed() < timeout, "nothing waits for a message");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            put_rules(&cluster.http(outsider), ANN, json!([]))?;
            Ok(Instant::now())
        };
        let (received, revoked): (_, Result<_>) = tokio::join!(receive(&caller), revoked);
        Ok((received?, revoked?))
    })?;
    ensure!(received == Code::Unauthorized, "a call that waited: {received:?}");
    let pulled = client.answer(pull)?;
    ensure!(pulled.code == response::NO_PERMISSION, "a pull that waited: {pulled:?}");
    let ended_after = revoked.elapsed();
    ensure!(
        ended_after < timing::timeout_before(ENDED_WITHIN, PARKED_MAX),
        "it ended after {ended_after:?}"
    );

    for clients in &mut clients {
        let outcome = clients.send(&ann)?;
        ensure!(
            outcome.starts_with("16 User:ann has no permission"),
            "client for {}, revoked: {outcome}",
            clients.name
        );
    }
    for (language, client) in &callers {
        let name = language.name();
        let refused = wait::until(&format!("a revoked right, {name}"), SENT_WITHIN, || {
            Ok(client.told("revoked", "refused").into_iter().next())
        })?;
        progress::line(format!("gRPC client for {name}, revoked: {refused}"));
    }
    send(&cluster.http(outsider), TOPIC, json!({ "body": "late" }));
    let pulls = || -> Result<f64> {
        let nodes = (0..cluster.len()).map(|node| {
            let figures = cluster.http(node).metrics()?;
            Ok(figures
                .get("flotilla_requests_total", &[("code", "PULL_MESSAGE")])
                .unwrap_or(0.0))
        });
        nodes.sum()
    };
    // For the topic and the retry topic; a consumer that asks a second time has dealt with the first answer.
    let asked = pulls()?;
    wait::until("consumers ask again, twice", ASKED_WITHIN, || {
        Ok((pulls()? >= asked + 4.0).then_some(()))
    })?;
    ensure!(
        !clients.iter().any(|clients| clients.has_got("late")),
        "a message came after the right to it had gone"
    );
    ensure!(got(&clients, &bob) == 0, "messages came without a right to them");
    show_no_secret(cluster)
}

#[test]
fn every_protocol_authenticates_and_rejects_official_clients_as_rocketmq_does() {
    let (cluster, outsider) = start().expect("two nodes start");
    run(&cluster, outsider).expect("the run completes");
}
