//! Defines the `flotilla` command line and dispatches its subcommands.

mod completion;
#[cfg(feature = "fail-points")]
mod fail_point_files;
mod kubernetes_zone;
mod log_filter;
mod serve;
mod signals;

use std::io::IsTerminal;

use anyhow::Context;
use clap::{Args, CommandFactory, Parser, Subcommand};
use flotilla_bench::BenchArgs;
use flotilla_cli::{
    AdminArgs, BackupScanArgs, BackupVerb, Connected, ConsumeArgs, ControllerVerb, DoctorArgs, NodeVerb, Noun,
    ProduceArgs, example, stdout,
};
use flotilla_process::log_queue;

/// Default log filter of `flotilla standalone`. Its nodes start one at a time, and openraft warns about unreachable
/// peers until the last one is up.
const STANDALONE_LOG: &str = "warn,openraft=error";

const AUTHENTICATION_HELP: &str = "If the cluster requires authentication, set FLOTILLA_USER and FLOTILLA_PASSWORD, or set FLOTILLA_CREDENTIALS to a file \
                                   that contains USER:PASSWORD.";

/// A Raft-replicated message broker for RocketMQ clients, over remoting and gRPC.
#[derive(Debug, Parser)]
#[command(name = "flotilla", version, propagate_version = true, arg_required_else_help = true, after_help = AUTHENTICATION_HELP)]
pub struct Cli {
    /// Log filter in RUST_LOG syntax, such as `debug` or `flotilla_tasks=debug,info`. Defaults to `info` for nodes and
    /// controllers, and to `warn` for other commands.
    #[arg(long, global = true, value_name = "FILTER", env = "RUST_LOG", hide_env_values = true)]
    log: Option<String>,
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Run a complete cluster in one process, on the loopback interface by default.
    #[command(after_help = example("standalone --data flotilla-data"))]
    Standalone(serve::StandaloneArgs),
    /// Send messages to a topic.
    #[command(after_help = example("produce --topic hello --body world"))]
    Produce(ProduceArgs),
    /// Consume messages and print them.
    #[command(after_help = example("consume --topic hello --group readers --from first"))]
    Consume(ConsumeArgs),
    #[command(flatten)]
    Noun(Noun),
    /// Take and list backups.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Run a node, or list, evacuate and remove nodes.
    #[command(subcommand)]
    Node(NodeCommand),
    Controller(ControllerArgs),
    #[command(after_help = example("doctor --ignore zones"))]
    Doctor(DoctorArgs),
    /// Validate a configuration file and report all errors.
    #[command(after_help = example("validate /etc/flotilla/broker.toml"))]
    Validate(serve::ValidateArgs),
    /// Benchmark the throughput and latency of a cluster.
    Bench(BenchArgs),
    #[command(after_help = example("completion bash > /etc/bash_completion.d/flotilla"))]
    Completion(completion::CompletionArgs),
    /// Same as `node start`.
    #[command(hide = true)]
    Broker(serve::ServerArgs),
    /// Same as `backup scan`.
    #[command(hide = true)]
    Backups(BackupScanArgs),
    #[command(hide = true)]
    Admin(AdminArgs),
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    #[command(flatten)]
    Connected(Connected<BackupVerb>),
    #[command(after_help = example("backup scan --config controller.toml"))]
    Scan(BackupScanArgs),
}

#[derive(Debug, Subcommand)]
enum NodeCommand {
    /// Run a node.
    #[command(after_help = example("node start --config /etc/flotilla/broker.toml"))]
    Start(serve::ServerArgs),
    #[command(flatten)]
    Connected(Connected<NodeVerb>),
}

/// Run a controller, or list, remove and admit controllers.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
struct ControllerArgs {
    #[command(subcommand)]
    command: Option<ControllerCommand>,
    // Releases before 0.5.0 have no `start`.
    #[command(
        flatten,
        next_help_heading = "Options without a command, which is the same as `start`"
    )]
    start: serve::ServerArgs,
}

#[derive(Debug, Subcommand)]
enum ControllerCommand {
    /// Run a controller.
    #[command(after_help = example("controller start --config /etc/flotilla/controller.toml"))]
    Start(serve::ServerArgs),
    #[command(flatten)]
    Connected(Connected<ControllerVerb>),
}

impl Cli {
    /// Sets up logging and runs the subcommand.
    pub fn run(self) -> anyhow::Result<()> {
        #[cfg(feature = "fail-points")]
        fail_point_files::enable_under_test();
        let server_log = self.command.server_log();
        let log = self.log.as_deref().or(server_log).unwrap_or("warn");
        tracing_subscriber::fmt()
            .with_env_filter(log_filter::parse(log)?)
            .with_writer(|| log_queue::Stderr)
            // It would report a failed write with `eprintln!`, which panics once a pipe or terminal has closed.
            .log_internal_errors(false)
            .with_target(server_log.is_some())
            .with_ansi(std::io::stderr().is_terminal())
            .init();
        if server_log.is_some() {
            log_queue::start().context("failed to start the log thread")?;
        }
        let outcome = self.dispatch();
        log_queue::flush();
        outcome
    }

    fn dispatch(self) -> anyhow::Result<()> {
        match self.command {
            CliCommand::Standalone(args) => args.run(),
            CliCommand::Produce(args) => args.run(),
            CliCommand::Consume(args) => args.run(),
            CliCommand::Noun(noun) => noun.run(),
            CliCommand::Backup(BackupCommand::Connected(verb)) => verb.run(),
            CliCommand::Backup(BackupCommand::Scan(args)) | CliCommand::Backups(args) => args.run(),
            CliCommand::Node(NodeCommand::Connected(verb)) => verb.run(),
            CliCommand::Node(NodeCommand::Start(args)) | CliCommand::Broker(args) => args.run_broker(),
            CliCommand::Controller(args) => match args.command.unwrap_or(ControllerCommand::Start(args.start)) {
                ControllerCommand::Connected(verb) => verb.run(),
                ControllerCommand::Start(args) => args.run_controller(),
            },
            CliCommand::Doctor(args) => args.run(),
            CliCommand::Validate(args) => args.run(),
            CliCommand::Bench(args) => args.run(),
            CliCommand::Completion(args) => stdout::print(&args.script(&Self::command())),
            CliCommand::Admin(args) => args.run(),
        }
    }
}

impl CliCommand {
    /// Returns the default log filter of a command that runs a server.
    fn server_log(&self) -> Option<&'static str> {
        match self {
            Self::Standalone(_) => Some(STANDALONE_LOG),
            Self::Node(NodeCommand::Start(_))
            | Self::Broker(_)
            | Self::Controller(ControllerArgs {
                command: None | Some(ControllerCommand::Start(_)),
                ..
            }) => Some("info"),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Command;

    use super::*;

    /// Returns the visible commands that have no subcommands, with their full names.
    fn verbs(name: &str, command: &Command) -> Vec<(String, Command)> {
        if !command.has_subcommands() {
            return vec![(name.to_owned(), command.clone())];
        }
        let visible = command.get_subcommands().filter(|child| !child.is_hide_set());
        visible
            .flat_map(|child| verbs(&format!("{name} {}", child.get_name()), child))
            .collect()
    }

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_verb_has_an_example_that_parses() {
        for (name, verb) in verbs("flotilla", &Cli::command()) {
            let help = verb.get_after_help().map(ToString::to_string).unwrap_or_default();
            let line = help.lines().last().unwrap_or_default().trim();
            assert!(line.starts_with(&name), "`{name}` has no example");
            let words = line.split(' ').take_while(|word| *word != ">");
            let parsed = Cli::try_parse_from(words.map(|word| word.trim_matches('\'')));
            assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
        }
    }
}
