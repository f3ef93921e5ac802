//! Defines the `flotilla` command line and dispatches its subcommands.

#[cfg(feature = "fail-points")]
mod fail_point_files;
mod kubernetes_zone;
mod log_filter;
mod serve;

use std::io::IsTerminal;

use clap::{Parser, Subcommand};
use flotilla_bench::BenchArgs;
use flotilla_cli::{AdminArgs, BackupsArgs, ConsumeArgs, ProduceArgs};

/// Default log filter of `flotilla standalone`. Its nodes start one at a time, and openraft warns about unreachable
/// peers until the last one is up.
const STANDALONE_LOG: &str = "warn,openraft=error";

const AUTHENTICATION_HELP: &str = "If the cluster requires authentication, set FLOTILLA_USER and FLOTILLA_PASSWORD, or set FLOTILLA_CREDENTIALS to a file \
                                   that contains USER:PASSWORD.";

/// A Raft-replicated message broker that speaks the RocketMQ remoting protocol.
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
    Standalone(serve::StandaloneArgs),
    /// Run a controller.
    Controller(serve::ServerArgs),
    /// Run a broker node.
    Broker(serve::ServerArgs),
    /// Validate a configuration file and report all errors.
    Validate(serve::ValidateArgs),
    /// Inspect and manage a running cluster through any of its nodes.
    Admin(AdminArgs),
    Backups(BackupsArgs),
    /// Send messages to a topic.
    Produce(ProduceArgs),
    /// Consume messages and print them.
    Consume(ConsumeArgs),
    /// Benchmark the throughput and latency of a cluster.
    Bench(BenchArgs),
}

impl Cli {
    /// Sets up logging and runs the subcommand.
    pub fn run(self) -> anyhow::Result<()> {
        #[cfg(feature = "fail-points")]
        fail_point_files::enable_under_test();
        let serves = matches!(
            self.command,
            CliCommand::Standalone(_) | CliCommand::Controller(_) | CliCommand::Broker(_)
        );
        let log = self.log.as_deref().unwrap_or(match self.command {
            CliCommand::Standalone(_) => STANDALONE_LOG,
            CliCommand::Controller(_) | CliCommand::Broker(_) => "info",
            _ => "warn",
        });
        tracing_subscriber::fmt()
            .with_env_filter(log_filter::parse(log)?)
            .with_writer(std::io::stderr)
            .with_target(serves)
            .with_ansi(std::io::stderr().is_terminal())
            .init();
        match self.command {
            CliCommand::Standalone(args) => args.run(),
            CliCommand::Controller(args) => args.run_controller(),
            CliCommand::Broker(args) => args.run_broker(),
            CliCommand::Validate(args) => args.run(),
            CliCommand::Admin(args) => args.run(),
            CliCommand::Backups(args) => args.run(),
            CliCommand::Produce(args) => args.run(),
            CliCommand::Consume(args) => args.run(),
            CliCommand::Bench(args) => args.run(),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }
}
