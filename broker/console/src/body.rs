//! Renders message bodies as text, indented JSON or a hex dump.

use std::borrow::Cow;

use maud::{Html, html};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::humanize::size;
use super::text::{lines, text};

/// Maximum number of body bytes shown on a page.
const SHOWN_BYTES_MAX: usize = 32 << 10;
/// Maximum indentation depth of JSON.
const INDENTED_MAX: usize = 16;
const HEX_LINE_BYTES: usize = 16;

/// The format in which a body is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum View {
    Text,
    Json,
    Hex,
}

impl View {
    /// Chooses the best format for a body.
    pub fn detect(body: &[u8]) -> Self {
        let is_odd = |character: char| character.is_control() && !"\n\r\t".contains(character);
        match std::str::from_utf8(body) {
            Ok(_) if is_json(body) => Self::Json,
            Ok(text) if !text.contains(is_odd) => Self::Text,
            _ => Self::Hex,
        }
    }
}

/// Returns whether a body is a JSON object or array. Scalars count as text.
fn is_json(body: &[u8]) -> bool {
    matches!(body.trim_ascii_start().first(), Some(b'{' | b'[')) && serde_json::from_slice::<IgnoredAny>(body).is_ok()
}

/// Returns up to `max` bytes as text, ending on a character boundary.
fn truncate(body: &[u8], max: usize) -> Cow<'_, str> {
    let is_continuation = |byte: &u8| byte & 0b1100_0000 == 0b1000_0000;
    let end = match body.get(max) {
        Some(_) => (0..=max)
            .rev()
            .take(4)
            .find(|end| !is_continuation(&body[*end]))
            .unwrap_or(max),
        None => body.len(),
    };
    String::from_utf8_lossy(&body[..end])
}

/// Renders the start of a body on one line.
pub fn preview(body: &[u8], max: usize) -> Html {
    match View::detect(&body[..body.len().min(SHOWN_BYTES_MAX)]) {
        View::Hex if std::str::from_utf8(body).is_err() => html! { "bytes" },
        _ => {
            let shown = truncate(body, max);
            let shown: Vec<&str> = shown.split_whitespace().collect();
            html! { (text(&shown.join(" "))) @if body.len() > max { "…" } }
        }
    }
}

/// Renders a body, with a note if it is truncated.
pub fn render(body: &[u8], view: View) -> Html {
    let shown = match view {
        View::Text => truncate(body, SHOWN_BYTES_MAX).into_owned(),
        View::Json if is_json(body) => indented(&truncate(body, SHOWN_BYTES_MAX)),
        View::Json => return html! { p.empty { "This body is not JSON." } },
        View::Hex => hex(&body[..body.len().min(SHOWN_BYTES_MAX)]),
    };
    html! {
        pre.body dir=(if view == View::Text { "auto" } else { "ltr" }) tabindex="0" { (lines(&shown)) }
        @if body.len() > SHOWN_BYTES_MAX { p { "Showing the first " (size(SHOWN_BYTES_MAX as u64)) "." } }
    }
}

/// Indents JSON without parsing it, which preserves key order and numbers of any length.
fn indented(json: &str) -> String {
    let mut text = String::with_capacity(json.len() * 2);
    let (mut depth, mut in_string, mut is_escaped) = (0_usize, false, false);
    let line = |text: &mut String, depth: usize| {
        text.push('\n');
        text.extend(std::iter::repeat_n("  ", depth.min(INDENTED_MAX)));
    };
    let mut characters = json.chars().peekable();
    while let Some(character) = characters.next() {
        if in_string {
            text.push(character);
            in_string = is_escaped || character != '"';
            is_escaped = !is_escaped && character == '\\';
            continue;
        }
        match character {
            ' ' | '\t' | '\n' | '\r' => {}
            '{' | '[' => {
                text.push(character);
                while characters.next_if(char::is_ascii_whitespace).is_some() {}
                match characters.next_if(|next| "}]".contains(*next)) {
                    Some(end) => text.push(end),
                    None => {
                        depth += 1;
                        line(&mut text, depth);
                    }
                }
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                line(&mut text, depth);
                text.push(character);
            }
            ',' => {
                text.push(character);
                line(&mut text, depth);
            }
            ':' => text.push_str(": "),
            _ => {
                in_string = character == '"';
                text.push(character);
            }
        }
    }
    text
}

/// Formats a hex dump with sixteen bytes per line: offset, hex values and printable characters.
fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (line, bytes) in bytes.chunks(HEX_LINE_BYTES).enumerate() {
        let values: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let characters = bytes.iter().map(|byte| match byte {
            b' '..=b'~' => char::from(*byte),
            _ => '·',
        });
        let characters: String = characters.collect();
        text.push_str(&format!(
            "{:08x}  {:47}  {characters}\n",
            line * HEX_LINE_BYTES,
            values.join(" ")
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn view_is_detected_from_body_content() {
        assert_eq!(View::detect(b"hello\r\n"), View::Text);
        assert_eq!(View::detect(b"17"), View::Text);
        assert_eq!(View::detect(b" {\"a\": 1}"), View::Json);
        assert_eq!(View::detect(b"{\"a\": 1"), View::Text);
        assert_eq!(View::detect(b"a\0b"), View::Hex);
        assert_eq!(View::detect(b"\xff"), View::Hex);
    }

    #[test]
    fn json_is_indented_without_changing_its_values() {
        let json = r#"{"z":[1.10,{},[ ]],"a":"x\",{ \\","n":123456789012345678901234567890}"#;
        let expected = "{\n  \"z\": [\n    1.10,\n    {},\n    []\n  ],\n  \"a\": \"x\\\",{ \\\\\",\n  \"n\": \
                        123456789012345678901234567890\n}";
        assert_eq!(indented(json), expected);
        assert!(indented(&"[".repeat(1_000)).len() < 1_000 * (INDENTED_MAX + 1) * 2);
    }

    #[test]
    fn long_bodies_are_truncated_at_a_character_boundary() {
        let body = "é".repeat(SHOWN_BYTES_MAX);
        assert_eq!(truncate(body.as_bytes(), 3), "é");
        assert_eq!(truncate(body.as_bytes(), 4), "éé");
        let page = render(body.as_bytes(), View::Text).into_string();
        assert!(page.contains("the first 32 KiB") && !page.contains('\u{fffd}'));
        assert!(page.len() < SHOWN_BYTES_MAX + 200);
    }

    #[test]
    fn hex_dump_has_16_bytes_per_line() {
        let mut bytes = vec![b'a'; 17];
        bytes[1] = 0;
        let shown = hex(&bytes);
        assert!(shown.starts_with("00000000  61 00 61"), "{shown}");
        assert!(
            shown.ends_with("00000010  61                                               a\n"),
            "{shown}"
        );
    }

    #[test]
    fn preview_shows_the_escaped_start_of_a_body() {
        assert_eq!(preview(b"a\n <b>", 100).into_string(), "<bdi>a &lt;b&gt;</bdi>");
        assert_eq!(
            preview(&[b'a'; 101], 100).into_string(),
            format!("<bdi>{}</bdi>…", "a".repeat(100))
        );
        assert_eq!(preview(b"\xff", 100).into_string(), "bytes");
    }
}
