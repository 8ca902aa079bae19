//! `doctor`: what is wrong, seen from here, and what helps.

use std::collections::BTreeSet;

use chronik_admin::{CHECKS, Level, doctor};
use clap::Args;
use clap::builder::PossibleValuesParser;

use crate::clock::now;
use crate::error::{CliError, Exit};
use crate::session::Session;

/// Looks for trouble, and says what helps. Run it where the trouble is: on the machine or in the container of the client. It
/// takes about 6 s, as it looks twice at what should move.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik doctor\n  chronik doctor advertised versions --format json")]
pub(crate) struct Arguments {
    /// Only these checks: reach, advertised, quorum, nodes, partitions, versions, disks, loss, retention, groups, balance, limits, clocks,
    /// data, exposed.
    #[arg(value_name = "CHECK", value_parser = PossibleValuesParser::new(CHECKS), hide_possible_values = true)]
    checks: Vec<String>,
    /// End with 10 also where something is only worth a look (!). Notes (i) never count.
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
        let checks: BTreeSet<String> =
            examination.findings.iter().map(|it| format!("#{}", it.check)).collect();
        if !checks.is_empty() {
            session
                .output
                .remark(&format!("see docs/troubleshooting.md{}", Vec::from_iter(checks).join(", ")))?;
        }
        for skipped in &examination.skipped {
            session.output.remark(&format!("not checked on every node: {skipped}"))?;
        }
    }
    let is_clean = examination.findings.iter().all(|finding| finding.level == Level::Note);
    Ok(Exit::well(if arguments.strict { is_clean } else { examination.is_well }))
}
