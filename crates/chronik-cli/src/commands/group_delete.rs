//! `group delete`: deletes an empty consumer group.

use chronik_admin::{delete_group, describe_group};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::group_describe;
use crate::completion::groups;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::session::Session;

/// Delete an empty consumer group and its committed offsets.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik group delete billing --dry-run\n  chronik group delete billing --yes"
)]
pub(crate) struct Arguments {
    /// Delete this group.
    #[arg(value_name = "GROUP", add = ArgValueCompleter::new(groups))]
    group: String,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let name = &arguments.group;
    let group = session.execute(|client, deadline| describe_group(client, name, deadline))?;
    let table = group_describe::table(&group, group.partitions.iter());
    let plan = Plan { changes: vec![group], table, deletes: vec![name.clone()] };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| delete_group(client, name, deadline))
    })
}
