//! Decides whether the cluster owns its objects in the bucket.
//!
//! A cluster that runs on copied volumes has the same id as the original, and so the same object names. To detect it, the
//! leading controller regularly logs a random token and then writes it to the `owner` object. A token that this cluster
//! never logged was written by another one.

use serde::{Deserialize, Serialize};

/// Number of remembered tokens. A write that timed out can take effect after later ones.
pub const TOKENS_MAX: usize = 16;

/// What the leading controller has recorded about the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageStatus {
    /// The tokens that the `owner` object may hold, oldest first.
    pub tokens: Vec<String>,
    /// Whether the `owner` object held another token when it was last read.
    pub conflict: bool,
    /// Why the last request for the `owner` object failed; empty if it succeeded.
    pub error: String,
}

impl StorageStatus {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether another cluster wrote the token in the `owner` object. `None` means that there is no such object.
    pub fn is_foreign(&self, found: Option<&str>) -> bool {
        found.is_some_and(|found| !self.tokens.iter().any(|token| token == found))
    }

    /// Adds the token that will replace `found`. `found` is never forgotten, however many writes fail.
    pub fn add_token(&mut self, next: String, found: Option<&str>) {
        self.tokens.push(next);
        if self.tokens.len() > TOKENS_MAX {
            let oldest = usize::from(found == Some(self.tokens[0].as_str()));
            self.tokens.remove(oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_treats_later_tokens_as_foreign() {
        let mut original = StorageStatus::default();
        assert!(!original.is_foreign(None) && original.is_foreign(Some("a")));
        original.add_token("a".to_owned(), None);
        let copy = original.clone();
        original.add_token("b".to_owned(), Some("a"));
        // The write of `b` may or may not have taken effect.
        assert!(!original.is_foreign(Some("a")) && !original.is_foreign(Some("b")));
        assert!(copy.is_foreign(Some("b")));
    }

    #[test]
    fn failed_writes_never_displace_the_token_in_the_bucket() {
        let mut status = StorageStatus::default();
        status.add_token("written".to_owned(), None);
        for number in 0..3 * TOKENS_MAX {
            status.add_token(number.to_string(), Some("written"));
            assert!(!status.is_foreign(Some("written")) && !status.is_foreign(Some(&number.to_string())));
            assert!(status.tokens.len() <= TOKENS_MAX);
        }
    }
}
