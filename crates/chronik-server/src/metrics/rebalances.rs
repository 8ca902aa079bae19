//! Rebalances of groups by cause, counted from the node's events. An event that is pushed out before the next scrape is missed.

use std::collections::BTreeMap;
use std::fmt;

use chronik_admin::rebalance_cause;

use super::exposition::Exposition;
use crate::logging;

/// Words of the coordinator's reasons, and their labels. The first that a reason contains counts.
const CAUSES: [(&str, &str); 7] = [
    ("members left", "left"),
    ("the session of", "timeout"),
    ("did not sync in time", "timeout"),
    ("changed its metadata", "subscription"),
    (" joined again", "rejoined"),
    (" joined", "joined"),
    ("", "other"),
];

/// What has been counted so far.
#[derive(Debug, Default)]
pub(super) struct Rebalances {
    last_event: u64,
    counts: BTreeMap<&'static str, u64>,
}

impl Rebalances {
    pub(super) fn tell(&mut self, into: &mut Exposition<'_>) -> fmt::Result {
        for (_, label) in CAUSES {
            self.counts.entry(label).or_default();
        }
        let counted = self.last_event;
        for event in logging::recent_events().of_node(0).iter().filter(|event| event.number > counted) {
            self.last_event = event.number;
            // The client's own words follow the semicolon.
            if let Some(reason) = rebalance_cause(event).and_then(|reason| reason.split(';').next())
                && let Some((_, label)) = CAUSES.iter().find(|(words, _)| reason.contains(words))
            {
                *self.counts.entry(label).or_default() += 1;
            }
        }
        into.counters("chronik_consumergroup_rebalances", "Rebalances that this node began.", |sample| {
            self.counts.iter().try_for_each(|(cause, count)| sample(&[("cause", cause)], *count))
        })
    }
}
