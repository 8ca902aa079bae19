//! Changes: what will happen is shown, then somebody agrees, then it happens.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use clap::Args;
use serde::Serialize;

use crate::error::{CliError, Exit};
use crate::output::{Table, note};
use crate::session::Session;

/// How a change is agreed to.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Consent {
    /// Do it without asking.
    #[arg(short, long)]
    yes: bool,
    /// Only show what would happen.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

/// What will happen.
#[derive(Debug)]
pub(crate) struct Plan<R> {
    /// The changes, for programs.
    pub(crate) changes: Vec<R>,
    /// The same for people.
    pub(crate) table: Table,
    /// What is gone for good then, by name.
    pub(crate) deletes: Vec<String>,
}

#[derive(Serialize)]
struct Answer<'a, R> {
    changes: &'a [R],
    is_applied: bool,
}

impl Consent {
    /// Ends a command that has found nothing to change. Programs get their document all the same.
    pub(crate) fn nothing_to_do(session: &mut Session) -> Result<Exit, CliError> {
        if session.is_json() {
            session.output.json(&Answer::<()> { changes: &[], is_applied: false })?;
        }
        Ok(Exit::Done)
    }

    /// Shows a plan, asks, and does it.
    pub(crate) fn carry_out<R: Serialize>(
        self,
        session: &mut Session,
        plan: &Plan<R>,
        apply: impl FnOnce(&mut Session) -> Result<(), CliError>,
    ) -> Result<Exit, CliError> {
        let is_json = session.is_json();
        if !is_json {
            session.output.table(&plan.table)?;
            session.output.flush()?;
        }
        let is_agreed = !self.dry_run && self.ask(session, &plan.deletes)?;
        if is_agreed {
            apply(session)?;
        }
        if is_json {
            session.output.json(&Answer { changes: &plan.changes, is_applied: is_agreed })?;
        } else {
            session.output.line(if is_agreed { "Done." } else { "Nothing was changed." })?;
        }
        Ok(Exit::Done)
    }

    /// Whether somebody agrees. In a profile of a production system the name of what is deleted has to be typed.
    fn ask(self, session: &Session, deletes: &[String]) -> Result<bool, CliError> {
        if session.target.is_production && !deletes.is_empty() {
            let wanted = deletes.join(" ");
            let typed = read(&format!("This is production. Type '{wanted}' to delete it: "))?;
            return if typed == wanted {
                Ok(true)
            } else {
                Err(CliError::Usage(format!("nothing was deleted, as '{wanted}' was not typed")))
            };
        }
        if self.yes {
            return Ok(true);
        }
        if !io::stdin().is_terminal() {
            return Err(CliError::Usage(
                "nothing was changed, as there is no terminal to ask on; --yes agrees beforehand".to_owned(),
            ));
        }
        Ok(matches!(read("Apply? [y/N] ")?.to_lowercase().as_str(), "y" | "yes"))
    }
}

fn read(question: &str) -> Result<String, CliError> {
    let mut stderr = io::stderr().lock();
    write!(stderr, "{question}")?;
    stderr.flush()?;
    let mut line = String::new();
    if io::stdin().lock().read_line(&mut line)? == 0 {
        note("");
    }
    Ok(line.trim().to_owned())
}
