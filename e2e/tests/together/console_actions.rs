//! Tests console actions in a browser, by mouse with JavaScript and by keyboard without it. Also checks that pages keep
//! updating after a leader dies.

use std::time::Duration;

use flotilla_api::message_id;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::admin::{at, get, send};
use flotilla_e2e::browser::{Browser, DOWN, ENTER, SHOWN};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::command::succeeds;
use flotilla_e2e::http::Http;
use flotilla_e2e::wait;
use serde_json::{Value, json};

/// How long queues and replicas may take to move.
const MOVED: Duration = Duration::from_secs(60);

/// Something that people do. `WAY` in it is how they do it, so that they do not meet each other's traces.
struct Deed<'a> {
    /// The page where it begins.
    from: &'a str,
    /// The form, to which that page has a link.
    form: &'a str,
    /// What they fill in there, beside what the link did.
    fields: &'a [(&'a str, &'a str)],
    /// What the console says will happen.
    says: &'a str,
    /// What they fill in beside that.
    last: &'a [(&'a str, &'a str)],
    /// What the page shows that follows.
    shows: &'a str,
}

/// Forms that are sent both ways. [`Operator`] sends the others, but for finishing an upgrade: this cluster has none
/// open.
const DEEDS: [Deed<'static>; 8] = [
    Deed {
        from: "/console/topics",
        form: "/console/create-topic",
        fields: &[("topic", "made-by-WAY"), ("queues", "2"), ("kind", "fifo")],
        says: "Topic made-by-WAY will be created with 2 queues. Type: FIFO",
        last: &[],
        shows: "Topic made-by-WAY",
    },
    Deed {
        from: "/console/topics/made-by-WAY",
        form: "/console/send-message",
        fields: &[("body", "<b>bold & שלום"), ("keys", "by-WAY")],
        says: "will be stored in made-by-WAY",
        last: &[],
        shows: "<b>bold & שלום",
    },
    Deed {
        from: "/console/consumers/readers-WAY",
        form: "/console/reset-offsets",
        fields: &[("to", "beginning")],
        says: "will replay 1 message of read and skip",
        last: &[],
        shows: "1 message behind",
    },
    Deed {
        from: "/console/consumers/readers-WAY",
        form: "/console/limit-delivery",
        fields: &[("messages", "500")],
        says: "will change from none to 500 messages per second",
        last: &[],
        shows: "Delivery limit: 500 messages per second.",
    },
    Deed {
        from: "/console/groups/g1",
        form: "/console/hand-over",
        fields: &[],
        says: "No messages are lost",
        last: &[],
        shows: "Raft group g1",
    },
    Deed {
        from: "/console/users",
        form: "/console/put-user",
        fields: &[("user", "by-WAY"), ("super", "yes")],
        says: "User by-WAY will be created as a super user",
        last: &[("password", "a-secret-by-WAY")],
        shows: "User by-WAY",
    },
    Deed {
        from: "/console/topics/made-by-WAY",
        form: "/console/change-topic",
        fields: &[("messages", "5")],
        says: "made-by-WAY will be updated",
        last: &[],
        shows: "Topic made-by-WAY",
    },
    Deed {
        from: "/console/topics/made-by-WAY",
        form: "/console/delete-topic",
        fields: &[],
        says: "Topic made-by-WAY will be permanently deleted, with 1 message",
        last: &[("typed", "made-by-WAY")],
        shows: "Create a topic",
    },
];

/// Who leads, as the page of a Raft group says.
const LEADER: &str = "
    const names = Array.from(document.querySelectorAll('dt'));
    return names.find((name) => name.innerText === 'Leader').nextElementSibling.innerText";

/// How somebody uses the console.
#[derive(Clone, Copy, PartialEq)]
enum Way {
    Mouse,
    Keys,
}

impl Way {
    fn name(self) -> &'static str {
        match self {
            Self::Mouse => "mouse",
            Self::Keys => "keys",
        }
    }

    fn go_to(self, browser: &Browser, element: &str) {
        match self {
            Self::Mouse => browser.click(element),
            Self::Keys => browser.tab_to(element),
        }
        .expect(element);
    }

    /// Follows a link or presses a button.
    fn push(self, browser: &Browser, element: &str) {
        self.go_to(browser, element);
        if self == Self::Keys {
            browser.press(ENTER).expect(element);
        }
    }

    fn fill_in(self, browser: &Browser, name: &str, value: &str) {
        let field = format!("[name={name}]");
        let has_choices = browser.run(
            "return document.querySelector(arguments[0]).matches('select')",
            &[&field],
        );
        if has_choices.expect(name) == false {
            self.go_to(browser, &field);
            return browser.press(value).expect(name);
        }
        if self == Self::Mouse {
            return browser.click(&format!("{field} [value={value}]")).expect(name);
        }
        self.go_to(browser, &field);
        wait::until(&format!("{name} is {value}"), SHOWN, || {
            let is_chosen = browser.run("return document.activeElement.value === arguments[0]", &[value])?;
            if is_chosen == false {
                browser.press(DOWN)?;
            }
            Ok((is_chosen == true).then_some(()))
        })
        .expect("choose with the keyboard");
    }

    fn carry_out(self, browser: &Browser, node: &str, deed: &Deed<'_>) {
        let named = |text: &str| text.replace("WAY", self.name());
        browser.open(&format!("{node}{}", named(deed.from))).expect(deed.from);
        self.push(browser, &format!("a[href*='{}']", deed.form));
        browser.await_text("Preview").expect(deed.form);
        for (name, value) in deed.fields {
            self.fill_in(browser, name, &named(value));
        }
        self.push(browser, "main form button");
        browser.await_text(&named(deed.says)).expect(deed.form);
        for (name, value) in deed.last {
            self.fill_in(browser, name, &named(value));
        }
        self.push(browser, "button[value=confirm]");
        wait::until(&format!("{} has happened", deed.form), SHOWN, || {
            let is_asked = browser.run("return document.querySelector('[value=confirm]') !== null", &[])?;
            Ok((is_asked == false && browser.shows(&named(deed.shows))?).then_some(()))
        })
        .expect("the page that follows");
    }
}

/// Sends forms by mouse, and sees in the API what they did.
struct Operator<'a> {
    browser: &'a Browser,
    node: String,
    http: Http,
}

impl Operator<'_> {
    fn does(&self, from: &str, form: &str, fields: &[(&str, &str)], says: &str, shows: &str) {
        let deed = Deed {
            from,
            form: &format!("/console/{form}"),
            fields,
            says,
            last: &[],
            shows,
        };
        Way::Mouse.carry_out(self.browser, &self.node, &deed);
    }

    fn sees(&self, path: &str, what: &str, holds: impl Fn(&Value) -> bool) {
        wait::until(&format!("{path}: {what}"), MOVED, || {
            let (status, answer) = self.http.get(path)?;
            Ok((status == 200 && answer["stale"] != true && holds(&answer)).then_some(()))
        })
        .expect(what);
    }

    fn misses(&self, path: &str) {
        assert_eq!(self.http.get(path).expect("an answer").0, 404, "{path}");
    }

    fn awaits_moves(&self) {
        self.sees("/v1/moves", "all have ended", |list| {
            let mut moves = list["moves"].as_array().into_iter().flatten();
            moves.all(|one| one["state"] == "done" || one["state"] == "cancelled")
        });
    }

    fn changes_rules(&self) {
        let made = self
            .http
            .put("/v1/users/guest", &json!({ "password": "a-guests-secret" }));
        assert_eq!(made.expect("a user").0, 201);
        let (page, rules) = ("/console/users/guest", "/v1/acls/guest");
        let rule = [("resource", "Topic:read"), ("actions", "Sub")];
        self.does(page, "put-rule", &rule, "User guest may", "Topic:read");
        self.sees(rules, "a rule", |all| all["rules"][0]["resource"] == "Topic:read");
        self.does(page, "delete-rule", &[], "This rule will be deleted", "Add a rule");
        self.sees(rules, "no rule", |all| all["rules"][0].is_null());
        self.does(page, "delete-user", &[], "User guest will be deleted", "Create a user");
        self.misses("/v1/users/guest");
    }

    fn resends(&self, cluster: &Cluster, id: &str) {
        let (_, position) = message_id::decode(id).expect("a position");
        let given_up = RemotingCommand::request(request::CONSUMER_SEND_MSG_BACK)
            .with_field("offset", position)
            .with_field("group", "readers-mouse")
            .with_field("delayLevel", "-1");
        let answer = cluster.client(0).expect("connect").call(given_up).expect("an answer");
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
        let letters = "/v1/consumer-groups/readers-mouse/dead-letters";
        self.sees(letters, "a dead letter", |list| list["items"][0].is_object());
        let page = "/console/consumers/readers-mouse/dead-letters";
        self.does(
            page,
            "resend-dead-letters",
            &[],
            "1 dead letter of",
            "Consumption status",
        );
        self.sees("/v1/topics/read/queues", "a copy", |all| {
            all["queues"][0]["max_offset"] == 2
        });
    }

    fn moves_queues(&self) {
        let queues = "/v1/topics/read/queues";
        let is_in_g2 = get(&self.http, queues)["queues"][0]["group"] == "g2";
        let to = if is_in_g2 { "g3" } else { "g2" };
        let fields = [("queue", "0"), ("group", to)];
        self.does(
            "/console/topics/read",
            "move-queue",
            &fields,
            "will move from",
            "Rebalance queues",
        );
        self.sees(queues, "the queue has moved", |all| all["queues"][0]["group"] == to);
        self.awaits_moves();

        let (page, group) = (format!("/console/groups/{to}"), format!("/v1/groups/{to}"));
        self.does(&page, "drain", &[], "until it is reopened", "Rebalance queues");
        self.awaits_moves();
        self.sees(&group, "drained", |group| {
            group["draining"] == true && group["open_queues"] == 0 && group["coordinator_slots"] == 0
        });
        self.does(&page, "reopen-group", &[], "will accept queues again", "Drain");
        self.sees(&group, "reopened", |group| group["draining"] != true);
        self.does(
            "/console/moves",
            "rebalance",
            &[],
            "will move to another Raft group",
            "Producer pause",
        );
        self.awaits_moves();
        self.sees(&group, "it has its part", |group| {
            group["coordinator_slots"].as_u64() > Some(0)
        });
    }

    /// Three nodes cannot spare one, so a fourth comes.
    fn retires_a_node(&self, cluster: &mut Cluster) {
        cluster.await_whole().expect("all are back");
        let place = cluster.add_node().expect("a fourth node");
        cluster.await_whole().expect("its Raft group has a leader");
        let (page, node) = ("/console/nodes/n4", "/v1/nodes/n4");
        let evacuate = || self.does(page, "evacuate", &[], "will be rebuilt on other nodes", "Reopen");
        evacuate();
        self.sees(node, "it leaves", |node| node["evacuating"] == true);
        self.does(page, "reopen-node", &[], "will accept replicas again", "Evacuate");
        self.sees(node, "it stays", |node| node["evacuating"] != true);
        evacuate();
        self.sees(node, "it is empty", |node| node["evacuated"] == true);
        cluster.kill(place).expect("switch it off");
        self.sees(node, "it is off", |node| node["alive"] == false);
        self.does(
            page,
            "forget-node",
            &[],
            "Node n4 will be removed from the cluster",
            "Nodes",
        );
        self.misses(node);
    }
}

fn address(cluster: &Cluster, node: usize) -> String {
    format!("http://{}", at(cluster.nodes()[node].ports.http))
}

#[test]
fn actions_work_by_mouse_and_keyboard_and_pages_update_after_failover() {
    let mut cluster = Shape::of(3).steady_leaders().start().expect("three nodes start");
    let http = cluster.http(0);
    http.create_topic("read", 1).expect("topic");
    let once = send(&http, "read", json!({ "body": "once" }));
    let browser = Browser::start().expect("a browser");
    browser.look(1280, false).expect("a window");
    for way in [Way::Mouse, Way::Keys] {
        let server = at(cluster.nodes()[0].ports.remoting);
        let name = way.name();
        succeeds(
            &format!("consume --server {server} --topic read --group readers-{name} --from first --count 1"),
            "",
        );
        browser.allow_script(way == Way::Mouse).expect("script or none");
        for deed in &DEEDS {
            way.carry_out(&browser, &address(&cluster, 0), deed);
        }
    }
    browser.allow_script(true).expect("script");
    let operator = Operator {
        browser: &browser,
        node: address(&cluster, 0),
        http,
    };
    operator.changes_rules();
    operator.resends(&cluster, once["message_id"].as_str().expect("an id"));
    operator.moves_queues();
    outlives(&mut cluster, &browser);
    operator.retires_a_node(&mut cluster);
}

/// A page shows a new leader when the old one is killed, and goes on when its own node was away.
fn outlives(cluster: &mut Cluster, browser: &Browser) {
    let leader = get(&cluster.http(0), "/v1/groups/g1")["leader"].clone();
    let leader = leader.as_str().expect("a leader");
    let killed = cluster.place(leader).expect("its place");
    let looked_at = (killed + 1) % cluster.len();
    browser
        .open(&format!("{}/console/groups/g1", address(cluster, looked_at)))
        .expect("a page");
    let leads = |browser: &Browser| browser.run(LEADER, &[]);
    assert_eq!(leads(browser).expect("a leader"), leader);
    cluster.kill(killed).expect("kill the leader");
    wait::until("the page names another leader", SHOWN, || {
        let now = leads(browser)?;
        Ok((now != leader && now != "none").then_some(()))
    })
    .expect("it stays new");

    cluster.kill(looked_at).expect("kill the node that is looked at");
    browser.await_text("No response").expect("it says so");
    cluster.launch_all().expect("all start again");
    browser.await_text("Live").expect("it goes on");
}
