//! `table rebuild` and `table drop`.

use chronik_admin::{TableOperation, counted, with_separators};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use crate::completion::tables;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, note};
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Select the table of this topic, or with this id.
    #[arg(value_name = "TOPIC|ID", allow_hyphen_values = true, add = ArgValueCompleter::new(tables))]
    table: String,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) fn run(
    session: &mut Session,
    operation: TableOperation,
    arguments: &Arguments,
) -> Result<Exit, CliError> {
    let (found, others) = super::find(session, &arguments.table, operation == TableOperation::Rebuild)?;
    // An incomplete list may omit another table of this name.
    if operation == TableOperation::Drop && found.id != arguments.table && !others.missing.is_empty() {
        return Err(CliError::no_data(
            &format!("cannot drop table {} by its name", found.name()),
            &others.missing,
        ));
    }
    let change = session.execute(|client, deadline| operation.run(client, &found, true, deadline))?;
    note(&match (operation, change.lost_row_count) {
        (TableOperation::Drop, _) => format!("this deletes the files at {}", change.location),
        (TableOperation::Rebuild, Some(0)) => "the topic still has the records of all rows".to_owned(),
        (TableOperation::Rebuild, Some(count)) => {
            format!("a rebuild loses up to {} that the topic no longer has", counted(count, "row"))
        }
        (TableOperation::Rebuild, None) => {
            "a rebuild deletes the files of this unreadable table at once, and loses the rows that the topic no longer \
             has; their number is unknown".to_owned()
        }
    });
    let mut table = Table::new(&["TABLE", "ID", ">ROWS", ">LOST ROWS"]);
    let [rows, lost] =
        [change.row_count, change.lost_row_count].map(|count| dash(count.map(with_separators)));
    table.row([dash(change.topic.as_ref()), change.id.clone(), rows, lost]);
    let plan = Plan { changes: vec![change], table, deletes: vec![arguments.table.clone()] };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| operation.run(client, &found, false, deadline)).map(drop)
    })
}
