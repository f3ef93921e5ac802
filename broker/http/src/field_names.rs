//! Compares the names of a request's query parameters and body fields with the schema of its operation.
//!
//! An unknown name is rejected if it resembles a known name that the request omits, because the operation would then
//! silently use a default. It is also rejected in an object whose schema allows no other names. Other unknown names are
//! ignored and reported, so that a program can send back what it has read.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// Maximum number of different unknown names in a request.
const UNKNOWN_NAMES_MAX: usize = 256;
/// Maximum number of names in a warning. Proxies limit the size of response headers.
const WARNING_NAMES_MAX: usize = 10;
/// Unknown names are cut to this many characters.
const NAME_CHARACTERS_MAX: usize = 64;
/// Maximum length of a name in a message, after percent-encoding.
const SHOWN_BYTES_MAX: usize = 96;
/// Characters of a name that are percent-encoded in a message, so that it is valid in a header.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-').remove(b'.');

/// The names that an operation accepts.
pub struct KnownNames {
    query: Fields,
    body: Fields,
}

/// The fields of an object, or of the objects in an array. Empty for any other value, including a map.
#[derive(Default)]
struct Fields {
    known: BTreeMap<String, Fields>,
    /// The schema allows no other names.
    is_closed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Location {
    Body,
    Query,
}

/// A name and its place in a request.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    location: Location,
    /// The enclosing fields, each followed by a dot.
    parent: String,
    name: String,
}

/// The differences between a request and its schema.
#[derive(Default)]
struct Differences {
    unknown: BTreeSet<Name>,
    omitted: BTreeSet<Name>,
    /// The first reason to reject the request that does not depend on omitted names.
    error: Option<String>,
}

impl KnownNames {
    /// Takes the OpenAPI parameters of an operation, and the schema of its body without references.
    pub fn new(parameters: &[Value], body: &Value) -> Self {
        let query = parameters.iter().filter(|parameter| parameter["in"] == "query");
        let known = query.filter_map(|parameter| Some((parameter["name"].as_str()?.to_owned(), Fields::default())));
        Self {
            query: Fields {
                known: known.collect(),
                is_closed: false,
            },
            body: Fields::new(body),
        }
    }

    /// Returns the text of a warning if the request has names to ignore, or the reason to reject it.
    pub fn check<'a>(&self, query: impl Iterator<Item = &'a str>, body: &[u8]) -> Result<Option<String>, String> {
        let mut differences = Differences::default();
        let mut scan = Scan::new(&self.body, Location::Body, String::new(), &mut differences);
        if body.is_empty() {
            scan.finish();
        } else if scan
            .deserialize(&mut serde_json::Deserializer::from_slice(body))
            .is_err()
        {
            // The operation reports a malformed body, if it takes one.
            differences = Differences::default();
        }
        let mut scan = Scan::new(&self.query, Location::Query, String::new(), &mut differences);
        for name in query {
            scan.note(name);
        }
        scan.finish();
        differences.into_warning()
    }
}

impl Fields {
    fn new(schema: &Value) -> Self {
        let schema = schema.get("items").unwrap_or(schema);
        let properties = schema["properties"].as_object().into_iter().flatten();
        Self {
            known: properties
                .map(|(name, field)| (name.clone(), Self::new(field)))
                .collect(),
            is_closed: schema["additionalProperties"] == false,
        }
    }
}

impl Differences {
    fn into_warning(self) -> Result<Option<String>, String> {
        for unknown in &self.unknown {
            let candidates = self.omitted.iter().filter_map(|known| {
                let is_elsewhere = (known.location, &known.parent) != (unknown.location, &unknown.parent);
                Some((distance(&unknown.name, &known.name)?, is_elsewhere, known))
            });
            if let Some((_, _, known)) = candidates.min() {
                return Err(format!("unknown {unknown}; did you mean the {known}?"));
            }
        }
        if let Some(error) = self.error {
            return Err(error);
        }
        let shown = self.unknown.iter().take(WARNING_NAMES_MAX);
        let mut names: Vec<String> = shown.map(Name::to_string).collect();
        if self.unknown.len() > names.len() {
            names.push(format!("and {} more", self.unknown.len() - names.len()));
        }
        Ok((!names.is_empty()).then(|| format!("ignored unknown {}", names.join(", "))))
    }
}

/// Returns how far `given` is from `known`, or `None` if it is no near miss. A near miss differs in case, separators or
/// a typing error (`dryRun`, `retension`), or starts with the known name as a word (`retention_hours`, `queueCount`).
fn distance(given: &str, known: &str) -> Option<usize> {
    let letters = |name: &str| name.replace(['_', '-', '.', ' '], "").to_lowercase();
    let edits = strsim::osa_distance(&letters(given), &letters(known));
    let edits_max = if known.len() < 7 { 1 } else { 2 };
    let first_word = given.split(|next: char| !next.is_ascii_lowercase()).next();
    let is_first_word = first_word.is_some_and(|word| word.trim_end_matches('s') == known.trim_end_matches('s'));
    (edits <= edits_max || is_first_word).then_some(edits)
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.location {
            Location::Body => "body field",
            Location::Query => "query parameter",
        };
        let name = utf8_percent_encode(&self.name, ENCODED).to_string();
        write!(f, "{kind} `{}{name:.SHOWN_BYTES_MAX$}`", self.parent)
    }
}

/// Collects the differences of one object. It skips the values: a tree of them can be many times larger than the body.
struct Scan<'a> {
    fields: &'a Fields,
    location: Location,
    parent: String,
    given: BTreeSet<&'a str>,
    differences: &'a mut Differences,
}

impl<'a> Scan<'a> {
    fn new(fields: &'a Fields, location: Location, parent: String, differences: &'a mut Differences) -> Self {
        Self {
            fields,
            location,
            parent,
            given: BTreeSet::new(),
            differences,
        }
    }

    fn locate(&self, name: &str) -> Name {
        Name {
            location: self.location,
            parent: self.parent.clone(),
            name: name.chars().take(NAME_CHARACTERS_MAX).collect(),
        }
    }

    /// Records a name of the object. Returns the fields of its value if the name is known.
    fn note(&mut self, name: &str) -> Option<&'a Fields> {
        let fields = self.fields;
        if let Some((name, inner)) = fields.known.get_key_value(name) {
            self.given.insert(name.as_str());
            return Some(inner);
        }
        if self.differences.error.is_some() {
            return None;
        }
        let name = self.locate(name);
        if fields.is_closed {
            let known: Vec<&str> = fields.known.keys().map(String::as_str).collect();
            self.differences.error = Some(format!("unknown {name}; the known fields are `{}`", known.join("`, `")));
        }
        self.differences.unknown.insert(name);
        if self.differences.unknown.len() > UNKNOWN_NAMES_MAX {
            self.differences.error = Some(format!("more than {UNKNOWN_NAMES_MAX} unknown fields and parameters"));
        }
        None
    }

    /// Records the known names that the object omits.
    fn finish(&mut self) {
        let fields = self.fields;
        for name in fields.known.keys() {
            if !self.given.contains(name.as_str()) {
                let name = self.locate(name);
                self.differences.omitted.insert(name);
            }
        }
    }
}

impl<'de> DeserializeSeed<'de> for Scan<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Scan<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        loop {
            let item = Scan::new(self.fields, self.location, self.parent.clone(), &mut *self.differences);
            if items.next_element_seed(item)?.is_none() {
                return Ok(());
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key::<String>()? {
            match self.note(&name).filter(|inner| !inner.known.is_empty()) {
                Some(inner) => {
                    let parent = format!("{}{name}.", self.parent);
                    map.next_value_seed(Scan::new(inner, self.location, parent, &mut *self.differences))?;
                }
                None => {
                    map.next_value::<IgnoredAny>()?;
                }
            }
        }
        self.finish();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(query: &[&str], body: &str) -> Result<Option<String>, String> {
        let schema = json!({ "properties": {
            "tag": {},
            "queues": {},
            "dry_run": {},
            "properties": { "additionalProperties": { "type": "string" } },
            "retention": { "properties": { "time": {}, "bytes": {} }, "additionalProperties": false },
            "rules": { "items": { "properties": { "bytes": {} } } },
        } });
        let parameters = [
            json!({ "name": "wait", "in": "query" }),
            json!({ "name": "topic", "in": "path" }),
        ];
        KnownNames::new(&parameters, &schema).check(query.iter().copied(), body.as_bytes())
    }

    #[test]
    fn a_near_miss_of_an_omitted_name_is_rejected() {
        for (given, meant) in [
            ("tags", "body field `tag`"),
            ("Tag", "body field `tag`"),
            ("retension", "body field `retention`"),
            ("retention_hours", "body field `retention`"),
            ("retention.time", "body field `retention`"),
            ("queueCount", "body field `queues`"),
            ("dryRun", "body field `dry_run`"),
            ("wait", "query parameter `wait`"),
        ] {
            let error = format!("unknown body field `{given}`; did you mean the {meant}?");
            assert_eq!(check(&[], &json!({ given: 1 }).to_string()), Err(error));
        }
        let error = check(&["dry_run"], "").unwrap_err();
        assert!(error.ends_with("did you mean the body field `dry_run`?"), "{error}");
        let error = check(&[], r#"{"retention":{},"rules":[{"bytes":1},{"byte":1}]}"#).unwrap_err();
        assert!(error.ends_with("did you mean the body field `rules.bytes`?"), "{error}");
    }

    #[test]
    fn a_closed_object_accepts_no_other_name() {
        let error = "unknown body field `retention.days`; the known fields are `bytes`, `time`";
        assert_eq!(check(&[], r#"{"retention":{"days":30}}"#), Err(error.to_owned()));
    }

    #[test]
    fn other_unknown_names_produce_a_warning() {
        let known = r#"{"retention":null,"properties":{"tags":"a"},"rules":[]}"#;
        assert_eq!(check(&["wait"], known), Ok(None));
        let warning = "ignored unknown body field `%22%0A%C3%A4`, body field `tags`, query parameter `_`";
        let body = r#"{"tag":"a","tags":{"queus":1},"\"\nä":1}"#;
        assert_eq!(check(&["_"], body), Ok(Some(warning.to_owned())));
        assert_eq!(check(&[], r#"{"tags":"#), Ok(None));
    }

    #[test]
    fn unknown_names_per_request_are_bounded() {
        let body = |names: usize| {
            let fields = (0..names).map(|number| (format!("{number}{}", "ä".repeat(100)), json!(1)));
            Value::Object(fields.collect()).to_string()
        };
        let warning = check(&[], &body(UNKNOWN_NAMES_MAX)).unwrap().unwrap();
        assert!(warning.len() < 1_200 && warning.ends_with("and 246 more"), "{warning}");
        assert!(check(&[], &body(UNKNOWN_NAMES_MAX + 1)).is_err());
    }
}
