//! Metrics for the limits on requests and client-created state, labelled with the name of each limit's setting.

use std::fmt;

use super::NodeSources;
use super::exposition::Exposition;

pub(super) fn collect(into: &mut Exposition<'_>, node: &NodeSources) -> fmt::Result {
    let limits = node.broker.limits();
    let gauge = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    into.gauges(
        "chronik_limit_max",
        "The value of each limit on clients, in the unit of its setting.",
        |sample| {
            limits
                .iter()
                .try_for_each(|limit| sample(&[("setting", limit.kind().setting())], gauge(limit.max())))
        },
    )?;
    into.gauges(
        "chronik_limit_used",
        "How much of each limit is in use; for limits per request or per partition, the highest value since startup.",
        |sample| limits.iter().try_for_each(|limit| sample(&[("setting", limit.kind().setting())], gauge(limit.used()))),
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
