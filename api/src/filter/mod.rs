//! Filters the messages of a topic for a consumer, by tag or by an SQL92 expression over the properties.
//!
//! A tag filter is first compared with the tag hash in the queue index, without reading the message, and then with the
//! tag itself. An SQL92 expression is compiled once and evaluated against the encoded properties; the body is never
//! read. The logic is three-valued: a comparison with a missing property is unknown, and a message matches only if the
//! result is true.
//!
//! Invariant: compilation and evaluation terminate within the bounds of [`crate::limits`] for any expression and any
//! properties.

mod error;
mod evaluate;
mod expression;
mod parse;
mod sql;
mod tags;
mod token;

use std::sync::Arc;

pub use error::{FilterError, SqlError};
pub use sql::SqlFilter;
pub use tags::{TagFilter, TagFilterError};

use crate::properties;

/// The expression type of a tag list.
pub const TAG: &str = "TAG";
/// The expression type of an SQL92 expression over properties.
pub const SQL92: &str = "SQL92";

/// Maximum number of characters of an unknown type that an error quotes.
const TYPE_SHOWN_MAX: usize = 32;

/// A compiled message filter.
#[derive(Debug, Clone, PartialEq)]
pub enum Filter {
    /// Messages with one of these tags.
    Tags(TagFilter),
    /// Messages whose properties make an expression true.
    Sql(Arc<SqlFilter>),
}

impl Filter {
    /// Matches every message.
    pub const ALL: Filter = Filter::Tags(TagFilter::All);

    /// Compiles an expression. An expression without a type is a tag list.
    pub fn parse(expression_type: Option<&str>, expression: &str) -> Result<Filter, FilterError> {
        match expression_type {
            None | Some("" | TAG) => Ok(Filter::Tags(TagFilter::parse(expression)?)),
            Some(SQL92) => Ok(Filter::Sql(Arc::new(SqlFilter::parse(expression)?))),
            Some(other) => Err(FilterError::Type(other.chars().take(TYPE_SHOWN_MAX).collect())),
        }
    }

    /// Returns whether a message with this tag hash could match.
    pub fn may_match(&self, tag_hash: i32) -> bool {
        match self {
            Filter::Tags(tags) => tags.may_match(tag_hash),
            Filter::Sql(_) => true,
        }
    }

    /// Returns whether a message with these encoded properties matches.
    pub fn matches(&self, encoded: &str) -> bool {
        match self {
            Filter::Tags(TagFilter::All) => true,
            Filter::Tags(tags) => tags.matches(properties::get(encoded, properties::TAGS)),
            Filter::Sql(expression) => expression.matches(encoded),
        }
    }
}

#[cfg(test)]
mod sql_test;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_type_selects_the_expression_parser() {
        let tags = Filter::parse(None, "A || B").expect("tags");
        assert_eq!(tags, Filter::parse(Some("TAG"), "B||A").expect("tags"));
        assert_eq!(tags, Filter::parse(Some(""), "A||B").expect("tags"));
        assert!(!tags.may_match(0));
        assert_eq!(Filter::parse(Some("TAG"), "*"), Ok(Filter::ALL));

        let sql = Filter::parse(Some("SQL92"), "a > 1").expect("compiles");
        assert!(sql.may_match(0) && sql != Filter::ALL);
        let error = Filter::parse(Some("SQL92"), "a >").expect_err("incomplete");
        assert_eq!(
            error.to_string(),
            "invalid SQL92 expression: unexpected end of input, at character 4"
        );
        let error = Filter::parse(Some("XPATH"), "a").expect_err("unknown");
        assert_eq!(
            error.to_string(),
            "unknown filter type \"XPATH\"; expected TAG or SQL92"
        );
    }
}
