//! Opens every console page in a browser: wide and narrow, light and dark. Each page is accessible, and user input is
//! shown verbatim and never executed. The long form saves screenshots to `target/console`.

use std::fs;

use flotilla_e2e::admin::{SOON, one, send};
use flotilla_e2e::browser::Browser;
use flotilla_e2e::browser::accessibility::Checker;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::consumer::Consumer;
use flotilla_e2e::process::build_folder;
use flotilla_e2e::settings::is_full;
use flotilla_e2e::wait;
use serde_json::json;

/// Every page and form: the name of its pictures, its address, and a text that it shows. A new one needs a row here and no more.
const PAGES: [(&str, &str, &str); 34] = [
    ("overview", "/", "Highest consumer lag"),
    ("overview-hour", "/?hours=1", "Replica placement"),
    ("nodes", "/console/nodes", "ready"),
    ("node", "/console/nodes/n1", "Evacuate"),
    ("raft-groups", "/console/groups", "g2"),
    ("raft-group", "/console/groups/g1", "accepting writes"),
    ("topics", "/console/topics", TOPIC),
    ("topic", "/console/topics/100%25%7Corders", "1–50 of 51"),
    (
        "waiting",
        "/console/topics/100%25%7Corders/waiting",
        "Waiting messages of 100%|orders",
    ),
    ("consumers", "/console/consumers", GROUP),
    ("consumer", "/console/consumers/%25%7Cbilling", SHOWN),
    (
        "dead-letters",
        "/console/consumers/%25%7Cbilling/dead-letters",
        "Dead letters of %|billing",
    ),
    ("messages", "/console/messages?topic=100%25%7Corders", SHOWN),
    ("message", "/console/messages?id=ID&view=text", SHOWN),
    ("message-hex", "/console/messages?id=ID&view=hex", "00000000  3c 73 76"),
    (
        "no-messages",
        "/console/messages?topic=none",
        "topic none does not exist",
    ),
    ("moves", "/console/moves", "Rebalance queues"),
    ("backup", "/console/backup", "This cluster is not backed up."),
    ("links", "/console/links", "This cluster has no links."),
    ("users", "/console/users", "Create a user"),
    ("doctor", "/console/doctor", "Risk: Anyone who reaches a port"),
    ("settings", "/console/settings", "Settings of n1"),
    ("create-topic", "/console/create-topic", "Preview"),
    ("send-message", "/console/send-message?topic=%3Cb%3E", "Preview"),
    ("reset-offsets", "/console/reset-offsets?group=billing", "Preview"),
    ("limit-delivery", "/console/limit-delivery?group=billing", "Preview"),
    ("hand-over", "/console/hand-over?group=g1", "Preview"),
    ("change-topic", "/console/change-topic", "Preview"),
    ("delete-topic", "/console/delete-topic", "Preview"),
    (
        CONFIRMATION,
        "/console/delete-topic?topic=100%25%7Corders",
        "will be permanently deleted",
    ),
    ("move-queue", "/console/move-queue", "Preview"),
    ("put-user", "/console/put-user", "Preview"),
    ("put-rule", "/console/put-rule?user=%3Cb%3E", "Preview"),
    ("missing", "/console/none", "This page does not exist"),
];
/// The form that is sent, for the page that says what will happen.
const CONFIRMATION: &str = "confirmation";
/// Names of the pictures, width of the window, whether it is dark.
const LOOKS: [(&str, u32, bool); 4] = [
    ("narrow-light", NARROW, false),
    ("wide-light", 1280, false),
    ("wide-dark", 1280, true),
    ("narrow-dark", NARROW, true),
];
/// As a phone.
const NARROW: u32 = 360;

const TOPIC: &str = "100%|orders";
const GROUP: &str = "%|billing";
/// More than a page of queues.
const QUEUES: u32 = 51;
/// What somebody may type anywhere: markup that runs a script, a direction that does not end, a character that nobody sees.
const TYPED: &str = "<svg/onload=ran=1><script>ran=1</script>\"'&amp;\u{202e}שלום\u{7}";
const SHOWN: &str = "<svg/onload=ran=1><script>ran=1</script>\"'&amp;U+202EשלוםU+0007";
/// Whether something of that became part of the page.
const RUNS: &str =
    "return 'ran' in window || document.scripts.length !== 1 || document.querySelector('[onload]') !== null";

/// Some of all that pages show. The id of a message, and a member of the consumer group.
fn fill(cluster: &Cluster) -> (String, Consumer) {
    let http = cluster.http(0);
    http.create_topic("100%25%7Corders", QUEUES).expect("topic");
    let message = json!({ "body": TYPED, "tag": TYPED, "keys": [TYPED], "queue": 0, "properties": { TYPED: TYPED } });
    let sent = send(&http, "100%25%7Corders", message);
    for number in 0..5 {
        let body = json!({ "order": number, "items": ["coffee", "tea"] }).to_string();
        send(
            &http,
            "100%25%7Corders",
            json!({ "body": body, "keys": [format!("o{number}")] }),
        );
    }
    let ports = [cluster.nodes()[0].ports.remoting];
    let consumer = Consumer::clustering(TYPED, &[GROUP.to_owned()], TOPIC, &ports).expect("a consumer");
    wait::until("a member with messages left", SOON, || {
        let group = http.get_ok("/v1/consumer-groups/%25%7Cbilling")?;
        Ok((group["members"][0]["client_id"] == TYPED).then_some(()))
    })
    .expect("a consumer group");
    (sent["message_id"].as_str().expect("an id").to_owned(), consumer)
}

#[test]
fn every_page_is_accessible_and_user_input_is_never_executed() {
    let checker = Checker::install().expect("axe-core installs");
    let cluster = one();
    let (id, _consumer) = fill(&cluster);
    let node = format!("http://127.0.0.1:{}", cluster.nodes()[0].ports.http);
    let pictures = build_folder().expect("the build directory").join("console");
    fs::create_dir_all(&pictures).expect("create the screenshot directory");
    let browser = Browser::start().expect("a browser");
    // Pages that change while they are looked at are the matter of another test.
    browser.open(&node).expect("the first page");
    browser.click("#live").expect("a button");

    let mut faults = Vec::new();
    for (name, path, text) in PAGES {
        let address = format!("{node}{}", path.replace("ID", &id));
        browser.open(&address).expect(name);
        if name == CONFIRMATION {
            browser.click("main form button").expect(name);
        }
        browser.await_text(text).expect(name);
        assert_eq!(
            browser.run(RUNS, &[]).expect(name),
            false,
            "{name}: typed text is markup"
        );
        for (look, width, is_dark) in LOOKS {
            browser.look(width, is_dark).expect(name);
            if is_full() {
                let picture = browser.picture().expect(name);
                fs::write(pictures.join(format!("{name}-{look}.png")), picture).expect("write a picture");
            }
            let shown = browser
                .run("return document.documentElement.scrollWidth", &[])
                .expect(name);
            if shown != width {
                faults.push(format!("{name}, {look}: {shown} wide"));
            }
            // It looks at all that is there, also where one has to scroll.
            let found = match (width, is_dark) {
                (NARROW, _) => continue,
                (_, false) => checker.faults(&browser),
                (_, true) => checker.faults_of_colours(&browser),
            };
            let found = found.expect(name).into_iter();
            faults.extend(found.map(|fault| format!("{name}, {look}: {fault}")));
        }
        let complaints = browser.complaints().expect(name).into_iter();
        // A status is one to the browser.
        let complaints = complaints.filter(|complaint| !complaint.starts_with(&format!("{address} - Failed to load")));
        faults.extend(complaints.map(|complaint| format!("{name}: {complaint}")));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
    println!("figure: C2 pages looked at: {}", PAGES.len());
}
