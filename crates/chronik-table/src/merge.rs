//! Merges small files, and rewrites those with deleted rows.
#![allow(warnings, clippy::all, clippy::pedantic, reason = "skeleton")]
use crate::*;

/// Writes the files of one `replace` snapshot, as a bounded amount of work. `live` has all data and delete files. With
/// `purges`, a single deleted row is enough to rewrite a file. Returns `None` if nothing is due; without delete files,
/// it then makes no request.
pub async fn merge(context: &Context, attempt: &mut Attempt, live: &[TableFile], purges: bool) -> Result<Option<Change>, TableError> { todo!() }
