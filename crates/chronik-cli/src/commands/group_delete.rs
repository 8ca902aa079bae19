//! `group delete`: deletes an empty group.

use chronik_admin::{Topology, delete_group, describe_group, shell_quote};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::group_describe;
use crate::completion::groups;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::note;
use crate::session::Session;

/// Delete an empty group and its offsets.
#[derive(Debug, Args)]
#[command(
    after_help = "Deleting a share group also deletes its acknowledgements. The internal topics of a streams group are \
    kept.\n\nExamples:\n  chronik group delete billing --dry-run\n  chronik group delete billing --yes"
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
    let internal = group.topology.iter().flat_map(Topology::internal_topics);
    let internal: Vec<String> = internal.map(|name| shell_quote(name)).collect();
    if !internal.is_empty() {
        note(&format!(
            "the internal topics are kept; to delete them, run: chronik topic delete {}",
            internal.join(" ")
        ));
    }
    let table = group_describe::table(&group, group.partitions.iter());
    let plan = Plan { changes: vec![group], table, deletes: vec![name.clone()] };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| delete_group(client, name, deadline))
    })
}
