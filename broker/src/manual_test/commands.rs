//! Generates the command-line reference.

use clap::{Arg, Command, CommandFactory};
use flotilla_cli::CONNECTION_HEADING;

use super::cell;
use crate::Cli;

/// Options common to all commands, which the page's introduction describes.
const GLOBAL_OPTIONS: [&str; 3] = ["help", "version", "log"];

/// Returns a table of the nouns and other top-level commands, followed by a section for each verb.
pub fn page() -> String {
    let mut program = Cli::command();
    program.build();
    let (mut list, mut sections) = ("| Command | Description |\n|---|---|\n".to_owned(), String::new());
    add(&program, "flotilla", &mut list, &mut sections);
    format!("{list}\n{sections}")
}

fn add(parent: &Command, name: &str, list: &mut String, sections: &mut String) {
    let is_listed = |command: &&Command| command.get_name() != "help" && !command.is_hide_set();
    for command in parent.get_subcommands().filter(is_listed) {
        let name = format!("{name} {}", command.get_name());
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        let anchor = name.replace(' ', "-");
        *list += &format!("| [`{name}`](#{anchor}) | {} |\n", cell(&about));
        if command.has_subcommands() {
            *sections += &format!("## {name}\n\n{about}.\n\n");
            add(command, &name, &mut String::new(), sections);
            continue;
        }
        let usage = command.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage:").lines().map(str::trim);
        let usage = usage.collect::<Vec<_>>().join("\n");
        let level = "#".repeat(name.split(' ').count());
        *sections += &format!("{level} {name}\n\n{about}.\n\n```\n{usage}\n```\n\n");
        *sections += &arguments(command, parent);
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let example = help.lines().last().unwrap_or_default().trim();
        *sections += &format!("Example: `{example}`\n\n");
    }
}

fn arguments(command: &Command, parent: &Command) -> String {
    let own = |argument: &&Arg| {
        let id = argument.get_id();
        let inherited = argument.is_global_set() && parent.get_arguments().any(|other| other.get_id() == id);
        let is_common =
            GLOBAL_OPTIONS.contains(&id.as_str()) || argument.get_help_heading() == Some(CONNECTION_HEADING);
        !is_common && !inherited && !argument.is_hide_set()
    };
    let rows: Vec<String> = command.get_arguments().filter(own).map(row).collect();
    if rows.is_empty() {
        return String::new();
    }
    format!(
        "| Argument | Default | Description |\n|---|---|---|\n{}\n",
        rows.concat()
    )
}

fn row(argument: &Arg) -> String {
    let values = argument.get_value_names().unwrap_or_default();
    let value = values
        .iter()
        .map(|name| format!("<{name}>"))
        .collect::<Vec<_>>()
        .join(" ");
    let takes = argument.get_action().takes_values();
    let name = match (argument.get_long(), argument.get_short()) {
        (Some(long), _) if takes => format!("--{long} {value}"),
        (Some(long), _) => format!("--{long}"),
        (None, Some(short)) => format!("-{short}"),
        (None, None) => value,
    };
    let defaults = argument.get_default_values().iter();
    let default: Vec<String> = defaults
        .filter(|_| takes)
        .map(|value| format!("`{}`", value.to_string_lossy()))
        .filter(|value| value != "``")
        .collect();
    let mut meaning = argument.get_help().map(ToString::to_string).unwrap_or_default();
    for value in argument.get_possible_values().iter().filter(|_| takes) {
        let help = value.get_help().map(|help| format!(": {help}")).unwrap_or_default();
        meaning += &format!(". `{}`{help}", value.get_name());
    }
    if let Some(variable) = argument.get_env() {
        meaning += &format!(". Environment: `{}`", variable.to_string_lossy());
    }
    format!("| `{}` | {} | {} |\n", cell(&name), default.join(" "), cell(&meaning))
}
