//! Defines the soak rows: the tests to run and the settings that select their long forms.

use std::io;
use std::process::Command;

use super::results::Results;
use crate::timing;

/// How long a row starts new seeds.
const SEEDS_SECONDS: u64 = 600;
/// More seeds than fit into that time.
const SEEDS_MAX: u64 = 100_000;
/// Selects the long form of a test.
const FULL: &[(&str, &str)] = &[("FLOTILLA_TEST_SIZE", "full")];

pub(super) struct Row {
    /// Identifies the row in the results file. `--rows` accepts it too.
    pub(super) id: &'static str,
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
pub(super) const SEEDS: &str = "seeds";

impl Row {
    /// What runs it. The simulator stands beside this program.
    pub(super) fn command(&self, results: &Results) -> io::Result<Command> {
        // Of the whole workspace: for a package alone, dependencies are compiled anew with other features.
        let cargo_test = |selection: &str| {
            (
                std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()),
                format!("test --release --locked --no-fail-fast --workspace {selection} --nocapture"),
            )
        };
        let (program, arguments) = match self.kind {
            Kind::Tests(program, test) => cargo_test(&format!("--test {program} -- {test} --include-ignored")),
            Kind::Suite(selection) => cargo_test(selection),
            Kind::Seeds(more) => {
                let first = results.total(self.id, SEEDS);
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
            .env("RUST_TEST_THREADS", "2")
            // Other runs repeat the cases of one fixed seed: see `.cargo/config.toml`.
            .env("PROPTEST_RNG_SEED", (results.runs(self.id) + 2).to_string())
            .envs(self.settings.iter().copied());
        Ok(command)
    }
}

const fn storage(
    (id, name): (&'static str, &'static str),
    what: &'static str,
    program: &'static str,
    test: &'static str,
) -> Row {
    Row {
        id,
        name,
        what,
        kind: Kind::Tests(program, test),
        settings: FULL,
    }
}

const fn cluster(
    (id, name): (&'static str, &'static str),
    what: &'static str,
    (program, tests): (&'static str, &'static str),
    settings: &'static [(&'static str, &'static str)],
) -> Row {
    Row {
        id,
        name,
        what,
        kind: Kind::Tests(program, tests),
        settings,
    }
}

const fn seeds((id, name): (&'static str, &'static str), what: &'static str, more: &'static str) -> Row {
    Row {
        id,
        name,
        what,
        kind: Kind::Seeds(more),
        settings: &[],
    }
}

/// In the order in which they are run first.
pub(super) const ROWS: &[Row] = &[
    Row {
        id: "W1",
        name: "time-bounds",
        what: "the wall-clock bounds of all tests with real processes",
        kind: Kind::Suite("--test gate --test together --test alone --"),
        settings: &[],
    },
    Row {
        id: "W2",
        name: "unit-tests",
        what: "all unit tests, with their wall-clock bounds and new random cases",
        kind: Kind::Suite("--lib -- --include-ignored"),
        settings: &[],
    },
    storage(("D1", "torn-writes"), "the log torn at every byte", "storage_torn", ""),
    storage(("D2", "bit-flips"), "every bit flipped", "storage_damage", "bit_flip"),
    storage(
        ("D3", "garbage"),
        "garbage and misplaced sectors",
        "storage_damage",
        "garbage",
    ),
    storage(
        ("D4", "disk-crashes"),
        "a crash at every disk call",
        "storage_*",
        "crash",
    ),
    storage(
        ("D6", "disk-errors"),
        "failing disk calls",
        "storage_crash",
        "failed_disk_call",
    ),
    Row {
        id: "S1",
        name: "model-check",
        what: "protocols in every interleaving",
        kind: Kind::Tests("protocols", ""),
        settings: FULL,
    },
    seeds(
        ("S2", "sim-network"),
        "one simulated Raft group over a bad network",
        "--group --faults network",
    ),
    seeds(
        ("S3", "sim-power"),
        "one simulated Raft group with power failures",
        "--group",
    ),
    seeds(
        ("S4", "sim-disks"),
        "one simulated Raft group on bad disks",
        "--group --faults disks",
    ),
    seeds(("S5", "sim-clusters"), "simulated clusters", ""),
    seeds(
        ("S6", "sim-kinds"),
        "simulated clusters with every kind of message",
        "--kinds",
    ),
    cluster(
        ("D5", "damaged-files"),
        "corrupt files on running nodes",
        ("together", "damaged_files::"),
        FULL,
    ),
    seeds(
        ("S9", "sim-product"),
        "the whole product, simulated",
        "--product --seconds 10",
    ),
    seeds(
        ("S7", "sim-determinism"),
        "simulated clusters whose two runs must be identical",
        "--twice",
    ),
    cluster(("D7", "full-disk"), "a full disk", ("together", "full_disk::"), &[]),
    cluster(
        ("C1", "console-scale"),
        "the console of 1,000 topics, 100,000 queues and 10,000 clients",
        ("together", "console_scale::"),
        &[],
    ),
    cluster(("G1", "slow-disk"), "a slow disk", ("alone", "slow_disk::"), &[]),
    cluster(
        ("G2", "slow-network"),
        "slow links that lose packets and connections",
        ("alone", "slow_network::"),
        &[("SLOW_SECONDS", "90")],
    ),
    cluster(
        ("G3", "busy-cpu"),
        "busy processors",
        ("alone", "nemesis::"),
        &[("NEMESIS_FAULTS", "busy"), ("NEMESIS_SECONDS", "300")],
    ),
    cluster(("G4", "low-memory"), "little memory", ("alone", "memory_limit::"), FULL),
    cluster(
        ("H", "hostile-clients"),
        "misbehaving clients",
        ("alone", "hostile_clients::"),
        FULL,
    ),
    cluster(
        ("H2", "slow-grpc"),
        "slow gRPC consumers",
        ("together", "grpc_calls::"),
        &[],
    ),
    cluster(
        ("H3", "grpc-new-nodes"),
        "Java gRPC producers, half an hour after nodes were added",
        ("together", "grpc_failover::java_producers"),
        &[],
    ),
    cluster(
        ("R4", "kills"),
        "processes killed under load",
        ("together", "kill_under_load::"),
        &[("KILL_ONE_ROUNDS", "90"), ("KILL_ALL_ROUNDS", "10")],
    ),
    cluster(
        ("R5", "rolling-restart"),
        "planned restarts under load",
        ("alone", "rolling_restart::"),
        &[],
    ),
    cluster(("R6", "lost-disks"), "lost disks", ("together", "lost_disk::"), &[]),
    cluster(
        ("R7", "random-partitions"),
        "random network partitions",
        ("alone", "nemesis::"),
        &[("NEMESIS_FAULTS", "cuts"), ("NEMESIS_SECONDS", "600")],
    ),
    cluster(
        ("R8", "pauses"),
        "paused and resumed processes",
        ("alone", "nemesis::"),
        &[("NEMESIS_FAULTS", "pauses"), ("NEMESIS_SECONDS", "300")],
    ),
    cluster(
        ("R9", "all-faults"),
        "all faults at random",
        ("alone", "nemesis::"),
        &[("NEMESIS_SECONDS", "600")],
    ),
    cluster(
        ("R10", "upgrades"),
        "upgrades and rollbacks while processes are killed",
        ("alone", "rolling_upgrade::"),
        &[("UPGRADE_TURNS", "12")],
    ),
    cluster(
        ("R11", "every-partition"),
        "every kind of network partition, several times",
        ("alone", "network_cuts::"),
        FULL,
    ),
    cluster(
        ("R12", "pod-churn"),
        "pods that are replaced under load",
        ("together", "pods::"),
        FULL,
    ),
    cluster(
        ("J1", "java-clients"),
        "official Java clients in both encodings",
        ("together", "official_client::"),
        FULL,
    ),
    cluster(
        ("J2", "message-types"),
        "every message type with both client versions at once",
        ("together", "every_kind::"),
        FULL,
    ),
    cluster(
        ("J3", "client-failover"),
        "the pauses of both client versions when a node is killed",
        ("alone", "client_view::killed_"),
        FULL,
    ),
    cluster(
        ("J4", "queue-moves"),
        "a topic that scales out and in repeatedly",
        ("alone", "queue_moves_java::"),
        &[("MOVES_ROUNDS", "3")],
    ),
    cluster(
        ("J5", "delivery-limit"),
        "push, POP and gRPC consumers under a delivery limit, for a minute in each case",
        ("together", "delivery_limit::"),
        &[],
    ),
    cluster(
        ("J6", "differential"),
        "100 generated scenarios against Apache RocketMQ and Flotilla",
        ("alone", "differential::generated"),
        FULL,
    ),
    cluster(
        ("M2", "link-dledger"),
        "links from Apache RocketMQ with DLedger",
        ("together", "links::apache::"),
        // One test at a time: with two on 2 cores, Apache rejected a send with "in-sync replicas not enough".
        &[("APACHE_EDITION", "dledger"), ("RUST_TEST_THREADS", "1")],
    ),
    cluster(
        ("M3", "link-rocketmq4"),
        "links from Apache RocketMQ 4",
        ("together", "links::apache::"),
        &[("APACHE_EDITION", "old")],
    ),
    cluster(
        ("M4", "link-speed"),
        "a mirror against the official pull consumer, on 1 GiB",
        ("alone", "link_speed::"),
        FULL,
    ),
    cluster(
        ("M5", "migration-dledger"),
        "applications move from Apache RocketMQ with DLedger",
        ("together", "migration::rolling_migration"),
        &[("APACHE_EDITION", "dledger")],
    ),
    cluster(
        ("M6", "migration-rocketmq4"),
        "applications move from Apache RocketMQ 4",
        ("together", "migration::rolling_migration"),
        &[("APACHE_EDITION", "old")],
    ),
    cluster(
        ("A1", "api-fuzzing"),
        "requests generated from the OpenAPI document",
        ("together", "schema_tester::"),
        FULL,
    ),
    cluster(
        ("C2", "console-screenshots"),
        "screenshots of every console page",
        ("together", "console_pages::"),
        FULL,
    ),
    Row {
        id: "S8",
        name: "sim-coverage",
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
    fn every_test_file_is_declared_and_rows_reference_existing_modules() {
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
    fn row_names_are_unique() {
        let mut names = std::collections::BTreeSet::new();
        assert_eq!(
            ROWS.iter()
                .flat_map(|row| [row.id, row.name])
                .find(|name| !names.insert(*name)),
            None
        );
    }
}
