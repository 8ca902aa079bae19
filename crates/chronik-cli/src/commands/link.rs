//! `link`: the subcommands that manage links to other clusters.

use std::time::Duration;

use chronik_admin::{LinkChange, Promotion};
use clap::{Args, Subcommand};
use clap_complete::engine::ArgValueCompleter;

use super::link_options::Options;
use super::{link_change, link_status};
use crate::arguments::span;
use crate::completion::topics;
use crate::confirm::Confirmation;
use crate::error::{CliError, Exit};
use crate::session::Session;

/// Copy topics from another cluster with identical offsets, and switch to the copies.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start copying topics, configs and group offsets from a source cluster.
    #[command(
        mut_arg("source", |source| source.required(true)),
        after_help = "-b and --command-config address Chronik. The copies are read-only mirrors until they are \
         promoted. The source is only read. A dry run exits with code 1 if something cannot be \
         copied.\n\nExamples:\n  chronik link create old --source kafka-1:9092 --dry-run\n  \
         chronik link create old --source kafka-1:9093 --source-config source.properties --with acls,quotas --yes"
    )]
    Create(Definition),
    /// Change a link's addresses, credentials, filters, topic configs or rate.
    #[command(
        after_help = "Options that are not given stay as they are.\n\nExamples:\n  chronik link alter old \
         --source-config rotated.properties --yes\n  chronik link alter old --rate 0 --yes"
    )]
    Alter(Definition),
    /// List the links with their lag.
    #[command(visible_alias = "ls", after_help = "Examples:\n  chronik link list")]
    List,
    Status(link_status::Arguments),
    Promote(Promote),
    Resume(Resume),
    Delete(Delete),
}

/// The arguments of `create` and `alter`.
#[derive(Debug, Args)]
pub(crate) struct Definition {
    /// Use this link name.
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Make mirrors writable, once they hold all of the source's records.
#[derive(Debug, Args)]
#[command(
    after_help = "Stop the topics' producers first, or use --deny-writes. Either all named topics are promoted, \
     or none is: then the command names the cause and exits with code 1, and mirroring continues.\n\nExamples:\n  \
     chronik link promote old orders --yes\n  chronik link promote old --failover --yes"
)]
pub(crate) struct Promote {
    /// Promote topics of this link.
    #[arg(value_name = "NAME")]
    name: String,
    /// Promote these topics. [default: all]
    #[arg(value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topics: Vec<String>,
    /// Wait at most this long for the source to be quiet and the mirrors to catch up.
    #[arg(long, value_parser = span, default_value = "30s", value_name = "TIME")]
    wait: Duration,
    /// Stop the producers with a DENY ACL at the source.
    #[arg(long, conflicts_with = "failover")]
    deny_writes: bool,
    /// Promote without the source. Records that were not copied are missing, and open transactions are aborted.
    #[arg(long)]
    failover: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Restart the copying of stopped topics.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik link resume old --yes\n  chronik link resume old orders --truncate --yes"
)]
pub(crate) struct Resume {
    /// Resume topics of this link.
    #[arg(value_name = "NAME")]
    name: String,
    /// Resume these topics. [default: all stopped topics]
    #[arg(value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topics: Vec<String>,
    /// Delete the records that differ from the source's. The mirror may hold their only copy.
    #[arg(long)]
    truncate: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Delete a link and its credentials, and keep its topics.
#[derive(Debug, Args)]
#[command(
    after_help = "Promote or delete the link's topics first.\n\nExamples:\n  chronik link delete old --yes"
)]
pub(crate) struct Delete {
    /// Delete this link.
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    let (name, change, confirmation) = match command {
        Command::List => return link_status::list(session),
        Command::Status(arguments) => return link_status::run(session, &arguments),
        Command::Create(it) => {
            (it.name, LinkChange::Create(it.options.load(it.confirmation)?), it.confirmation)
        }
        Command::Alter(it) if it.options.is_empty() => {
            return Err(CliError::Usage(
                "nothing to change; use --source, --source-config, --topics, --exclude-topics, --topic-config, \
                 --groups, --with or --rate"
                    .to_owned(),
            ));
        }
        Command::Alter(it) => {
            (it.name, LinkChange::Alter(it.options.load(it.confirmation)?), it.confirmation)
        }
        Command::Promote(it) => {
            let promotion = match (it.failover, it.deny_writes) {
                (true, _) => Promotion::Failover,
                (false, true) => Promotion::DenyingWrites,
                (false, false) => Promotion::Lossless,
            };
            (it.name, LinkChange::Promote { topics: it.topics, promotion, wait: it.wait }, it.confirmation)
        }
        Command::Resume(it) => {
            (it.name, LinkChange::Resume { topics: it.topics, truncates: it.truncate }, it.confirmation)
        }
        Command::Delete(it) => (it.name, LinkChange::Delete, it.confirmation),
    };
    link_change::run(session, &name, &change, confirmation)
}
