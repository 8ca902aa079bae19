//! `doctor`: runs the diagnostic checks from this machine and prints findings with remedies.

use std::collections::BTreeSet;

use chronik_admin::{CHECKS, Level, doctor};
use clap::Args;
use clap::builder::PossibleValuesParser;

use crate::clock::now;
use crate::error::{CliError, Exit};
use crate::session::Session;

/// Diagnose cluster and connectivity problems and suggest fixes.
#[derive(Debug, Args)]
#[command(
    after_help = "Run it on the machine or in the container of the affected client. It takes about 6 s, because it samples \
 the cluster twice to measure progress.\n\nExamples:\n  chronik doctor\n  chronik doctor advertised versions \
 --format json"
)]
pub(crate) struct Arguments {
    /// Run only these checks: reach, advertised, quorum, nodes, partitions, versions, disks, loss, retention, groups,
    /// balance, limits, clocks, data, exposed.
    #[arg(value_name = "CHECK", value_parser = PossibleValuesParser::new(CHECKS), hide_possible_values = true)]
    checks: Vec<String>,
    /// Exit with code 10 on warnings (!) too; notes (i) never affect the exit code.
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
