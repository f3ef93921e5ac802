//! Extracts doc comments and constants from the broker's source text.

use std::path::Path;

/// A field of a struct, or a variant of an enum.
pub struct Item {
    pub name: String,
    /// Type of a field; empty for a variant.
    pub kind: String,
    pub meaning: String,
}

/// Returns the source of the crates in `broker`, excluding test files.
pub fn text() -> String {
    let mut text = String::new();
    read(&super::root().join("broker"), &mut text);
    text
}

fn read(directory: &Path, text: &mut String) {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut entries: Vec<_> = entries.collect();
    entries.sort();
    for path in entries {
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        if name.ends_with("test") || ["tests", "bench", "examples"].contains(&name.as_str()) {
            continue;
        }
        if path.is_dir() {
            read(&path, text);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            text.push_str(&std::fs::read_to_string(&path).unwrap());
        }
    }
}

/// Returns the value of a private constant.
pub fn number(source: &str, name: &str) -> usize {
    let (_, value) = source.split_once(&format!("const {name}: usize = ")).unwrap();
    let (value, _) = value.split_once(';').unwrap();
    value.replace('_', "").parse().unwrap()
}

/// Returns the fields or variants of the public type `name` in declaration order, or nothing if there is no such type.
pub fn items(source: &str, name: &str) -> Vec<Item> {
    let declared = ["struct", "enum"].map(|what| format!("\npub {what} {name} {{\n"));
    let Some((_, body)) = declared.iter().find_map(|begin| source.split_once(begin)) else {
        return Vec::new();
    };
    let (mut items, mut meaning) = (Vec::new(), Vec::new());
    for line in body.lines().take_while(|line| *line != "}").map(str::trim) {
        if let Some(text) = line.strip_prefix("///") {
            meaning.push(text.trim());
        } else if !line.starts_with('#') {
            let item = line.trim_start_matches("pub ").trim_end_matches(',');
            let (name, kind) = item.split_once(": ").unwrap_or((item, ""));
            items.push(Item {
                name: name.to_owned(),
                kind: kind.to_owned(),
                meaning: std::mem::take(&mut meaning).join(" "),
            });
        }
    }
    items
}
