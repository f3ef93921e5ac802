//! Parses YAML or JSON into a tree that keeps line numbers, so that all errors of a file can be reported together.

use std::fmt;

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::{Location, Spanned};

use super::item::FileError;

/// A value and the line on which it, or its key, starts.
pub struct Node {
    pub line: u64,
    pub content: Content,
    /// Where the value is written.
    location: Option<Location>,
}

pub enum Content {
    Scalar(Value),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

pub fn parse(text: &str) -> Result<Node, FileError> {
    let mut options = serde_saphyr::Options::default();
    // Otherwise a topic named `n` or `off` is a boolean.
    options.strict_booleans = true;
    // A snippet would show a password that was written into the file by mistake.
    options.with_snippet = false;
    // Many topics may share one anchor. The limit on nodes still bounds what aliases expand to.
    if let Some(budget) = &mut options.budget {
        budget.enforce_alias_anchor_ratio = false;
    }
    // The parser skips empty documents, such as the one after a final `---`.
    match serde_saphyr::from_multiple_with_options::<Content>(text, options) {
        Ok(documents) if documents.len() > 1 => Err(FileError::at(
            0,
            "the file has several YAML documents; merge their lists",
        )),
        Ok(mut documents) => {
            let content = documents.pop().unwrap_or(Content::Scalar(Value::Null));
            Ok(Node {
                line: 1,
                content,
                location: None,
            })
        }
        Err(error) => {
            let line = error.location().map_or(0, |location| location.line());
            Err(FileError::at(line, format!("invalid YAML: {error}")))
        }
    }
}

impl Node {
    /// Returns whether this is a key without a value.
    pub fn is_empty(&self) -> bool {
        matches!(self.content, Content::Scalar(Value::Null))
    }

    /// Returns an error for each number such as `1.000`, which is 1 in YAML and a thousand in many languages. `text` is the
    /// whole file.
    pub fn ambiguous_numbers(&self, text: &str) -> Vec<FileError> {
        match (&self.content, self.written(text)) {
            (Content::List(items), _) => items.iter().flat_map(|item| item.ambiguous_numbers(text)).collect(),
            (Content::Map(entries), _) => entries
                .iter()
                .flat_map(|(_, node)| node.ambiguous_numbers(text))
                .collect(),
            (Content::Scalar(Value::Number(number)), Some(written))
                if written.ends_with(".000") && number.as_u64().is_some_and(|whole| (1..1_000).contains(&whole)) =>
            {
                let advice = format!("the dot in {written} does not separate thousands; write {number}000 or {number}");
                vec![FileError::at(self.line, advice)]
            }
            (Content::Scalar(_), _) => Vec::new(),
        }
    }

    fn written<'a>(&self, text: &'a str) -> Option<&'a str> {
        let span = self.location?.span();
        let rest = text.get(span.byte_offset()? as usize..)?;
        rest.get(..span.byte_len()? as usize)
    }

    pub fn to_json(&self) -> Value {
        match &self.content {
            Content::Scalar(value) => value.clone(),
            Content::List(items) => items.iter().map(Self::to_json).collect(),
            Content::Map(entries) => entries
                .iter()
                .map(|(key, node)| (key.clone(), node.to_json()))
                .collect(),
        }
    }
}

impl<'de> Deserialize<'de> for Content {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ContentVisitor)
    }
}

struct ContentVisitor;

impl<'de> Visitor<'de> for ContentVisitor {
    type Value = Content;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Content, E> {
        Ok(Content::Scalar(Value::Null))
    }

    fn visit_none<E: de::Error>(self) -> Result<Content, E> {
        self.visit_unit()
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Content, E> {
        Ok(Content::Scalar(value.into()))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Content, E> {
        Ok(Content::Scalar(value.into()))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Content, E> {
        Ok(Content::Scalar(value.into()))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Content, E> {
        // Helm prints large integers as floats, such as 1.073741824e+09.
        let is_integer = value.fract() == 0.0 && (0.0..9e15).contains(&value);
        Ok(Content::Scalar(if is_integer {
            (value as u64).into()
        } else {
            value.into()
        }))
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<Content, E> {
        Ok(Content::Scalar(value.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Content, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element::<Spanned<Content>>()? {
            list.push(Node {
                line: item.referenced.line(),
                content: item.value,
                location: Some(item.defined),
            });
        }
        Ok(Content::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Content, A::Error> {
        let mut map = Vec::new();
        while let Some((key, item)) = entries.next_entry::<Spanned<String>, Spanned<Content>>()? {
            let node = Node {
                line: key.referenced.line(),
                content: item.value,
                location: Some(item.defined),
            };
            map.push((key.value, node));
        }
        Ok(Content::Map(map))
    }
}
