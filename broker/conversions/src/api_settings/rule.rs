//! Converts an ACL rule between the HTTP API and the metadata.

use flotilla_api::http::{Decision, Rule};
use flotilla_controller::access;

/// Validates a requested rule.
pub fn parse(new: &Rule) -> Result<access::Rule, String> {
    let allows = new.decision == Decision::Allow;
    let rule = access::Rule::new(&new.resource, &new.actions, &new.sources, allows, new.default);
    rule.map_err(|fault| fault.to_string())
}

pub fn to_api(rule: &access::Rule) -> Rule {
    Rule {
        resource: rule.resource.to_string(),
        actions: rule.actions.iter().map(ToString::to_string).collect(),
        sources: rule.sources.iter().map(ToString::to_string).collect(),
        decision: if rule.allows { Decision::Allow } else { Decision::Deny },
        default: rule.is_default,
    }
}

/// Validates a rule, and returns it as the API reports it.
pub fn normalize(new: &Rule) -> Result<Rule, String> {
    Ok(to_api(&parse(new)?))
}
