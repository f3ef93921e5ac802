//! Generates the configuration reference from the defaults and doc comments of the settings types.

use flotilla_config::load::Loadable;
use toml::Value;

use super::{cell, source};

/// Returns a table of all keys of the settings type `name`.
pub fn table<S: Loadable>(name: &str) -> String {
    let defaults = Value::try_from(S::default()).unwrap();
    let mut text = "| Key | Default | Description |\n|---|---|---|\n".to_owned();
    rows(&source::text(), "", name, &defaults, &mut text);
    text
}

fn rows(source: &str, prefix: &str, name: &str, defaults: &Value, text: &mut String) {
    let fields = source::items(source, name);
    assert_eq!(Some(fields.len()), defaults.as_table().map(toml::Table::len), "{name}");
    for field in fields {
        let key = format!("{prefix}{}", field.name);
        let default = &defaults[&field.name];
        if default.is_table() {
            rows(source, &format!("{key}."), &field.kind, default, text);
            continue;
        }
        let mut meaning = field.meaning;
        // The documented variants of an enum are the setting's values.
        for value in source::items(source, &field.kind)
            .into_iter()
            .filter(|value| !value.meaning.is_empty())
        {
            let (first, rest) = value.meaning.split_at(1);
            meaning += &format!(" `\"{}\"`: {}{rest}", value.name.to_lowercase(), first.to_lowercase());
        }
        *text += &format!("| `{key}` | `{default}` | {} |\n", cell(&meaning));
    }
}
