//! Provides pagination, search by name and tables for lists of any length.

use maud::{Html, html};
use schemars::JsonSchema;
use serde::Deserialize;

use super::encoded;
use super::humanize::count;

/// Maximum rows per page.
pub const ROWS_MAX: usize = 50;

/// The query parameters that select a page of a list.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ListQuery {
    /// Only items whose name contains this text.
    pub find: String,
    /// Index of the first row, starting at 0.
    pub from: usize,
}

impl ListQuery {
    /// Returns the rows of the selected page, and the total number of matches.
    pub fn rows<T>(&self, items: impl IntoIterator<Item = T>, name: impl Fn(&T) -> &str) -> (Vec<T>, usize) {
        let mut found: Vec<T> = items
            .into_iter()
            .filter(|item| name(item).contains(&self.find))
            .collect();
        let all = found.len();
        found.drain(..self.from.min(all));
        found.truncate(ROWS_MAX);
        (found, all)
    }

    /// Renders the search form.
    pub fn search(&self, address: &str, what: &str) -> Html {
        html! {
            form.search method="get" action=(address) role="search" {
                label for="find" { (what) }
                input #find type="search" name="find" value=(self.find) autocomplete="off" spellcheck="false";
                button type="submit" { "Search" }
            }
        }
    }

    /// Renders the current range within `all` rows, with links to the previous and next pages.
    pub fn pager(&self, address: &str, all: usize) -> Html {
        let at = |from: usize| format!("{address}?find={}&from={from}", encoded(&self.find));
        let end = self.from.saturating_add(ROWS_MAX).min(all);
        html! {
            @if all == 0 {
                p.empty { @if self.find.is_empty() { "No items." } @else { "No matches." } }
            } @else if all > ROWS_MAX || self.from > 0 {
                nav.pager aria-label="Pagination" {
                    @if self.from > 0 { a rel="prev" href=(at(self.from.min(all).saturating_sub(ROWS_MAX))) { "← Previous" } }
                    span { (count(self.from.saturating_add(1).min(all) as u64)) "–" (count(end as u64)) " of " (count(all as u64)) }
                    @if end < all { a rel="next" href=(at(end)) { "Next →" } }
                }
            }
        }
    }
}

/// Renders a table that scrolls horizontally if it is too wide. A `#` before a column name marks a numeric column; an
/// empty name omits the heading.
pub fn table(what: &str, columns: &[&str], rows: &Html) -> Html {
    html! {
        div.scroll role="region" aria-label=(what) tabindex="0" {
            table {
                thead { tr { @for column in columns {
                    @match (column.strip_prefix('#'), *column) {
                        (Some(name), _) => th.number scope="col" { (name) },
                        (None, "") => td {},
                        (None, name) => th scope="col" { (name) },
                    }
                } } }
                tbody { (rows) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pagination_shows_every_row_once_and_links_adjacent_pages() {
        let names: Vec<String> = (0..120).map(|number| format!("t{number:03}")).collect();
        let (mut query, mut seen) = (ListQuery::default(), Vec::new());
        loop {
            let (rows, all) = query.rows(&names, |name| name);
            assert_eq!(all, 120);
            seen.extend(rows);
            let pager = query.pager("/x", all).into_string();
            assert_eq!(pager.contains("rel=\"prev\""), query.from > 0, "{pager}");
            query.from += ROWS_MAX;
            let next = format!("href=\"/x?find=&amp;from={}\"", query.from);
            assert_eq!(pager.contains(&next), query.from < all, "{pager}");
            if query.from >= all {
                break;
            }
        }
        assert!(seen.into_iter().eq(&names));
        query.from = usize::MAX;
        assert_eq!(query.rows(&names, |name| name).0, Vec::<&String>::new());
        query.pager("/x", 120);
    }

    #[test]
    fn search_term_is_kept_across_pages_and_escaped() {
        let query = ListQuery {
            find: "\"><b&".to_owned(),
            from: 0,
        };
        assert!(
            query
                .pager("/x", 51)
                .into_string()
                .contains("find=%22%3E%3Cb%26&amp;from=50")
        );
        assert!(
            query
                .search("/x", "Name")
                .into_string()
                .contains("value=\"&quot;&gt;&lt;b&amp;\"")
        );
    }
}
