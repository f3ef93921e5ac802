//! Caches compiled SQL92 filters, so that each pull need not compile its expression again.
//!
//! A filter depends only on its text, so consumer groups and topics share entries. The cache has two generations. When
//! the young one is full it replaces the old one, which evicts the filters that were not used in between.

use std::collections::HashMap;
use std::mem;

use flotilla_api::filter::{Filter, FilterError, SQL92};
use parking_lot::Mutex;

/// Maximum filters per generation.
const GENERATION_MAX: usize = 256;

/// Caches the compiled filters of one process.
#[derive(Debug, Default)]
pub struct CompiledFilters(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    young: HashMap<String, Filter>,
    old: HashMap<String, Filter>,
}

impl CompiledFilters {
    /// Returns the compiled filter for an expression of the given type.
    pub fn get(&self, expression_type: Option<&str>, expression: &str) -> Result<Filter, FilterError> {
        if expression_type != Some(SQL92) {
            return Filter::parse(expression_type, expression);
        }
        if let Some(filter) = self.0.lock().get(expression) {
            return Ok(filter);
        }
        let filter = Filter::parse(expression_type, expression)?;
        self.0.lock().put(expression.to_owned(), filter.clone());
        Ok(filter)
    }
}

impl Generations {
    fn get(&mut self, expression: &str) -> Option<Filter> {
        if let Some(filter) = self.young.get(expression) {
            return Some(filter.clone());
        }
        let (expression, filter) = self.old.remove_entry(expression)?;
        self.put(expression, filter.clone());
        Some(filter)
    }

    fn put(&mut self, expression: String, filter: Filter) {
        if self.young.len() >= GENERATION_MAX {
            self.old = mem::take(&mut self.young);
        }
        self.young.insert(expression, filter);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn sql(filters: &CompiledFilters, expression: &str) -> Filter {
        filters.get(Some(SQL92), expression).expect("compiles")
    }

    fn is_same(left: &Filter, right: &Filter) -> bool {
        matches!((left, right), (Filter::Sql(left), Filter::Sql(right)) if Arc::ptr_eq(left, right))
    }

    #[test]
    fn cache_keeps_used_filters_and_evicts_unused_ones() {
        let filters = CompiledFilters::default();
        let used = sql(&filters, "a = 0");
        let unused = sql(&filters, "b = 0");
        for number in 1..4 * GENERATION_MAX {
            sql(&filters, &format!("a = {number}"));
            if number % (GENERATION_MAX / 2) == 0 {
                assert!(is_same(&used, &sql(&filters, "a = 0")), "{number}");
            }
        }
        assert!(!is_same(&unused, &sql(&filters, "b = 0")));
        let generations = filters.0.lock();
        assert!(generations.young.len() <= GENERATION_MAX && generations.old.len() <= GENERATION_MAX);
    }

    #[test]
    fn invalid_filters_and_tag_filters_are_not_cached() {
        let filters = CompiledFilters::default();
        assert!(filters.get(Some(SQL92), "a >").is_err());
        assert!(filters.get(None, "A || B").is_ok());
        assert!(filters.0.lock().young.is_empty());
    }
}
