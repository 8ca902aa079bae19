//! `bench`: measures a cluster's throughput and latency, and verifies the records.

mod options;
mod print;

use chronik_admin::{AdminError, counted};
use chronik_bench::{Destination, Observer, Progress, Report, Topic};

pub(crate) use options::Arguments;

use super::link_progress::Reporter;
use super::produce::compression;
use crate::clock::now;
use crate::confirm::Confirmation;
use crate::error::{CliError, Exit};
use crate::interrupt::Interrupt;
use crate::output::{clean, note, warn};
use crate::session::Session;

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let (mut plan, destination) =
        arguments.plan(compression(session, arguments.compression)?, session.timeout())?;
    let cluster = session.announce_plan()?;
    if session.target.is_production && !Confirmation::new(arguments.yes).confirm(session, &cluster, &[])? {
        note("Nothing was changed.");
        return Ok(Exit::Success);
    }
    let client = session.connect()?;
    let mut topic = Topic::new(&destination, !arguments.no_commit).map_err(CliError::Rejected)?;

    // Nothing may return between here and the removal.
    let interrupt = Interrupt::install_for_cleanup()?;
    let outcome = topic.open(&client, &destination, &plan).map(|()| {
        warn(topic.warnings.iter().cloned());
        if arguments.consumers.is_some_and(|count| topic.partition_count < count) {
            warn([format!(
                "only {} can read, one for each partition",
                counted(topic.partition_count, "consumer")
            )]);
        }
        plan.consumer_count = plan.consumer_count.min(topic.partition_count);
        let is_temporary = matches!(destination, Destination::Temporary { .. });
        note(&format!(
            "writing to the {} topic {}",
            if is_temporary { "temporary" } else { "existing" },
            topic.name
        ));
        let mut terminal = Terminal {
            interrupt: &interrupt,
            is_stopping: false,
            reporter: Reporter::new(),
            record_bytes: plan.record_bytes,
        };
        chronik_bench::run(&client, &plan, &topic, now(), &mut terminal)
    });
    let leftovers = topic.remove(&client, plan.timeout);

    let (report, error): (Option<Report>, Option<AdminError>) = match outcome {
        Ok((report, error)) => (Some(report), error),
        Err(error) => (None, Some(error)),
    };
    let is_complete = error.is_none() && !interrupt.is_set();
    let mut errors: Vec<CliError> =
        error.into_iter().chain(leftovers).map(|error| session.failure(error)).collect();
    if let Some(report) = &report {
        let printed = print::report(session, &plan, &topic, report, is_complete, errors.first());
        errors.extend(printed.err().map(CliError::Output).filter(|error| error.code() != 0));
    }
    for error in &errors {
        note(&format!("chronik: {error}"));
    }
    if report.is_some_and(|report| report.verification.has_faults()) {
        return Ok(Exit::Unhealthy);
    }
    interrupt.resume()?;
    Ok(errors.first().map_or(Exit::Success, |error| Exit::Code(error.code())))
}

/// Shows the progress, and passes on an interrupt.
struct Terminal<'a> {
    interrupt: &'a Interrupt,
    is_stopping: bool,
    reporter: Reporter,
    record_bytes: usize,
}

impl Observer for Terminal<'_> {
    fn is_interrupted(&mut self) -> bool {
        if self.interrupt.is_set() && !std::mem::replace(&mut self.is_stopping, true) {
            self.reporter.clear();
            note("verifying and cleaning up; a second Ctrl-C skips both");
        }
        self.is_stopping
    }

    fn progress(&mut self, progress: &Progress) {
        self.reporter.report(progress.elapsed_ms, &clean(&print::progress(progress, self.record_bytes)));
    }

    fn warn(&mut self, warning: String) {
        self.reporter.clear();
        warn([warning]);
    }
}
