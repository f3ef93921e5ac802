//! Gives each verb of a noun, such as `topic list`, the options that select a cluster, and prints its response.

use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};
use flotilla_client::trust::Trust;
use serde_json::Value;

use super::admin_client::AdminClient;
use super::response::print_tables;
use super::stdout;
use super::table::{Output, Tables};

/// Heading of the options that every client of the HTTP API has.
pub const CONNECTION_HEADING: &str = "Connection options";

/// Returns the end of a command's help. `command` is its line without the name of the binary.
pub fn example(command: &str) -> String {
    format!("Example:\n  flotilla {command}")
}

// No doc comment: clap would make it the description of each verb.
#[derive(Debug, Args)]
#[command(next_help_heading = CONNECTION_HEADING)]
pub(super) struct Connection {
    /// HTTP address of any node.
    #[arg(
        long,
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:9880",
        env = "FLOTILLA_HTTP",
        global = true
    )]
    http: String,
    #[command(flatten)]
    trust: Trust,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table, global = true)]
    output: Output,
}

impl Connection {
    pub(super) fn open(&self) -> anyhow::Result<Session> {
        Ok(Session {
            client: AdminClient::new(&self.http, self.trust.file())?,
            as_json: self.output == Output::Json,
        })
    }
}

/// The cluster that a command addresses, and the format of its output.
pub struct Session {
    pub(super) client: AdminClient,
    pub(super) as_json: bool,
}

impl Session {
    /// Prints a response, as JSON or as `tables`.
    pub(super) fn print(&self, response: &Value, tables: Tables) -> anyhow::Result<()> {
        match self.as_json {
            true => stdout::print(&format!("{response:#}\n")),
            false => print_tables(response, tables),
        }
    }
}

/// The verbs of one noun.
pub trait Verb: Subcommand {
    fn run(self, session: &Session) -> anyhow::Result<()>;
}

/// A verb with its connection options. They are added to each verb rather than to the noun, which may also have verbs
/// that need no cluster, such as `node start`.
#[derive(Debug)]
pub struct Connected<V> {
    connection: Connection,
    verb: V,
}

impl<V: Verb> Connected<V> {
    pub fn run(self) -> anyhow::Result<()> {
        self.verb.run(&self.connection.open()?)
    }
}

impl<V: Verb> FromArgMatches for Connected<V> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let verb = V::from_arg_matches(matches)?;
        let (_, options) = matches.subcommand().expect("a verb was parsed");
        let connection = Connection::from_arg_matches(options)?;
        Ok(Self { connection, verb })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl<V: Verb> Subcommand for Connected<V> {
    fn augment_subcommands(noun: Command) -> Command {
        let verbs = V::augment_subcommands(Command::default());
        noun.subcommands(verbs.get_subcommands().cloned().map(Connection::augment_args))
    }

    fn augment_subcommands_for_update(noun: Command) -> Command {
        Self::augment_subcommands(noun)
    }

    fn has_subcommand(name: &str) -> bool {
        V::has_subcommand(name)
    }
}
