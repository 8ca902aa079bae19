//! `doctor`: what is wrong, seen from here, and what helps.

use chronik_admin::{CHECKS, doctor};
use clap::Args;
use clap::builder::PossibleValuesParser;

use crate::clock::now;
use crate::error::{CliError, Exit};
use crate::output::note;
use crate::session::Session;

/// Looks for trouble, and says what helps. Run it where the trouble is: on the machine or in the container of the client. It
/// takes about 6 s, as it looks twice at what should move.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik doctor\n  chronik doctor advertised versions --format json")]
pub(crate) struct Arguments {
    /// Only these checks: reach, advertised, quorum, nodes, partitions, versions, disks, loss, retention, groups, balance, limits, clocks.
    #[arg(value_name = "CHECK", value_parser = PossibleValuesParser::new(CHECKS), hide_possible_values = true)]
    checks: Vec<String>,
    /// End with 10 also where something is only worth a look.
    #[arg(long)]
    strict: bool,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let client = session.connect()?;
    let bootstrap = session.target.bootstrap.clone();
    let examination = doctor(&client, &bootstrap, &arguments.checks, now, session.limit());
    let examination = examination.map_err(|error| session.failure(error))?;
    if session.is_json() {
        session.output.json(&examination)?;
    } else {
        session.output.findings(&examination.findings, true)?;
        if !examination.passed.is_empty() {
            session.output.line(&format!("ok: {}", examination.passed.join(", ")))?;
        }
        for skipped in &examination.skipped {
            note(&format!("not everywhere: {skipped}"));
        }
    }
    Ok(Exit::well(if arguments.strict { examination.findings.is_empty() } else { examination.is_well }))
}
