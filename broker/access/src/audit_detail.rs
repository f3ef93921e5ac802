//! Formats changes to users and rules for the audit log. No function here receives a password.

/// Describes a change to a user. `None` means that the setting is unchanged.
pub fn user(sets_password: bool, is_super: Option<bool>, enabled: Option<bool>) -> String {
    let parts = [
        sets_password.then_some("new password"),
        is_super.map(|is_super| if is_super { "super" } else { "normal" }),
        enabled.map(|enabled| if enabled { "enabled" } else { "disabled" }),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Describes a rule, such as `allow Pub,Sub on Topic:orders from 10.1.0.0/16`. Actions and sources are comma-separated.
pub fn rule(allows: bool, actions: &str, resource: &str, sources: &str, is_default: bool) -> String {
    let decision = if allows { "allow" } else { "deny" };
    let from = if sources.is_empty() { "" } else { " from " };
    format!(
        "{decision} {actions} on {resource}{from}{sources}{}",
        by_default(is_default)
    )
}

/// Joins several descriptions from [`rule`].
pub fn rules(rules: impl Iterator<Item = String>) -> String {
    let rules: Vec<String> = rules.collect();
    match rules.is_empty() {
        true => "no rules".to_owned(),
        false => rules.join("; "),
    }
}

/// Describes the deletion of a rule, or of all rules if there is no resource.
pub fn deleted_rules(resource: Option<&str>, is_default: bool) -> String {
    match resource {
        Some(resource) => format!("no rule on {resource}{}", by_default(is_default)),
        None => "no rules".to_owned(),
    }
}

fn by_default(is_default: bool) -> &'static str {
    if is_default { " by default" } else { "" }
}
