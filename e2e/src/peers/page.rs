//! Formats the results as the Markdown of `docs/speed.md`.

use std::ops::Range;

use anyhow::{Context as _, Result};

use super::{Load, ORDERS, PIPELINED, RANDOM, Run, SINGLE, System, WORKLOADS};

/// The chart's path, relative to the page.
pub(super) const CHART: &str = "images/peers.svg";
const END: &str = "<!-- end -->";

/// Formats a positive number with three significant digits, and commas between thousands.
pub(super) fn rounded(value: f64) -> String {
    let digits = value.max(0.1).log10().floor() as i32 + 1;
    if digits <= 3 {
        return format!("{value:.*}", (3 - digits).min(2) as usize);
    }
    let unit = 10_f64.powi(digits - 3);
    let mut text = format!("{:.0}", (value / unit).round() * unit);
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

/// A measure's name, and how to read it from a run.
type Measure = (&'static str, fn(&Run) -> Option<f64>);

/// The only measure in which more is better.
const RATE: Measure = ("rate", |run| Some(run.messages_per_second));
const CPU: Measure = ("CPU time", |run| Some(run.cpu_us));
const P50: Measure = ("median latency", |run| Some(run.p50_ms));
const P99: Measure = ("p99 latency", |run| Some(run.p99_ms));
const DEVICE_BYTES: Measure = ("device bytes", |run| run.device_bytes);
const LOG_BYTES: Measure = ("log bytes", |run| run.log_bytes);

/// Returns the measures of a workload that the tables show.
fn measures(workload: usize) -> &'static [Measure] {
    match WORKLOADS[workload].load {
        Load::Paced(_) => &[P50, P99, CPU, LOG_BYTES],
        _ if ORDERS.contains(&workload) => &[RATE, CPU, LOG_BYTES],
        _ if workload == SINGLE => &[RATE, CPU, P50],
        _ if workload == PIPELINED => &[RATE, CPU, DEVICE_BYTES],
        _ => &[RATE, CPU],
    }
}

fn cell(system: &System, workload: usize, measure: Measure) -> String {
    system.median(workload, measure.1).map(rounded).unwrap_or_default()
}

/// Returns the latencies of a paced workload or the rate of a closed loop, with the CPU time.
fn speed_cell(system: &System, workload: usize) -> String {
    let cell = |measure| cell(system, workload, measure);
    match WORKLOADS[workload].load {
        Load::Paced(_) => format!("{} / {} ({})", cell(P50), cell(P99), cell(CPU)),
        Load::Closed(_) => format!("{} ({})", cell(RATE), cell(CPU)),
    }
}

/// A further column of a table: its title, and its cell for a system.
type Column = (&'static str, fn(&System) -> String);

/// Returns a table of the systems that ran `workloads`, with a column for each, or nothing if none ran them.
fn table(
    systems: &[System],
    caption: &str,
    workloads: Range<usize>,
    cell: impl Fn(&System, usize) -> String,
    further: &[Column],
) -> String {
    let titles = WORKLOADS[workloads.clone()].iter().map(|workload| workload.name);
    let titles: Vec<&str> = titles.chain(further.iter().map(|column| column.0)).collect();
    let mut rows = String::new();
    for system in systems.iter().filter(|system| system.ran(workloads.clone())) {
        let cells = workloads.clone().map(|workload| cell(system, workload));
        let cells: Vec<String> = cells.chain(further.iter().map(|column| column.1(system))).collect();
        rows += &format!("| {} | {} | {} |\n", system.name, system.durability, cells.join(" | "));
    }
    if rows.is_empty() {
        return rows;
    }
    let (alignments, titles) = ("--:|".repeat(titles.len()), titles.join(" | "));
    format!("{caption}\n\n| System | Acknowledged after | {titles} |\n|---|---|{alignments}\n{rows}\n")
}

/// Returns the method, the tables, the chart and the measures in which the first system loses.
pub(super) fn results(systems: &[System], method: &str) -> String {
    let mut text = format!("{method}\n\n");
    text += &table(
        systems,
        "Bodies of 128 random bytes. Messages per second, with CPU time in µs in parentheses:",
        RANDOM,
        speed_cell,
        &[
            ("Median latency of a single producer, ms", |system| {
                cell(system, SINGLE, P50)
            }),
            ("Device bytes per message and replica, pipelined", |system| {
                cell(system, PIPELINED, DEVICE_BYTES)
            }),
        ],
    );
    text += &format!("![The rates and CPU times of the table as bars]({CHART})\n\n");
    text += &table(
        systems,
        "Orders of 400 bytes in JSON. At the fixed rates, the official Java clients send them at random times to one consumer.\n\
         Median / p99 end-to-end latency in ms, or pipelined messages per second, with CPU time in µs in parentheses:",
        ORDERS,
        speed_cell,
        &[],
    );
    text += &table(
        systems,
        "Log bytes per order and replica in the same runs, including consumer offsets:",
        ORDERS,
        |system, workload| cell(system, workload, LOG_BYTES),
        &[],
    );
    let losses: Vec<String> = systems[1..]
        .iter()
        .filter_map(|peer| losses(&systems[0], peer))
        .collect();
    match losses.is_empty() {
        true => text += "No other system is ahead in any of these measures.\n",
        false => text += &format!("Flotilla is behind:\n\n{}", losses.concat()),
    }
    for system in systems {
        let errors: u64 = system.runs.iter().flatten().map(|run| run.errors).sum();
        if errors > 0 {
            text += &format!("\n{}: {errors} sends failed, and are not counted.\n", system.name);
        }
    }
    text
}

/// Returns a list item with the measures in which `peer` is better, if there are any.
fn losses(own: &System, peer: &System) -> Option<String> {
    let mut lost = Vec::new();
    for (index, workload) in WORKLOADS.iter().enumerate() {
        for &(name, measure) in measures(index) {
            let values = peer.median(index, measure).zip(own.median(index, measure));
            if values.is_some_and(|(theirs, ours)| if name == RATE.0 { theirs > ours } else { theirs < ours }) {
                lost.push(format!("{name} ({})", workload.name.to_lowercase()));
            }
        }
    }
    (!lost.is_empty()).then(|| format!("* {}: {}.\n", peer.name, lost.join(", ")))
}

/// Replaces the measured part of the page that has this name.
pub(super) fn replace_results(page: &str, name: &str, results: &str) -> Result<String> {
    let begin = format!("<!-- measured by make bench-peers: {name} -->\n");
    let parts = page
        .split_once(&begin)
        .and_then(|(before, rest)| Some((before, rest.split_once(END)?.1)));
    let (before, after) = parts.with_context(|| format!("the page lacks {begin:?} or {END:?}"))?;
    Ok(format!("{before}{begin}\n{results}\n{END}{after}"))
}

#[cfg(test)]
mod tests {
    use super::super::{DOCS, sample_systems};
    use super::*;

    #[test]
    fn numbers_are_rounded_to_three_digits() {
        let numbers = [0.614, 8.5, 79.24, 527.4, 1_414.0, 119_400.0, 1_234_567.0];
        assert_eq!(
            numbers.map(rounded),
            ["0.61", "8.50", "79.2", "527", "1,410", "119,000", "1,230,000"]
        );
    }

    #[test]
    fn median_of_an_even_run_count_averages_the_middle_values() {
        let [mut own, peer] = sample_systems();
        own.runs[SINGLE].extend(&peer.runs[SINGLE]);
        assert_eq!(own.median(SINGLE, P50.1), Some(1.5));
    }

    #[test]
    fn results_list_the_metrics_where_a_peer_wins() {
        let text = results(&sample_systems(), "Method.");
        assert!(text.contains("| Flotilla | quorum fsync | 12,300 (8.00) |"), "{text}");
        assert!(
            text.ends_with("* Peer, `a=b`: rate (pipelined), CPU time (pipelined).\n"),
            "{text}"
        );
    }

    #[test]
    fn a_system_appears_only_in_the_tables_of_its_workloads() {
        let [own, mut peer] = sample_systems();
        peer.runs[RANDOM].fill(Vec::new());
        let run = &mut peer.runs[ORDERS.start][0];
        (run.p99_ms, run.log_bytes) = (1.5, Some(299.0));
        let text = results(&[own, peer], "Method.");
        assert_eq!(
            (text.matches("| Flotilla |").count(), text.matches("| Peer").count()),
            (3, 2)
        );
        assert!(text.contains("| page cache | 2.00 / 1.50 (16.0) |"), "{text}");
        assert!(text.contains("| page cache | 299 | 600 |"), "{text}");
        assert!(text.ends_with(": p99 latency (200/s), log bytes (200/s).\n"), "{text}");
    }

    #[test]
    fn only_the_measured_part_of_the_manual_is_replaced() {
        let page = std::fs::read_to_string(format!("{DOCS}/speed.md")).unwrap();
        for name in ["peers", "full-load", "full-load-grpc", "zones"] {
            let once = replace_results(&page, name, "first results\n").unwrap();
            let twice = replace_results(&once, name, "second results\n").unwrap();
            assert_eq!(twice, once.replace("first results", "second results"));
            assert!(twice.starts_with("# Performance") && twice.contains("## Cost of a message"));
        }
        assert!(replace_results("# Another page", "peers", "").is_err());
    }
}
