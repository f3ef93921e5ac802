//! Applies the commands that manage users and their rules.

use std::sync::Arc;

use super::limits::{RULES_MAX, RULES_PER_USER_MAX, USERS_MAX};
use super::{ChangeSet, Refusal, State};
use crate::access::{Pattern, Rule, SealedSecret, User};
use crate::metadata::Change;

/// The changes to a user. A field that is `None` keeps its value.
pub(super) struct UserUpdate {
    pub(super) is_super: Option<bool>,
    pub(super) enabled: Option<bool>,
    pub(super) secret: Option<SealedSecret>,
}

impl State {
    pub(super) fn create_user(&mut self, name: String, user: User, changes: &mut ChangeSet) -> Result<(), Refusal> {
        let present = &self.metadata.users;
        if present.contains_key(&name) {
            return Err(Refusal::UserExists);
        }
        if present.len() >= USERS_MAX {
            return Err(Refusal::limit("users"));
        }
        self.set_user(name, user, changes);
        Ok(())
    }

    pub(super) fn change_user(
        &mut self,
        name: String,
        update: UserUpdate,
        expected: Option<&SealedSecret>,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = self.user(&name)?;
        if expected.is_some_and(|expected| *expected != present.secret) {
            return Err(Refusal::Changed);
        }
        let user = User {
            is_super: update.is_super.unwrap_or(present.is_super),
            enabled: update.enabled.unwrap_or(present.enabled),
            secret: update.secret.unwrap_or_else(|| present.secret.clone()),
            rules: present.rules.clone(),
        };
        if !(user.is_super && user.enabled) {
            self.check_super_user_stays(&name)?;
        }
        self.set_user(name, user, changes);
        Ok(())
    }

    pub(super) fn delete_user(&mut self, name: String, changes: &mut ChangeSet) -> Result<(), Refusal> {
        self.user(&name)?;
        self.check_super_user_stays(&name)?;
        self.change(Change::User(name, None), changes);
        Ok(())
    }

    pub(super) fn put_rules(
        &mut self,
        name: String,
        rules: Vec<Rule>,
        only: bool,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let mut user = User::clone(self.user(&name)?);
        let before = user.rules.len();
        if only {
            user.rules.clear();
        }
        for rule in rules {
            match user.rules.iter_mut().find(|present| rule.replaces(present)) {
                Some(present) => *present = rule,
                None => user.rules.push(rule),
            }
        }
        let all: usize = self.metadata.users.values().map(|user| user.rules.len()).sum();
        if user.rules.len() > RULES_PER_USER_MAX {
            return Err(Refusal::limit("rules per user"));
        }
        if user.rules.len() > before && all - before + user.rules.len() > RULES_MAX {
            return Err(Refusal::limit("rules"));
        }
        self.set_user(name, user, changes);
        Ok(())
    }

    /// Removes one rule, or all rules if `rule_key` is `None`.
    pub(super) fn delete_rules(
        &mut self,
        name: String,
        rule_key: Option<(Pattern, bool)>,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let mut user = User::clone(self.user(&name)?);
        let before = user.rules.len();
        match rule_key {
            Some((resource, is_default)) => user
                .rules
                .retain(|rule| rule.resource != resource || rule.is_default != is_default),
            None => user.rules.clear(),
        }
        if user.rules.len() == before {
            return Err(Refusal::RuleNotExist);
        }
        self.set_user(name, user, changes);
        Ok(())
    }

    fn user(&self, name: &str) -> Result<&User, Refusal> {
        let user = self.metadata.users.get(name);
        user.map(Arc::as_ref).ok_or(Refusal::UserNotExist)
    }

    /// Rejects removing or demoting the last enabled super user.
    fn check_super_user_stays(&self, leaving: &str) -> Result<(), Refusal> {
        let mut super_users = self
            .metadata
            .users
            .iter()
            .filter(|(_, user)| user.is_super && user.enabled);
        match (super_users.next(), super_users.next()) {
            (Some((last, _)), None) if last == leaving => Err(Refusal::LastSuperUser),
            _ => Ok(()),
        }
    }

    fn set_user(&mut self, name: String, user: User, changes: &mut ChangeSet) {
        if self.metadata.users.get(&name).is_none_or(|present| **present != user) {
            self.change(Change::User(name, Some(Arc::new(user))), changes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Check;
    use super::*;
    use crate::state::{Command, Reply};

    fn secret(text: &str) -> SealedSecret {
        SealedSecret(text.to_owned())
    }

    fn create(name: &str, is_super: bool) -> Command {
        Command::CreateUser {
            name: name.to_owned(),
            is_super,
            enabled: true,
            secret: secret("1"),
            if_first: false,
        }
    }

    fn change(name: &str, is_super: Option<bool>, enabled: Option<bool>) -> Command {
        Command::ChangeUser {
            name: name.to_owned(),
            is_super,
            enabled,
            secret: None,
            expected: None,
        }
    }

    fn delete(name: &str) -> Command {
        Command::DeleteUser { name: name.to_owned() }
    }

    fn rule(resource: &str, is_default: bool, allows: bool) -> Rule {
        Rule {
            is_default,
            resource: resource.parse().unwrap(),
            actions: [crate::access::Action::Pub].into(),
            sources: Vec::new(),
            allows,
        }
    }

    fn put(user: &str, rules: Vec<Rule>, only: bool) -> Command {
        Command::PutRules {
            user: user.to_owned(),
            rules,
            only,
        }
    }

    fn rules(check: &Check, user: &str) -> Vec<Rule> {
        check.state.metadata().users[user].rules.clone()
    }

    #[test]
    fn last_super_user_cannot_be_deleted_demoted_or_disabled() {
        let mut check = Check::with_groups();
        check.done(create("root", true));
        check.done(create("app", false));
        check.refused(create("app", true), Refusal::UserExists);
        for command in [
            delete("root"),
            change("root", Some(false), None),
            change("root", None, Some(false)),
        ] {
            check.refused(command, Refusal::LastSuperUser);
        }
        check.unchanged(change("root", Some(true), None));
        check.done(change("app", Some(true), None));
        check.done(delete("root"));
        check.refused(delete("root"), Refusal::UserNotExist);
        check.refused(delete("app"), Refusal::LastSuperUser);
    }

    #[test]
    fn initial_user_is_created_once() {
        let mut check = Check::with_groups();
        let first = |name: &str| Command::CreateUser {
            name: name.to_owned(),
            is_super: true,
            enabled: true,
            secret: secret("1"),
            if_first: true,
        };
        check.done(first("root"));
        check.unchanged(first("root"));
        check.unchanged(first("other"));
        assert_eq!(check.state.metadata().users.len(), 1);
    }

    #[test]
    fn a_secret_is_replaced_only_if_it_is_the_one_expected() {
        let mut check = Check::with_groups();
        check.done(create("app", false));
        let replace = |expected: &str, new: &str| Command::ChangeUser {
            name: "app".to_owned(),
            is_super: None,
            enabled: None,
            secret: Some(secret(new)),
            expected: Some(secret(expected)),
        };
        check.done(replace("1", "2"));
        check.refused(replace("1", "3"), Refusal::Changed);
        assert_eq!(check.state.metadata().users["app"].secret, secret("2"));
    }

    #[test]
    fn rule_replaces_existing_rule_for_same_resource() {
        let mut check = Check::with_groups();
        check.refused(put("app", vec![rule("*", false, true)], false), Refusal::UserNotExist);
        check.done(create("app", false));
        let (all, fallback) = (rule("Topic:*", false, true), rule("Topic:*", true, true));
        check.done(put("app", vec![all.clone(), fallback.clone()], false));
        check.unchanged(put("app", vec![all.clone()], false));
        let denied = rule("Topic:*", false, false);
        check.done(put("app", vec![denied.clone()], false));
        assert_eq!(rules(&check, "app"), [denied.clone(), fallback.clone()]);
        let remove = |resource: Option<&str>, is_default| Command::DeleteRules {
            user: "app".to_owned(),
            resource: resource.map(|resource| resource.parse().unwrap()),
            is_default,
        };
        check.refused(remove(Some("Topic:t"), false), Refusal::RuleNotExist);
        check.done(remove(Some("Topic:*"), false));
        assert_eq!(rules(&check, "app"), [fallback]);
        check.done(put("app", vec![all.clone()], true));
        assert_eq!(rules(&check, "app"), [all]);
        check.done(remove(None, false));
        check.refused(remove(None, false), Refusal::RuleNotExist);
    }

    #[test]
    fn rule_count_is_bounded_and_invalid_users_and_rules_are_rejected() {
        let mut check = Check::with_groups();
        check.done(create("app", false));
        let some = |from: usize, count: usize| {
            let names = from..from + count;
            names.map(|name| rule(&format!("Topic:{name}"), false, true)).collect()
        };
        check.done(put("app", some(0, RULES_PER_USER_MAX), false));
        check.refused(
            put("app", some(RULES_PER_USER_MAX, 1), false),
            Refusal::limit("rules per user"),
        );
        check.done(put("app", some(RULES_PER_USER_MAX, 1), true));
        let odd = create("a b", false);
        assert!(Command::decode(&odd.encode()).is_err());
        let nothing = Rule {
            actions: Default::default(),
            ..rule("*", false, true)
        };
        assert!(Command::decode(&put("app", vec![nothing], false).encode()).is_err());
        assert!(matches!(check.apply(delete("app")), Reply::Done { .. }));
    }
}
