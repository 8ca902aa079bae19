//! The `tables` check: every Iceberg table should keep up with its topic, and have a row for each record.

use std::time::Duration;

use chronik_client::{Client, Deadline};

use super::{Finding, Level, Subject, access_settings};
use crate::configs::BrokerSettings;
use crate::error::AdminError;
use crate::probe::Operations;
use crate::tables::{IcebergTable, known_tables, list_tables};
use crate::text::{counted, format_span, shell_quote};

pub(crate) const CHECK: &str = "tables";
/// How long an unavailable node may delay the report, unless the check is named.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// A table lags after this many commit intervals, and at least [`LAG_MS_MIN`].
const LAG_INTERVALS_MAX: u64 = 4;
const LAG_MS_MIN: u64 = 60_000;
/// The number of tables whose warnings are quoted, unless the check is named. The others are counted.
const WARNED_TABLES_MAX: usize = 5;

/// A kind of problem: its level, the subcommand that helps, and the end of a sentence about a table that has it.
type Rule = (Level, &'static str, fn(&IcebergTable) -> Option<String>);

const RULES: [Rule; 10] = [
    (Level::Error, "describe", |it| stopped(it, "paused")),
    (Level::Warning, "describe", |it| stopped(it, "failing").filter(|_| !it.lacks_writer())),
    (Level::Warning, "describe", |it| stopped(it, "held")),
    (Level::Warning, "describe", |it| {
        it.lacks_writer().then(|| "has no writer: partition 0 is offline".to_owned())
    }),
    (Level::Warning, "describe", |it| {
        let (records, ms) = (it.lag_records?, it.lag_ms?);
        let ms_max = it.commit_interval_ms?.saturating_mul(LAG_INTERVALS_MAX).max(LAG_MS_MIN);
        (["starting", "active"].contains(&it.state.as_str()) && ms_max < ms).then(|| {
            format!("lags by {}, and has not caught up for {}", counted(records, "record"), format_span(ms))
        })
    }),
    (Level::Warning, "describe", |it| {
        let count = it.skipped_count.filter(|count| it.has_topic && 0 < *count)?;
        Some(format!("has gaps: the topic deleted {} before the table read them", counted(count, "offset")))
    }),
    (Level::Warning, "rebuild", |it| {
        (it.has_topic && it.may_lack_tombstones)
            .then(|| "may have missed tombstones, because it lagged beyond delete.retention.ms".to_owned())
    }),
    (Level::Warning, "describe", |it| Some(format!("is not published: {}", it.publish_error.as_ref()?))),
    (Level::Note, "describe", |it| {
        let count = it.invalid_row_count.filter(|count| it.has_topic && 0 < *count)?;
        Some(format!("got {}, with the reason in kafka_error", counted(count, "invalid row")))
    }),
    (Level::Note, "drop", |it| {
        (!it.has_topic).then(|| format!("belongs to a deleted topic, and keeps its rows at {}", it.location))
    }),
];

fn stopped(table: &IcebergTable, state: &str) -> Option<String> {
    let cause = table.last_error.as_deref().unwrap_or("see its writer's log");
    (table.state == state).then(|| format!("is {state}: {cause}"))
}

/// Returns `None` if no table is known, unless the user has named the check.
pub(crate) fn check(
    client: &Client,
    operations: Operations,
    is_named: bool,
    deadline: Deadline,
) -> Option<Vec<Finding>> {
    let found = match if is_named {
        list_tables(client, deadline)
    } else {
        known_tables(client, deadline.at_most(LIST_TIMEOUT))
    } {
        Ok(found) if !found.tables.is_empty() => found,
        // The cluster has no tables, or does not support them.
        Ok(_) | Err(AdminError::Invalid(_)) => return is_named.then(Vec::new),
        Err(error) => return is_named.then(|| vec![Finding::warning(CHECK, error.to_string())]),
    };
    let mut findings = findings(&found.tables);
    findings.extend(warnings(&found.tables, if is_named { usize::MAX } else { WARNED_TABLES_MAX }));
    if !found.tables.iter().any(IcebergTable::lacks_writer) {
        findings.extend(
            found
                .missing
                .into_iter()
                .map(|sentence| Finding::warning(CHECK, format!("not all tables are checked: {sentence}"))),
        );
    }
    if operations.may_describe_configs() {
        let differences = access_settings::check_catalog(&BrokerSettings::fetch(client, deadline));
        findings.extend(differences.into_iter().map(|finding| Finding { check: CHECK, ..finding }));
    }
    Some(findings)
}

/// Returns at most one finding for each rule.
fn findings(tables: &[IcebergTable]) -> Vec<Finding> {
    let findings = RULES.into_iter().filter_map(|(level, command, problem)| {
        let mut affected = tables.iter().filter_map(|table| Some((table, problem(table)?)));
        let (first, text) = affected.next()?;
        let others = match affected.count() {
            0 => String::new(),
            count => format!(", like {},", counted(count, "other")),
        };
        let name = if first.has_topic { first.name() } else { &first.id };
        Some(Finding {
            check: CHECK,
            level,
            sentence: format!("table {}{others} {text}", first.name()),
            advice: Some(format!("chronik table {command} {}", shell_quote(name))),
            about: first.has_topic.then(|| Subject::Topic(name.to_owned())),
        })
    });
    findings.collect()
}

/// Returns a finding for each warning of the first tables that have some, and one for all other such tables.
fn warnings(tables: &[IcebergTable], count_max: usize) -> Vec<Finding> {
    let mut warned = tables.iter().filter(|table| table.has_topic && !table.warnings.is_empty());
    let mut findings = Vec::new();
    for table in warned.by_ref().take(count_max) {
        let name = table.name();
        findings.extend(table.warnings.iter().map(|warning| Finding {
            advice: Some(format!("chronik table describe {}", shell_quote(name))),
            about: Some(Subject::Topic(name.to_owned())),
            ..Finding::warning(CHECK, format!("table {name}: {warning}"))
        }));
    }
    if let count @ 1.. = warned.count() {
        findings.push(Finding {
            advice: Some("chronik doctor tables".to_owned()),
            ..Finding::warning(
                CHECK,
                format!("there are also warnings for {}", counted(count, "other table")),
            )
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(state: &str) -> IcebergTable {
        IcebergTable {
            id: "ID".to_owned(),
            topic: Some("clicks".to_owned()),
            state: state.to_owned(),
            has_topic: state != "deleted",
            commit_interval_ms: Some(300_000),
            lag_records: Some(5),
            lag_ms: Some(1_200_000),
            last_error: Some("cause".to_owned()),
            ..IcebergTable::default()
        }
    }

    #[test]
    fn usual_lag_an_earlier_error_and_a_table_that_is_off_are_no_findings() {
        assert_eq!(
            findings(&[
                table("active"),
                table("starting"),
                IcebergTable { lag_ms: Some(u64::MAX), ..table("off") }
            ]),
            []
        );
    }

    #[test]
    fn each_warning_is_a_finding_up_to_a_number_of_tables() {
        let warned =
            |state| IcebergTable { warnings: vec!["A.".to_owned(), "B.".to_owned()], ..table(state) };
        let found = warnings(&[table("active"), warned("active"), warned("deleted")], WARNED_TABLES_MAX);
        assert_eq!(
            found.iter().map(|it| (it.level, it.sentence.as_str())).collect::<Vec<_>>(),
            [(Level::Warning, "table clicks: A."), (Level::Warning, "table clicks: B.")]
        );
        let found = warnings(&vec![warned("active"); WARNED_TABLES_MAX + 20], WARNED_TABLES_MAX);
        assert_eq!(found.len(), 2 * WARNED_TABLES_MAX + 1);
        assert_eq!(found.last().unwrap().sentence, "there are also warnings for 20 other tables");
    }

    #[test]
    fn each_problem_is_one_finding_for_any_number_of_tables() {
        for (table, level, text) in [
            (table("paused"), Level::Error, "is paused: cause"),
            (IcebergTable { writer: Some(1), ..table("failing") }, Level::Warning, "is failing: cause"),
            (table("held"), Level::Warning, "is held: cause"),
            (table("failing"), Level::Warning, "has no writer"),
            (
                IcebergTable { lag_ms: Some(1_200_001), ..table("active") },
                Level::Warning,
                "lags by 5 records",
            ),
            (IcebergTable { skipped_count: Some(3), ..table("active") }, Level::Warning, "has gaps"),
            (
                IcebergTable { may_lack_tombstones: true, ..table("active") },
                Level::Warning,
                "may have missed",
            ),
            (
                IcebergTable { publish_error: Some("403".to_owned()), ..table("active") },
                Level::Warning,
                "is not published: 403",
            ),
            (
                IcebergTable { invalid_row_count: Some(1), ..table("active") },
                Level::Note,
                "got 1 invalid row",
            ),
            (
                IcebergTable { skipped_count: Some(3), ..table("deleted") },
                Level::Note,
                "belongs to a deleted",
            ),
        ] {
            let found = findings(&vec![table; 1_000]);
            assert_eq!((found.len(), found[0].level), (1, level), "{text}");
            assert!(
                found[0].sentence.starts_with(&format!("table clicks, like 999 others, {text}")),
                "{found:?}"
            );
        }
        assert_eq!(findings(&[table("deleted")])[0].advice.as_deref(), Some("chronik table drop ID"));
    }
}
