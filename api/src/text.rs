//! Decodes text that people save with an editor or a shell: configuration files, passwords and request bodies.

/// The byte order mark, which Windows programs put at the start of a file.
pub const BYTE_ORDER_MARK: char = '\u{feff}';
const LINE_BREAKS: [char; 2] = ['\r', '\n'];

/// The bytes are not text in a supported encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the text is neither UTF-8 nor UTF-16 with a byte order mark; save it as UTF-8")]
pub struct EncodingError;

/// Returns whether the bytes start with a byte order mark of UTF-16, as the output of Windows PowerShell's `>` does.
pub fn is_utf16(bytes: &[u8]) -> bool {
    matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

/// Removes a leading byte order mark of UTF-8.
pub fn strip_byte_order_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. The mark is not part of the result.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8(strip_byte_order_mark(bytes).to_vec()).ok(),
    };
    // ASCII text in UTF-16 without a mark is valid UTF-8, with a zero beside each character.
    text.filter(|text| !text.contains('\0')).ok_or(EncodingError)
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let units = bytes.chunks(2).map(|pair| pair.try_into().ok().map(unit));
    String::from_utf16(&units.collect::<Option<Vec<u16>>>()?).ok()
}

/// Removes what saving a value in a file adds around it: a byte order mark, blank lines and the last line break. Spaces
/// on the value's own line stay.
pub fn trim_blank_lines(text: &str) -> &str {
    let text = text.trim_start_matches(BYTE_ORDER_MARK);
    let leading = &text[..text.len() - text.trim_start().len()];
    let text = &text[leading.rfind(LINE_BREAKS).map_or(0, |at| at + 1)..];
    let end = text.trim_end().len();
    &text[..text[end..].find(LINE_BREAKS).map_or(text.len(), |at| end + at)]
}

/// Escapes control characters, so that text from a user or a peer cannot move a terminal's cursor or forge a line of a log.
pub fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for next in text.chars() {
        match next.is_control() {
            true => escaped.extend(next.escape_default()),
            false => escaped.push(next),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_with_bom_are_decoded_and_others_rejected() {
        for bytes in [
            &b"p\xc3\xa4"[..],
            b"\xef\xbb\xbfp\xc3\xa4",
            b"\xff\xfep\0\xe4\0",
            b"\xfe\xff\0p\0\xe4",
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok("pä"), "{bytes:?}");
        }
        for bytes in [&b"p\xe4"[..], b"p\0w\0", b"\xff\xfep", b"\xff\xfe\0\xd8"] {
            assert_eq!(decode(bytes), Err(EncodingError), "{bytes:?}");
        }
    }

    #[test]
    fn trim_removes_outer_blank_lines_and_keeps_spaces() {
        for text in ["a b", "a b\n", "\u{feff}a b\r\n\r\n", "\n \r\na b\n\t\n ", "a b\r"] {
            assert_eq!(trim_blank_lines(text), "a b", "{text:?}");
        }
        assert_eq!(trim_blank_lines("\n a \n"), " a ");
        assert_eq!(trim_blank_lines("a\n\nb\n"), "a\n\nb");
        assert_eq!(trim_blank_lines("\u{feff} \n"), "");
    }
}
