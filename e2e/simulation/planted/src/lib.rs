//! Mutation testing: plants bugs, enabled one at a time, to show that the tests detect them.
//!
//! The bugs exist only in a copy of the source ([`copy`]). A binary built from the copy enables the one bug named by
//! `FLOTILLA_PLANTED`, so one build covers all of them.

use std::ops::Range;

mod bugs;
pub mod copy;

pub use bugs::PLANTED;

/// The test suite that must find a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finder {
    /// The tests of the log on simulated disks, `raft-store/tests/storage_*`.
    Storage,
    /// The tests of the broker's state, `broker/state/src`: a whole cluster hardly comes to where it matters.
    State,
    /// Seeds of one Raft group.
    Group,
    /// Seeds of a whole cluster.
    Cluster,
    /// Seeds with messages that wait and messages that are popped.
    Kinds,
    /// Seeds of the whole product.
    Product,
    /// Those of its seeds that concentrate on one part, as `--focus` names it.
    Focus(&'static str),
}

/// A planted bug.
#[derive(Clone, Copy, Debug)]
pub struct Planted {
    /// Its name, as in `FLOTILLA_PLANTED`.
    pub name: &'static str,
    /// A description of the bug.
    pub what: &'static str,
    /// The test suite that must find it.
    pub finder: Finder,
    /// The file that it changes, relative to the repository root.
    pub file: &'static str,
    /// The original code, which must occur exactly once in the file, ignoring whitespace.
    pub right: &'static str,
    /// The replacement. `RIGHT` expands to the original code, and `PLANTED` is true while the bug is enabled.
    pub wrong: &'static str,
}

impl Planted {
    /// The source with this bug, or why it has no place there.
    fn plant(&self, source: &str) -> Result<String, String> {
        let places = places(source, self.right);
        let [place] = &places[..] else {
            return Err(format!(
                "the planted bug `{}` wants this code once in {}, found it {} times: {}",
                self.name,
                self.file,
                places.len(),
                self.right
            ));
        };
        let home = match self.file.starts_with("raft-store/") {
            true => "crate",
            false => "flotilla_raft_store",
        };
        let switch = format!("{home}::planted::is(\"{}\")", self.name);
        let wrong = self
            .wrong
            .replace("PLANTED", &switch)
            .replace("RIGHT", &source[place.clone()]);
        Ok([&source[..place.start], &wrong, &source[place.end..]].concat())
    }
}

/// Returns the source of `file` with all its bugs planted.
pub fn plant(file: &str, mut source: String) -> Result<String, String> {
    for bug in PLANTED.iter().filter(|bug| bug.file == file) {
        source = bug.plant(&source)?;
    }
    Ok(source)
}

/// Where `wanted` stands, white space aside: formatting breaks lines elsewhere when code around it changes.
fn places(source: &str, wanted: &str) -> Vec<Range<usize>> {
    let wanted: Vec<char> = wanted.chars().filter(|char| !char.is_whitespace()).collect();
    let source: Vec<_> = source
        .char_indices()
        .filter(|(_, char)| !char.is_whitespace())
        .collect();
    source
        .windows(wanted.len())
        .filter(|window| window.iter().map(|(_, char)| char).eq(&wanted))
        .map(|window| {
            let (last, char) = window[window.len() - 1];
            window[0].0..last + char.len_utf8()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    #[test]
    fn every_planted_bug_applies_to_the_current_source() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        let files: BTreeSet<_> = PLANTED.iter().map(|bug| bug.file).collect();
        let wrong: Vec<String> = files
            .into_iter()
            .filter_map(|file| match std::fs::read_to_string(root.join(file)) {
                Ok(source) => plant(file, source).err(),
                Err(error) => Some(format!("{file}: {error}")),
            })
            .collect();
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }

    #[test]
    fn bug_names_are_unique() {
        let names: BTreeSet<_> = PLANTED.iter().map(|bug| bug.name).collect();
        assert_eq!(names.len(), PLANTED.len());
    }

    #[test]
    fn matching_ignores_only_whitespace() {
        assert_eq!(places("a\n  .b();\na.b()", "a.b()"), [0..8, 10..15]);
        assert_eq!(places("a.c()", "a.b()"), []);
    }
}
