//! Parses and matches tag filters: `*`, or tags separated by `||`.

use crate::tag::java_string_hash;

/// A tag expression that contains no tag, such as `||`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the filter expression {0:?} contains no tag")]
pub struct TagFilterError(pub String);

/// Selects messages by tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TagFilter {
    /// Every message.
    All,
    /// Messages with one of these tags, as sorted `(hash, tag)` pairs.
    Listed(Vec<(i32, String)>),
}

impl TagFilter {
    /// Parses `*`, an empty string, or tags separated by `||`.
    pub fn parse(expression: &str) -> Result<TagFilter, TagFilterError> {
        let expression = expression.trim();
        if expression.is_empty() || expression == "*" {
            return Ok(TagFilter::All);
        }
        let tags = expression.split("||").map(str::trim).filter(|tag| !tag.is_empty());
        let mut tags: Vec<(i32, String)> = tags.map(|tag| (java_string_hash(tag), tag.to_owned())).collect();
        if tags.is_empty() {
            return Err(TagFilterError(expression.to_owned()));
        }
        tags.sort_unstable();
        tags.dedup();
        Ok(TagFilter::Listed(tags))
    }

    /// Returns whether a message with this tag hash could match. Hash collisions cause false positives.
    pub fn may_match(&self, hash: i32) -> bool {
        match self {
            TagFilter::All => true,
            TagFilter::Listed(tags) => tags.binary_search_by_key(&hash, |(hash, _)| *hash).is_ok(),
        }
    }

    /// Returns whether a message with this tag matches.
    pub fn matches(&self, tag: Option<&str>) -> bool {
        match self {
            TagFilter::All => true,
            TagFilter::Listed(tags) => tags.iter().any(|(_, listed)| Some(listed.as_str()) == tag),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_and_tag_list_expressions_are_parsed() {
        for all in ["*", "", "  "] {
            let filter = TagFilter::parse(all).expect("parses");
            assert!(filter.may_match(0) && filter.matches(None), "{all:?}");
        }
        let filter = TagFilter::parse(" TagA || TagB||TagA").expect("parses");
        let listed = [(2_598_919, "TagA"), (2_598_920, "TagB")];
        let listed = listed.map(|(hash, tag)| (hash, tag.to_owned())).to_vec();
        assert_eq!(filter, TagFilter::Listed(listed));
        assert!(filter.may_match(2_598_919) && !filter.may_match(0) && !filter.may_match(7));
        assert!(TagFilter::parse("||").is_err());
    }

    #[test]
    fn tags_with_colliding_hashes_are_distinguished() {
        let filter = TagFilter::parse("Aa || x").expect("parses");
        assert!(filter.may_match(java_string_hash("BB")) && !filter.matches(Some("BB")));
        assert!(filter.matches(Some("Aa")) && filter.matches(Some("x")) && !filter.matches(None));
        let both = TagFilter::parse("Aa || BB").expect("parses");
        assert!(both.matches(Some("Aa")) && both.matches(Some("BB")));
    }
}
