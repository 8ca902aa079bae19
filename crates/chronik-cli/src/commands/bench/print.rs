//! The progress line and the report of `bench`.

use std::io;
use std::time::Duration;

use chronik_admin::{counted, format_span, with_separators};
use chronik_bench::{Interval, Measurement, Percentiles, Phase, Plan, Progress, Report, Topic, Verification};
use serde::Serialize;

use crate::error::CliError;
use crate::output::{Output, Table, bytes, dash, warn};
use crate::session::Session;

/// A producer or consumer that is busy for this much of the time may be what limits the rate.
const BUSY_PERCENT: u64 = 90;

#[derive(Serialize)]
struct BenchOutput<'a> {
    topic: &'a str,
    group: Option<&'a str>,
    partition_count: usize,
    replica_count: usize,
    producer_count: usize,
    consumer_count: usize,
    record_bytes: usize,
    batch_bytes: usize,
    linger_ms: u64,
    compression: &'static str,
    #[serde(flatten)]
    report: &'a Report,
    is_complete: bool,
    error: Option<String>,
}

pub(super) fn progress(progress: &Progress, record_bytes: usize) -> String {
    let phase = match progress.phase {
        Phase::Preparing => "preparing".to_owned(),
        Phase::Searching(rate) => format!("trying {} records/s", with_separators(rate)),
        Phase::WarmingUp(rate) => format!("warming up at {} records/s", with_separators(rate)),
        Phase::BuildingBacklog(count) => {
            format!("building the backlog, {} left", bytes(count.saturating_mul(record_bytes as u64)))
        }
        Phase::Measuring(left) => format!("measuring, {} left", format_span(millis(left))),
        Phase::Verifying => "verifying".to_owned(),
    };
    format!(
        "{phase}: produced {}/s, consumed {}/s{}{}",
        with_separators(progress.produced_records_per_second),
        with_separators(progress.consumed_records_per_second),
        if progress.has_faults { "; VERIFICATION HAS FAILED" } else { "" },
        progress.problem.as_ref().map_or_default(|problem| format!("; retrying: {problem}")),
    )
}

pub(super) fn report(
    session: &mut Session,
    plan: &Plan,
    topic: &Topic,
    report: &Report,
    is_complete: bool,
    error: Option<&CliError>,
) -> io::Result<()> {
    if session.is_json() {
        session.output.json(&BenchOutput {
            topic: &topic.name,
            group: topic.group.as_deref(),
            partition_count: topic.partition_count,
            replica_count: topic.replica_count,
            producer_count: plan.producer_count,
            consumer_count: plan.consumer_count,
            record_bytes: plan.record_bytes,
            batch_bytes: plan.batch_bytes,
            linger_ms: millis(plan.linger),
            compression: plan.compression.name(),
            report,
            is_complete,
            error: error.map(ToString::to_string),
        })?;
    } else {
        let sustained = report.search.iter().filter(|it| it.is_sustained);
        if let Some(measured) = &report.measurement {
            measurement(&mut session.output, plan, topic, measured)?;
        } else if let Some(rate) = sustained.map(|it| it.offered_records_per_second).max() {
            let rate = with_separators(rate);
            session
                .output
                .line(&format!("Stopped early, after a short trial had sustained {rate} records/s."))?;
        }
        if report.verification.acknowledged_count > 0 || report.verification.has_faults() {
            verification(&mut session.output, &report.verification, report.retry_count)?;
        }
    }
    session.output.flush()?;
    warn(warnings(plan, report));
    Ok(())
}

fn measurement(output: &mut Output, plan: &Plan, topic: &Topic, measured: &Measurement) -> io::Result<()> {
    let (total, offered) = (&measured.total, measured.offered_records_per_second);
    let rate = format!("{} records/s", with_separators(offered));
    let span = format!("{} s", with_separators((total.duration_ms + 500) / 1_000));
    output.line(&match measured.is_sustained {
        Some(true) if plan.rate.is_none() => {
            format!("The highest sustained rate is {rate}, measured for {span}.")
        }
        Some(true) => format!("Sustained {rate} for {span}."),
        Some(false) => format!(
            "Did not sustain {rate}: the backlog grew to {} in {span}.",
            counted(total.backlog_count, "record")
        ),
        None => format!("Stopped early, after {span} at {rate}."),
    })?;
    output.line(&format!(
        "{}, {}, {}, {}, values of {} bytes, compression {}, acks=all.",
        counted(topic.partition_count, "partition"),
        counted(topic.replica_count, "replica"),
        counted(plan.producer_count, "producer"),
        counted(plan.consumer_count, "consumer"),
        with_separators(plan.record_bytes as u64),
        plan.compression.name(),
    ))?;
    if plan.backlog_bytes > 0 {
        let outcome = measured.catch_up_ms.map(|ms| format!("caught up in {}", format_span(ms)));
        let outcome = outcome.unwrap_or_else(|| "did not catch up".to_owned());
        output.line(&format!("The consumers began {} behind, and {outcome}.", bytes(plan.backlog_bytes)))?;
    }

    let mut throughput = Table::new(&["THROUGHPUT", ">RECORDS/S", ">BYTES/S"]);
    for (name, records, size) in [
        ("offered", offered, offered.saturating_mul(plan.record_bytes as u64)),
        ("produced", total.produced_records_per_second, total.produced_bytes_per_second),
        ("consumed", total.consumed_records_per_second, total.consumed_bytes_per_second),
    ] {
        throughput.row([name.to_owned(), with_separators(records), bytes(size)]);
    }
    let mut latency = Table::new(&["LATENCY (MS)", ">P50", ">P99", ">P99.9", ">MAX"]);
    for (name, percentiles) in [
        ("publish", total.latency.publish),
        ("end to end", total.latency.end_to_end),
        ("publish, from the actual send", total.latency.publish_from_send),
        ("end to end, from the actual send", total.latency.end_to_end_from_send),
    ] {
        latency.row([name.to_owned()].into_iter().chain(cells(percentiles)));
    }
    let intervals = (measured.intervals.len() > 1).then(|| intervals(&measured.intervals));
    for table in [throughput, latency].iter().chain(&intervals) {
        output.line("")?;
        output.table(table)?;
    }
    output.line("")
}

fn intervals(intervals: &[Interval]) -> Table {
    let mut table = Table::new(&[
        ">FROM",
        ">PRODUCED/S",
        ">CONSUMED/S",
        ">BACKLOG",
        ">PUBLISH P50",
        ">P99",
        ">P99.9",
        ">MAX",
        ">END TO END P50",
        ">P99",
        ">P99.9",
        ">MAX",
    ]);
    for interval in intervals {
        let start = format!("{} s", with_separators(interval.start_ms.saturating_add(500) / 1_000));
        let counts = [
            interval.produced_records_per_second,
            interval.consumed_records_per_second,
            interval.backlog_count,
        ];
        let latencies = [interval.latency.publish, interval.latency.end_to_end].into_iter().flat_map(cells);
        table.row([start].into_iter().chain(counts.map(with_separators)).chain(latencies));
    }
    table
}

fn cells(percentiles: Option<Percentiles>) -> [String; 4] {
    let values = percentiles.map_or([None; 4], |it| [it.p50_ms, it.p99_ms, it.p999_ms, it.max_ms].map(Some));
    values.map(|ms| dash(ms.map(|ms| if ms < 100.0 { format!("{ms:.1}") } else { format!("{ms:.0}") })))
}

fn verification(output: &mut Output, verified: &Verification, retry_count: u64) -> io::Result<()> {
    let acknowledged =
        counted(verified.acknowledged_count - verified.unverified_count, "acknowledged record");
    if verified.has_faults() {
        let counts = [
            verified.lost_count,
            verified.duplicated_count,
            verified.reordered_count,
            verified.corrupt_count,
        ];
        let [lost, duplicated, reordered, corrupt] = counts.map(with_separators);
        output.line(&format!(
            "Verification of {acknowledged} FAILED: {lost} lost, {duplicated} duplicated, {reordered} reordered, {corrupt} corrupt."
        ))?;
        for example in &verified.examples {
            output.line(&format!("  {example}"))?;
        }
    } else if verified.has_checked_ends {
        output.line(&format!("Verified {acknowledged}: none is lost, duplicated or reordered."))?;
    } else {
        output.line(&format!("Read {acknowledged}, but could not check that the logs still have them."))?;
    }
    if verified.unverified_count > 0 {
        output.line(&format!(
            "The run ended before it had read another {}.",
            counted(verified.unverified_count, "record")
        ))?;
    }
    if retry_count > 0 {
        output.line(&format!("The producers retried a batch {}.", counted(retry_count, "time")))?;
    }
    Ok(())
}

fn warnings(plan: &Plan, report: &Report) -> Vec<String> {
    let mut warnings = Vec::new();
    let Some(measured) = &report.measurement else { return warnings };
    if measured.unsent_count > 0 && measured.is_sustained.is_some() {
        warnings.push(format!(
            "the latencies are too low, because they omit {} that could not be sent in time; lower --rate",
            counted(measured.unsent_count, "record")
        ));
    } else if measured.omits_delayed_records() {
        warnings.push(format!(
            "the latencies are too low, because they omit {} still delayed when the run ended",
            counted(measured.untimed_count, "record")
        ));
    }
    let lowest_failed =
        report.search.iter().filter(|it| !it.is_sustained).min_by_key(|it| it.offered_records_per_second);
    let is_limited = plan.rate.is_none() || measured.is_sustained == Some(false);
    if is_limited
        && BUSY_PERCENT <= measured.tool_busy_percent.max(lowest_failed.map_or(0, |it| it.tool_busy_percent))
    {
        warnings.push(
            "the tool's own threads may have limited the rate; raise --producers and --consumers, or give it more cores".to_owned(),
        );
    }
    warnings
}

fn millis(span: Duration) -> u64 {
    span.as_millis().try_into().unwrap_or(u64::MAX)
}
