//! Confirmation of changes: name the cluster, print the plan, prompt, then apply it.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use chronik_admin::AdminError;
use chronik_client::{Client, Deadline};
use clap::Args;
use serde::Serialize;

use crate::error::{CliError, Exit};
use crate::output::{Table, clean, note};
use crate::session::Session;

/// The options that control confirmation.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Confirmation {
    /// Apply the change without prompting.
    #[arg(short, long, alias = "execute")]
    yes: bool,
    /// Show the change without applying it.
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
}

/// The changes that a command is about to make.
#[derive(Debug)]
pub(crate) struct Plan<R> {
    /// The changes for JSON output.
    pub(crate) changes: Vec<R>,
    /// The changes for text output.
    pub(crate) table: Table,
    /// The names of the resources that are deleted permanently.
    pub(crate) deletes: Vec<String>,
}

#[derive(Serialize)]
struct PlanOutput<'a, R> {
    changes: &'a [R],
    is_applied: bool,
}

impl Confirmation {
    /// Returns the options of a command that has `--yes`, but no dry run.
    pub(crate) const fn new(yes: bool) -> Self {
        Self { yes, dry_run: false }
    }

    /// Finishes a command that has nothing to change. JSON output still gets a document.
    pub(crate) fn nothing_to_do(session: &mut Session) -> Result<Exit, CliError> {
        if session.is_json() {
            session.output.json(&PlanOutput::<()> { changes: &[], is_applied: false })?;
        }
        Ok(Exit::Success)
    }

    /// Names the cluster, prints the plan, prompts for confirmation, and calls `apply` if the user confirms.
    pub(crate) fn confirm_and_apply<R: Serialize>(
        self,
        session: &mut Session,
        plan: &Plan<R>,
        apply: impl FnOnce(&mut Session) -> Result<(), CliError>,
    ) -> Result<Exit, CliError> {
        let target = (session.cluster_name()?, session.target.selector());
        self.confirm_for(session, &target, plan, apply)
    }

    /// Like [`Self::confirm_and_apply`], given the name of what is changed, and of what has selected it.
    pub(crate) fn confirm_for<R: Serialize>(
        self,
        session: &mut Session,
        (cluster, source): &(String, String),
        plan: &Plan<R>,
        apply: impl FnOnce(&mut Session) -> Result<(), CliError>,
    ) -> Result<Exit, CliError> {
        let is_json = session.is_json();
        session.announce(cluster, source);
        if !is_json {
            session.output.table(&plan.table)?;
            session.output.flush()?;
        }
        let is_confirmed = self.confirm(session, cluster, &plan.deletes)?;
        if is_confirmed {
            apply(session)?;
        }
        if is_json {
            session.output.json(&PlanOutput { changes: &plan.changes, is_applied: is_confirmed })?;
        } else {
            session.output.line(if is_confirmed { "Done." } else { "Nothing was changed." })?;
        }
        Ok(Exit::Success)
    }

    /// Returns whether the change is applied without a prompt.
    pub(crate) const fn is_given(self, session: &Session, deletes: &[String]) -> bool {
        self.yes && (!session.target.is_production || deletes.is_empty())
    }

    /// Returns whether the user confirms. With a production profile, a deletion requires typing the names, even with
    /// `--yes`.
    pub(crate) fn confirm(
        self,
        session: &Session,
        cluster: &str,
        deletes: &[String],
    ) -> Result<bool, CliError> {
        if self.dry_run {
            return Ok(false);
        }
        if session.target.is_production && !deletes.is_empty() {
            let expected = deletes.join(" ");
            let typed =
                prompt(&format!("This is the production {cluster}. Type '{expected}' to delete it: "))?;
            return if typed == expected {
                Ok(true)
            } else {
                Err(CliError::Usage(format!(
                    "nothing was deleted: the confirmation did not match '{expected}'"
                )))
            };
        }
        if self.yes {
            return Ok(true);
        }
        if !io::stdin().is_terminal() {
            return Err(CliError::Usage(
                "nothing was changed: cannot prompt for confirmation without a terminal; use --yes"
                    .to_owned(),
            ));
        }
        Ok(matches!(prompt(&format!("Apply to {cluster}? [y/N] "))?.to_lowercase().as_str(), "y" | "yes"))
    }
}

/// Ends a command that has printed its plan. A dry run fails with the error that `validate` predicts for the change.
pub(crate) fn finish_dry_run(
    session: &mut Session,
    is_dry_run: bool,
    validate: impl FnOnce(&Client, Deadline) -> Result<(), AdminError>,
) -> Result<Exit, CliError> {
    if is_dry_run {
        session.output.flush()?;
        session.execute(validate)?;
    }
    Ok(Exit::Success)
}

fn prompt(message: &str) -> Result<String, CliError> {
    let mut stderr = io::stderr().lock();
    write!(stderr, "{}", clean(message))?;
    stderr.flush()?;
    let mut line = String::new();
    if io::stdin().lock().read_line(&mut line)? == 0 {
        note("");
    }
    Ok(line.trim().to_owned())
}
