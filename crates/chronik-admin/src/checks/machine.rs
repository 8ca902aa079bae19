//! `limits` and `clocks`: has each node files to spare, and the right time? Asked of the HTTP ports of Chronik's nodes.

use std::collections::BTreeMap;

use chronik_client::HttpAnswer;
use chronik_types::TimestampMs;

use super::{Finding, Subject};
use crate::time::parse_moment;

const LIMITS: &str = "limits";
const CLOCKS: &str = "clocks";
/// From this share of the files that may be open on, in percent, a node is told.
const FILES_PERCENT_MAX: f64 = 80.0;
/// A clock that is off by less cannot be told from an answer that took a moment: `Date` has whole seconds.
const OFF_MS_MIN: i64 = 3_000;

/// `asked_at` and `answered_at` are when the question was sent and when the last answer had come.
pub(super) fn check(
    answers: &BTreeMap<i32, Result<HttpAnswer, String>>,
    asked_at: TimestampMs,
    answered_at: TimestampMs,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (node, answer) in answers {
        let Ok(answer) = answer else { continue };
        let (open, max) = (metric(&answer.body, "process_open_fds"), metric(&answer.body, "process_max_fds"));
        if let (Some(open), Some(max)) = (open, max)
            && open * 100.0 > max * FILES_PERCENT_MAX
        {
            let sentence = format!("{open} of the {max} files are open that node {node} may open");
            let finding = Finding::warning(LIMITS, sentence).advise("ulimit -n 65536, before it starts");
            findings.push(finding.about(Subject::Node(*node)));
        }
        if let Some(off_ms) =
            answer.date.as_deref().and_then(date).map(|date| off(date, asked_at, answered_at))
            && off_ms.abs() >= OFF_MS_MIN
        {
            let way = if off_ms > 0 { "ahead of" } else { "behind" };
            let seconds = off_ms.abs() / 1_000;
            let sentence = format!(
                "the clock of node {node} is {seconds} s {way} the one here: retention and timestamps follow it"
            );
            findings.push(Finding::warning(CLOCKS, sentence).about(Subject::Node(*node)));
        }
    }
    findings
}

/// How far a time is from all that it could be, in milliseconds.
fn off(date: TimestampMs, asked_at: TimestampMs, answered_at: TimestampMs) -> i64 {
    // 12:00:05 stands for anything up to 12:00:05.999.
    let (first, last) = (asked_at.0 - 999, answered_at.0);
    if date.0 < first { date.0 - first } else { (date.0 - last).max(0) }
}

/// The value of a metric without labels.
fn metric(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

/// `Tue, 22 Dec 2026 11:59:38 GMT`.
fn date(text: &str) -> Option<TimestampMs> {
    const MONTHS: [&str; 12] =
        ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let mut words = text.split_whitespace().skip(1);
    let (day, month, year, clock) = (words.next()?, words.next()?, words.next()?, words.next()?);
    let month = MONTHS.iter().position(|known| *known == month)? + 1;
    parse_moment(&format!("{year}-{month}-{day}T{clock}Z"), TimestampMs::NONE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_nodes_and_wrong_clocks_are_named() {
        let now = date("Tue, 22 Dec 2026 11:59:38 GMT").unwrap();
        assert_eq!(crate::time::iso_time(now).as_deref(), Some("2026-12-22T11:59:38.000Z"));
        let look = |open: u32, date: &str, wanted: &[&str]| {
            let body =
                format!("# TYPE process_open_fds gauge\nprocess_open_fds {open}\nprocess_max_fds 1000\n");
            let answer = HttpAnswer { status: 200, date: Some(format!("Tue, 22 Dec 2026 {date} GMT")), body };
            let answers = BTreeMap::from([(1, Ok(answer)), (2, Err("closed".to_owned()))]);
            let found = check(&answers, TimestampMs(now.0 + 900), TimestampMs(now.0 + 1_200));
            let found: Vec<String> = found.into_iter().map(|finding| finding.sentence).collect();
            assert_eq!(found.len(), wanted.len(), "{found:?}");
            assert!(found.iter().zip(wanted).all(|(found, wanted)| found.starts_with(wanted)), "{found:?}");
        };
        look(10, "11:59:38", &[]);
        look(10, "11:59:41", &[]);
        look(10, "11:59:43", &["the clock of node 1 is 3 s ahead of"]);
        look(10, "11:59:30", &["the clock of node 1 is 7 s behind"]);
        look(801, "11:59:38", &["801 of the 1000 files"]);
    }
}
