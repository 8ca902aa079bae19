//! The commands, one per module, and their dispatch.

pub(crate) mod acl;
mod acl_options;
pub(crate) mod apply;
pub(crate) mod bench;
pub(crate) mod clients;
pub(crate) mod completions;
pub(crate) mod config;
pub(crate) mod console;
mod console_properties;
pub(crate) mod consume;
mod consume_decode;
mod consume_group;
mod consume_outcome;
pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod group;
pub(crate) mod group_delete;
pub(crate) mod group_describe;
pub(crate) mod group_list;
mod group_members;
mod group_offsets;
pub(crate) mod group_reset;
mod immediate;
pub(crate) mod leader;
mod lines;
pub(crate) mod link;
mod link_change;
mod link_options;
mod link_progress;
mod link_status;
mod listing;
pub(crate) mod log;
pub(crate) mod moves;
mod name_patterns;
pub(crate) mod node;
pub(crate) mod node_describe;
pub(crate) mod node_list;
pub(crate) mod node_remove;
pub(crate) mod node_standing;
mod partitioning;
mod password;
mod position;
pub(crate) mod produce;
mod produce_schema;
pub(crate) mod profile;
pub(crate) mod quota;
mod quota_entity;
pub(crate) mod remote;
mod remote_bucket;
mod remote_flush;
mod remote_inspect;
mod remote_reclaim;
mod remote_request;
mod remote_verify;
pub(crate) mod replay;
pub(crate) mod schema;
pub(crate) mod set_aside;
pub(crate) mod status;
pub(crate) mod support_bundle;
pub(crate) mod table;
pub(crate) mod topic;
pub(crate) mod topic_alter;
pub(crate) mod topic_create;
pub(crate) mod topic_delete;
pub(crate) mod topic_describe;
pub(crate) mod topic_list;
pub(crate) mod topic_trim;
mod topic_undelete;
pub(crate) mod transaction;
mod transaction_producers;
pub(crate) mod upgrade;
pub(crate) mod user;
mod user_sessions;

use crate::arguments::{ClusterCommand, Command, SecurityCommand};
use crate::error::{CliError, Exit};
use crate::session::Session;

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::Status(arguments) | Command::Cluster(ClusterCommand::Status(arguments)) => {
            status::run(session, &arguments)
        }
        Command::Acl(command) | Command::Security(SecurityCommand::Acl(command)) => {
            acl::run(session, command)
        }
        Command::User(command) | Command::Security(SecurityCommand::User(command)) => {
            user::run(session, command)
        }
        Command::Quota(command) | Command::Cluster(ClusterCommand::Quotas(command)) => {
            quota::run(session, command)
        }
        Command::Transaction(command) | Command::Cluster(ClusterCommand::Txn(command)) => {
            transaction::run(session, command)
        }
        Command::Leader(leader::Command::Elect(arguments)) | Command::Elect(arguments) => {
            leader::run(session, &arguments)
        }
        Command::Apply(arguments) => apply::run(session, &arguments),
        Command::Bench(arguments) => bench::run(session, &arguments),
        Command::Clients(arguments) => clients::run(session, &arguments),
        Command::Completions(arguments) => completions::run(session, &arguments),
        Command::CommandsDocs => {
            session.output.raw(crate::docs::markdown().as_bytes())?;
            Ok(Exit::Success)
        }
        Command::Config(command) => config::run(session, command),
        Command::Console(arguments) => console::run(session, &arguments),
        Command::Consume(arguments) => consume::run(session, &arguments),
        Command::Dev(arguments) => Ok(dev::run(session, &arguments)),
        Command::Doctor(arguments) => doctor::run(session, &arguments),
        Command::Events(arguments) => events::run(session, &arguments),
        Command::Link(command) => link::run(session, command),
        Command::Log(command) => log::run(session, command),
        Command::Move(command) => moves::run(session, command),
        Command::Node(command) => node::run(session, command),
        Command::Produce(arguments) => produce::run(session, &arguments),
        Command::Profile(command) => profile::run(session, command),
        Command::Remote(command) => remote::run(session, command),
        Command::Replay(arguments) => replay::run(session, &arguments),
        Command::Schema(command) => schema::run(session, command),
        Command::SetAside(command) => set_aside::run(session, command),
        Command::SupportBundle(arguments) => support_bundle::run(session, &arguments),
        Command::Upgrade(upgrade::Command::Finalize(arguments)) => upgrade::run(session, &arguments),
        Command::Version => {
            if session.is_json() {
                let version = crate::version().trim_end_matches(crate::version::UNOPTIMIZED_SUFFIX);
                session
                    .output
                    .json(&serde_json::json!({ "version": version, "is_optimized": crate::IS_OPTIMIZED }))?;
            } else {
                session.output.line(&format!("chronik {}", crate::version()))?;
            }
            Ok(Exit::Success)
        }
        Command::Table(command) => table::run(session, command),
        Command::Topic(command) => topic::run(session, command),
        Command::Group(command) => group::run(session, command),
    }
}
