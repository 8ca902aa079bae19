//! The data of the pages for Iceberg tables. It is fetched on demand, with the console user's permissions.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{AdminError, IcebergTable, IcebergTables, find_tables, list_tables};
use chronik_client::Deadline;
use serde_json::{Value, json};

use crate::collector::Collector;
use crate::pages::{ROWS_MAX, matches_search};
use crate::query::Query;
use crate::response::ConsoleResponse;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Lists all tables, or those with a name or id. The parameter `catalog` is the catalog's URL for the example queries,
/// because only the browser knows it behind a proxy.
pub(crate) fn handle(
    collector: &Arc<Collector>,
    name: Option<&str>,
    is_secured: bool,
    query: &Query,
) -> ConsoleResponse {
    let client = match collector.client() {
        Ok(client) => client,
        Err(reason) => return ConsoleResponse::error(503, &reason),
    };
    let deadline = Deadline::after(TIMEOUT);
    let found = match name
        .map_or_else(|| list_tables(&client, deadline), |name| find_tables(&client, name, deadline))
    {
        Ok(found) => found,
        // The cluster does not support tables.
        Err(AdminError::Invalid(reason)) => IcebergTables { tables: Vec::new(), missing: vec![reason] },
        Err(error) => return ConsoleResponse::failure(&error, 409),
    };
    ConsoleResponse::json(&page(found, is_secured, query))
}

/// The tables that need attention come first, so that a truncated list has them.
fn page(IcebergTables { mut tables, missing }: IcebergTables, is_secured: bool, query: &Query) -> Value {
    tables.retain(|table| matches_search(table.name(), query) || query.get("find") == Some(&table.id));
    tables.sort_by_key(|it| {
        let is_stopped = matches!(it.state.as_str(), "paused" | "failing" | "held" | "unknown");
        let is_incomplete = it.publish_error.is_some() || it.may_lack_tombstones || !it.gaps.is_empty();
        Reverse((it.has_topic, is_stopped, is_incomplete, !it.warnings.is_empty()))
    });
    let row = |table: &IcebergTable| {
        let mut row = json!(table);
        row["query"] = json!(table.query(query.get("catalog"), is_secured));
        row
    };
    let rows: Vec<Value> = tables.iter().take(ROWS_MAX).map(row).collect();
    json!({ "tables": rows, "found_count": tables.len(), "missing": missing })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_list_starts_with_the_problems_and_is_searched_in_full() {
        let table = |index: usize| IcebergTable {
            topic: Some(format!("t{index:03}")),
            state: if index == 999 { "paused" } else { "active" }.to_owned(),
            ..IcebergTable::default()
        };
        for (query, count, first) in [("", 1_000, "t999"), ("find=T70", 10, "t700")] {
            let all = IcebergTables { tables: (0..1_000).map(table).collect(), missing: Vec::new() };
            let shown = page(all, false, &Query::parse(query));
            assert_eq!((&shown["found_count"], &shown["tables"][0]["topic"]), (&json!(count), &json!(first)));
            assert_eq!(shown["tables"].as_array().unwrap().len(), ROWS_MAX.min(count));
        }
    }
}
