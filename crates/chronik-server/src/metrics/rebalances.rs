//! Consumer group rebalances by cause, as counted by the group coordinator.

use std::fmt;

use chronik_types::log_event::RebalanceCause;

use super::NodeSources;
use super::exposition::Exposition;

/// Writes the counters, which are zero until the node has started. Takes no lock, so a stalled disk cannot block it.
pub(super) fn collect(into: &mut Exposition<'_>, node: Option<&NodeSources>) -> fmt::Result {
    let counts = node.map(|node| node.broker.groups.rebalance_counts());
    into.counters(
        "chronik_consumergroup_rebalances",
        "Rebalances started by this node, by cause.",
        |sample| {
            RebalanceCause::ALL.into_iter().try_for_each(|cause| {
                sample(&[("cause", cause.label())], counts.map_or(0, |counts| counts.get(cause)))
            })
        },
    )
}
