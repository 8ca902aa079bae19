//! The `limits` and `clocks` checks: file descriptor, memory and thread usage, and clock skew. Both read `/metrics` on
//! the HTTP ports of Chronik nodes.

use std::collections::BTreeMap;

use chronik_client::HttpAnswer;
use chronik_types::TimestampMs;
use jiff::fmt::rfc2822::DateTimeParser;

use super::scrape::metric;
use super::{Finding, Subject};

pub(super) const LIMITS: &str = "limits";
const CLOCKS: &str = "clocks";
/// Usage above this percentage of a limit gets a warning.
pub(super) const USED_PERCENT_MAX: f64 = 80.0;
/// Smaller skew cannot be distinguished from latency, because the `Date` header has a resolution of one second.
const SKEW_MS_MIN: i64 = 3_000;

/// Checks the `/metrics` responses. `sent_at` is the time of the first request, `received_at` that of the last
/// response.
pub(super) fn check(
    responses: &BTreeMap<i32, Result<HttpAnswer, String>>,
    sent_at: TimestampMs,
    received_at: TimestampMs,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (node, response) in responses {
        let Ok(response) = response else { continue };
        findings.extend(limits(*node, &response.body));
        if let Some(skew) =
            response.date.as_deref().and_then(date).map(|date| skew_ms(date, sent_at, received_at))
            && skew.abs() >= SKEW_MS_MIN
        {
            let direction = if skew > 0 { "ahead of" } else { "behind" };
            let seconds = skew.abs() / 1_000;
            let sentence = format!(
                "the clock of node {node} is {seconds} s {direction} this machine's clock, which affects retention \
                 and timestamps"
            );
            findings.push(Finding::warning(CLOCKS, sentence).about(Subject::Node(*node)));
        }
    }
    findings
}

/// Returns how far `date` lies outside the request's time window, in milliseconds.
fn skew_ms(date: TimestampMs, sent_at: TimestampMs, received_at: TimestampMs) -> i64 {
    // `Date` is rounded down: 12:00:05 covers times up to 12:00:05.999.
    let (first, last) = (sent_at.0 - 999, received_at.0);
    if date.0 < first { date.0 - first } else { (date.0 - last).max(0) }
}

fn limits(node: i32, text: &str) -> impl Iterator<Item = Finding> {
    let near = |used, max| {
        metric::<f64>(text, used)
            .zip(metric::<f64>(text, max))
            .filter(|(used, max)| used * 100.0 > max * USED_PERCENT_MAX)
    };
    let files = near("process_open_fds", "process_max_fds").map(|(open, max)| {
        (
            format!("node {node} uses {open} of its {max} file descriptors"),
            "run ulimit -n 65536 before starting the node",
        )
    });
    let memory = near("process_resident_memory_bytes", "chronik_memory_limit_bytes").map(|(used, max)| {
        let sentence =
            format!("node {node} uses {:.0} MB of its {:.0} MB memory limit", used / 1e6, max / 1e6);
        (sentence, "raise --memory in Docker, or MemoryMax in systemd")
    });
    let threads = near("process_threads", "chronik_threads_limit").map(|(used, max)| {
        (
            format!("node {node} uses {used} of its {max} threads"),
            "raise --pids-limit in Docker, or TasksMax in systemd",
        )
    });
    let found = [files, memory, threads].into_iter().flatten();
    found.map(move |(sentence, advice)| {
        Finding::warning(LIMITS, sentence).advise(advice).about(Subject::Node(node))
    })
}

/// Parses an HTTP date such as `Tue, 22 Dec 2026 11:59:38 GMT`.
fn date(text: &str) -> Option<TimestampMs> {
    let time = DateTimeParser::new().relaxed_weekday(true).parse_timestamp(text).ok()?;
    Some(TimestampMs(time.as_millisecond()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_near_cgroup_limits_is_reported() {
        let used = "process_resident_memory_bytes 90000000\nprocess_threads 30\n";
        assert_eq!(limits(1, used).count(), 0);
        let text = format!("{used}chronik_memory_limit_bytes 100000000\nchronik_threads_limit 32\n");
        let found: Vec<String> = limits(1, &text).map(|finding| finding.sentence).collect();
        assert_eq!(
            found,
            ["node 1 uses 90 MB of its 100 MB memory limit", "node 1 uses 30 of its 32 threads"]
        );
    }

    #[test]
    fn clock_skew_and_file_descriptor_usage_are_reported() {
        let now = date("Tue, 22 Dec 2026 11:59:38 GMT").unwrap();
        assert_eq!(crate::time::iso_time(now).as_deref(), Some("2026-12-22T11:59:38.000Z"));
        let assert_findings = |open: u32, date: &str, wanted: &[&str]| {
            let body =
                format!("# TYPE process_open_fds gauge\nprocess_open_fds {open}\nprocess_max_fds 1000\n");
            let response =
                HttpAnswer { status: 200, date: Some(format!("Tue, 22 Dec 2026 {date} GMT")), body };
            let responses = BTreeMap::from([(1, Ok(response)), (2, Err("closed".to_owned()))]);
            let found = check(&responses, TimestampMs(now.0 + 900), TimestampMs(now.0 + 1_200));
            let found: Vec<String> = found.into_iter().map(|finding| finding.sentence).collect();
            assert_eq!(found.len(), wanted.len(), "{found:?}");
            assert!(found.iter().zip(wanted).all(|(found, wanted)| found.starts_with(wanted)), "{found:?}");
        };
        assert_findings(10, "11:59:38", &[]);
        assert_findings(10, "11:59:41", &[]);
        assert_findings(10, "11:59:43", &["the clock of node 1 is 3 s ahead of"]);
        assert_findings(10, "11:59:30", &["the clock of node 1 is 7 s behind"]);
        assert_findings(801, "11:59:38", &["node 1 uses 801 of its 1000 file descriptors"]);
    }
}
