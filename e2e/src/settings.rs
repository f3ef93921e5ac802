//! What changes a run from outside: environment variables.

use std::str::FromStr;

/// The value of an environment variable; the default if it is missing or cannot be read.
pub fn setting<T: FromStr>(name: &str, default: T) -> T {
    std::env::var(name)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(default)
}

/// True for the long forms of tests, which `make soak` runs: `FLOTILLA_TEST_SIZE=full`.
pub fn is_full() -> bool {
    setting("FLOTILLA_TEST_SIZE", String::new()) == "full"
}

/// What the short form of a test takes, or what the long one does.
pub fn sized<T>(short: T, full: T) -> T {
    if is_full() { full } else { short }
}
