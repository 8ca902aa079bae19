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
 the cluster twice to measure progress, and up to 20 s while a group is rebalancing.\n\nExamples:\n  chronik doctor\n  chronik doctor advertised versions \
 --format json"
)]
pub(crate) struct Arguments {
    /// Run only these checks: reach, advertised, quorum, nodes, partitions, versions, disks, remote, loss, retention,
    /// groups, balance, links, schemas, tables, configs, acls, identity, limits, clocks, data, exposed, build.
    #[arg(value_name = "CHECK", value_parser = PossibleValuesParser::new(CHECKS), hide_possible_values = true)]
    checks: Vec<String>,
    /// Exit with code 10 on warnings (!) and incomplete checks too; notes (i) never affect the exit code.
    #[arg(long)]
    strict: bool,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let client = session.connect()?;
    let bootstrap = session.target.bootstrap.clone();
    let report = doctor(&client, &bootstrap, &arguments.checks, now, session.timeout());
    let report = report.map_err(|error| session.failure(error))?;
    let has_result = !report.passed.is_empty() || !report.findings.is_empty();
    if session.is_json() {
        session.output.json(&report)?;
    } else {
        session.output.findings(&report.findings, true)?;
        if !report.passed.is_empty() {
            session.output.line(&format!("ok: {}", report.passed.join(", ")))?;
        }
        if let Some(versions) = &report.versions {
            session.output.line(&versions.to_string())?;
        }
        let checks: BTreeSet<String> = report.findings.iter().map(|it| format!("#{}", it.check)).collect();
        if !checks.is_empty() {
            session
                .output
                .remark(&format!("see docs/troubleshooting.md{}", Vec::from_iter(checks).join(", ")))?;
        }
        for skipped in report.skipped.iter().filter(|_| has_result) {
            session.output.remark(&format!("not checked on every node: {skipped}"))?;
        }
    }
    if !has_result && !report.skipped.is_empty() {
        return Err(CliError::no_data("no check is complete", &report.skipped));
    }
    let is_clean = report.is_complete && report.findings.iter().all(|finding| finding.level == Level::Note);
    Ok(Exit::from_health(if arguments.strict { is_clean } else { report.is_well }))
}
