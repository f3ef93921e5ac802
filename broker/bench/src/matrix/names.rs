//! Names the benchmark rows. Result files identify a row by its id, and `--rows` accepts either.

/// The id and the name of every row.
const NAMES: &[(&str, &str)] = &[
    ("G1", "synchronous"),
    ("G2", "pipelined"),
    ("G3", "saturated"),
    ("G4", "single"),
    ("G5", "tailing"),
    ("G6", "pop"),
    ("G7", "grpc-pop"),
    ("G8", "few-producers"),
    ("G9", "fixed-rate"),
    ("G10", "json"),
    ("G11", "grpc-pipelined"),
    ("G2-1", "pipelined-1"),
    ("G1-9", "synchronous-9"),
    ("G2-9", "pipelined-9"),
    ("G5-9", "tailing-9"),
    ("T1", "send-synchronous"),
    ("T2", "send-pipelined"),
    ("T3", "send-saturated"),
    ("T4", "send-batches"),
    ("T5a", "send-1kib"),
    ("T5b", "send-4kib"),
    ("T6a", "async-synchronous"),
    ("T6b", "async-pipelined"),
    ("T8", "send-grpc"),
    ("S2a", "send-2-groups"),
    ("S2b", "send-4-groups"),
    ("T7", "send-8-groups"),
    ("L1", "single-latency"),
    ("L2", "ack-latency"),
    ("L3", "delivery-latency"),
    ("C1", "consume"),
    ("C1f", "consume-filtered"),
    ("C2", "replay"),
    ("C3", "replay-3-groups"),
    ("P1", "pop-vs-pull"),
    ("A1", "queue-reads"),
    ("A2", "delayed-reads"),
    ("A3", "reclaim-reads"),
    ("F1", "leader-killed"),
    ("F2", "leader-paused"),
    ("F3", "leader-transfer"),
    ("F4", "controller-killed"),
    ("E1", "elections"),
    ("I1", "idle"),
    ("I4", "first-ack"),
    ("R1", "restart"),
    ("R2", "crash-restart"),
    ("R3", "refill"),
    ("B1", "backup"),
    ("B2", "restore"),
    ("K1", "compacted-sends"),
    ("K2", "compacted-keys"),
    ("N1", "light-queues"),
    ("O1", "tiered-replay"),
    ("O2", "tiered-refill"),
    ("O3", "bucket-bytes"),
    ("Q1", "10k-queues"),
    ("Q1k", "100k-queues"),
    ("Q2", "offset-commits"),
    ("Q3", "scrape"),
    ("D1", "delayed-burst"),
    ("D2", "delayed-restart"),
    ("M1", "mirror"),
    ("S1", "moves-under-load"),
];

/// Returns the id of the row that has this name or id.
pub(super) fn parse(text: &str) -> Result<&'static str, String> {
    let row = NAMES.iter().find(|(id, name)| text == *id || text == *name);
    row.map(|(id, _)| *id).ok_or_else(|| {
        let all: Vec<&str> = NAMES.iter().map(|(_, name)| *name).collect();
        format!("no such row; the rows are {}", all.join(", "))
    })
}

/// Returns a row's name and id. A row's further results have its id with a suffix, and share its name.
pub(super) fn label(id: &str) -> String {
    let rows = NAMES.iter().filter(|(row, _)| id.starts_with(row));
    match rows.max_by_key(|(row, _)| row.len()) {
        Some((_, name)) => format!("{name} ({id})"),
        None => id.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_selected_by_its_name_and_by_its_id() {
        assert_eq!(super::super::rows().count(), NAMES.len());
        assert!(super::super::rows().all(|id| parse(id) == Ok(id)));
        assert!(NAMES.iter().all(|(id, name)| parse(name) == Ok(id)));
        assert!(parse("G99").unwrap_err().contains("synchronous, pipelined"));
    }

    #[test]
    fn further_results_have_the_name_of_their_row() {
        assert_eq!(["G10", "Q1km"].map(label), ["json (G10)", "100k-queues (Q1km)"]);
    }
}
