//! Implements `flotilla cluster`.

use clap::Subcommand;

use super::columns::{CONTROLLERS, GROUPS, NODES};
use super::declared::{self, ApplyArgs};
use super::health::HealthArgs;
use super::recover::{self, RecoverArgs};
use super::session::{Session, Verb, example};
use super::table::Tables;
use super::upgrade;

const STATUS: Tables = &[
    ("nodes", NODES),
    ("groups", GROUPS),
    ("controllers", CONTROLLERS),
    ("", upgrade::LEVEL),
];

#[derive(Debug, Subcommand)]
pub enum ClusterVerb {
    /// Show the nodes, Raft groups and controllers.
    #[command(alias = "describe", after_help = example("cluster status"))]
    Status,
    #[command(after_help = example("cluster health --wait 2m"))]
    Health(HealthArgs),
    #[command(after_help = example("cluster apply -f cluster.yaml --dry-run"))]
    Apply(ApplyArgs),
    /// Print the topics, consumer groups and users in the format of `apply`, without passwords.
    #[command(after_help = example("cluster export"))]
    Export,
    #[command(after_help = example("cluster recover --lost-nodes n2,n3"))]
    Recover(RecoverArgs),
}

impl Verb for ClusterVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        match self {
            Self::Status => {
                let mut response = client.get("/v1/cluster")?;
                upgrade::add_upgrade_columns(&mut response)?;
                session.print(&response, STATUS)
            }
            Self::Health(health) => session.print(&health.run(client)?, &[("nodes", NODES)]),
            Self::Apply(apply) => apply.run(client, session.as_json),
            Self::Export => declared::export(client, session.as_json),
            Self::Recover(args) => session.print(&args.run(client)?, recover::TABLES),
        }
    }
}
