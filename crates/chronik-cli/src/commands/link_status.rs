//! `link list` and `link status`: show links, and wait until one has caught up.

use std::time::Duration;

use chronik_admin::{
    CatchUp, Link, Mirror, counted, describe_link, list_links, shell_quote, with_separators,
};
use chronik_client::Deadline;
use clap::Args;

use super::link_progress::{Reporter, Sample};
use crate::arguments::span;
use crate::clock::now;
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, note};
use crate::session::Session;

/// How long the broker may wait for an unreachable source, in addition to `--timeout`.
const SOURCE_ALLOWANCE: Duration = Duration::from_secs(10);
/// How long a refresh may take, in addition to `--timeout`.
const REFRESH_ALLOWANCE: Duration = Duration::from_secs(30);
/// The time between the two samples of an estimate.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between polls doubles from the first value to the second.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

/// Show the state and the lag of a link's topics, and estimate the remaining time.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik link status old\n  chronik link status old --wait 2h")]
pub(crate) struct Arguments {
    /// Show this link.
    #[arg(value_name = "NAME")]
    name: String,
    /// Wait until the topics, configs, records and group offsets that the source has now are copied. Exit with code 10
    /// after this time, or if a topic is stopped.
    #[arg(long, value_parser = span, value_name = "TIME")]
    wait: Option<Duration>,
}

pub(super) fn list(session: &mut Session) -> Result<Exit, CliError> {
    let client = session.connect()?;
    let deadline = Deadline::after(session.timeout().saturating_add(SOURCE_ALLOWANCE));
    let links = list_links(&client, deadline).map_err(|error| session.failure(error))?;
    if session.is_json() {
        session.output.json(&links)?;
    } else if links.is_empty() {
        note("there are no links; create one with 'chronik link create'");
    } else {
        let mut table =
            Table::new(&["LINK", "SOURCE", ">MIRRORING", ">PROMOTED", ">STOPPED", ">LAG", ">WARNINGS"]);
        for link in &links {
            let count =
                |is_counted: fn(&Mirror) -> bool| link.topics.iter().filter(|it| is_counted(it)).count();
            table.row([
                link.name.clone(),
                link.source.clone(),
                count(|topic| !topic.is_promoted() && !topic.is_stopped()).to_string(),
                count(Mirror::is_promoted).to_string(),
                count(Mirror::is_stopped).to_string(),
                with_separators(link.lag_records()),
                (link.warnings.len() + count(|topic| topic.reason.is_some())).to_string(),
            ]);
        }
        session.output.table(&table)?;
    }
    Ok(Exit::Success)
}

pub(super) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let name = &arguments.name;
    if let Some(limit) = arguments.wait {
        let (link, failure) = wait(session, name, limit)?;
        show(session, &link)?;
        if let Some(failure) = &failure {
            session.output.remark(failure)?;
        }
        return Ok(Exit::from_health(failure.is_none()));
    }
    let link = describe(session, name, false)?;
    show(session, &link)?;
    let is_copying = link.topics.iter().any(|topic| topic.lag_records > 0 && !topic.is_stopped());
    if is_copying && link.is_current && !session.is_json() {
        session.output.flush()?;
        if let Some(text) = estimate(session, &link) {
            session.output.line("")?;
            session.output.line(&text)?;
        }
    }
    Ok(Exit::Success)
}

fn describe(session: &mut Session, name: &str, refreshes: bool) -> Result<Link, CliError> {
    let client = session.connect()?;
    let allowance = if refreshes { REFRESH_ALLOWANCE } else { SOURCE_ALLOWANCE };
    let deadline = Deadline::after(session.timeout().saturating_add(allowance));
    describe_link(&client, name, refreshes, deadline).map_err(|error| session.failure(error))
}

/// Takes a second sample, and describes the progress since `first`.
fn estimate(session: &mut Session, first: &Link) -> Option<String> {
    let lag = |link: &Link| {
        link.topics.iter().filter(|it| !it.is_stopped()).fold(0, |sum, it| it.lag_records.saturating_add(sum))
    };
    let (began, mut catch_up) = (now(), CatchUp::new(first));
    Deadline::after(Duration::MAX).pause(SAMPLE_INTERVAL);
    let second = describe(session, &first.name, false).ok()?;
    catch_up.update(&second);
    let sample = Sample {
        elapsed_ms: now().0.abs_diff(began.0),
        copied_records: catch_up.copied_records(),
        gained_records: lag(first).saturating_sub(lag(&second)),
        remaining_records: lag(&second),
    };
    Some(if catch_up.is_done() {
        "These records have been copied meanwhile.".to_owned()
    } else {
        sample.describe()
    })
}

/// Polls until the link has caught up. Returns its last description, and the reason if it has not.
///
/// A refresh gives the goal. Once the records are copied, a second refresh copies the group offsets again, because those
/// of the first were capped at the high watermarks.
fn wait(session: &mut Session, name: &str, limit: Duration) -> Result<(Link, Option<String>), CliError> {
    let (deadline, began, mut reporter) = (Deadline::after(limit), now(), Reporter::new());
    let (mut last, mut last_error, mut interval) = (None, String::new(), POLL_INTERVALS.0);
    let mut goal: Option<(CatchUp, u64)> = None;
    loop {
        let was_copied = goal.as_ref().is_some_and(|(catch_up, _)| catch_up.is_done());
        let link = match describe(session, name, goal.is_none() || was_copied) {
            Ok(link) => link,
            Err(error @ CliError::Unreachable { .. }) => {
                if !deadline.pause(POLL_INTERVALS.1) {
                    let failure = format!("cannot tell whether link {name} has caught up: {error}");
                    return last.map(|link| (link, Some(failure))).ok_or(error);
                }
                if last_error != error.to_string() {
                    last_error = error.to_string();
                    reporter.clear();
                    note(&last_error);
                }
                continue;
            }
            Err(error) => return Err(error),
        };
        let stopped = link.topics.iter().filter(|topic| topic.is_stopped()).count();
        if stopped > 0 {
            let failure = format!(
                "link {name} has {}; see 'chronik link resume {}'",
                counted(stopped, "stopped topic"),
                shell_quote(name)
            );
            return Ok((link, Some(failure)));
        }
        if was_copied && link.is_current {
            return Ok((link, None));
        }
        let elapsed_ms = now().0.abs_diff(began.0);
        match &mut goal {
            Some((catch_up, _)) => catch_up.update(&link),
            None if link.is_current => goal = Some((CatchUp::new(&link), elapsed_ms)),
            None => {}
        }
        if !was_copied && goal.as_ref().is_some_and(|(catch_up, _)| catch_up.is_done()) {
            last = Some(link);
            continue;
        }
        let progress = progress(goal.as_ref(), elapsed_ms);
        let Some(left) = deadline.remaining() else {
            return Ok((link, Some(format!("link {name} has not caught up in time: {progress}"))));
        };
        reporter.report(elapsed_ms, &progress);
        Deadline::after(Duration::MAX).pause(interval.min(left));
        (last, interval) = (Some(link), (interval * 2).min(POLL_INTERVALS.1));
    }
}

/// Describes what the wait is for. `goal` includes the elapsed time at which it was taken.
fn progress(goal: Option<&(CatchUp, u64)>, elapsed_ms: u64) -> String {
    match goal {
        None => "waiting for the source's topics, end offsets and group offsets".to_owned(),
        Some((catch_up, _)) if catch_up.is_done() => "waiting for the source's group offsets".to_owned(),
        Some((catch_up, _)) if catch_up.remaining_records() == 0 => {
            "waiting for the partition leaders to reach the source".to_owned()
        }
        Some((catch_up, taken_ms)) => Sample {
            elapsed_ms: elapsed_ms.saturating_sub(*taken_ms),
            copied_records: catch_up.copied_records(),
            gained_records: catch_up.copied_records(),
            remaining_records: catch_up.remaining_records(),
        }
        .describe(),
    }
}

fn show(session: &mut Session, link: &Link) -> Result<(), CliError> {
    if session.is_json() {
        return Ok(session.output.json(link)?);
    }
    let topics = counted(link.topics.len(), "topic");
    session.output.line(&format!("Link {} from {}: {topics}", link.name, link.source))?;
    let mut table = Table::new(&["TOPIC", "STATE", ">LAG", "REASON"]);
    for topic in &link.topics {
        let lag = with_separators(topic.lag_records);
        table.row([topic.name.clone(), topic.state.clone(), lag, dash(topic.reason.as_ref())]);
    }
    if !table.is_empty() {
        session.output.line("")?;
        // A reason ends with the remedy, so the lines are not truncated.
        session.output.raw(table.render(None).as_bytes())?;
    }
    if !link.warnings.is_empty() {
        session.output.line("")?;
    }
    for warning in &link.warnings {
        session.output.line(&format!("warning: {warning}"))?;
    }
    Ok(())
}
