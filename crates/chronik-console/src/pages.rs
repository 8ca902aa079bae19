//! Builds the JSON for each page: the objects that the CLI prints, plus page-specific fields.

use std::cmp::Reverse;
use std::sync::Arc;

use chronik_admin::{
    AdminError, Count, Group, GroupDetail, Overview, Resource, TopicSummary, configs_of, counted, iso_time,
    replica_bytes, summarize_topics,
};
use chronik_client::{ClientError, Deadline};
use chronik_types::TopicPartition;
use serde_json::{Value, json};

use crate::collector::Collector;
use crate::query::Query;
use crate::response::ConsoleResponse;
use crate::route::Page;
use crate::view::ClusterView;

/// The maximum number of rows in a list. Users find other rows by filtering on the name.
pub(crate) const ROWS_MAX: usize = 200;
/// The maximum number of groups in a topic's row. The topic page lists all of them.
const LISTED_READERS_MAX: usize = 6;
/// The timeout for describing configs.
const CONFIGS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Returns the data of a page. `name` is its topic or group.
pub(crate) fn handle(view: &ClusterView, page: Page, name: &str, query: &Query) -> ConsoleResponse {
    let data = match page {
        Page::Overview => Ok(overview(view)),
        Page::Topics => Ok(topics(view, query)),
        Page::Topic => topic(view, name).ok_or("Topic"),
        Page::Groups => Ok(groups(view, query)),
        Page::Group => group(view, name).ok_or("Group"),
        Page::Nodes => Ok(nodes(view)),
        Page::Pulse => Ok(json!({})),
    };
    match data {
        Ok(mut data) => {
            if let Some(data) = data.as_object_mut() {
                data.insert("at".to_owned(), json!(iso_time(view.at)));
                data.insert("node".to_owned(), json!(view.node));
                data.insert("trouble".to_owned(), json!(view.last_error));
                data.insert("stale_warning".to_owned(), json!(view.snapshot.assessment.stale_warning()));
            }
            ConsoleResponse::json(&data)
        }
        Err(kind) => match view.snapshot.groups.missing.first().filter(|_| matches!(page, Page::Group)) {
            Some(reason) => ConsoleResponse::error(503, &format!("Cannot find group {name}: {reason}.")),
            None => ConsoleResponse::error(404, &format!("{kind} {name} does not exist.")),
        },
    }
}

fn overview(view: &ClusterView) -> Value {
    let snapshot = &view.snapshot;
    let own = || snapshot.layout.topics.values().filter(|topic| !topic.is_internal);
    let internal = snapshot.layout.topics.values().filter(|topic| topic.is_internal);
    json!({
        "overview": &*view.overview,
        "topic_count": own().count(),
        "partition_count": own().map(|topic| topic.partitions.len()).sum::<usize>(),
        "internal_partition_count": internal.map(|topic| topic.partitions.len()).sum::<usize>(),
        "group_count": snapshot.groups.groups.len(),
        "missing": &snapshot.groups.missing,
        "plots": &*view.plots,
    })
}

/// Returns whether a name matches the `find` parameter. Without the parameter, every name matches.
pub(crate) fn matches_search(name: &str, query: &Query) -> bool {
    query.get("find").is_none_or(|part| name.to_lowercase().contains(&part.to_lowercase()))
}

fn topics(view: &ClusterView, query: &Query) -> Value {
    let rate = |name: &Arc<str>| view.rates.get(name).copied();
    let mut topics = summarize_topics(&view.snapshot);
    let all = topics.len();
    topics.retain(|topic| matches_search(&topic.topic, query));
    let internal_count = topics.iter().filter(|topic| topic.is_internal).count();
    if query.get("internal").is_none() {
        topics.retain(|topic| !topic.is_internal);
    }
    match query.get("sort") {
        Some("records") => topics.sort_by_key(|topic| Reverse(topic.record_count)),
        Some("size") => topics.sort_by_key(|topic| Reverse(topic.size_bytes)),
        Some("rate") => topics.sort_by(|one, other| {
            let rate = |topic: &TopicSummary| rate(&topic.topic).unwrap_or(0.0);
            rate(other).total_cmp(&rate(one))
        }),
        Some(_) | None => {}
    }
    let found = topics.len();
    topics.truncate(ROWS_MAX);
    let rows = topics.iter().map(|topic| {
        let mut row = json!(topic);
        if let Some(row) = row.as_object_mut() {
            row.insert("is_compacted".to_owned(), json!(view.snapshot.is_compacted(&topic.topic)));
            row.insert("rate".to_owned(), json!(rate(&topic.topic)));
            let groups = topic.groups.iter().filter_map(|id| view.snapshot.groups.get(id));
            row.insert("group_count".to_owned(), json!(topic.groups.len()));
            row.insert(
                "groups".to_owned(),
                json!(readers(view, &topic.topic, groups.take(LISTED_READERS_MAX))),
            );
        }
        row
    });
    json!({ "topics": rows.collect::<Vec<_>>(), "found_count": found, "count": all, "internal_count": internal_count })
}

/// Returns the groups that consume a topic, each with its lag in that topic.
fn readers<'a>(view: &ClusterView, topic: &Arc<str>, groups: impl Iterator<Item = &'a Group>) -> Vec<Value> {
    let snapshot = &view.snapshot;
    let row = |group: &Group| {
        let lag = group.lag_in(topic, &snapshot.layout, &snapshot.starts, &snapshot.ends, &snapshot.counts);
        let mut row = json!({
            "group": group.id,
            "state": group.state,
            "member_count": group.members.len(),
            "members_error": group.members_error,
            "lag": lag.map(|it| it.records),
        });
        let out_of_range = group.out_of_range_in(|name| name == &**topic, &snapshot.starts, &snapshot.ends);
        insert_present(&mut row, "out_of_range", out_of_range.map(|it| json!(it)));
        insert_present(&mut row, "is_lag_bound", lag.filter(|it| it.is_bound).map(|_| Value::Bool(true)));
        row
    };
    groups.map(row).collect()
}

fn topic(view: &ClusterView, name: &str) -> Option<Value> {
    let snapshot = &view.snapshot;
    let (name, topic) = snapshot.layout.topics.get_key_value(name)?;
    let partitions = topic.partitions.iter().map(|partition| {
        let id = TopicPartition::new(Arc::clone(name), partition.index);
        let mut row = json!({
            "partition": partition.index,
            "leader": partition.leader,
            "replicas": partition.replicas,
            "in_sync": partition.in_sync,
            "start": snapshot.starts.get(&id).map(|found| found.offset),
            "end": snapshot.ends.get(&id).map(|found| found.offset),
            "size_bytes": replica_bytes(&snapshot.disks, &id, partition.leader),
        });
        let local_start = snapshot.local_starts.get(&id).map(|found| json!(found.offset));
        let remote_bytes = snapshot.remote.as_ref().and_then(|it| it.uploaded_bytes(name, partition.index));
        insert_present(&mut row, "local_start", local_start);
        insert_present(&mut row, "remote_bytes", remote_bytes.map(Value::from));
        row
    });
    let count = snapshot.records_of(name);
    let mut data = json!({
        "topic": name,
        "is_internal": topic.is_internal,
        "is_compacted": snapshot.is_compacted(name),
        "record_count": count.map(|it| it.records),
        "is_record_count_bound": snapshot.is_compacted(name) || count.is_some_and(|it| it.is_bound),
        "plots": view.recording.of_topic(name),
        "rate": view.rates.get(name),
        "partitions": partitions.collect::<Vec<_>>(),
        "groups": readers(view, name, snapshot.groups.consumers_of(name)),
    });
    insert_present(&mut data, "mirror_of_link", snapshot.mirrors.get(&**name).map(|link| json!(link)));
    insert_present(&mut data, "is_tiered", snapshot.is_tiered(name).then_some(Value::Bool(true)));
    Some(data)
}

/// Adds a field to an object, if there is a value.
fn insert_present(object: &mut Value, name: &str, value: Option<Value>) {
    if let (Some(object), Some(value)) = (object.as_object_mut(), value) {
        object.insert(name.to_owned(), value);
    }
}

/// Fetches the configs of a topic or node on demand, since the view does not include them.
pub(crate) fn configs(collector: &Arc<Collector>, resource: Resource) -> ConsoleResponse {
    let client = match collector.client() {
        Ok(client) => client,
        Err(reason) => return ConsoleResponse::error(503, &reason),
    };
    match configs_of(&client, resource, Deadline::after(CONFIGS_TIMEOUT)) {
        Ok(configs) => ConsoleResponse::json(&json!({ "configs": configs })),
        Err(AdminError::Client(ClientError::NodeAway(id))) => {
            ConsoleResponse::error(404, &format!("Node {id} is offline or does not exist."))
        }
        Err(error) => ConsoleResponse::failure(&error, 404),
    }
}

fn groups(view: &ClusterView, query: &Query) -> Value {
    let snapshot = &view.snapshot;
    let all = &snapshot.groups.groups;
    let summary =
        |group: &Group| group.summary(&snapshot.layout, &snapshot.starts, &snapshot.ends, &snapshot.counts);
    let mut groups: Vec<_> =
        all.iter().filter(|group| matches_search(&group.id, query)).map(summary).collect();
    if query.get("sort") == Some("lag") {
        groups.sort_by_key(|group| Reverse(group.lag));
    }
    let found = groups.len();
    groups.truncate(ROWS_MAX);
    json!({ "groups": groups, "found_count": found, "count": all.len(), "missing": snapshot.groups.missing })
}

fn group(view: &ClusterView, id: &str) -> Option<Value> {
    let snapshot = &view.snapshot;
    let group = snapshot.groups.get(id)?;
    let detail = GroupDetail::assemble(
        group.clone(),
        &snapshot.layout,
        &snapshot.starts,
        &snapshot.ends,
        &snapshot.counts,
    );
    let explain_lag = explain_lag(&detail);
    let (plots, trend) = view.recording.of_group(id);
    let mut data = json!(detail);
    if let Some(data) = data.as_object_mut() {
        data.insert("why".to_owned(), json!(explain_lag));
        data.insert("plots".to_owned(), plots);
        data.insert("trend".to_owned(), json!(trend.filter(|_| detail.out_of_range.is_none())));
    }
    Some(data)
}

/// Explains a group's lag and state.
fn explain_lag(group: &GroupDetail) -> String {
    let lag = group.lag.map_or_else(
        || "The lag is unknown.".to_owned(),
        |lag| match lag {
            0 if group.out_of_range.is_some() => "No records remain after its offsets.".to_owned(),
            0 => "The group has no lag.".to_owned(),
            records => format!("The lag is {}.", Count { records, is_bound: group.is_lag_bound }.describe()),
        },
    );
    let has_lag = group.lag.is_none_or(|lag| lag > 0);
    let lacks_commit = group.partitions.iter().any(|it| it.committed.is_none() && it.lag > Some(0));
    let state = match (group.state.as_str(), group.members.len()) {
        ("Empty", _) if group.out_of_range.is_some() || !has_lag => "It has no members.".to_owned(),
        ("Empty", _) if lacks_commit => {
            "It has no members. Start its consumers; auto.offset.reset applies to the partitions without a committed offset."
                .to_owned()
        }
        ("Empty", _) if group.is_share() => {
            "It has no members. Start its consumers; they receive the records that are not acknowledged.".to_owned()
        }
        ("Empty", _) => {
            "It has no members. Start its consumers; they resume from the committed offsets.".to_owned()
        }
        ("NotReady", _) => "It is not ready, so its members have no tasks.".to_owned(),
        ("Assigning" | "Reconciling", _) if group.topology.is_some() => {
            "It is rebalancing. Members keep running the tasks that do not move.".to_owned()
        }
        ("Assigning" | "Reconciling", _) => {
            "It is rebalancing. Members that use the consumer protocol keep consuming the partitions that do not move.".to_owned()
        }
        ("PreparingRebalance" | "CompletingRebalance", _) => {
            "It is rebalancing and may not consume until that finishes.".to_owned()
        }
        ("Dead", _) => "It has been deleted.".to_owned(),
        _ if group.members_error.is_some() => "Its members are unknown.".to_owned(),
        (_, members) => format!("It has {}.", counted(members, "member")),
    };
    format!("{lag} {state}")
}

fn nodes(view: &ClusterView) -> Value {
    let snapshot = &view.snapshot;
    let is_current = !view.is_outdated && view.last_error.is_none();
    let row = |node: &chronik_admin::NodeSummary| {
        let without = is_current.then(|| Overview::without_node(snapshot, node.node));
        let mut row = json!(node);
        if let Some(row) = row.as_object_mut() {
            row.insert("votes".to_owned(), json!(snapshot.assessment.is_voter(node.node)));
            row.insert("may_stop".to_owned(), json!(without.as_ref().is_some_and(|it| it.is_well)));
            row.insert("without".to_owned(), json!(without.map_or_default(|it| it.findings)));
        }
        row
    };
    json!({
        "is_current": is_current,
        "may_describe": snapshot.operations.may_describe(),
        "cluster_id": snapshot.layout.cluster_id,
        "nodes": view.overview.nodes.iter().map(row).collect::<Vec<_>>(),
        "moves": view.moves.iter().take(ROWS_MAX).collect::<Vec<_>>(),
        "move_count": view.moves.len(),
    })
}
