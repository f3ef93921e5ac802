//! The projects in `docs/examples` do what their README says, on a new cluster and again on the same one.
//!
//! Every message has a new id, so the checks read the output of both runs together. That also catches a message that must
//! never arrive, if it does so after the first run has ended.

use std::collections::BTreeSet;

use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::examples;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const RUNS: usize = 2;

/// What all runs of an example printed.
struct Output(String);

impl Output {
    /// Runs an example. Returns `None` if it is skipped.
    fn of(name: &str) -> Option<Self> {
        if !examples::install(name).expect("install the example") {
            return None;
        }
        let cluster = Cluster::standalone().expect("start a cluster");
        Some(Self::against(name, &cluster, &[]))
    }

    /// Runs an installed example against this cluster.
    fn against(name: &str, cluster: &Cluster, variables: &[(&str, String)]) -> Self {
        let home = tempfile::tempdir().expect("create a directory");
        let run = |_| examples::run(name, cluster, variables, home.path()).unwrap_or_else(|error| panic!("{error:#}"));
        let text: String = (0..RUNS).map(run).collect();
        // The harness shows this if a check fails.
        println!("{text}");
        Self(text)
    }

    /// Returns the rest of each line that starts with `prefix`, in order. Drops repeats, because delivery is at least once.
    fn after(&self, prefix: &str) -> Vec<&str> {
        let mut seen = BTreeSet::new();
        let rests = self.0.lines().filter_map(|line| line.strip_prefix(prefix));
        rests.map(str::trim).filter(|rest| seen.insert(*rest)).collect()
    }

    fn set(&self, prefix: &str) -> BTreeSet<&str> {
        self.after(prefix).into_iter().collect()
    }

    /// Like [`Output::set`], for lines of which each run prints `per_run`.
    #[track_caller]
    fn exactly(&self, per_run: usize, prefix: &str) -> BTreeSet<&str> {
        let set = self.set(prefix);
        assert_eq!(set.len(), RUNS * per_run, "lines that start with {prefix:?}");
        set
    }

    #[track_caller]
    fn assert_order(&self, earlier: &str, later: &str) {
        let find = |wanted| self.0.lines().position(|line| line == wanted);
        assert!(
            matches!((find(earlier), find(later)), (Some(first), Some(second)) if first < second),
            "expected {earlier:?} and then {later:?}"
        );
    }
}

fn check_plain(output: &Output, per_run: usize) {
    assert_eq!(output.set("plain: received"), output.exactly(per_run, "plain: sent"));
}

fn check_ordered(output: &Output) {
    let sent = output.exactly(6, "ordered: sent");
    assert_eq!(output.set("ordered: received"), sent);
    for event in sent {
        let (id, _) = event.split_once(' ').expect("an id and a step");
        let steps = output.after(&format!("ordered: received {id}"));
        assert_eq!(steps, ["created", "paid", "shipped"], "{id}");
    }
}

fn check_delayed(output: &Output) {
    let time = |text| OffsetDateTime::parse(text, &Rfc3339).expect("a time");
    for sent in output.exactly(1, "delayed: sent") {
        let (id, due) = sent.split_once(" due ").expect("an id and a time");
        let arrivals = output.after(&format!("delayed: received {id} at"));
        let first = arrivals.into_iter().map(time).min().expect("the message arrived");
        assert!(first >= time(due), "{id} was due at {due} and arrived at {first}");
    }
}

fn check_transactional(output: &Output) {
    let [rolled_back, committed, undecided] =
        ["rolled back", "committed", "left undecided"].map(|what| output.exactly(1, &format!("transactional: {what}")));
    let received = output.set("transactional: received");
    assert!(received.is_disjoint(&rolled_back), "a rolled-back message arrived");
    assert_eq!(received, &committed | &undecided);
    for id in undecided {
        output.assert_order(
            &format!("transactional: checked {id}"),
            &format!("transactional: received {id}"),
        );
    }
}

fn check_retries(output: &Output) {
    let sent = output.exactly(1, "retries: sent");
    assert_eq!(output.set("retries: dead letter"), sent);
    // A call that times out in a stall can add or skip an attempt, so one run with the exact count is enough.
    let exact = sent
        .iter()
        .find(|id| output.after(&format!("retries: failed {id} attempt")) == ["1", "2", "3"]);
    let id = exact.expect("a message was attempted exactly three times");
    output.assert_order(
        &format!("retries: failed {id} attempt 3"),
        &format!("retries: dead letter {id}"),
    );
}

fn check_poison(output: &Output) {
    for id in output.exactly(1, "poison: sent") {
        let steps = output.after(&format!("poison: received {id}"));
        assert_eq!(steps, ["created", "shipped"], "{id}");
        assert_eq!(output.after(&format!("poison: dead letter {id}")), ["garbled"], "{id}");
        output.assert_order(
            &format!("poison: failed {id} garbled attempt 3"),
            &format!("poison: received {id} shipped"),
        );
    }
}

fn check_five_kinds(name: &str) -> Output {
    let output = Output::of(name).expect("only Go is skipped");
    check_plain(&output, 1);
    check_ordered(&output);
    check_delayed(&output);
    check_transactional(&output);
    check_retries(&output);
    output
}

#[test]
fn the_readme_lists_the_examples_that_are_tested() {
    let listed: Vec<_> = examples::commands()
        .filter_map(|command| command.rsplit(' ').next())
        .collect();
    assert_eq!(listed, examples::NAMES);
}

#[test]
fn java_remoting_shows_five_kinds_of_messages_a_poison_message_and_a_pull_consumer() {
    let output = check_five_kinds("java-remoting");
    check_poison(&output);
    assert_eq!(output.set("pull: received"), output.exactly(1, "pull: sent"));
}

#[test]
fn java_grpc_shows_five_kinds_of_messages_and_a_poison_message() {
    check_poison(&check_five_kinds("java-grpc"));
}

#[test]
fn spring_boot_shows_five_kinds_of_messages() {
    check_five_kinds("spring-boot");
}

#[test]
fn go_sends_and_consumes() {
    if let Some(output) = Output::of("go") {
        check_plain(&output, 3);
    }
}

#[test]
fn python_sends_and_consumes() {
    check_plain(&Output::of("python").expect("only Go is skipped"), 3);
}

#[test]
fn the_canary_gets_the_marked_messages_and_the_stable_group_all_others() {
    let output = Output::of("canary").expect("only Go is skipped");
    let sent = output.exactly(5, "canary: sent");
    let [stable, unset, canary] = ["stable", "unset", "canary"].map(|lane| {
        let suffix = format!(" lane {lane}");
        let ids: BTreeSet<_> = sent.iter().filter_map(|line| line.strip_suffix(&suffix)).collect();
        assert!(!ids.is_empty(), "no message was sent with{suffix}");
        ids
    });
    assert_eq!(output.set("canary: billing-stable received"), &stable | &unset);
    assert_eq!(output.set("canary: billing-canary received"), canary);
}

#[test]
fn secure_uses_only_its_own_topic_on_a_cluster_that_enforces_authentication_and_tls() {
    assert!(examples::install("secure").expect("install the example"));
    let directory = tempfile::tempdir().expect("create a directory");
    let (cluster, variables) = examples::secure_cluster(&directory.path().join("tls")).expect("start a cluster");
    let output = Output::against("secure", &cluster, &variables);
    let sent = output.exactly(1, "secure: sent");
    assert_eq!(output.set("secure: received"), sent);
    assert_eq!(output.set("secure: denied"), sent);
}
