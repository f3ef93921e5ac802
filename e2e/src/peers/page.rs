//! Formats the results as the Markdown of `docs/speed.md`.

use std::cmp::Ordering;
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

/// Whether more or less of a measure is better, and how to read it from a run.
type Measure = (Ordering, fn(&Run) -> Option<f64>);

const RATE: Measure = (Ordering::Greater, |run| Some(run.messages_per_second));
const CPU: Measure = (Ordering::Less, |run| Some(run.cpu_us));
const P50: Measure = (Ordering::Less, |run| Some(run.p50_ms));
const P99: Measure = (Ordering::Less, |run| Some(run.p99_ms));
const DEVICE_BYTES: Measure = (Ordering::Less, |run| run.device_bytes);
const LOG_BYTES: Measure = (Ordering::Less, |run| run.log_bytes);

/// A system in a table, and Flotilla to compare it with.
#[derive(Clone, Copy)]
struct Row<'a> {
    system: &'a System,
    own: &'a System,
}

impl Row<'_> {
    /// Returns the median, in bold if the system's worst run was better than Flotilla's best.
    fn cell(self, workload: usize, (better, read): Measure) -> String {
        let Some(median) = self.system.median(workload, read).map(rounded) else {
            return String::new();
        };
        let [mut theirs, ours] = [self.system, self.own].map(|system| system.runs[workload].iter().filter_map(read));
        let ours: Vec<f64> = ours.collect();
        match !ours.is_empty() && theirs.all(|value| ours.iter().all(|own| value.total_cmp(own) == better)) {
            true => format!("**{median}**"),
            false => median,
        }
    }

    /// Returns the latencies of a paced workload or the rate of a closed loop, with the CPU time.
    fn speed_cell(self, workload: usize) -> String {
        let cell = |measure| self.cell(workload, measure);
        match WORKLOADS[workload].load {
            Load::Paced(_) => format!("{} / {} ({})", cell(P50), cell(P99), cell(CPU)),
            Load::Closed(_) => format!("{} ({})", cell(RATE), cell(CPU)),
        }
    }
}

/// A further column of a table: its title, its workload and its measure.
type Column = (&'static str, usize, Measure);

/// Returns a table of the systems that ran `workloads`, with a column for each, or nothing if none ran them.
fn table(
    systems: &[System],
    caption: &str,
    workloads: Range<usize>,
    cell: impl Fn(Row, usize) -> String,
    further: &[Column],
) -> String {
    let titles = WORKLOADS[workloads.clone()].iter().map(|workload| workload.name);
    let titles: Vec<&str> = titles.chain(further.iter().map(|column| column.0)).collect();
    let mut rows = String::new();
    for system in systems.iter().filter(|system| system.ran(workloads.clone())) {
        let row = Row {
            system,
            own: &systems[0],
        };
        let cells = workloads.clone().map(|workload| cell(row, workload));
        let further = further
            .iter()
            .map(|&(_, workload, measure)| row.cell(workload, measure));
        let cells: Vec<String> = cells.chain(further).collect();
        rows += &format!("| {} | {} | {} |\n", system.name, system.durability, cells.join(" | "));
    }
    if rows.is_empty() {
        return rows;
    }
    let (alignments, titles) = ("--:|".repeat(titles.len()), titles.join(" | "));
    format!("{caption}\n\n| System | Acknowledged after | {titles} |\n|---|---|{alignments}\n{rows}\n")
}

/// Returns the method, the tables and the chart. The first system is Flotilla.
pub(super) fn results(systems: &[System], method: &str) -> String {
    let mut text = format!("{method}\n\n");
    text += &table(
        systems,
        "Bodies of 128 random bytes. Messages per second, with CPU time in µs in parentheses:",
        RANDOM,
        |row, workload| row.speed_cell(workload),
        &[
            ("Median latency of a single producer, ms", SINGLE, P50),
            (
                "Device bytes per message and replica, pipelined",
                PIPELINED,
                DEVICE_BYTES,
            ),
        ],
    );
    text += &format!("![The rates and CPU times of the table as bars]({CHART})\n\n");
    text += &table(
        systems,
        "Orders of 400 bytes in JSON. At the fixed rates, the official Java clients send them at random times to one consumer.\n\
         Median / p99 end-to-end latency in ms, or pipelined messages per second, with CPU time in µs in parentheses:",
        ORDERS,
        |row, workload| row.speed_cell(workload),
        &[],
    );
    text += &table(
        systems,
        "Log bytes per order and replica in the same runs, including consumer offsets:",
        ORDERS,
        |row, workload| row.cell(workload, LOG_BYTES),
        &[],
    );
    text += "A value is bold if that system's worst run was better than Flotilla's best.\n";
    for system in systems {
        let errors: u64 = system.runs.iter().flatten().map(|run| run.errors).sum();
        if errors > 0 {
            text += &format!("\n{}: {errors} sends failed, and are not counted.\n", system.name);
        }
    }
    text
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
    fn a_value_is_bold_only_if_the_peer_wins_in_every_run() {
        let [mut own, peer] = sample_systems();
        let cell = |own: &System| Row { system: &peer, own }.speed_cell(PIPELINED);
        assert_eq!(cell(&own), "**24,700** (**4.00**)");
        let mut fast = own.runs[PIPELINED][0];
        fast.messages_per_second *= 3.0;
        own.runs[PIPELINED].push(fast);
        assert_eq!(cell(&own), "24,700 (**4.00**)");
        let text = results(&sample_systems(), "Method.");
        assert!(text.contains("| Flotilla | quorum fsync | 12,300 (8.00) |"), "{text}");
        assert_eq!(text.matches("**").count(), 4, "{text}");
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
        assert!(text.contains("| page cache | 2.00 / **1.50** (16.0) |"), "{text}");
        assert!(text.contains("| page cache | **299** | 600 |"), "{text}");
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
