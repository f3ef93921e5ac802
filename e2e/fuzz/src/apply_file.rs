//! Fuzzes the files of `flotilla cluster apply`. Each error must name a line of the file. A valid file must declare the same
//! items after they are written as `flotilla cluster export` writes them, or `apply` would report changes forever.

use std::collections::BTreeMap;

use flotilla_api::text::decode;
use flotilla_cli::read_apply_file;
use serde_json::{Value, json};

use crate::released::Released;

/// Returns the lists of a file, or its errors.
fn read(text: &str) -> Result<BTreeMap<&'static str, Vec<Value>>, String> {
    let (declared, errors) = read_apply_file(text, &|_, _| Ok("secret".to_owned()));
    // The parser may report the end of the file as one more line.
    let lines = text.split(['\n', '\r']).count() as u64 + 1;
    assert!(
        errors.iter().all(|error| error.line <= lines && !error.text.is_empty()),
        "{errors:?}"
    );
    if !errors.is_empty() {
        return Err(format!("{errors:?}"));
    }
    let lists = declared.into_iter().map(|(kind, items)| {
        let items = items.into_iter().map(|(name, mut item)| {
            item.fields.insert("name".to_owned(), json!(name));
            Value::Object(item.fields)
        });
        (kind.list(), items.collect())
    });
    Ok(lists.collect())
}

pub fn run(input: &[u8]) -> bool {
    let Some(lists) = decode(input).ok().and_then(|text| read(&text).ok()) else {
        return false;
    };
    for exported in [
        serde_saphyr::to_string(&lists).unwrap(),
        serde_json::to_string(&lists).unwrap(),
    ] {
        assert_eq!(read(&exported).as_ref(), Ok(&lists), "{exported}");
    }
    true
}

pub fn seeds(_: &Released) -> Vec<Vec<u8>> {
    let manual = include_str!("../../../docs/declarative.md");
    let examples = manual
        .split("```yaml")
        .skip(1)
        .filter_map(|rest| rest.split("```").next());
    let others = [
        "topics:\n- {name: a, retention: &kept {time: 9d, bytes: 1.0e+09, local: 1h}}\n- {name: 'b', retention: *kept}\n",
        "topics: [{name: c, compaction: {lag: 1m, tombstones: 1d}, unique_keys: 9, groups: [g1], limits: {bytes: 5}}]",
        "consumer_groups:\n- name: g\n  retry_queues: 2\n  retry_policy: {delays: [1s, 2m]}\n  limits: {messages: 1}\n",
        r#"{"users": [{"name": "u", "super": false, "password_file": "p", "rules": [
            {"resource": "Topic:a*", "actions": ["All"], "sources": ["10.0.0.0/8", "::1"], "decision": "deny"}]}]}"#,
    ];
    examples.chain(others).map(Vec::from).collect()
}
