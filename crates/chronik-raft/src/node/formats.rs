//! Metadata format upgrades: tracks the format that each node supports, and raises the cluster's format.
//!
//! A node that supports a newer format than the image's reports it to every new leader. The leader proposes the newest
//! format that all registered brokers support: for nodes that support 3, 3 and 2 that is 2, and 3 once the last one is
//! upgraded. A report is valid for one broker epoch, so nothing is assumed about the node's next process.

use std::collections::BTreeMap;

use chronik_metadata::{CommandBatch, MetadataImage, SetFormatVersion};
use chronik_types::{BrokerEpoch, MonotonicMs, NodeId, Term};

use super::RaftNode;
use crate::frame::Body;
use crate::store::raft_id;

/// The interval for repeating the report, in case it was lost. Format 1 builds log a line for each one.
const RESEND_MS: u64 = 60_000;

/// The retry interval for a proposal that had no effect.
const RAISE_RETRY_MS: u64 = 5_000;

/// The formats that the brokers have reported.
#[derive(Default)]
pub(super) struct Formats {
    known: BTreeMap<NodeId, (BrokerEpoch, u32)>,
    /// The term, broker epoch and time of this node's last report.
    reported: Option<((Term, BrokerEpoch), MonotonicMs)>,
    /// The term and time of this node's last proposal to raise the format.
    proposed: Option<(Term, MonotonicMs)>,
}

impl Formats {
    /// Records the format that a broker supports in this broker epoch.
    pub(super) fn record(&mut self, node: NodeId, epoch: BrokerEpoch, format_version: u32) {
        self.known.insert(node, (epoch, format_version));
    }

    /// The newest format that all registered brokers support, if it is newer than the image's. `own` is the leader's.
    fn common(&self, image: &MetadataImage, leader: NodeId, own: u32) -> Option<u32> {
        let in_force = image.format_version();
        let known = image.registrations().map(|broker| match self.known.get(&broker.id) {
            _ if broker.id == leader => own,
            Some((epoch, known)) if *epoch == broker.epoch => *known,
            Some(_) | None => in_force,
        });
        known.min().filter(|common| in_force < *common)
    }
}

impl RaftNode {
    /// Reports this build's format to the leader, or raises the cluster's format if this node is the leader.
    pub(super) fn pump_formats(&mut self, now: MonotonicMs) {
        let own = self.config.format_version_max;
        if own <= self.image.format_version() {
            return;
        }
        let leader = self.leadership().leader;
        if self.is_leader() {
            let term = self.term();
            let is_proposed = self
                .formats
                .proposed
                .is_some_and(|(then, at)| then == term && now.since_ms(at) < RAISE_RETRY_MS);
            // A single node serves as soon as its broker is registered, so its format has to come first.
            let is_alone = self.is_only_voter()
                && self.conf_state.learners.is_empty()
                && self.image.registrations().next().is_none();
            let common = self.formats.common(&self.image, self.config.node_id, own);
            if let Some(common) = common.or(is_alone.then_some(own))
                && !is_proposed
            {
                self.formats.proposed = Some((term, now));
                tracing::info!("Raising the metadata format to {common}, which all registered nodes support");
                let batch = CommandBatch::new(vec![SetFormatVersion::new(common).into()]);
                self.propose(
                    now,
                    batch,
                    Some(term),
                    Box::new(|outcome| {
                        if let Err(error) = outcome {
                            tracing::debug!(
                                "Raising the metadata format failed and will be retried: {error}"
                            );
                        }
                    }),
                );
            }
            return;
        }
        let Some(broker) = self.own_registration() else { return };
        let broker_epoch = broker.epoch.get();
        let occasion = (self.term(), broker.epoch);
        let is_reported =
            self.formats.reported.is_some_and(|(then, at)| then == occasion && now.since_ms(at) < RESEND_MS);
        if leader == 0 || leader == raft_id(self.config.node_id) || is_reported {
            return;
        }
        if self.send_frame(leader, Body::KnownFormat { broker_epoch, format_version: own }) {
            self.formats.reported = Some((occasion, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_metadata::{Endpoint, InMemoryMetadata, MetadataLog as _, RegisterBroker};

    use super::*;

    #[test]
    fn the_format_is_the_newest_that_all_registered_brokers_support() {
        let log = InMemoryMetadata::new(NodeId(1));
        for id in 1..=3 {
            let endpoint = Endpoint {
                listener: "PLAINTEXT".to_owned(),
                host: "node".to_owned(),
                port: 9092,
                security_protocol: 0,
            };
            let register = RegisterBroker::new(NodeId(id), id.unsigned_abs().into(), vec![endpoint]);
            log.propose(CommandBatch::new(vec![register.into()]), Box::new(|outcome| drop(outcome.unwrap())));
        }
        let image = log.image();
        let mut formats = Formats::default();
        let common = |formats: &Formats| formats.common(&image, NodeId(1), 3);
        assert_eq!(common(&formats), None, "two brokers have not reported, like format 1 nodes");
        formats.record(NodeId(2), image.broker(NodeId(2)).unwrap().epoch, 3);
        assert_eq!(common(&formats), None, "one broker has not reported");
        formats.record(NodeId(3), BrokerEpoch(1), 3);
        assert_eq!(common(&formats), None, "the report is from an earlier broker epoch");
        let epoch = image.broker(NodeId(3)).unwrap().epoch;
        formats.record(NodeId(3), epoch, 2);
        assert_eq!(common(&formats), Some(2));
        formats.record(NodeId(3), epoch, 9);
        assert_eq!(common(&formats), Some(3), "the leader's own counts too");
        assert_eq!(formats.common(&image, NodeId(1), 1), None, "it has the format already");
    }
}
