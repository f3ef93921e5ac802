//! The simulator's command line: runs seeds, prints the results, and exits non-zero on a violation.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum as _};
use flotilla_group_simulator::faults::Mix;
use flotilla_group_simulator::random::Random;
use flotilla_group_simulator::trial;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::many::Many;
use crate::planted_search;
use crate::product::{Feature, Focus, Plan, coverage};
use crate::rare_events;
use crate::run::{self, Settings};
use crate::scenario::Scenario;
use crate::summary::Summary;

/// The allocator of the product, which is faster than the C library's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long a planted bug is looked for.
const PLANTED_SECONDS: u64 = 600;

/// Runs whole clusters on simulated time, network, disks and randomness, with faults decided by a seed.
#[derive(Parser)]
#[command(name = "flotilla-sim", version)]
struct Arguments {
    /// Run this one seed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds A..B, as many at a time as there are cores.
    #[arg(long, value_name = "A..B", value_parser = range)]
    seeds: Option<Range<u64>>,
    /// Simulated seconds with faults, for each seed.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// One Raft group with a small state machine instead of a cluster: many more seeds in the same time.
    #[arg(long)]
    group: bool,
    /// What goes wrong for that Raft group.
    #[arg(long, value_enum, default_value_t, requires = "group")]
    faults: Mix,
    /// Also messages that wait for a time or their producer's word, and members that pop them.
    #[arg(long, conflicts_with_all = ["group", "scenario"])]
    kinds: bool,
    /// The whole product: each seed chooses kinds of topics, operations, faults, backups, recoveries and links.
    #[arg(long, conflicts_with_all = ["group", "scenario", "kinds"])]
    product: bool,
    /// Include only this part of the product beside routine operations. Otherwise each seed concentrates on a random part.
    #[arg(long, value_enum, requires = "product")]
    focus: Option<Focus>,
    /// Features that every plan includes.
    #[arg(
        long,
        value_enum,
        value_name = "FEATURES",
        value_delimiter = ',',
        requires = "product"
    )]
    with: Vec<Feature>,
    /// Features that no plan includes.
    #[arg(
        long,
        value_enum,
        value_name = "FEATURES",
        value_delimiter = ',',
        requires = "product"
    )]
    without: Vec<Feature>,
    /// Fail unless the seeds reach every feature and every pair of features.
    #[arg(long, requires_all = ["product", "seeds"], conflicts_with = "twice")]
    coverage: bool,
    /// Run each seed twice: it must do the same.
    #[arg(long, requires = "seeds")]
    twice: bool,
    /// Play this instead of clients and faults.
    #[arg(long, value_enum, conflicts_with_all = ["seeds", "group"])]
    scenario: Option<Scenario>,
    /// Print what happens, with its simulated time.
    #[arg(long, conflicts_with = "seeds")]
    trace: bool,
    /// Look for every planted bug whose name contains this, and print who was found. Needs a build with the feature
    /// `planted`.
    #[arg(long, value_name = "NAME", num_args = 0..=1, default_missing_value = "", conflicts_with_all = ["seed", "seeds"])]
    planted: Option<String>,
    /// Begin no seed after so much time; it is spent on every planted bug anew.
    #[arg(long, value_name = "SECONDS")]
    budget: Option<u64>,
    /// Print the summary as one line of JSON.
    #[arg(long, hide = true)]
    json: bool,
    /// What the processes log, as in RUST_LOG; to standard error.
    #[arg(long, value_name = "FILTER", default_value = "off")]
    log: String,
}

fn range(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("expected A..B")?;
    let number = |text: &str| text.parse().map_err(|error| format!("{text}: {error}"));
    Ok(number(from)?..number(to)?)
}

/// Parses the command line and runs the simulator.
pub fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let log = tracing_subscriber::fmt::layer()
        .with_writer(io::stderr)
        .with_ansi(false);
    tracing_subscriber::registry()
        .with(log.with_filter(EnvFilter::new(&arguments.log)))
        .with(rare_events::layer())
        .init();
    let outcome = match (arguments.seeds.clone(), &arguments.planted) {
        (Some(seeds), _) => many(&arguments, seeds),
        (None, Some(name)) => {
            let budget = Duration::from_secs(arguments.budget.unwrap_or(PLANTED_SECONDS));
            planted_search::run(name, arguments.seconds, budget)
        }
        (None, None) => one(&arguments),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn one(arguments: &Arguments) -> io::Result<bool> {
    let (seed, duration) = (arguments.seed.unwrap_or(0), Duration::from_secs(arguments.seconds));
    let mut summary = if arguments.group {
        let settings = trial::Settings {
            seed,
            duration,
            mix: arguments.faults,
        };
        Summary::from(trial::run(settings))
    } else {
        run::run(Settings {
            seed,
            duration,
            kinds: arguments.kinds,
            trace: arguments.trace,
            scenario: arguments.scenario,
            product: arguments.product.then(|| {
                Plan::draw(
                    &Random::new(!seed),
                    arguments.focus,
                    &arguments.with,
                    &arguments.without,
                )
            }),
        })?
    };
    for (event, times) in rare_events::counts() {
        summary.count(event, times);
    }
    if arguments.json {
        println!("{}", serde_json::to_string(&summary)?);
    } else {
        println!("seed {seed}: {summary}");
    }
    Ok(summary.violations.is_empty())
}

fn many(arguments: &Arguments, seeds: Range<u64>) -> io::Result<bool> {
    let many = Many::new(&std::env::current_exe()?, seeds.clone());
    let mut many = many.lasting(arguments.seconds, arguments.group);
    if arguments.group
        && let Some(mix) = arguments.faults.to_possible_value()
    {
        many.arguments
            .extend(["--faults".to_owned(), mix.get_name().to_owned()]);
    }
    if arguments.kinds {
        many.arguments.push("--kinds".to_owned());
    }
    if arguments.product {
        many.arguments.push("--product".to_owned());
    }
    let focus = arguments.focus.and_then(|focus| focus.to_possible_value());
    many.arguments
        .extend(focus.map(|focus| format!("--focus={}", focus.get_name())));
    for (flag, features) in [("--with", &arguments.with), ("--without", &arguments.without)] {
        let values = features.iter().filter_map(Feature::to_possible_value);
        many.arguments
            .extend(values.map(|value| format!("{flag}={}", value.get_name())));
    }
    if let Some(budget) = arguments.budget {
        many.budget = Duration::from_secs(budget);
    }
    if arguments.twice {
        many.times = 2;
    }
    let mut digests = HashMap::new();
    let (begun, count) = (Instant::now(), seeds.end.saturating_sub(seeds.start));
    let (mut total, mut done, mut failed) = (Summary::default(), 0_u64, 0_u64);
    many.run(|seed, summary| {
        let before = digests.insert(seed, summary.digest);
        done += u64::from(before.is_some() || !arguments.twice);
        let differs = before.is_some_and(|before| before != summary.digest);
        if differs || !summary.violations.is_empty() {
            failed += 1;
            println!(
                "seed {seed}{}: {summary}",
                if differs { " did something else" } else { "" }
            );
        }
        total.add(Summary {
            violations: Vec::new(),
            digest: 0,
            ..summary.clone()
        });
        if done > 0 && done.is_multiple_of(100) && done < count {
            eprintln!(
                "{done} of {count} seeds, {failed} with violations, {} s",
                begun.elapsed().as_secs()
            );
        }
    })?;
    if arguments.twice {
        // All else was counted twice.
        total = Summary {
            simulated_ms: total.simulated_ms,
            ..Summary::default()
        };
    }
    total.count("seeds", done);
    total.count("simulated seconds", total.simulated_ms / 1_000);
    for (what, count) in total.figures() {
        println!("figure: S {what}: {count}");
    }
    let took = begun.elapsed().as_secs_f64();
    println!("{done} seeds in {took:.0} s, {failed} with violations");
    let missed = if arguments.coverage {
        coverage::missed(&total)
    } else {
        Vec::new()
    };
    for state in &missed {
        println!("never {state}");
    }
    Ok(failed == 0 && missed.is_empty())
}
