//! Metrics for the limits on requests and client-created state, labelled with the name of each limit's setting.

use std::fmt;

use chronik_net::Gauges;

use super::NodeSources;
use super::exposition::Exposition;

pub(super) fn collect(
    into: &mut Exposition<'_>,
    node: &NodeSources,
    sockets: Option<&Gauges>,
) -> fmt::Result {
    let limits = node.broker.limits();
    let connections = sockets.map(|sockets| ("max.connections", sockets.connection_usage()));
    let others = node.broker.other_limits().into_iter().chain(connections);
    let rows: Vec<(&str, u64, u64)> = limits
        .iter()
        .map(|limit| (limit.kind().setting(), limit.used(), limit.max()))
        .chain(others.map(|(name, (used, max))| (name, used as u64, max as u64)))
        .collect();
    let gauge = |value: &u64| i64::try_from(*value).unwrap_or(i64::MAX);
    into.gauges(
        "chronik_limit_max",
        "The value of each limit on clients, in the unit of its setting.",
        |sample| rows.iter().try_for_each(|(name, _, max)| sample(&[("setting", name)], gauge(max))),
    )?;
    into.gauges(
        "chronik_limit_used",
        "How much of each limit is in use; for limits per request or per partition, the highest value since startup.",
        |sample| rows.iter().try_for_each(|(name, used, _)| sample(&[("setting", name)], gauge(used))),
    )?;
    into.counters(
        "chronik_limit_refusals",
        "Requests, batches and offsets that each limit has rejected.",
        |sample| {
            limits
                .iter()
                .try_for_each(|limit| sample(&[("setting", limit.kind().setting())], limit.refused_count()))
        },
    )
}
