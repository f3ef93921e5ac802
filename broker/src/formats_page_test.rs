//! Checks that `docs/formats.md` lists exactly the formats that the code supports, and that every new format has a
//! feature.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_access as access;
use flotilla_cluster_view::calls;
use flotilla_controller::features;
use flotilla_process::volume;
use flotilla_raft_store::format::{self, Format};
use flotilla_state::formats;
use flotilla_store::kv;
use flotilla_transport::peer::{CallKind, HANDSHAKE_FORMS};

/// The highest feature level of each release.
const LEVELS: [(&str, u32); 5] = [("0.1.0", 1), ("0.2.0", 2), ("0.3.0", 3), ("0.4.0", 4), ("0.5.0", 5)];

/// One version or kind on the page.
struct Item {
    heading: &'static str,
    row: &'static str,
    name: String,
    /// The feature level of the release that introduced it.
    level: u32,
}

impl Item {
    fn number(&self) -> Option<u32> {
        self.name.parse().ok()
    }
}

/// Parses the second cell of each row, such as `1 to 3, 7 (0.1.0), 8 (0.2.0, a remark)`. The first cell may list several
/// formats that have the same versions.
fn page() -> Vec<Item> {
    let mut items = Vec::new();
    let mut rows = BTreeSet::new();
    let mut heading = "";
    for line in include_str!("../../docs/formats.md").lines() {
        heading = line.strip_prefix("## ").unwrap_or(heading);
        let mut cells = line.split('|').map(str::trim).skip(1);
        let (Some(formats), Some(versions)) = (cells.next(), cells.next()) else {
            continue;
        };
        for row in formats.split(", ") {
            assert!(!versions.contains(" (") || rows.insert(row), "{row} is listed twice");
            for (list, release) in versions.split(')').filter_map(|part| part.split_once(" (")) {
                let known = LEVELS.iter().find(|(version, _)| release.starts_with(version));
                let level = known.unwrap_or_else(|| panic!("{row}: {release} is no release")).1;
                let names = list.trim_start_matches(", ").split(", ").flat_map(names);
                items.extend(names.map(|name| Item {
                    heading,
                    row,
                    name,
                    level,
                }));
            }
        }
    }
    items
}

/// Expands a name, a number, or a range such as `1 to 3`.
fn names(text: &str) -> Vec<String> {
    let number = |text: &str| text.parse::<u32>().expect("a range of numbers");
    match text.split_once(" to ") {
        Some((from, to)) => (number(from)..=number(to)).map(|each| each.to_string()).collect(),
        None => vec![text.trim_matches('`').to_owned()],
    }
}

/// Returns the rows below a heading, each with its latest version.
fn table(page: &[Item], heading: &str) -> BTreeMap<String, u32> {
    let items = page.iter().filter(|item| item.heading == heading);
    items
        .map(|item| (item.row.to_owned(), item.number().expect(item.row)))
        .collect()
}

fn listed(formats: impl IntoIterator<Item = Format>) -> BTreeMap<String, u32> {
    let row = |format: Format| (format.title(), format.known);
    formats.into_iter().map(row).collect()
}

#[test]
fn the_page_lists_all_formats_with_their_versions() {
    let others = [
        volume::LAYOUT,
        volume::LABEL,
        kv::FORMAT,
        flotilla_controller::machine::STATE_FORMAT,
        flotilla_http::HANDLE_FORMAT,
        access::SECRET_FORMAT,
        access::TOKEN_FORMAT,
        flotilla_bucket::backup::OBJECT_FORMAT,
        flotilla_replica::tiers::object::FORMAT,
    ];
    let commands = formats::FRAMES.iter().map(|(_, format)| *format);
    let records = formats::RECORDS.iter().map(|(_, format)| *format);
    let indexes = [
        formats::QUEUE_BATCH,
        formats::TIERED_OBJECTS,
        formats::ARCHIVED,
        formats::ARCHIVED_KEY,
        formats::TOMBSTONES,
        formats::PAGED_MESSAGES,
        formats::FRESH_KEYS,
        formats::LIGHT_NAME,
        formats::KEY_RUNS,
    ];
    let page = page();
    assert_eq!(table(&page, "Files"), listed(format::ALL.into_iter().chain(others)));
    assert_eq!(table(&page, "Commands"), listed(commands.chain([formats::FRAME_KINDS])));
    let records = records.chain(indexes).chain([formats::RECORD_KINDS]);
    assert_eq!(table(&page, "Records of the state"), listed(records));
}

/// The tests of [`features`] compare the controllers' kinds with [`features::SINCE`]. TLS, request fields and the
/// status that processes report have no version in the code.
#[test]
fn the_page_lists_all_wire_versions_and_call_kinds() {
    let page = page();
    let check = |row: &str, known: Vec<u32>| {
        let items = page.iter().filter(|item| item.row == row);
        assert_eq!(items.filter_map(Item::number).collect::<Vec<_>>(), known, "{row}");
    };
    check("feature levels", (1..=features::NEWEST).collect());
    check("handshake", (1..=u32::from(HANDSHAKE_FORMS[1])).collect());
    check("frames between replicas", (1..=format::FRAME.known).collect());
    let kinds = (0..=u8::MAX).filter(|byte| CallKind::from_byte(*byte).is_some());
    check("kinds of call between nodes", kinds.map(u32::from).collect());
    check(
        "what nodes ask each other",
        calls::KINDS.iter().copied().map(u32::from).collect(),
    );
}

#[test]
fn every_format_added_after_the_first_release_has_a_feature() {
    let page = page();
    let (first, later): (Vec<&Item>, Vec<&Item>) = page.iter().partition(|item| item.level == 1);
    let sum: u32 = first.iter().copied().filter_map(Item::number).sum();
    assert_eq!(
        (first.len(), sum),
        (105, 295),
        "0.1.0 is released: its versions and kinds cannot change"
    );

    // Each kind of command or record has its own row, and TLS is turned on by a setting.
    let without_feature = ["kinds of command", "kinds of state record", "feature levels", "TLS"];
    let later = later.iter().filter(|item| !without_feature.contains(&item.row));
    let on_page: BTreeSet<_> = later.map(|item| (item.row, item.name.as_str(), item.level)).collect();
    let since = features::SINCE.iter();
    let in_code: BTreeSet<_> = since
        .map(|&(row, name, feature)| (row, name, feature.level()))
        .collect();
    let differences: Vec<_> = on_page.symmetric_difference(&in_code).collect();
    assert!(
        differences.is_empty(),
        "only on the page or only in features::SINCE: {differences:?}"
    );
}
