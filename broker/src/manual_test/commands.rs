//! Generates the command-line reference.

use clap::{Arg, Command, CommandFactory};

use super::cell;
use crate::Cli;

/// Options common to all commands, which the page's introduction describes.
const GLOBAL_OPTIONS: [&str; 3] = ["help", "version", "log"];

/// Returns a table of all commands, followed by a section for each.
pub fn page() -> String {
    let mut program = Cli::command();
    program.build();
    let (mut list, mut sections) = ("| Command | Description |\n|---|---|\n".to_owned(), String::new());
    add(&program, "flotilla", &mut list, &mut sections);
    format!("{list}\n{sections}")
}

fn add(parent: &Command, name: &str, list: &mut String, sections: &mut String) {
    for command in parent.get_subcommands().filter(|command| command.get_name() != "help") {
        let name = format!("{name} {}", command.get_name());
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        let anchor = name.replace(' ', "-");
        *list += &format!("| [`{name}`](#{anchor}) | {} |\n", cell(&about));
        let usage = command.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage:").lines().map(str::trim);
        let usage = usage.collect::<Vec<_>>().join("\n");
        *sections += &format!("## {name}\n\n{about}.\n\n```\n{usage}\n```\n\n");
        *sections += &arguments(command, parent);
        add(command, &name, list, sections);
    }
}

fn arguments(command: &Command, parent: &Command) -> String {
    let own = |argument: &&Arg| {
        let id = argument.get_id();
        let inherited = argument.is_global_set() && parent.get_arguments().any(|other| other.get_id() == id);
        !GLOBAL_OPTIONS.contains(&id.as_str()) && !inherited && !argument.is_hide_set()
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
