//! Prints the result of a list command.

use serde::Serialize;

use crate::error::{CliError, Exit};
use crate::output::Table;
use crate::session::Session;

/// Prints `{"NAME": rows}` as JSON, or the table, or `if_empty` on standard error.
pub(crate) fn print<R: Serialize>(
    session: &mut Session,
    name: &str,
    rows: &[R],
    table: &Table,
    if_empty: &str,
) -> Result<Exit, CliError> {
    if session.is_json() {
        session.output.json(&std::collections::BTreeMap::from([(name, rows)]))?;
    } else if rows.is_empty() {
        session.output.remark(if_empty)?;
    } else {
        session.output.table(table)?;
    }
    Ok(Exit::Success)
}
