//! Formats the results as the Markdown of `docs/speed.md`.

use anyhow::{Context as _, Result};

use super::{PIPELINED, SINGLE, System, WORKLOADS};

/// The chart's path, relative to the page.
pub(super) const CHART: &str = "images/peers.svg";
const BEGIN: &str = "<!-- measured: make bench-peers -->\n";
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

fn latency_ms(system: &System) -> Option<f64> {
    system.median(SINGLE, |run| Some(run.p50_ms))
}

fn device_bytes(system: &System) -> Option<f64> {
    system.median(PIPELINED, |run| run.device_bytes)
}

/// Returns the method, the table, the chart and the measures in which the first system loses.
pub(super) fn results(systems: &[System], method: &str) -> String {
    let mut text = format!(
        "Messages per second, with CPU time in µs in parentheses.\n{method}\n\n\
         | System | Acknowledged after | {} | Median latency of a single producer, ms | Device bytes per message and replica, pipelined |\n\
         |---|---|--:|--:|--:|--:|--:|--:|\n",
        WORKLOADS.map(|load| load.name).join(" | ")
    );
    for system in systems {
        text += &format!("| {} | {} |", system.name, system.durability);
        for index in 0..WORKLOADS.len() {
            text += &format!(" {} ({}) |", rounded(system.rate(index)), rounded(system.cpu_us(index)));
        }
        for value in [latency_ms(system), device_bytes(system)] {
            text += &format!(" {} |", value.map(rounded).unwrap_or_default());
        }
        text += "\n";
    }
    text += &format!("\n![The rates and CPU times of the table as bars]({CHART})\n\n");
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
    for (index, load) in WORKLOADS.iter().enumerate() {
        let name = load.name.to_lowercase();
        if peer.rate(index) > own.rate(index) {
            lost.push(format!("rate ({name})"));
        }
        if peer.cpu_us(index) < own.cpu_us(index) {
            lost.push(format!("CPU time ({name})"));
        }
    }
    let others = [
        ("latency", latency_ms(peer).zip(latency_ms(own))),
        ("device bytes", device_bytes(peer).zip(device_bytes(own))),
    ];
    for (name, values) in others {
        if values.is_some_and(|(theirs, ours)| theirs < ours) {
            lost.push(name.to_owned());
        }
    }
    (!lost.is_empty()).then(|| format!("* {}: {}.\n", peer.name, lost.join(", ")))
}

/// Replaces the measured part of the page.
pub(super) fn replace_results(page: &str, results: &str) -> Result<String> {
    let parts = page
        .split_once(BEGIN)
        .and_then(|(before, rest)| Some((before, rest.split_once(END)?.1)));
    let (before, after) = parts.with_context(|| format!("the page lacks {BEGIN:?} or {END:?}"))?;
    Ok(format!("{before}{BEGIN}\n{results}\n{END}{after}"))
}

#[cfg(test)]
mod tests {
    use super::super::{DOCS, sample_systems};
    use super::*;

    #[test]
    fn numbers_keep_three_digits() {
        let numbers = [0.614, 8.5, 79.24, 527.4, 1_414.0, 119_400.0, 1_234_567.0];
        assert_eq!(
            numbers.map(rounded),
            ["0.61", "8.50", "79.2", "527", "1,410", "119,000", "1,230,000"]
        );
    }

    #[test]
    fn the_median_of_an_even_number_of_runs_favors_neither_half() {
        let [mut own, peer] = sample_systems();
        own.runs[SINGLE].extend(&peer.runs[SINGLE]);
        assert_eq!(latency_ms(&own), Some(1.5));
    }

    #[test]
    fn the_results_name_what_flotilla_loses() {
        let text = results(&sample_systems(), "Method.");
        assert!(text.contains("| Flotilla | quorum fsync | 12,300 (8.00) |"), "{text}");
        assert!(
            text.ends_with("* Peer, `a=b`: rate (pipelined), CPU time (pipelined).\n"),
            "{text}"
        );
    }

    #[test]
    fn only_the_measured_part_of_the_manual_is_replaced() {
        let page = std::fs::read_to_string(format!("{DOCS}/speed.md")).unwrap();
        let once = replace_results(&page, "first results\n").unwrap();
        let twice = replace_results(&once, "second results\n").unwrap();
        assert_eq!(twice, once.replace("first results", "second results"));
        assert!(twice.starts_with("# Performance") && twice.contains("## Sends"));
        assert!(replace_results("# Another page", "").is_err());
    }
}
