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

/// Ends a command that has printed its result. If `missing` has causes, the result is incomplete, and the command
/// fails. One that `is_watched` prints them, and continues.
pub(crate) fn finish(
    session: &mut Session,
    operation: &str,
    missing: &[String],
    is_watched: bool,
) -> Result<Exit, CliError> {
    session.output.flush()?;
    if missing.is_empty() {
        return Ok(Exit::Success);
    }
    let error = CliError::no_data(operation, missing);
    if !is_watched {
        return Err(error);
    }
    session.output.remark(&error.to_string())?;
    Ok(Exit::Success)
}
