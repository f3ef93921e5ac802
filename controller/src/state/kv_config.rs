//! Applies the command that changes the name servers' key-value configuration.

use super::limits::{KV_BYTES_MAX, KV_ENTRIES_MAX};
use super::{ChangeSet, Refusal, State};
use crate::metadata::Change;

impl State {
    pub(super) fn set_kv_config(
        &mut self,
        namespace: String,
        key: String,
        value: Option<String>,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = self.metadata.kv_value(&namespace, &key);
        if present == value.as_deref() {
            return Ok(());
        }
        if let Some(value) = &value {
            let entries = || self.metadata.kv_config.values().flatten();
            if present.is_none() && entries().count() >= KV_ENTRIES_MAX {
                return Err(Refusal::limit("entries in the key-value configuration"));
            }
            let bytes: usize = entries().map(|(key, value)| key.len() + value.len()).sum();
            let replaced = present.map_or(0, |present| key.len() + present.len());
            if bytes - replaced + key.len() + value.len() > KV_BYTES_MAX {
                return Err(Refusal::limit("size of the key-value configuration"));
            }
        }
        self.change(Change::KvConfig(namespace, key, value), changes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Check;
    use super::*;
    use crate::state::limits::TEXT_BYTES_MAX;
    use crate::state::{Command, Reply};

    fn set(namespace: &str, key: &str, value: Option<&str>) -> Command {
        Command::SetKvConfig {
            namespace: namespace.to_owned(),
            key: key.to_owned(),
            value: value.map(str::to_owned),
        }
    }

    #[test]
    fn a_namespace_exists_while_it_has_entries() {
        let mut check = Check::with_groups();
        check.unchanged(set("a", "k", None));
        check.done(set("a", "k", Some("1")));
        check.unchanged(set("a", "k", Some("1")));
        check.done(set("b", "k", Some("")));
        assert_eq!(check.state.metadata.kv_value("a", "k"), Some("1"));
        assert_eq!(check.state.metadata.kv_value("b", "k"), Some(""));
        check.done(set("a", "k", None));
        assert_eq!(check.state.metadata.kv_config.keys().collect::<Vec<_>>(), ["b"]);
    }

    #[test]
    fn the_size_is_bounded() {
        let mut check = Check::with_groups();
        let value = |letter: &str| letter.repeat(TEXT_BYTES_MAX - 3);
        for number in 0..KV_BYTES_MAX / TEXT_BYTES_MAX {
            check.done(set("a", &format!("{number:03}"), Some(&value("x"))));
        }
        let full = Refusal::limit("size of the key-value configuration");
        check.refused(set("b", "k", Some("")), full);
        check.done(set("a", "000", Some(&value("y"))));
        check.done(set("a", "000", None));
        check.done(set("b", "k", Some("")));
    }

    #[test]
    fn the_number_of_entries_is_bounded() {
        let mut state = Check::with_groups().state;
        let entries = (0..KV_ENTRIES_MAX).map(|number| (number.to_string(), String::new()));
        state.metadata.kv_config.insert("a".to_owned(), entries.collect());
        let full = Refusal::limit("entries in the key-value configuration");
        assert_eq!(state.apply(set("b", "k", Some("v")), 5).0, Reply::Refused(full));
        assert_eq!(state.apply(set("a", "0", Some("v")), 6).0, Reply::Done { epoch: 6 });
    }
}
