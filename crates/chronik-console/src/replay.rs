//! Plans and runs a replay of dead letters, as `chronik replay` does.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::schemas::Decoder;
use chronik_admin::{AdminError, Filter, OffsetRanges, Position, Replay, ReplayOptions, WriteTool, counted};
use chronik_client::{Client, Deadline};
use chronik_types::TimestampMs;
use serde::Deserialize;
use serde_json::json;

use crate::changes::parse_body;
use crate::collector::Collector;
use crate::response::ConsoleResponse;
use crate::write::parse_partitioner;

/// The timeout for one request to the cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for the plan, and for the run. Proxies wait a minute for the response.
const PLAN_TIME_MAX: Duration = Duration::from_secs(15);
const RUN_TIME_MAX: Duration = Duration::from_secs(30);

/// The options of `chronik replay`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    to: Option<String>,
    filter: Option<String>,
    partition: Option<i32>,
    from: Option<String>,
    offsets: Option<String>,
    #[serde(default)]
    keep_error_headers: bool,
    #[serde(default)]
    by_key: bool,
    partitioner: Option<String>,
}

impl Wanted {
    fn options(&self, queue: &str, now: TimestampMs) -> Result<ReplayOptions, String> {
        let from = given(self.from.as_deref()).map(|text| {
            Position::parse(text, now).map_err(|expected| format!("invalid position '{text}'; {expected}"))
        });
        let offsets = given(self.offsets.as_deref()).map(|text| {
            text.parse::<OffsetRanges>().map_err(|expected| format!("invalid offsets '{text}'; {expected}"))
        });
        if offsets.is_some() && (from.is_some() || self.partition.is_some()) {
            return Err("offsets cannot be combined with a partition or a first position".to_owned());
        }
        let filter = Filter::parse(self.filter.as_deref().unwrap_or_default());
        Ok(ReplayOptions {
            queue: queue.to_owned(),
            partitions: self.partition.into_iter().collect(),
            from: from.transpose()?,
            until: None,
            offsets: offsets.transpose()?,
            filter: filter.map_err(|sentence| sentence.trim_end_matches('.').to_owned())?,
            target: given(self.to.as_deref()).map(ToOwned::to_owned),
            keeps_error_headers: self.keep_error_headers,
            by_key: self.by_key,
            partitioner: parse_partitioner(self.partitioner.as_deref())?,
            tool: WriteTool::Console,
        })
    }
}

/// A form sends an empty field as empty text.
fn given(text: Option<&str>) -> Option<&str> {
    text.map(str::trim).filter(|text| !text.is_empty())
}

/// Responds with the plan, and unless it is a dry run, with the result.
pub(crate) fn handle(
    collector: &Arc<Collector>,
    client: &Client,
    queue: &str,
    body: &[u8],
    is_dry_run: bool,
) -> Result<ConsoleResponse, AdminError> {
    let wanted: Wanted = parse_body(body)?;
    let now = || collector.host().now();
    let options = wanted.options(queue, now()).map_err(AdminError::Invalid)?;
    let hint = options.filter.hint().map(ToOwned::to_owned);
    let decoder = Decoder::new(collector.registry(client), Some(client.clone()), REQUEST_TIMEOUT);
    let mut replay = Replay::new(client.clone(), decoder, options, REQUEST_TIMEOUT);
    let too_long = "the console cannot read so many letters in time; select fewer, or use 'chronik replay'";
    let plan = replay.plan(&mut within(PLAN_TIME_MAX, too_long))?;
    if plan.targets.is_empty() {
        let scanned = counted(plan.scanned_count, "dead letter");
        let hint = hint.map_or_default(|hint| format!(". {}", hint.trim_end_matches('.')));
        return Err(AdminError::Invalid(format!("nothing to replay: 0 of {scanned} in {queue} match{hint}")));
    }
    if is_dry_run {
        return Ok(ConsoleResponse::json(&json!({ "plan": plan, "warnings": plan.warnings })));
    }
    if let Err(incomplete) =
        replay.run(&plan, &now, &mut within(RUN_TIME_MAX, "the console's time limit has passed"))
    {
        let progress = &incomplete.progress;
        let error = incomplete.to_error(&format!("replay the offsets {}", progress.rest));
        if progress.written_count + progress.repeat_count == 0 {
            return Err(error);
        }
        let body = json!({
            "error": format!("{error}."), "written_count": progress.written_count, "rest": progress.rest,
            "warnings": plan.warnings
        });
        // Which targets have the written records is unknown.
        let written =
            plan.targets.iter().map(|it| (it.topic.clone(), json!({ "record_count_max": it.record_count })));
        let response =
            ConsoleResponse::of(ConsoleResponse::PARTLY_APPLIED, "application/json", body.to_string());
        return Ok(response.with_written(written));
    }
    let topics: Vec<&str> = plan.targets.iter().map(|target| target.topic.as_str()).collect();
    let done = format!("Replayed {} to {}.", counted(plan.record_count(), "dead letter"), topics.join(", "));
    let written =
        plan.targets.iter().map(|it| (it.topic.clone(), json!({ "record_count": it.record_count })));
    Ok(ConsoleResponse::json(&json!({ "done": done, "plan": plan, "warnings": plan.warnings }))
        .with_written(written))
}

/// Returns a function that fails with `reason` once the time has passed.
fn within(limit: Duration, reason: &'static str) -> impl FnMut() -> Result<(), String> {
    let deadline = Deadline::after(limit);
    move || deadline.remaining().map(drop).ok_or_else(|| reason.to_owned())
}
