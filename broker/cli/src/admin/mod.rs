//! Translates `flotilla admin`, the hidden command line of releases before 0.5.0, into nouns and verbs.
//!
//! Scripts and the chart depend on these forms, so they never change. New commands are not added here.

mod flags;

use clap::{Args, Subcommand};
use flags::{AclFlags, ConsumerGroupFlags, KeyFlags, LinkFlags, TopicFlags, UserFlags, WaitingFlags};

use super::backups::{BackupVerb, PointSelection};
use super::cluster::ClusterVerb;
use super::controllers::ControllerVerb;
use super::dead_letters::{DeadLetterSelection, DeadLetterVerb};
use super::declared::ApplyArgs;
use super::health::HealthArgs;
use super::light_queues::{LightQueuePage, LightQueueVerb};
use super::messages::{MessageSelection, MessageVerb};
use super::nodes::NodeVerb;
use super::queues::{MoveArgs, PinArgs, QueueVerb, RebalanceArgs};
use super::raft_groups::{DrainArgs, RaftGroupVerb};
use super::recover::RecoverArgs;
use super::restore::RestoreVerb;
use super::scale::ScaleArgs;
use super::session::{Connection, Session, Verb};
use super::storage::StorageVerb;
use super::upgrade::UpgradeVerb;
use super::users::{TokenArgs, TokenVerb};

/// The commands of releases before 0.5.0. `flotilla --help` lists the current ones.
#[derive(Debug, Args)]
pub struct AdminArgs {
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    command: AdminCommand,
}

#[derive(Debug, Subcommand)]
enum AdminCommand {
    /// Same as `cluster status`.
    Cluster,
    /// Same as `upgrade status`.
    Upgrade {
        /// Same as `upgrade finish`.
        #[arg(long)]
        finish: bool,
    },
    /// Same as `storage status`.
    Storage {
        /// Same as `storage check`.
        #[arg(long)]
        check: bool,
        /// Same as `storage adopt`.
        #[arg(long, value_name = "ID", conflicts_with = "check")]
        adopt: Option<String>,
        #[arg(long, requires = "adopt")]
        force: bool,
    },
    /// Same as `raft-group list` and `raft-group describe`.
    Groups {
        group: Option<String>,
    },
    Topics(TopicFlags),
    /// Same as `queue list`, `queue move` and `queue pin`.
    #[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
    Queues {
        #[arg(required = true)]
        topic: Option<String>,
        #[command(subcommand)]
        change: Option<QueueChange>,
    },
    /// Same as `queue list-moves` and `queue describe-move`.
    Moves {
        id: Option<u64>,
    },
    /// Same as `queue rebalance`.
    Rebalance(RebalanceArgs),
    /// Same as `raft-group drain`.
    Drain(DrainArgs),
    /// Same as `raft-group reopen`.
    Reopen {
        group: String,
    },
    /// Same as `node list` and `node describe`.
    Nodes {
        node: Option<String>,
        /// Same as `node remove`.
        #[arg(long, requires = "node")]
        remove: bool,
    },
    /// Same as `node evacuate`.
    Evacuate {
        node: String,
        #[arg(long, conflicts_with = "cancel")]
        wait: bool,
        /// Same as `node reopen`.
        #[arg(long)]
        cancel: bool,
    },
    /// Same as `controller list`.
    Controllers {
        #[arg(requires = "change")]
        controller: Option<String>,
        /// Same as `controller remove`.
        #[arg(long, group = "change", requires = "controller")]
        remove: bool,
        #[arg(long, requires = "controller", conflicts_with = "admit")]
        wait: bool,
        /// Same as `controller admit`.
        #[arg(long, group = "change", requires = "controller")]
        admit: bool,
    },
    /// Same as `node scale`.
    Scale(ScaleArgs),
    /// Same as `cluster health`.
    #[command(alias = "whole")]
    Health(HealthArgs),
    /// Same as `restore status`.
    Restore {
        /// Same as `restore finish`.
        #[arg(long)]
        finish: bool,
        #[arg(long, requires = "finish")]
        force: bool,
        #[arg(long)]
        wait: bool,
    },
    /// Same as `cluster recover`.
    Recover(RecoverArgs),
    /// Same as `raft-group describe`.
    Members {
        group: String,
        /// Same as `raft-group add-replica`.
        #[arg(long, value_name = "NODE", conflicts_with = "remove")]
        add: Option<String>,
        #[arg(long, value_name = "NODE", requires = "add", conflicts_with = "remove")]
        replaces: Option<String>,
        /// Same as `raft-group remove-replica`.
        #[arg(long, value_name = "NODE")]
        remove: Option<String>,
        /// Same as `raft-group cancel-move`.
        #[arg(long, conflicts_with_all = ["add", "replaces", "remove"])]
        cancel: bool,
    },
    Consumers(ConsumerGroupFlags),
    /// Same as `cluster apply`.
    Apply(ApplyArgs),
    /// Same as `cluster export`.
    Export,
    /// Same as `dead-letter list`.
    DeadLetters {
        #[command(flatten)]
        selection: DeadLetterSelection,
        /// Same as `dead-letter resend`.
        #[arg(long)]
        resend: bool,
        #[arg(long, requires = "resend")]
        only_group: bool,
    },
    /// Same as `backup list`.
    Backups {
        /// Same as `backup create`.
        #[arg(long, conflicts_with_all = ["before", "max"])]
        now: bool,
        #[command(flatten)]
        selection: PointSelection,
    },
    Links(LinkFlags),
    Users(UserFlags),
    Acls(AclFlags),
    /// Same as `token create`.
    Token(TokenArgs),
    Keys(KeyFlags),
    /// Same as `light-queue list` and `light-queue describe`.
    LightQueues {
        topic: String,
        #[arg(conflicts_with_all = ["prefix", "after", "max"])]
        name: Option<String>,
        #[command(flatten)]
        page: LightQueuePage,
    },
    Waiting(WaitingFlags),
    /// Same as `message find`.
    Messages(MessageSelection),
    /// Same as `raft-group verify`.
    Digest {
        #[arg(default_value = "g1")]
        group: String,
    },
    /// Same as `raft-group transfer-leader`.
    TransferLeader {
        node: String,
        #[arg(long, default_value = "g1")]
        group: String,
    },
}

#[derive(Debug, Subcommand)]
enum QueueChange {
    Move(MoveArgs),
    Pin(PinArgs),
}

impl AdminArgs {
    pub fn run(self) -> anyhow::Result<()> {
        self.command.run(&self.connection.open()?)
    }
}

impl Verb for AdminCommand {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        match self {
            Self::Cluster => ClusterVerb::Status.run(session),
            Self::Health(args) => ClusterVerb::Health(args).run(session),
            Self::Recover(args) => ClusterVerb::Recover(args).run(session),
            Self::Apply(args) => ClusterVerb::Apply(args).run(session),
            Self::Export => ClusterVerb::Export.run(session),
            Self::Upgrade { finish: false } => UpgradeVerb::Status.run(session),
            Self::Upgrade { finish: true } => UpgradeVerb::Finish.run(session),
            Self::Storage { check, adopt, force } => match adopt {
                Some(cluster_id) => StorageVerb::Adopt { cluster_id, force },
                None if check => StorageVerb::Check,
                None => StorageVerb::Status,
            }
            .run(session),
            Self::Restore { finish, force, wait } => match finish {
                true => RestoreVerb::Finish { force, wait },
                false => RestoreVerb::Status { wait },
            }
            .run(session),
            Self::Backups { now: true, .. } => BackupVerb::Create.run(session),
            Self::Backups { selection, .. } => BackupVerb::List(selection).run(session),
            Self::Groups { group: None } => RaftGroupVerb::List.run(session),
            Self::Groups { group: Some(group) } => RaftGroupVerb::Describe { group }.run(session),
            Self::Drain(args) => RaftGroupVerb::Drain(args).run(session),
            Self::Reopen { group } => RaftGroupVerb::Reopen { group }.run(session),
            Self::Digest { group } => RaftGroupVerb::Verify { group }.run(session),
            Self::TransferLeader { node, group } => RaftGroupVerb::TransferLeader { group, node }.run(session),
            Self::Members {
                group,
                add,
                replaces,
                remove,
                cancel,
            } => match (add, remove) {
                (Some(node), _) => RaftGroupVerb::AddReplica { group, node, replaces },
                (None, Some(node)) => RaftGroupVerb::RemoveReplica { group, node },
                (None, None) if cancel => RaftGroupVerb::CancelMove { group },
                (None, None) => RaftGroupVerb::Describe { group },
            }
            .run(session),
            Self::Queues { topic, change } => match change {
                Some(QueueChange::Move(args)) => QueueVerb::Move(args),
                Some(QueueChange::Pin(args)) => QueueVerb::Pin(args),
                None => QueueVerb::List {
                    topic: topic.unwrap_or_default(),
                },
            }
            .run(session),
            Self::Moves { id: None } => QueueVerb::ListMoves.run(session),
            Self::Moves { id: Some(id) } => QueueVerb::DescribeMove { id }.run(session),
            Self::Rebalance(args) => QueueVerb::Rebalance(args).run(session),
            Self::Nodes { node, remove } => match node {
                None => NodeVerb::List,
                Some(node) if remove => NodeVerb::Remove { node },
                Some(node) => NodeVerb::Describe { node },
            }
            .run(session),
            Self::Evacuate { node, cancel: true, .. } => NodeVerb::Reopen { node }.run(session),
            Self::Evacuate { node, wait, .. } => NodeVerb::Evacuate { node, wait }.run(session),
            Self::Scale(args) => NodeVerb::Scale(args).run(session),
            Self::Controllers {
                controller,
                wait,
                admit,
                ..
            } => match controller {
                None => ControllerVerb::List,
                Some(controller) if admit => ControllerVerb::Admit { controller },
                Some(controller) => ControllerVerb::Remove { controller, wait },
            }
            .run(session),
            Self::DeadLetters {
                selection,
                resend,
                only_group,
            } => match resend {
                true => DeadLetterVerb::Resend { selection, only_group },
                false => DeadLetterVerb::List(selection),
            }
            .run(session),
            Self::LightQueues { topic, name, page } => match name {
                Some(name) => LightQueueVerb::Describe { topic, name },
                None => LightQueueVerb::List { topic, page },
            }
            .run(session),
            Self::Messages(selection) => MessageVerb::Find(selection).run(session),
            Self::Token(args) => TokenVerb::Create(args).run(session),
            Self::Topics(flags) => flags.into_verb().run(session),
            Self::Consumers(flags) => flags.into_verb().run(session),
            Self::Links(flags) => flags.into_verb().run(session),
            Self::Users(flags) => flags.into_verb().run(session),
            Self::Acls(flags) => flags.into_verb()?.run(session),
            Self::Keys(flags) => flags.into_verb().run(session),
            Self::Waiting(flags) => flags.run(session),
        }
    }
}
