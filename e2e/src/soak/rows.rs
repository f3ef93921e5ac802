//! Defines the soak rows: the tests to run and the settings that select their long forms.

use std::io;
use std::process::Command;

use super::results::Results;
use crate::timing;

/// Seeds of one row are begun for so long.
const SEEDS_SECONDS: u64 = 600;
/// More than that takes.
const SEEDS_MAX: u64 = 100_000;
/// Asks a test for its long form.
const FULL: &[(&str, &str)] = &[("FLOTILLA_TEST_SIZE", "full")];

pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) what: &'static str,
    kind: Kind,
    /// Environment variables.
    pub(super) settings: &'static [(&'static str, &'static str)],
}

enum Kind {
    /// Test program, and the part of it.
    Tests(&'static str, &'static str),
    /// All tests that these arguments of `cargo test` select, in their short forms.
    Suite(&'static str),
    /// Seeds of the simulator that were not run before, with this argument.
    Seeds(&'static str),
}

/// What the simulator counts seeds as.
const SEEDS: &str = "seeds";

impl Row {
    /// Whether it runs whole test binaries. Their tests need not print figures, so the row counts the tests.
    pub(super) fn is_suite(&self) -> bool {
        matches!(self.kind, Kind::Suite(_))
    }

    /// What runs it. The simulator stands beside this program.
    pub(super) fn command(&self, results: &Results) -> io::Result<Command> {
        // Of the whole workspace: for a package alone, dependencies are compiled anew with other features.
        let cargo_test = |selection: &str| {
            (
                std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()),
                format!("test --release --locked --workspace {selection} --nocapture --test-threads=2"),
            )
        };
        let (program, arguments) = match self.kind {
            Kind::Tests(program, test) => cargo_test(&format!("--test {program} -- {test} --include-ignored")),
            Kind::Suite(selection) => cargo_test(selection),
            Kind::Seeds(more) => {
                let first = results.total(self.name, SEEDS);
                let last = first + SEEDS_MAX;
                (
                    std::env::current_exe()?.with_file_name("flotilla-sim").into(),
                    format!("{more} --seeds {first}..{last} --budget {SEEDS_SECONDS}"),
                )
            }
        };
        let mut command = Command::new(program);
        command
            .args(arguments.split_whitespace())
            .env(timing::VARIABLE, "1")
            // Other runs repeat the cases of one fixed seed: see `.cargo/config.toml`.
            .env("PROPTEST_RNG_SEED", (results.runs(self.name) + 2).to_string())
            .envs(self.settings.iter().copied());
        Ok(command)
    }
}

const fn storage(name: &'static str, what: &'static str, program: &'static str, test: &'static str) -> Row {
    Row {
        name,
        what,
        kind: Kind::Tests(program, test),
        settings: FULL,
    }
}

const fn cluster(
    name: &'static str,
    what: &'static str,
    (program, tests): (&'static str, &'static str),
    settings: &'static [(&'static str, &'static str)],
) -> Row {
    Row {
        name,
        what,
        kind: Kind::Tests(program, tests),
        settings,
    }
}

const fn seeds(name: &'static str, what: &'static str, more: &'static str) -> Row {
    Row {
        name,
        what,
        kind: Kind::Seeds(more),
        settings: &[],
    }
}

/// In the order in which they are run first.
pub(super) const ROWS: &[Row] = &[
    Row {
        name: "W1",
        what: "the wall-clock bounds of all tests with real processes",
        kind: Kind::Suite("--test gate --test together --test alone --"),
        settings: &[],
    },
    Row {
        name: "W2",
        what: "all unit tests, with their wall-clock bounds and new random cases",
        kind: Kind::Suite("--lib -- --include-ignored"),
        settings: &[],
    },
    storage("D1", "the log torn at every byte", "storage_torn", ""),
    storage("D2", "every bit flipped", "storage_damage", "a_flipped_bit"),
    storage("D3", "garbage and misplaced sectors", "storage_damage", "garbage"),
    storage("D4", "crashes at every call to the disk", "storage_*", "crash"),
    storage("D6", "failing calls to the disk", "storage_crash", "a_call_that_fails"),
    Row {
        name: "S1",
        what: "protocols in every order of their steps",
        kind: Kind::Tests("protocols", ""),
        settings: FULL,
    },
    seeds(
        "S2",
        "one simulated Raft group over a bad network",
        "--group --faults network",
    ),
    seeds("S3", "one simulated Raft group that loses its power", "--group"),
    seeds("S4", "one simulated Raft group on bad disks", "--group --faults disks"),
    seeds("S5", "simulated clusters", ""),
    seeds("S6", "simulated clusters with every kind of message", "--kinds"),
    cluster(
        "D5",
        "files of living nodes damaged",
        ("together", "damaged_files::"),
        FULL,
    ),
    seeds("S9", "the whole product, simulated", "--product --seconds 10"),
    seeds("S7", "simulated clusters that must do the same twice", "--twice"),
    cluster("D7", "a full disk", ("together", "full_disk::"), &[]),
    cluster(
        "C1",
        "the console of 1,000 topics, 100,000 queues and 10,000 clients",
        ("together", "console_scale::"),
        &[],
    ),
    cluster("G1", "a slow disk", ("alone", "slow_disk::"), &[]),
    cluster(
        "G2",
        "slow lines that lose packets and connections",
        ("alone", "slow_network::"),
        &[("SLOW_SECONDS", "90")],
    ),
    cluster(
        "G3",
        "busy processors",
        ("alone", "nemesis::"),
        &[("NEMESIS_FAULTS", "busy"), ("NEMESIS_SECONDS", "300")],
    ),
    cluster("G4", "little memory", ("alone", "memory_limit::"), FULL),
    cluster("H", "clients that mean no good", ("alone", "hostile_clients::"), FULL),
    cluster(
        "H2",
        "gRPC consumers that take their time",
        ("together", "grpc_calls::"),
        &[],
    ),
    cluster(
        "R4",
        "processes killed under load",
        ("together", "kill_under_load::"),
        &[("KILL_ONE_ROUNDS", "90"), ("KILL_ALL_ROUNDS", "10")],
    ),
    cluster("R5", "planned restarts under load", ("alone", "rolling_restart::"), &[]),
    cluster("R6", "lost disks", ("together", "lost_disk::"), &[]),
    cluster(
        "R7",
        "machines cut off",
        ("alone", "nemesis::"),
        &[("NEMESIS_FAULTS", "cuts"), ("NEMESIS_SECONDS", "600")],
    ),
    cluster(
        "R8",
        "stopped processes that go on",
        ("alone", "nemesis::"),
        &[("NEMESIS_FAULTS", "pauses"), ("NEMESIS_SECONDS", "300")],
    ),
    cluster(
        "R9",
        "all faults at random",
        ("alone", "nemesis::"),
        &[("NEMESIS_SECONDS", "600")],
    ),
    cluster(
        "R10",
        "upgrades and ways back while processes are killed",
        ("alone", "rolling_upgrade::"),
        &[("UPGRADE_TURNS", "12")],
    ),
    cluster(
        "R11",
        "every kind of cut, several times",
        ("alone", "network_cuts::"),
        FULL,
    ),
    cluster("R12", "pods that come and go", ("together", "pods::"), FULL),
    cluster(
        "J1",
        "official Java clients in both encodings",
        ("together", "official_client::"),
        FULL,
    ),
    cluster(
        "J2",
        "every kind of message with both lines of clients at once",
        ("together", "every_kind::"),
        FULL,
    ),
    cluster(
        "J3",
        "what both lines of clients notice of a killed node",
        ("alone", "client_view::the_death"),
        FULL,
    ),
    cluster(
        "J4",
        "a topic that scales out and in again and again",
        ("alone", "queue_moves_java::"),
        &[("MOVES_ROUNDS", "3")],
    ),
    cluster(
        "J5",
        "push, POP and gRPC consumers under a delivery limit, for a minute in each case",
        ("together", "delivery_limit::"),
        &[],
    ),
    cluster(
        "M2",
        "links from Apache RocketMQ with DLedger",
        ("together", "links::apache::"),
        &[("APACHE_EDITION", "dledger")],
    ),
    cluster(
        "M3",
        "links from Apache RocketMQ 4",
        ("together", "links::apache::"),
        &[("APACHE_EDITION", "old")],
    ),
    cluster(
        "M4",
        "a mirror against the official pull consumer, on 1 GiB",
        ("alone", "link_speed::"),
        FULL,
    ),
    cluster(
        "M5",
        "applications move from Apache RocketMQ with DLedger",
        ("together", "migration::rolling_move"),
        &[("APACHE_EDITION", "dledger")],
    ),
    cluster(
        "M6",
        "applications move from Apache RocketMQ 4",
        ("together", "migration::rolling_move"),
        &[("APACHE_EDITION", "old")],
    ),
    cluster(
        "A1",
        "requests made up from the document of the admin API",
        ("together", "schema_tester::"),
        FULL,
    ),
    cluster(
        "C2",
        "pictures of every page of the console",
        ("together", "console_pages::"),
        FULL,
    ),
    Row {
        name: "S8",
        what: "the first hundred seeds of one simulated Raft group, and how often they reach rare events",
        kind: Kind::Tests("simulation", ""),
        settings: FULL,
    },
];

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn every_file_of_the_tests_is_run_and_rows_name_what_is_there() {
        let programs = ["gate", "together", "alone"];
        for program in programs {
            let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(program);
            let main = fs::read_to_string(directory.join("main.rs")).unwrap();
            let modules: Vec<&str> = main.lines().filter_map(|line| line.strip_prefix("mod ")).collect();
            for file in fs::read_dir(&directory).unwrap() {
                let name = file.unwrap().path().file_stem().unwrap().display().to_string();
                assert!(
                    name == "main" || modules.contains(&&*format!("{name};")),
                    "{program}: {name}"
                );
            }
            for row in ROWS {
                if let Kind::Tests(of, tests) = row.kind
                    && of == program
                {
                    let (module, _) = tests.split_once("::").unwrap();
                    assert!(modules.contains(&&*format!("{module};")), "{}: {module}", row.name);
                }
            }
        }
    }

    #[test]
    fn no_two_rows_have_the_same_name() {
        let mut names = std::collections::BTreeSet::new();
        assert_eq!(ROWS.iter().map(|row| row.name).find(|name| !names.insert(*name)), None);
    }
}
