//! Changes that destroy nothing, and are therefore applied without a prompt.

use clap::Args;
use serde::Serialize;

use crate::error::{CliError, Exit};
use crate::output::Table;
use crate::session::Session;

/// The last line after a change that has its effect.
const DONE: &str = "Done.";

/// Returns the last line after a change that may create ACLs.
pub(crate) const fn acl_outcome(has_doubtful_deny: bool) -> &'static str {
    if has_doubtful_deny { "Stored, but a DENY may have no effect; see the warning." } else { DONE }
}

/// The options of a change that needs no confirmation.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Immediate {
    /// Show the change without applying it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Accept this flag for symmetry with commands that prompt.
    #[arg(short, long, aliases = ["force", "no-confirm", "execute"], hide = true, conflicts_with = "dry_run")]
    yes: bool,
}

#[derive(Serialize)]
struct ChangeOutput<'a, R> {
    changes: &'a [R],
    is_applied: bool,
}

impl Immediate {
    /// Calls `apply` unless this is a dry run, then prints the changes in the format of a confirmed change.
    pub(crate) fn apply<R: Serialize>(
        self,
        session: &mut Session,
        changes: &[R],
        table: &Table,
        apply: impl FnOnce(&mut Session) -> Result<(), CliError>,
    ) -> Result<Exit, CliError> {
        self.apply_with_outcome(session, changes, table, DONE, apply)
    }

    /// Like [`Self::apply`], given the last line after the change.
    pub(crate) fn apply_with_outcome<R: Serialize>(
        self,
        session: &mut Session,
        changes: &[R],
        table: &Table,
        outcome: &str,
        apply: impl FnOnce(&mut Session) -> Result<(), CliError>,
    ) -> Result<Exit, CliError> {
        session.announce_change()?;
        if !self.dry_run {
            apply(session)?;
        }
        if session.is_json() {
            session.output.json(&ChangeOutput { changes, is_applied: !self.dry_run })?;
        } else {
            session.output.table(table)?;
            session.output.line(if self.dry_run { "Nothing was changed." } else { outcome })?;
        }
        Ok(Exit::Success)
    }
}
