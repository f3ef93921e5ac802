//! Runs the benchmark matrix on local three-node clusters and writes the results to one JSON file.
//!
//! Row ids are stable, so result files can be compared. Throughput depends on the machine and its other load; CPU time
//! per message varies less and is the metric to compare between commits. The hardware baseline is measured first. Every
//! row records whether it met its goal.

mod backup;
mod baseline;
mod cluster;
mod cold_reads;
mod compaction;
mod comparison;
mod consumer_groups;
mod cost;
mod elections;
mod faults;
mod light_queues;
mod links;
mod machine;
mod moves;
mod names;
mod pops;
mod queues;
mod read_costs;
mod rejoin;
mod row;
mod scrapes;
mod security;
mod slow_bucket;
mod tiering;
mod timers;
mod traffic;

use std::path::{Path, PathBuf};

use anyhow::Context;
use baseline::{Baseline, BaselineRun};
use clap::Args;
use cluster::{ClusterSetup, FlushMode, LocalCluster};
use comparison::Comparison;
use machine::MachineInfo;
use row::MatrixRow;
use security::SecurityArgs;
use serde::Serialize;

/// Options of `flotilla bench matrix`.
#[derive(Debug, Clone, Args)]
pub(crate) struct MatrixArgs {
    /// Write the results to this file as JSON.
    #[arg(long)]
    out: Option<PathBuf>,
    /// Measurement duration per run, in seconds.
    #[arg(long, default_value_t = 5.0, value_parser = super::parse_seconds)]
    seconds: f64,
    /// Number of runs per throughput and latency row; the median is reported.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Number of trials per failover row; the median is reported.
    #[arg(long, default_value_t = 5)]
    trials: usize,
    /// Run only these rows, for example `pipelined,leader-killed`. Ids such as `G2` work too.
    #[arg(long, value_delimiter = ',', value_parser = names::parse)]
    rows: Vec<&'static str>,
    /// Seconds of full load in row `elections`, during which no leader may change.
    #[arg(long, default_value_t = 60.0, value_parser = super::parse_seconds)]
    load_seconds: f64,
    /// MiB of log to write before the restart, catch-up, move and restore rows.
    #[arg(long, default_value_t = 1024)]
    restart_mib: u64,
    /// Number of pending delayed messages in the rows `delayed-burst` and `delayed-restart`.
    #[arg(long, default_value_t = 1_000_000)]
    timers: u64,
    /// Number of light queues in row `light-queues`, and of its messages per run.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    names: u64,
    /// Binary to run the nodes with, for comparing builds (default: this binary).
    #[arg(long)]
    program: Option<PathBuf>,
    /// Compare with another binary in alternating runs, and report the ratios (default rows: those that measure the cost
    /// of a message).
    #[arg(long, value_name = "PROGRAM")]
    against: Option<PathBuf>,
    /// Directory for the nodes' data (default: a temporary directory that is removed afterwards).
    #[arg(long, conflicts_with = "against")]
    folder: Option<PathBuf>,
    /// Back up every cluster to a directory beside its data, with a restore point each second.
    #[arg(long)]
    backup: bool,
    #[command(flatten)]
    guards: SecurityArgs,
}

impl MatrixArgs {
    fn directory(&self) -> PathBuf {
        self.folder.clone().unwrap_or_else(std::env::temp_dir)
    }
}

#[derive(Debug, Clone, Serialize)]
struct MatrixReport {
    /// The measured commit, if run in a working copy.
    commit: String,
    /// The machine that ran the benchmark.
    machine: MachineInfo,
    /// The machine's hardware baseline.
    bare: Baseline,
    /// The results.
    rows: Vec<MatrixRow>,
    /// The results of `--against`. `rows` then has each run of the measured binary.
    #[serde(skip_serializing_if = "Option::is_none")]
    comparison: Option<Comparison>,
}

const ONE_GROUP: ClusterSetup = ClusterSetup {
    flush: FlushMode::Sync,
    groups: 1,
    controllers: 1,
    backup: false,
};

/// The default configuration on three nodes.
const THREE_GROUPS: ClusterSetup = ClusterSetup { groups: 3, ..ONE_GROUP };

const BACKED_UP: ClusterSetup = ClusterSetup {
    backup: true,
    ..ONE_GROUP
};

/// The rows to run on each cluster, except those of [`cost`]. Most clusters have one Raft group, so that a row measures
/// one log. All nodes share this machine, so several groups show their overhead rather than the benefit of more
/// machines.
const CLUSTERS: &[(ClusterSetup, &[&str])] = &[
    (
        ONE_GROUP,
        &[
            "T1", "T2", "T8", "T3", "T4", "T5a", "T5b", "L1", "L2", "L3", "C1", "C1f", "F1", "F2", "F3", "I1", "I4",
            "R2",
        ],
    ),
    (
        ClusterSetup {
            flush: FlushMode::Async,
            ..ONE_GROUP
        },
        &["T6a", "T6b"],
    ),
    (ClusterSetup { groups: 2, ..ONE_GROUP }, &["S2a"]),
    (ClusterSetup { groups: 4, ..ONE_GROUP }, &["S2b"]),
    (ClusterSetup { groups: 8, ..ONE_GROUP }, &["T7"]),
    (ONE_GROUP, &["C2"]),
    (THREE_GROUPS, &["C3"]),
    (ONE_GROUP, &["A1"]),
    (ONE_GROUP, &["A2"]),
    (ONE_GROUP, &["A3"]),
    (ONE_GROUP, &["R1"]),
    (ONE_GROUP, &["R3"]),
    (BACKED_UP, &["B1"]),
    (BACKED_UP, &["B2"]),
    (ONE_GROUP, &["K1"]),
    (ONE_GROUP, &["K2"]),
    (ONE_GROUP, &["N1"]),
    (ONE_GROUP, &["O1"]),
    (ONE_GROUP, &["O2"]),
    (THREE_GROUPS, &["O3"]),
    (ONE_GROUP, &["Q1"]),
    (ONE_GROUP, &["Q1k"]),
    (ONE_GROUP, &["Q2"]),
    (THREE_GROUPS, &["Q3"]),
    (ONE_GROUP, &["D1"]),
    (ONE_GROUP, &["D2"]),
    (ONE_GROUP, &["P1"]),
    (ONE_GROUP, &["M1"]),
    (ClusterSetup { groups: 2, ..ONE_GROUP }, &["S1"]),
    (
        ClusterSetup {
            groups: 3,
            controllers: 3,
            ..ONE_GROUP
        },
        &["F4", "E1"],
    ),
];

/// Returns all clusters with their rows. A cost row has a cluster of its own, so that it inherits no memory and no
/// background work from another row.
fn clusters() -> impl Iterator<Item = (ClusterSetup, Vec<&'static str>)> {
    let own = cost::ROWS.iter().map(|row| {
        let groups = row.groups;
        (ClusterSetup { groups, ..ONE_GROUP }, vec![row.id])
    });
    own.chain(CLUSTERS.iter().map(|(setup, rows)| (*setup, rows.to_vec())))
}

/// Returns the ids of all rows.
#[cfg(test)]
fn rows() -> impl Iterator<Item = &'static str> {
    clusters().flat_map(|(_, rows)| rows)
}

/// Returns the clusters that have any of the selected rows, with only those rows.
fn selected(args: &MatrixArgs) -> Vec<(ClusterSetup, Vec<&'static str>)> {
    let selected = clusters().filter_map(|(mut setup, mut rows)| {
        setup.backup |= args.backup;
        rows.retain(|row| match args.rows.is_empty() {
            true => args.against.is_none() || row.starts_with('G'),
            false => args.rows.contains(row),
        });
        (!rows.is_empty()).then_some((setup, rows))
    });
    selected.collect()
}

/// Runs the selected rows and writes the results.
pub(crate) fn run(args: &MatrixArgs) -> anyhow::Result<()> {
    args.guards.apply()?;
    let directory = args.directory();
    std::fs::create_dir_all(&directory).with_context(|| format!("failed to create {}", directory.display()))?;
    let bare = Baseline::measure(&directory).context("failed to measure the hardware baseline")?;
    eprintln!(
        "hardware baseline: {:.2} ms per replicated write, {:.0} writes/s",
        bare.lone_ms, bare.frames_per_second
    );
    let mut matrix = MatrixReport {
        commit: machine::commit(),
        machine: MachineInfo::read(),
        bare,
        rows: Vec::new(),
        comparison: None,
    };
    if let Some(other) = &args.against {
        return alternate(args, other, matrix);
    }
    for (setup, rows) in selected(args) {
        run_on_one_cluster(args, setup, &rows, &mut matrix)?;
    }
    print!("{}", row::table(&matrix.rows));
    Ok(())
}

/// Runs every cluster once with each binary per round, so that only one cluster runs at a time.
fn alternate(args: &MatrixArgs, other: &Path, matrix: MatrixReport) -> anyhow::Result<()> {
    let programs = [args.program.clone(), Some(other.to_path_buf())];
    let mut reports = [matrix.clone(), matrix];
    let mut comparison = Comparison::default();
    for round in 0..args.runs.max(1) {
        for (setup, rows) in selected(args) {
            let known = [reports[0].rows.len(), reports[1].rows.len()];
            // The binaries take turns in going first, in case a run slows down the next one.
            for side in [round % 2, 1 - round % 2] {
                eprintln!("round {}, {} binary", round + 1, ["measured", "other"][side]);
                let once = MatrixArgs {
                    program: programs[side].clone(),
                    runs: 1,
                    out: None,
                    ..args.clone()
                };
                run_on_one_cluster(&once, setup, &rows, &mut reports[side])?;
            }
            comparison.add(&reports[0].rows[known[0]..], &reports[1].rows[known[1]..]);
            reports[0].comparison = Some(comparison.clone());
            write(args, &reports[0])?;
        }
    }
    print!("{}", comparison.table());
    Ok(())
}

fn run_on_one_cluster(
    args: &MatrixArgs,
    setup: ClusterSetup,
    rows: &[&str],
    matrix: &mut MatrixReport,
) -> anyhow::Result<()> {
    eprintln!(
        "starting three nodes (flush = {}, {} Raft groups, {} controllers)",
        setup.flush.as_str(),
        setup.groups,
        setup.controllers
    );
    let (mut cluster, first_ack) = LocalCluster::start(args.program.as_deref(), args.folder.as_deref(), setup)?;
    let second_cluster = || LocalCluster::start(args.program.as_deref(), args.folder.as_deref(), ONE_GROUP);
    for name in rows {
        let one_log = matrix.rows.iter().rfind(|row| row.id == "T2").map(|row| row.value);
        eprintln!("row {}", names::label(name));
        let measured = match *name {
            "I1" => faults::idle(&mut cluster, args.seconds),
            "I4" => Ok(vec![row::MatrixRow::new(
                "I4",
                "s",
                row::Goal::AtMost(0.3),
                vec![first_ack.as_secs_f64()],
            )]),
            "F1" => faults::killed_leader(&mut cluster, args.trials).map(|row| vec![row]),
            "F2" => faults::silent_leader(&mut cluster, args.trials).map(|row| vec![row]),
            "F3" => faults::planned_transfer(&mut cluster, args.trials).map(|row| vec![row]),
            "F4" => faults::killed_controller(&mut cluster, args.trials).map(|row| vec![row]),
            "R1" => faults::clean_restart(&mut cluster, args.restart_mib).map(|row| vec![row]),
            "C2" | "C3" => cold_reads::catch_up(name, &cluster, setup.groups, args.restart_mib, args.seconds),
            "A1" => read_costs::one_queue(&mut cluster),
            "A2" => read_costs::delayed(&mut cluster, args.seconds),
            "A3" => read_costs::reclaim(&mut cluster),
            "E1" => elections::under_full_load(&cluster, args.load_seconds).map(|row| vec![row]),
            "Q1" => queues::many_queues(&mut cluster, &queues::TEN_THOUSAND, args.seconds, args.runs),
            "Q1k" => queues::many_queues(&mut cluster, &queues::HUNDRED_THOUSAND, args.seconds, args.runs),
            "D1" => timers::many_due(&cluster, args.timers),
            "D2" => timers::restart_with_pending(&mut cluster, args.timers),
            "P1" => pops::compare_with_pull(&cluster, args.runs),
            "Q2" => consumer_groups::commits(&cluster, args.seconds),
            "Q3" => scrapes::many_groups(&cluster, setup.groups).map(|row| vec![row]),
            "S1" => moves::move_every_queue(&cluster, args.restart_mib, args.seconds),
            "R3" => rejoin::empty_follower(&mut cluster, args.restart_mib, args.seconds),
            "B1" => second_cluster().and_then(|(plain, _)| backup::overhead(&cluster, &plain, args.seconds, args.runs)),
            "B2" => backup::restore(&mut cluster, args.restart_mib),
            "K1" => compaction::sends(&cluster, args.seconds, args.runs),
            "O1" => tiering::replay(&mut cluster, args.restart_mib, args.seconds, args.runs),
            "O2" => tiering::replace_node(&mut cluster, args.restart_mib, args.runs),
            "O3" => tiering::bucket_bytes(&mut cluster, setup.groups, args.seconds).map(|row| vec![row]),
            "M1" => second_cluster()
                .and_then(|(target, _)| links::mirror(&cluster, &target, args.restart_mib, args.seconds)),
            "K2" => second_cluster().and_then(|(many, _)| compaction::growth(&cluster, &many, args.runs)),
            "N1" => second_cluster().and_then(|(mut one, _)| {
                light_queues::many_names(&mut one, &mut cluster, args.names, args.runs, args.trials)
            }),
            "R2" => faults::crash_restart(&mut cluster, args.restart_mib).map(|row| vec![row]),
            id if id.starts_with('G') => cost::run_row(id, &cluster, args.seconds, args.runs).map(|row| vec![row]),
            _ => traffic::run_row(name, &cluster, args.seconds, args.runs, one_log).and_then(|row| {
                let bare = traffic::baseline_load(name).map(|load| BaselineRun::measure(&args.directory(), load));
                let bare = bare.transpose()?;
                Ok(vec![MatrixRow { bare, ..row }])
            }),
        };
        match measured {
            Ok(measured) => matrix.rows.extend(measured),
            // A failed row does not abort the others; it counts as not met.
            Err(error) => {
                eprintln!("row {name} failed: {error:#}");
                matrix.rows.push(MatrixRow::failed(name, &format!("{error:#}")));
            }
        }
        write(args, matrix)?;
    }
    Ok(())
}

/// Writes the results so far. Called after every row, so that an interrupted run keeps its results.
fn write(args: &MatrixArgs, matrix: &MatrixReport) -> anyhow::Result<()> {
    let Some(path) = &args.out else { return Ok(()) };
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory).with_context(|| format!("failed to create {}", directory.display()))?;
    }
    std::fs::write(path, serde_json::to_string_pretty(matrix)? + "\n")
        .with_context(|| format!("failed to write {}", path.display()))
}
