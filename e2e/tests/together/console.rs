//! Tests the console on every node. User-supplied names and messages are rendered as text.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_e2e::admin::{EMPTY, SOON, ask, at, found, get, is_problem, one, queues, send, steady_three, topics};
use flotilla_e2e::command::{fails, succeeds, succeeds_with_progress};
use flotilla_e2e::consumer::Consumer;
use flotilla_e2e::http::{Answer, Http, without_reuse};
use flotilla_e2e::wait;
use serde_json::{Value, json};
use ureq::Agent;

/// More than a page of queues.
const QUEUES: u32 = 51;
/// What somebody may type anywhere: markup, a direction that does not end, a character that nobody sees.
const TYPED: &str = "<script>alert(1)</script>\"'\u{202e}שלום\u{7}";
const SHOWN: &str = "&lt;script&gt;alert(1)&lt;/script&gt;&quot;'<span class=\"hidden\">U+202E</span>שלום\
                     <span class=\"hidden\">U+0007</span>";

/// A page as browsers get it: it may load nothing from elsewhere, and holds no script but the one of the console.
fn page(http: &Http, path: &str, status: u16) -> Answer {
    let answer = ask(http, "GET", path, "");
    assert_eq!(answer.status, status, "{path}: {}", answer.text);
    assert_eq!(answer.header("content-type"), "text/html; charset=utf-8", "{path}");
    let policy = answer.header("content-security-policy");
    assert!(policy.starts_with("default-src 'none';"), "{path}: {policy}");
    assert_eq!(answer.text.matches("<script").count(), 1, "{path}: {}", answer.text);
    answer
}

/// Resolves a URL on the page at `path`. It must be relative and stay below the root, or a proxy's prefix would be lost.
fn resolve(path: &str, url: &str) -> String {
    assert!(url.starts_with('.'), "{path}: {url} is not relative");
    let path = path.split('?').next().expect("a path");
    let mut directory = &path[..path.rfind('/').expect("a slash")];
    let mut url = url.trim_start_matches("./");
    while let Some(rest) = url.strip_prefix("../") {
        directory = &directory[..directory.rfind('/').expect("a URL below the root")];
        url = rest;
    }
    format!("{directory}/{url}")
}

/// Addresses that the page at `path` leads to, or is made of.
fn links(path: &str, page: &str) -> BTreeSet<String> {
    let links = ["href=\"", "src=\"", "action=\""]
        .into_iter()
        .flat_map(|name| page.split(name).skip(1));
    let links = links.map(|rest| {
        rest.split('"')
            .next()
            .expect("the end of an address")
            .replace("&amp;", "&")
    });
    let links = links.filter(|link| !link.starts_with('#'));
    links.map(|link| resolve(path, &link)).collect()
}

#[test]
fn all_links_resolve_and_user_input_is_escaped_on_every_page() {
    let cluster = one();
    let http = cluster.http(0);
    assert!(page(&http, "/", 200).text.contains("No topics yet"));
    http.create_topic("orders", QUEUES).expect("topic");
    let message = json!({ "body": TYPED, "tag": TYPED, "keys": [TYPED], "queue": 0, "properties": { "note": TYPED } });
    let (status, sent) = http.post("/v1/topics/orders/messages", &message).expect("a response");
    assert_eq!(status, 200, "{sent}");
    let order = send(
        &http,
        "orders",
        json!({ "body": r#"{"order":17,"items":[]}"#, "keys": ["o17"], "queue": 0 }),
    );
    let groups = ["billing".to_owned()];
    let ports = [cluster.nodes()[0].ports.remoting];
    let _consumer = Consumer::clustering(TYPED, &groups, "orders", &ports).expect("a consumer");
    wait::until("a member with two messages left", SOON, || {
        let group = http.get_ok("/v1/consumer-groups/billing")?;
        let lags = group["queues"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|queue| queue["lag"].as_i64());
        Ok((group["members"][0]["client_id"] == TYPED && lags.sum::<i64>() == 2).then_some(()))
    })
    .expect("a consumer group");
    let wanted = get(&http, "/v1/consumer-groups/billing")["subscriptions"].clone();
    assert_eq!(
        json!([wanted[0]["topic"], wanted[0]["expression"]]),
        json!(["orders", "*"])
    );

    let mut known = BTreeSet::from(["/".to_owned()]);
    let mut open = Vec::from_iter(known.clone());
    while let Some(path) = open.pop() {
        if !(path == "/" || path.starts_with("/console/")) || path.contains('.') {
            assert_eq!(ask(&http, "GET", &path, "").status, 200, "{path}");
            continue;
        }
        let new: Vec<String> = links(&path, &page(&http, &path, 200).text)
            .difference(&known)
            .cloned()
            .collect();
        known.extend(new.iter().cloned());
        open.extend(new);
        assert!(known.len() < 1_000, "links without end: {known:?}");
    }
    assert!(known.contains("/console/topics/orders?find=&from=50"), "{known:?}");

    let id = order["message_id"].as_str().expect("an id");
    for (path, has) in [
        ("/", "Healthy"),
        ("/", "billing"),
        ("/", "<span class=\"replica leader\">leader</span>"),
        ("/", "aria-current=\"true\">Last 5 minutes"),
        ("/?hours=1", "aria-current=\"true\">Last hour"),
        ("/console/topics", "3 days (default)"),
        ("/console/topics/orders", "3 days (default)"),
        ("/console/topics/orders", ": open, offsets 0 to 1\""),
        ("/console/create-topic", "Leave empty for 3 days (default)."),
        ("/console/change-topic", "Leave empty for 3 days (default)."),
        ("/console/nodes", "ready"),
        ("/console/groups", "/console/groups/g1"),
        ("/console/groups/g1", "<td>leader</td>"),
        ("/console/topics", "orders"),
        ("/console/topics?find=none", "No matches"),
        ("/console/topics/orders", "1–50 of 51"),
        ("/console/consumers", "billing"),
        ("/console/consumers/billing", "2 messages behind"),
        ("/console/consumers/billing", SHOWN),
        ("/console/consumers/billing", "<td class=\"typed\"><bdi>*</bdi></td>"),
        ("/console/messages?topic=orders", SHOWN),
        ("/console/messages?topic=orders&key=o17", id),
        ("/console/messages?topic=orders&queue=0&offset=1", id),
        (&format!("/console/messages?id={id}"), "\n  &quot;order&quot;: 17,\n"),
        (&format!("/console/messages?id={id}&view=hex"), "00000000  7b 22 6f"),
    ] {
        let page = page(&http, path, 200).text;
        assert!(page.contains(has), "{path} lacks {has}: {page}");
    }
    let typed = sent["message_id"].as_str().expect("an id");
    let typed = page(&http, &format!("/console/messages?id={typed}&view=text"), 200).text;
    // Its tag, its key, its body and the property, beside those that hold the tag and the key.
    assert_eq!(typed.matches(SHOWN).count(), 6, "{typed}");
    finds_by_time(&http);
}

/// Messages of many queues come in the order in which they were stored.
fn finds_by_time(http: &Http) {
    let sent = (1..=20).chain([50, 7, 50]).map(|queue: u32| {
        // Each has a millisecond of its own.
        std::thread::sleep(Duration::from_millis(2));
        send(http, "orders", json!({ "body": "later", "queue": queue }))["message_id"].clone()
    });
    let sent: Vec<Value> = sent.collect();
    let id = |place: usize| sent[place].as_str().expect("an id");
    let since = found(http, &format!("id={}", id(19)))["stored_at"].clone();
    let listed = |more: &str| {
        let list = found(http, &format!("topic=orders&since={since}{more}"));
        let items = list["items"].as_array().expect("items").iter();
        let ids: Vec<Value> = items.map(|message| message["message_id"].clone()).collect();
        (ids, list["truncated"] == true)
    };
    assert_eq!(listed(""), (sent[19..].to_vec(), false));
    assert_eq!(listed("&max=2"), (sent[19..21].to_vec(), true));
    assert_eq!(listed("&queue=7"), (vec![sent[21].clone()], false));
    assert_eq!(listed("&key=o17"), (Vec::new(), false));
    assert!(found(http, "topic=orders&since=0&key=o17")["items"][0].is_object());
    for (query, status) in [("queue=51", 404), ("queue=0&offset=0", 400)] {
        let answer = ask(http, "GET", &format!("/v1/messages?topic=orders&since=0&{query}"), "");
        assert!(is_problem(&answer, status, false), "{query}: {answer:?}");
    }

    let shown = |more: &str| page(http, &format!("/console/messages?topic=orders{more}"), 200).text;
    let newest = shown("");
    let rows = [22, 21, 20, 19, 3].map(|place| newest.find(id(place)).expect("one of the newest twenty"));
    assert!(rows.is_sorted() && !newest.contains(id(2)), "{newest}");
    let oldest = shown("&time=2001-01-01T00:00");
    assert!(oldest.contains(SHOWN) && oldest.contains("There are more"), "{oldest}");
    assert!(shown("&time=2999-01-01T00:00").contains("No messages found"));
}

/// Reported for RocketMQ as apache/rocketmq-dashboard#4185.
#[test]
fn search_by_key_says_that_it_is_cut_and_reaches_older_messages() {
    let cluster = one();
    let http = cluster.http(0);
    http.create_topic("orders", 2).expect("topic");
    let sent = (0..103).map(|number| {
        // Each has a millisecond of its own.
        std::thread::sleep(Duration::from_millis(2));
        let message = json!({ "body": "x", "keys": ["same"], "queue": u32::from(number > 0) });
        send(&http, "orders", message)["message_id"].clone()
    });
    let sent: Vec<Value> = sent.collect();
    let listed = |more: &str| {
        let list = found(&http, &format!("topic=orders&key=same{more}"));
        (
            list["items"].as_array().expect("items").clone(),
            list["truncated"] == true,
        )
    };
    let (newest, is_cut) = listed("");
    assert_eq!((newest.len(), is_cut), (100, true));
    let until = &newest[99]["stored_at"];
    let (older, is_cut) = listed(&format!("&until={until}&max=4"));
    assert_eq!((&older[3]["message_id"], is_cut), (&sent[0], false));
    assert_eq!(listed("&queue=0"), (older[3..].to_vec(), false));

    let oldest = sent[0].as_str().expect("an id");
    let first = "/console/messages?topic=orders&key=same";
    let next = format!("{first}&queue=&until={until}");
    assert!(links(first, &page(&http, first, 200).text).contains(&next));
    let last = page(&http, &next, 200).text;
    assert!(last.contains(oldest) && !last.contains("There are more"), "{last}");

    let find = format!("message find --http {}", at(cluster.nodes()[0].ports.http));
    let (_, note) = succeeds_with_progress(&format!("{find} --topic orders --key same"), "");
    assert!(note.ends_with(&format!("--until {until}\n")), "{note}");
    assert!(succeeds(&format!("{find} --topic orders --key same --until {until}"), "").contains(oldest));
    fails(&format!("{find} --id ABC"), 1, &["also give the topic"]);
}

/// Reported for RocketMQ as apache/rocketmq-dashboard#281.
#[test]
fn overview_names_the_lagging_one_of_many_consumer_groups() {
    let cluster = one();
    let http = cluster.http(0);
    http.create_topic("orders", 1).expect("topic");
    for name in (0..60).map(|number| format!("idle{number}")).chain(["late".to_owned()]) {
        let created = http.put_ok(&format!("/v1/consumer-groups/{name}"), &json!({}));
        created.expect("a consumer group");
    }
    let mut client = cluster.client(0).expect("connect");
    client.fill("orders", 1, "late", 2, "x").expect("a backlog");
    let overview = page(&http, "/", 200).text;
    assert!(overview.contains("/console/consumers/late"), "{overview}");
}

#[test]
fn missing_resources_render_an_error_page_and_api_errors_are_unchanged() {
    let cluster = one();
    let http = cluster.http(0);
    for path in [
        "/console/none",
        "/console/a/b/c",
        "/console/topics/none",
        "/console/groups/none",
        "/console/consumers/none",
        "/console/messages?id=none",
        "/console/messages?topic=none",
    ] {
        let page = page(&http, path, 404).text;
        assert!(
            links(path, &page).contains("/console/topics") && page.contains("role=\"alert\""),
            "{path}: {page}"
        );
    }
    let page = page(&http, "/console/messages?topic=t&queue=x", 400).text;
    assert!(page.contains("Queue: x is not a valid number"), "{page}");
    assert!(is_problem(&ask(&http, "GET", "/none", ""), 404, false));
    assert!(is_problem(&ask(&http, "POST", "/", ""), 405, false));
    assert!(get(&http, "/openapi.json")["paths"]["/"].is_null());
    let style = ask(&http, "GET", "/console/style.css", "");
    assert_eq!((style.status, style.header("cache-control")), (200, "no-cache"));
}

/// Returns the value with which a page fills a form field.
fn field_value<'a>(page: &'a str, name: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("name=\"{name}\" value=\"")).expect(name);
    rest.split('"').next().expect("its end")
}

/// A browser at the console of one node, with the cookie that it was given.
pub(super) struct Browser {
    agent: Agent,
    address: String,
    cookie: String,
}

impl Browser {
    pub(super) fn at(port: u16) -> Self {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .build();
        let (agent, address) = (Agent::from(config), format!("http://{}", at(port)));
        let form = agent
            .get(format!("{address}/console/create-topic"))
            .call()
            .expect("a form");
        let cookie = form.headers()["set-cookie"]
            .to_str()
            .expect("a cookie")
            .split(';')
            .next();
        let cookie = cookie.expect("its value").to_owned();
        Self { agent, address, cookie }
    }

    /// The form token, as the cookie has it.
    fn token(&self) -> &str {
        self.cookie.split('=').nth(1).expect("a token")
    }

    /// Sends a form as the console's own page does.
    fn send(&self, path: &str, fields: &[(&str, &str)]) -> (u16, String, String) {
        self.send_from(&self.address, path, fields)
    }

    /// Sends a form as a page of `origin` would: status, where it leads, and the page.
    fn send_from(&self, origin: &str, path: &str, fields: &[(&str, &str)]) -> (u16, String, String) {
        let form = without_reuse(self.agent.post(format!("{}{path}", self.address)));
        let form = form.header("origin", origin).header("cookie", &self.cookie);
        let mut answer = form.send_form(fields.iter().copied()).expect("an answer");
        let location = answer
            .headers()
            .get("location")
            .map(|to| resolve(path, to.to_str().expect("an address")));
        let page = answer.body_mut().read_to_string().expect("a page");
        (answer.status().as_u16(), location.unwrap_or_default(), page)
    }

    /// Fills a form in, sees that it says what will happen, looks at things as they are, and has it happen. Where it leads.
    pub(super) fn act(&self, path: &str, fields: &[(&str, &str)], says: &str, before: impl FnOnce()) -> String {
        let mut fields = [fields, &[("token", self.token())]].concat();
        let (status, _, page) = self.send(path, &fields);
        assert!(
            status == 200 && page.contains(says),
            "{path} does not say {says}: {status} {page}"
        );
        before();
        if page.contains("name=\"seen\"") {
            fields.push(("seen", field_value(&page, "seen")));
        }
        fields.push(("button", "confirm"));
        let (status, location, page) = self.send(path, &fields);
        assert_eq!(status, 303, "{path}: {page}");
        location
    }
}

#[test]
fn forms_preview_the_action_and_apply_it_on_confirmation() {
    let cluster = steady_three();
    let http = cluster.http(0);
    let browser = Browser::at(cluster.nodes()[0].ports.http);

    let fields = [
        ("topic", "orders"),
        ("queues", "2"),
        ("kind", "fifo"),
        ("retention", "3h"),
    ];
    let says = "2 queues. Type: FIFO";
    let made = browser.act("/console/create-topic", &fields, says, || {
        assert_eq!(topics(&http), [""; 0])
    });
    assert_eq!(made, "/console/topics/orders");
    let topic = get(&http, "/v1/topics/orders");
    assert_eq!(
        json!([topic["queues"], topic["type"], topic["retention"]["time"]]),
        json!([2, "fifo", "3h"])
    );

    let fields = [
        ("topic", "orders"),
        ("body", "two\r\nlines"),
        ("keys", "a b"),
        ("queue", "1"),
    ];
    let says = "One message of 9 B";
    let sent = browser.act("/console/send-message", &fields, says, || {
        assert_eq!(queues(&http, "orders"), [EMPTY; 2])
    });
    assert!(page(&http, &sent, 200).text.contains("two\nlines"), "{sent}");
    assert_eq!(found(&http, "topic=orders&key=b")["items"][0]["queue"], 1);

    wait::until(
        "the overview shows followers and the recent history of all nodes",
        SOON,
        || {
            let overview = page(&http, "/", 200).text;
            Ok((overview.contains(">follower</span>") && !overview.contains("Data is missing")).then_some(()))
        },
    )
    .expect("a complete overview");

    let server = at(cluster.nodes()[0].ports.remoting);
    succeeds(
        &format!("consume --server {server} --topic orders --group billing --from first --count 1"),
        "",
    );
    let billing = || get(&http, "/v1/consumer-groups/billing")["queues"].clone();
    let of_queue = |queues: &Value| queues.as_array()?.iter().find(|one| one["queue"] == 1).cloned();
    let offset = || of_queue(&billing()).expect("the queue")["consumer_offset"].clone();
    let fields = [("group", "billing"), ("topic", "orders"), ("to", "beginning")];
    let says = "replay 1 message of <bdi>orders</bdi> and skip 0";
    let reset = browser.act("/console/reset-offsets", &fields, says, || assert_eq!(offset(), 1));
    assert_eq!((reset.as_str(), offset()), ("/console/consumers/billing", json!(0)));

    let leader = get(&http, "/v1/groups/g1")["leader"].clone();
    let node = if leader == "n1" { "n2" } else { "n1" };
    let says = "No messages are lost";
    let led = browser.act("/console/hand-over", &[("group", "g1"), ("node", node)], says, || {
        assert_eq!(get(&http, "/v1/groups/g1")["leader"], leader);
    });
    assert_eq!(led, "/console/groups/g1");
    wait::until("another leader", SOON, || {
        Ok((http.leader("g1")?.as_deref() == Some(node)).then_some(()))
    })
    .expect("handed over");
    refuses_plans_that_changed(&http, &browser);
}

/// A plan is not carried out if queues have come since it was shown.
fn refuses_plans_that_changed(http: &Http, browser: &Browser) {
    let token = browser.token();
    // All queues of the topic lie in g1, and may leave it.
    let crowd = |topic: &str| {
        let path = format!("/v1/topics/{topic}");
        for settings in [r#"{"queues":6,"groups":["g1"]}"#, r#"{"groups":[]}"#] {
            let answer = ask(http, "PUT", &path, settings);
            assert!(answer.status < 300, "{answer:?}");
        }
    };
    crowd("crowded");
    for form in ["drain", "rebalance"] {
        let path = format!("/console/{form}");
        let fields = [("group", "g1"), ("token", token)];
        let (status, _, page) = browser.send(&path, &fields);
        assert_eq!(status, 200, "{form}: {page}");
        let seen = field_value(&page, "seen");
        crowd(&format!("before-{form}"));
        let confirmed = [fields[0], fields[1], ("seen", seen), ("button", "confirm")];
        let (status, _, page) = browser.send(&path, &confirmed);
        assert!(
            status == 409 && page.contains("has changed since"),
            "{form}: {status} {page}"
        );
    }
    assert_eq!(get(http, "/v1/moves")["moves"], json!([]));
}

#[test]
fn cross_site_and_invalid_form_submissions_change_nothing() {
    let cluster = one();
    let http = cluster.http(0);
    let browser = Browser::at(cluster.nodes()[0].ports.http);
    let token = browser.token();
    let path = "/console/create-topic";
    let form_fields = [("topic", "orders"), ("button", "confirm"), ("token", token)];
    for (origin, fields) in [
        ("http://elsewhere", &form_fields[..]),
        ("null", &form_fields[..]),
        (&browser.address, &form_fields[..2]),
        (&browser.address, &[form_fields[0], form_fields[1], ("token", "0")]),
    ] {
        let (status, _, page) = browser.send_from(origin, path, fields);
        assert!(
            status == 403 && page.contains("Nothing was changed"),
            "{origin} {fields:?}: {status} {page}"
        );
    }
    for (origin, expected) in [("http://elsewhere", 403), (browser.address.as_str(), 200)] {
        let (status, _, answer) = browser.send_from(origin, "/v1/rebalance", &[]);
        assert_eq!(status, expected, "{origin}: {answer}");
    }
    let send_with = |field: &str, value: &str| browser.send(path, &[&form_fields[..], &[(field, value)]].concat());
    for (field, value, says) in [
        ("topic", "<b>", "&lt;"),
        ("queues", "many", "Queues: many is not a valid number"),
        ("queues", "1000000", "Nothing was changed"),
        ("retention", "long", "long is not a duration"),
    ] {
        let (status, _, page) = send_with(field, value);
        assert!(status == 400 && page.contains(says), "{field}={value}: {status} {page}");
        let typed = value.replace('<', "&lt;").replace('>', "&gt;");
        assert!(
            page.contains(&format!("value=\"{typed}\"")),
            "{field}={value} is gone: {page}"
        );
    }
    assert_eq!(topics(&http), [""; 0]);
    // A topic that exists is not changed.
    http.create_topic("orders", 1).expect("topic");
    let (status, ..) = send_with("queues", "5");
    assert_eq!((status, queues(&http, "orders").len()), (409, 1));
}

/// Sends what nginx forwards with `proxy_set_header Host $host` for a browser at `http://mq.example:8080`.
#[test]
fn forms_work_behind_a_proxy_that_drops_the_port() {
    let cluster = steady_three();
    let browser = Browser::at(cluster.nodes()[0].ports.http);
    let url = |node: usize, path: &str| format!("http://{}{path}", at(cluster.nodes()[node].ports.http));
    let path = "/console/create-topic";
    let form = browser.agent.get(url(0, path)).header("host", "mq.example");
    let mut form = form.header("cookie", &browser.cookie).call().expect("a form");
    let cookie = form.headers()["set-cookie"].to_str().expect("a cookie");
    assert!(!cookie.contains("Path"), "{cookie} does not apply under a prefix");
    let form = form.body_mut().read_to_string().expect("a page");
    let token = field_value(&form, "token");
    // A load balancer may pass the submission to another node.
    let post = |origin: &str, path: &str, token: &str| {
        let request = without_reuse(browser.agent.post(url(1, path))).header("host", "mq.example");
        let request = request.header("origin", origin).header("cookie", &browser.cookie);
        let fields = [("topic", "orders"), ("button", "confirm"), ("token", token)];
        request.send_form(fields).expect("an answer").status().as_u16()
    };
    // A server on another port of the host receives the cookie, but cannot read the form.
    assert_eq!(post("http://mq.example:9999", path, browser.token()), 403);
    assert_eq!(post("http://mq.example:9999", "/v1/rebalance", token), 403);
    assert_eq!(post("http://elsewhere:8080", path, token), 403);
    assert_eq!(topics(&cluster.http(1)), [""; 0]);
    assert_eq!(post("http://mq.example:8080", path, token), 303);
    assert_eq!(topics(&cluster.http(1)), ["orders"]);
}
