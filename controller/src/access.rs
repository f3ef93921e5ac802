//! Defines users and their access rules (RocketMQ ACL 2.0). The caller selects the deciding rule.
//!
//! Secrets are stored encrypted, so access to the metadata does not reveal them.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use crate::deprecated::access::*;
use crate::limits::{NAME_BYTES_MAX, RULES_PER_USER_MAX, SEALED_SECRET_BYTES_MAX, SOURCES_PER_RULE_MAX};

/// A user that can authenticate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Whether the user has all permissions, regardless of rules.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_super: bool,
    /// A disabled user is rejected but keeps its rules.
    pub enabled: bool,
    pub secret: SealedSecret,
    /// At most one rule per resource, plus one default rule.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Rule>,
}

/// A secret, encrypted under a key that is not in the metadata.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SealedSecret(pub String);

/// An access rule that allows or denies actions on a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// Whether the rule applies only when no other rule matches (RocketMQ: policy type `Default`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_default: bool,
    pub resource: Pattern,
    pub actions: BTreeSet<Action>,
    /// Source networks that the rule applies to; empty means any source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<Network>,
    /// True allows the actions; false denies them.
    pub allows: bool,
}

/// An action on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// All other actions.
    All,
    Pub,
    Sub,
    Create,
    Update,
    Delete,
    Get,
    List,
}

/// The type of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ResourceKind {
    Cluster,
    Topic,
    /// A consumer group.
    Group,
}

/// A resource pattern in RocketMQ's syntax: `*`, `Topic:*`, `Topic:orders-*`, `Topic:orders`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Pattern {
    Everything,
    /// All resources of a type.
    Kind(ResourceKind),
    /// Resources whose names begin with this prefix.
    Prefix(ResourceKind, String),
    Name(ResourceKind, String),
}

/// A CIDR network such as `10.1.0.0/16`, or a single IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network {
    address: IpAddr,
    bits: u8,
}

/// Characters that separate the resources in a list. No topic or consumer group has one in its name.
pub const RESOURCE_SEPARATORS: [char; 2] = [',', ';'];

/// Prefixes of the topics that belong to a consumer group.
pub(crate) const GROUP_TOPIC_PREFIXES: [&str; 2] = ["%RETRY%", "%DLQ%"];

/// An error from parsing an [`Action`], [`Pattern`] or [`Network`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RuleParseError(String);

/// Returns the reason that a user name is invalid, if any. In the signatures of some clients a `/` ends the name, and
/// in the HTTP header a `:` does.
pub fn user_name_error(name: &str) -> Option<&'static str> {
    let is_invalid = |c: char| c.is_control() || c.is_whitespace() || matches!(c, ':' | '/' | ',' | '*');
    match name {
        "" => Some("the user name is empty"),
        _ if name.len() > NAME_BYTES_MAX => Some("the user name is too long"),
        _ if name.contains(is_invalid) => {
            Some("the user name must not contain whitespace, control characters or any of : / , *")
        }
        _ => None,
    }
}

impl SealedSecret {
    pub(crate) fn is_well_formed(&self) -> bool {
        !self.0.is_empty() && self.0.len() <= SEALED_SECRET_BYTES_MAX
    }
}

/// Omits the secret even though it is encrypted.
impl fmt::Debug for SealedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SealedSecret")
    }
}

impl Rule {
    /// Parses and validates a rule from user input. A stored rule may have a resource that this function rejects.
    pub fn new(
        resource: &str,
        actions: &[String],
        sources: &[String],
        allows: bool,
        is_default: bool,
    ) -> Result<Self, RuleParseError> {
        if actions.is_empty() {
            return Err(RuleParseError(format!(
                "the rule for {} has no actions",
                truncated(resource)
            )));
        }
        if resource.contains(RESOURCE_SEPARATORS) {
            return Err(RuleParseError(format!(
                "a rule for `{}` would never match: a rule has one resource; add a rule for each",
                truncated(resource)
            )));
        }
        let resource: Pattern = resource.parse()?;
        if let Some(group) = resource.owning_group_pattern() {
            return Err(RuleParseError(format!(
                "a rule for `{}` would never match: retry and dead-letter topics belong to their consumer group; use `{}`",
                truncated(&resource.to_string()),
                truncated(&group.to_string())
            )));
        }
        Ok(Self {
            is_default,
            resource,
            actions: actions.iter().map(|action| action.parse()).collect::<Result<_, _>>()?,
            sources: sources.iter().map(|source| source.parse()).collect::<Result<_, _>>()?,
            allows,
        })
    }

    /// Returns whether this rule replaces `other`.
    pub fn replaces(&self, other: &Self) -> bool {
        self.is_default == other.is_default && self.resource == other.resource
    }

    pub(crate) fn is_well_formed(&self) -> bool {
        !self.actions.is_empty() && self.sources.len() <= SOURCES_PER_RULE_MAX
    }
}

pub(crate) fn are_valid_rules(rules: &[Rule]) -> bool {
    rules.len() <= RULES_PER_USER_MAX && rules.iter().all(Rule::is_well_formed)
}

impl Action {
    pub const EACH: [Self; 8] = [
        Self::All,
        Self::Pub,
        Self::Sub,
        Self::Create,
        Self::Update,
        Self::Delete,
        Self::Get,
        Self::List,
    ];

    /// Returns the name that RocketMQ uses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::All => "All",
            Self::Pub => "Pub",
            Self::Sub => "Sub",
            Self::Create => "Create",
            Self::Update => "Update",
            Self::Delete => "Delete",
            Self::Get => "Get",
            Self::List => "List",
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Action {
    type Err = RuleParseError;

    fn from_str(text: &str) -> Result<Self, RuleParseError> {
        let known = Self::EACH.into_iter();
        let mut known = known.filter(|action| action.name().eq_ignore_ascii_case(text));
        known.next().ok_or_else(|| {
            let names = Self::EACH.map(Self::name).join(", ");
            RuleParseError(format!("invalid action `{}`: expected one of {names}", truncated(text)))
        })
    }
}

impl ResourceKind {
    const EACH: [Self; 3] = [Self::Cluster, Self::Topic, Self::Group];

    /// Returns the name that RocketMQ uses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cluster => "Cluster",
            Self::Topic => "Topic",
            Self::Group => "Group",
        }
    }
}

impl Pattern {
    /// Returns whether the pattern matches the resource with this type and name.
    pub fn covers(&self, kind: ResourceKind, name: &str) -> bool {
        match self {
            Self::Everything => true,
            Self::Kind(of) => *of == kind,
            Self::Prefix(of, prefix) => *of == kind && name.starts_with(prefix),
            Self::Name(of, only) => *of == kind && name == only,
        }
    }

    /// Returns the specificity of the pattern. Of two patterns that match a name, the more specific one has the larger
    /// value.
    pub fn closeness(&self) -> usize {
        match self {
            Self::Everything => 0,
            Self::Kind(_) => 1,
            Self::Prefix(_, prefix) => 1 + prefix.len(),
            Self::Name(..) => usize::MAX,
        }
    }

    /// If this pattern names retry or dead-letter topics, returns the pattern of their consumer groups. Those topics
    /// are authorized as groups, never as topics.
    fn owning_group_pattern(&self) -> Option<Self> {
        let group_of = |topic: &str| {
            let group = GROUP_TOPIC_PREFIXES
                .iter()
                .find_map(|prefix| topic.strip_prefix(prefix));
            group.map(str::to_owned)
        };
        match self {
            Self::Name(ResourceKind::Topic, topic) => Some(Self::Name(ResourceKind::Group, group_of(topic)?)),
            Self::Prefix(ResourceKind::Topic, topic) => Some(match group_of(topic)? {
                group if group.is_empty() => Self::Kind(ResourceKind::Group),
                group => Self::Prefix(ResourceKind::Group, group),
            }),
            _ => None,
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everything => f.write_str("*"),
            Self::Kind(kind) => write!(f, "{}:*", kind.name()),
            Self::Prefix(kind, prefix) => write!(f, "{}:{prefix}*", kind.name()),
            Self::Name(kind, name) => write!(f, "{}:{name}", kind.name()),
        }
    }
}

impl FromStr for Pattern {
    type Err = RuleParseError;

    fn from_str(text: &str) -> Result<Self, RuleParseError> {
        if text == "*" {
            return Ok(Self::Everything);
        }
        let invalid = |reason: &str| RuleParseError(format!("invalid resource `{}`: {reason}", truncated(text)));
        let (of, name) = text
            .split_once(':')
            .ok_or_else(|| invalid("expected *, or Topic:, Group: or Cluster: followed by a name"))?;
        let mut kinds = ResourceKind::EACH.into_iter();
        let kind = kinds.find(|kind| kind.name().eq_ignore_ascii_case(of));
        let kind = kind.ok_or_else(|| match of {
            "Namespace" => invalid("namespaces are part of the name; use a prefix such as Topic:space%*"),
            _ => invalid("it must start with Topic:, Group: or Cluster:"),
        })?;
        let (start, is_prefix) = match name.strip_suffix('*') {
            Some(prefix) => (prefix, true),
            None => (name, false),
        };
        if start.len() > NAME_BYTES_MAX {
            return Err(invalid("the name is too long"));
        }
        if start.contains(|c: char| c == '*' || c.is_control() || c.is_whitespace()) {
            return Err(invalid("* is allowed only at the end, and whitespace is not allowed"));
        }
        match (start, is_prefix) {
            ("", true) => Ok(Self::Kind(kind)),
            ("", false) => Err(invalid("the name is empty")),
            (prefix, true) => Ok(Self::Prefix(kind, prefix.to_owned())),
            (name, false) => Ok(Self::Name(kind, name.to_owned())),
        }
    }
}

impl Network {
    pub fn contains(&self, address: IpAddr) -> bool {
        let bits = u32::from(self.bits);
        match (self.address, address.to_canonical()) {
            (IpAddr::V4(network), IpAddr::V4(address)) => {
                let differ = network.to_bits() ^ address.to_bits();
                differ.leading_zeros() >= bits
            }
            (IpAddr::V6(network), IpAddr::V6(address)) => {
                let differ = network.to_bits() ^ address.to_bits();
                differ.leading_zeros() >= bits
            }
            (IpAddr::V6(network), IpAddr::V4(address)) if network.to_ipv4_mapped().is_some() => {
                let differ = network.to_bits() ^ address.to_ipv6_mapped().to_bits();
                differ.leading_zeros() >= bits
            }
            _ => false,
        }
    }

    fn bits_of(address: IpAddr) -> u8 {
        if address.is_ipv4() { 32 } else { 128 }
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, bits } = self;
        if *bits == Self::bits_of(*address) {
            write!(f, "{address}")
        } else {
            write!(f, "{address}/{bits}")
        }
    }
}

impl FromStr for Network {
    type Err = RuleParseError;

    fn from_str(text: &str) -> Result<Self, RuleParseError> {
        let invalid = || {
            let text = truncated(text);
            RuleParseError(format!(
                "invalid source `{text}`: expected an IP address or a network such as 10.1.0.0/16"
            ))
        };
        let (address, bits) = match text.split_once('/') {
            Some((address, bits)) => (address, Some(bits.parse::<u8>().map_err(|_| invalid())?)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().map_err(|_| invalid())?;
        let max_bits = Self::bits_of(address);
        let bits = bits.unwrap_or(max_bits);
        if bits > max_bits {
            return Err(invalid());
        }
        Ok(Self { address, bits })
    }
}

/// Truncates user input for quoting in an error.
fn truncated(text: &str) -> String {
    text.chars().take(64).collect()
}

macro_rules! written_as_text {
    ($($kind:ty),*) => {$(
        impl TryFrom<String> for $kind {
            type Error = RuleParseError;

            fn try_from(text: String) -> Result<Self, RuleParseError> {
                text.parse()
            }
        }

        impl From<$kind> for String {
            fn from(value: $kind) -> Self {
                value.to_string()
            }
        }
    )*};
}

written_as_text!(Pattern, Network);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_patterns_round_trip_and_invalid_patterns_are_rejected() {
        for text in [
            "*",
            "Topic:*",
            "Topic:orders-*",
            "Topic:orders",
            "Group:space%g",
            "Cluster:c",
        ] {
            assert_eq!(text.parse::<Pattern>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "orders",
            "Topic:",
            "Topic:a*b",
            "Topic:**",
            "Queue:q",
            "Namespace:n",
            "Topic:a b",
        ] {
            let invalid = text.parse::<Pattern>().unwrap_err().to_string();
            assert!(invalid.contains(text), "{invalid}");
        }
        assert!(
            format!("Topic:{}", "t".repeat(NAME_BYTES_MAX + 1))
                .parse::<Pattern>()
                .is_err()
        );
    }

    #[test]
    fn new_rule_rejects_invalid_actions_and_resources_with_hint() {
        let new = |resource: &str, actions: &[&str]| {
            let actions: Vec<String> = actions.iter().map(|action| (*action).to_owned()).collect();
            Rule::new(resource, &actions, &["10.0.0.0/8".to_owned()], true, false)
        };
        assert!(new("Topic:orders", &["Pub", "sub"]).is_ok() && new("Topic:%*", &["All"]).is_ok());
        assert!(new("Topic:orders", &[]).is_err() && new("Topic:orders", &["Push"]).is_err());
        for (resource, instead) in [
            ("Topic:%RETRY%billing", "`Group:billing`"),
            ("Topic:%DLQ%bill*", "`Group:bill*`"),
            ("Topic:%DLQ%*", "`Group:*`"),
            ("Topic:a,Topic:b", "a rule for each"),
            ("Topic:a;b", "a rule for each"),
        ] {
            let invalid = new(resource, &["Sub"]).unwrap_err().to_string();
            assert!(invalid.contains(instead), "{invalid}");
            // Rules of earlier releases may have it.
            assert_eq!(resource.parse::<Pattern>().unwrap().to_string(), resource);
        }
    }

    #[test]
    fn network_contains_addresses_with_matching_prefix() {
        let contains = |network: &str, address: &str| {
            let network: Network = network.parse().unwrap();
            network.contains(address.parse().unwrap())
        };
        assert!(contains("10.1.0.0/16", "10.1.255.3") && !contains("10.1.0.0/16", "10.2.0.0"));
        assert!(contains("10.1.2.3", "10.1.2.3") && !contains("10.1.2.3", "10.1.2.2"));
        assert!(contains("10.1.2.3", "::ffff:10.1.2.3"));
        assert!(contains("::ffff:10.1.0.0/112", "10.1.2.3") && !contains("::ffff:10.1.0.0/112", "10.2.2.3"));
        assert!(contains("0.0.0.0/0", "1.2.3.4") && !contains("0.0.0.0/0", "::1"));
        assert!(contains("fd00::/8", "fd12::1") && !contains("fd00::/8", "fe80::1"));
        for text in ["10.1.0.0/16", "10.1.2.3", "fd00::/8", "::1"] {
            assert_eq!(text.parse::<Network>().unwrap().to_string(), text);
        }
        for text in ["", "10.1", "10.1.2.3/33", "10.1.2.3/", "::/129", "host", "*"] {
            assert!(text.parse::<Network>().is_err(), "{text}");
        }
    }
}
