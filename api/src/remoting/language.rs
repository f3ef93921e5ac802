//! Client language codes: numbers in the binary header, names in the JSON header.

/// Java. Responses use this code because every client recognizes it.
pub const JAVA: u8 = 0;
/// C++.
pub const CPP: u8 = 1;
/// Python.
pub const PYTHON: u8 = 3;
/// Any unrecognized language.
pub const OTHER: u8 = 7;
pub const GO: u8 = 9;
pub const RUST: u8 = 12;

const NAMES: [&str; 14] = [
    "JAVA", "CPP", "DOTNET", "PYTHON", "DELPHI", "ERLANG", "RUBY", "OTHER", "HTTP", "GO", "PHP", "OMS", "RUST",
    "NODE_JS",
];

/// Returns the name of a language code.
pub fn name(code: u8) -> &'static str {
    NAMES.get(usize::from(code)).copied().unwrap_or("OTHER")
}

/// Returns the code of a language name, or [`OTHER`] if it is unknown.
pub fn code(name: &str) -> u8 {
    NAMES
        .iter()
        .position(|known| *known == name)
        .map_or(OTHER, |at| at as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn language_names_and_codes_convert_with_fallback_to_other() {
        assert_eq!(
            (name(JAVA), name(GO), name(RUST), name(200)),
            ("JAVA", "GO", "RUST", "OTHER")
        );
        assert_eq!((code("CPP"), code("NODE_JS"), code("COBOL")), (CPP, 13, OTHER));
    }
}
