//! Lists the nouns whose verbs all call a running cluster. The binary adds those that also have other verbs.

use clap::Subcommand;

use super::acls::AclVerb;
use super::cluster::ClusterVerb;
use super::consumer_groups::ConsumerGroupVerb;
use super::dead_letters::DeadLetterVerb;
use super::keys::KeyVerb;
use super::light_queues::LightQueueVerb;
use super::links::LinkVerb;
use super::messages::{MessageVerb, TransactionVerb};
use super::queues::QueueVerb;
use super::raft_groups::RaftGroupVerb;
use super::restore::RestoreVerb;
use super::session::Connected;
use super::storage::StorageVerb;
use super::topics::TopicVerb;
use super::upgrade::UpgradeVerb;
use super::users::{TokenVerb, UserVerb};

#[derive(Debug, Subcommand)]
pub enum Noun {
    /// Create, list, change and delete topics.
    #[command(subcommand)]
    Topic(Connected<TopicVerb>),
    /// Show the lag of consumer groups, change their settings, and reset their offsets.
    #[command(subcommand)]
    ConsumerGroup(Connected<ConsumerGroupVerb>),
    /// List the queues of a topic, and move them between Raft groups.
    #[command(subcommand)]
    Queue(Connected<QueueVerb>),
    /// Look up stored, delayed and half messages.
    #[command(subcommand)]
    Message(Connected<MessageVerb>),
    /// List and resend messages that exceeded the retry limit.
    #[command(subcommand)]
    DeadLetter(Connected<DeadLetterVerb>),
    /// List and resolve undecided transactions.
    #[command(subcommand)]
    Transaction(Connected<TransactionVerb>),
    /// Read and write the keys of a compacted topic.
    #[command(subcommand)]
    Key(Connected<KeyVerb>),
    /// Show the light queues of a lite topic.
    #[command(subcommand)]
    LightQueue(Connected<LightQueueVerb>),
    /// Create, list, change and delete users.
    #[command(subcommand)]
    User(Connected<UserVerb>),
    /// Give users permissions, and check them.
    #[command(subcommand)]
    Acl(Connected<AclVerb>),
    /// Create bearer tokens for the HTTP API.
    #[command(subcommand)]
    Token(Connected<TokenVerb>),
    /// Copy topics from another cluster, and take them over.
    #[command(subcommand)]
    Link(Connected<LinkVerb>),
    /// Show the state of the cluster, apply a file of settings, or recover from a lost quorum.
    #[command(subcommand)]
    Cluster(Connected<ClusterVerb>),
    /// Show Raft groups, and change their replicas and leaders.
    #[command(subcommand)]
    RaftGroup(Connected<RaftGroupVerb>),
    /// Follow and finish an upgrade.
    #[command(subcommand)]
    Upgrade(Connected<UpgradeVerb>),
    /// Show and test the bucket that holds backups and tiered messages.
    #[command(subcommand)]
    Storage(Connected<StorageVerb>),
    /// Follow and finish the restore of a backup.
    #[command(subcommand)]
    Restore(Connected<RestoreVerb>),
}

impl Noun {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Topic(verb) => verb.run(),
            Self::ConsumerGroup(verb) => verb.run(),
            Self::Queue(verb) => verb.run(),
            Self::Message(verb) => verb.run(),
            Self::DeadLetter(verb) => verb.run(),
            Self::Transaction(verb) => verb.run(),
            Self::Key(verb) => verb.run(),
            Self::LightQueue(verb) => verb.run(),
            Self::User(verb) => verb.run(),
            Self::Acl(verb) => verb.run(),
            Self::Token(verb) => verb.run(),
            Self::Link(verb) => verb.run(),
            Self::Cluster(verb) => verb.run(),
            Self::RaftGroup(verb) => verb.run(),
            Self::Upgrade(verb) => verb.run(),
            Self::Storage(verb) => verb.run(),
            Self::Restore(verb) => verb.run(),
        }
    }
}
