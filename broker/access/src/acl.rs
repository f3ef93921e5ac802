//! Evaluates access rules like RocketMQ's ACL 2.0: the matching rule with the most specific resource decides. A default
//! rule applies only if no other rule matches. If no rule matches, the request is denied.

use std::fmt;
use std::net::IpAddr;

use flotilla_api::names::{DLQ_PREFIX, RETRY_PREFIX};
use flotilla_controller::access::{Action, ResourceKind, Rule};

/// The resource that a request accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    Cluster,
    /// A topic. Retry and dead-letter topics are authorized as their consumer group.
    Topic(&'a str),
    /// A consumer group.
    Group(&'a str),
}

/// The actions and resource that rules are matched against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessRequest<'a> {
    /// Any one of them suffices.
    pub actions: &'a [Action],
    kind: ResourceKind,
    name: &'a str,
}

impl<'a> Resource<'a> {
    /// Builds the request to perform one of `actions` on this resource.
    pub fn to_request(self, actions: &'a [Action], cluster: &'a str) -> AccessRequest<'a> {
        let (actions, kind, name) = match self {
            Self::Cluster => (actions, ResourceKind::Cluster, cluster),
            Self::Group(name) => (actions, ResourceKind::Group, name),
            Self::Topic(name) => {
                match (group_of(name), actions) {
                    // Consumers send the messages that they failed to process there.
                    (Some(group), [Action::Pub]) => (&[Action::Sub][..], ResourceKind::Group, group),
                    (Some(group), _) => (actions, ResourceKind::Group, group),
                    (None, _) => (actions, ResourceKind::Topic, name),
                }
            }
        };
        AccessRequest { actions, kind, name }
    }
}

/// Returns the consumer group that owns a retry or dead-letter topic.
pub fn group_of(topic: &str) -> Option<&str> {
    let retried = topic.strip_prefix(RETRY_PREFIX);
    retried.or_else(|| topic.strip_prefix(DLQ_PREFIX))
}

impl fmt::Display for AccessRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind.name(), self.name)
    }
}

/// Returns the deciding rule, or `None` if no rule matches. One decision covers all the actions: with one per action, a
/// broad allow of `Get` would override a specific deny of `Sub`.
pub fn decide<'a>(rules: &'a [Rule], request: &AccessRequest<'_>, address: IpAddr) -> Option<&'a Rule> {
    let is_match = |rule: &&Rule| {
        let actions = &rule.actions;
        (actions.contains(&Action::All) || request.actions.iter().any(|action| actions.contains(action)))
            && rule.resource.covers(request.kind, request.name)
            && (rule.sources.is_empty() || rule.sources.iter().any(|source| source.contains(address)))
    };
    let rank = |rule: &&Rule| (!rule.is_default, rule.resource.closeness(), !rule.allows);
    rules.iter().filter(is_match).max_by_key(rank)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// `[default ]allow|deny ACTION,… RESOURCE[ from NETWORK,…]`
    pub fn rule(text: &str) -> Rule {
        let (text, sources) = text.split_once(" from ").unwrap_or((text, ""));
        let (is_default, text) = match text.strip_prefix("default ") {
            Some(rest) => (true, rest),
            None => (false, text),
        };
        let words: Vec<&str> = text.split(' ').collect();
        let [decision, actions, resource] = words[..] else {
            panic!("{text}");
        };
        let sources = sources.split(',').filter(|source| !source.is_empty());
        Rule {
            is_default,
            resource: resource.parse().unwrap(),
            actions: actions.split(',').map(|action| action.parse().unwrap()).collect(),
            sources: sources.map(|source| source.parse().unwrap()).collect(),
            allows: decision == "allow",
        }
    }

    #[test]
    fn alternative_actions_get_one_decision() {
        let asked = Resource::Topic("salary").to_request(&[Action::Sub, Action::Get], "c");
        for (rules, allowed) in [
            (["allow All Topic:*", "deny Pub,Sub Topic:salary"], false),
            (["allow Sub Topic:*", "deny Get Topic:sal*"], false),
            (["default allow Get Topic:salary", "deny Sub *"], false),
            (["allow All Topic:*", "deny Pub Topic:salary"], true),
            (["deny All Topic:*", "allow Get Topic:salary"], true),
        ] {
            let parsed = rules.map(rule);
            let decision = decide(&parsed, &asked, "10.0.0.1".parse().unwrap());
            assert_eq!(decision.unwrap().allows, allowed, "{rules:?}");
        }
    }

    #[test]
    fn most_specific_matching_rule_decides() {
        use Action::{Create, Get, List, Pub, Sub, Update};
        use Resource::{Cluster, Group, Topic};
        let cases: &[(&[&str], Action, Resource<'_>, bool)] = &[
            (&[], Pub, Topic("t"), false),
            (&["allow Pub Topic:t"], Pub, Topic("t"), true),
            (&["allow Pub Topic:t"], Sub, Topic("t"), false),
            (&["allow Pub Topic:t"], Pub, Topic("t2"), false),
            (&["allow Pub Topic:t"], Pub, Group("t"), false),
            (&["allow Pub,Sub Topic:*"], Sub, Topic("any"), true),
            (&["allow All *"], Update, Cluster, true),
            (&["allow All *"], Sub, Group("g"), true),
            (&["allow Get Cluster:c"], Get, Cluster, true),
            (&["allow Get Cluster:other"], Get, Cluster, false),
            // A name is more specific than a prefix, a longer prefix more than a shorter one, and a kind more than
            // everything.
            (&["deny Pub Topic:t1", "allow Pub Topic:t*"], Pub, Topic("t1"), false),
            (&["allow Pub Topic:t1", "deny Pub Topic:t*"], Pub, Topic("t1"), true),
            (&["deny Pub Topic:ab*", "allow Pub Topic:a*"], Pub, Topic("abc"), false),
            (&["allow Pub Topic:ab*", "deny Pub Topic:a*"], Pub, Topic("abc"), true),
            (&["allow Pub Topic:a*", "deny Pub Topic:*"], Pub, Topic("abc"), true),
            (&["allow Pub Topic:*", "deny All *"], Pub, Topic("abc"), true),
            // A rule for another action or source address does not match, however specific it is.
            (&["deny Sub Topic:t", "allow Pub Topic:*"], Pub, Topic("t"), true),
            (
                &["deny Pub Topic:t from 10.0.0.0/8", "allow Pub Topic:*"],
                Pub,
                Topic("t"),
                true,
            ),
            (&["allow Pub Topic:t from 10.0.0.0/8"], Pub, Topic("t"), false),
            (
                &["allow Pub Topic:t from 10.0.0.0/8,192.168.1.0/24"],
                Pub,
                Topic("t"),
                true,
            ),
            // Default rules apply only if no other rule matches.
            (&["default allow Pub Topic:t"], Pub, Topic("t"), true),
            (&["default allow Pub Topic:t", "deny Pub *"], Pub, Topic("t"), false),
            (&["default deny Pub *", "allow Pub *"], Pub, Topic("t"), true),
            // Topics of a consumer group.
            (&["allow Sub Group:g"], Pub, Topic("%RETRY%g"), true),
            (&["allow Sub Group:g"], Sub, Topic("%DLQ%g"), true),
            (&["allow All Topic:*"], Sub, Topic("%RETRY%g"), false),
            (&["allow Create,List Topic:*"], Create, Topic("t"), true),
            (&["allow Create Topic:*"], List, Topic("t"), false),
        ];
        for (rules, action, resource, allowed) in cases {
            let mut read: Vec<Rule> = rules.iter().map(|text| rule(text)).collect();
            // Rule order does not matter.
            for _ in 0..2 {
                let asked = resource.to_request(std::slice::from_ref(action), "c");
                let decision = decide(&read, &asked, "192.168.1.7".parse().unwrap());
                let may = decision.is_some_and(|rule| rule.allows);
                assert_eq!(may, *allowed, "{rules:?}: {action} {resource:?}, {decision:?}");
                read.reverse();
            }
        }
    }
}
