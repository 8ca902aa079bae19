//! The format of the metadata: which one the build of each node knows, and when the leader raises the image's.
//!
//! A node whose build knows a newer format than the image has tells every leader so. The leader proposes the newest format that
//! all registered brokers know: of nodes that know formats 3, 3 and 2 the image gets 2, and 3 once the last one is upgraded. What
//! a broker has said counts for its registration, so that nothing is taken for granted of the process that comes after it.

use std::collections::BTreeMap;

use chronik_metadata::{CommandBatch, MetadataImage, SetFormatVersion};
use chronik_types::{BrokerEpoch, MonotonicMs, NodeId, Term};

use super::RaftNode;
use crate::frame::Body;
use crate::store::raft_id;

/// How long until the leader is told again, in case the first time was lost. Builds of format 1 log a line each time.
const TELL_AGAIN_MS: u64 = 60_000;

/// How long until a proposal that came to nothing is made again.
const RAISE_AGAIN_MS: u64 = 5_000;

/// What a node knows of the formats that others know.
#[derive(Default)]
pub(super) struct Formats {
    known: BTreeMap<NodeId, (BrokerEpoch, u32)>,
    /// In which term and for which registration this node has told the leader its own, and when.
    told: Option<((Term, BrokerEpoch), MonotonicMs)>,
    /// When this node has proposed to raise the format, in which term.
    proposed: Option<(Term, MonotonicMs)>,
}

impl Formats {
    /// A broker of this registration has said what it knows.
    pub(super) fn note(&mut self, node: NodeId, epoch: BrokerEpoch, format_version: u32) {
        self.known.insert(node, (epoch, format_version));
    }

    /// The newest format that all registered brokers know, where it is newer than the image's. `own` is the leader's.
    fn common(&self, image: &MetadataImage, leader: NodeId, own: u32) -> Option<u32> {
        let in_force = image.format_version();
        let known = image.brokers().map(|broker| match self.known.get(&broker.id) {
            _ if broker.id == leader => own,
            Some((epoch, known)) if *epoch == broker.epoch => *known,
            Some(_) | None => in_force,
        });
        known.min().filter(|common| in_force < *common)
    }
}

impl RaftNode {
    /// Tells the leader which format this build knows, or raises the image's where this node leads.
    pub(super) fn pump_formats(&mut self, now: MonotonicMs) {
        let own = self.config.format_version_max;
        if own <= self.image.format_version() {
            return;
        }
        let leader = self.leadership().leader;
        if self.is_leader() {
            let term = self.term();
            let is_asked = self
                .formats
                .proposed
                .is_some_and(|(then, at)| then == term && now.since_ms(at) < RAISE_AGAIN_MS);
            // A single node serves as soon as its broker is registered, so its format has to come first.
            let is_alone = self.is_only_voter()
                && self.conf_state.learners.is_empty()
                && self.image.brokers().next().is_none();
            let common = self.formats.common(&self.image, self.config.node_id, own);
            if let Some(common) = common.or(is_alone.then_some(own))
                && !is_asked
            {
                self.formats.proposed = Some((term, now));
                tracing::info!("Raising the metadata format to {common}, which all registered nodes know");
                let batch = CommandBatch::new(vec![SetFormatVersion::new(common).into()]);
                self.propose(
                    now,
                    batch,
                    Some(term),
                    Box::new(|outcome| {
                        if let Err(error) = outcome {
                            tracing::debug!("The metadata format is raised later: {error}");
                        }
                    }),
                );
            }
            return;
        }
        let Some(broker) = self.own_registration() else { return };
        let broker_epoch = broker.epoch.get();
        let occasion = (self.term(), broker.epoch);
        let is_told =
            self.formats.told.is_some_and(|(then, at)| then == occasion && now.since_ms(at) < TELL_AGAIN_MS);
        if leader == 0 || leader == raft_id(self.config.node_id) || is_told {
            return;
        }
        if self.send_frame(leader, Body::KnownFormat { broker_epoch, format_version: own }) {
            self.formats.told = Some((occasion, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_metadata::{Endpoint, InMemoryMetadata, MetadataLog as _, RegisterBroker};

    use super::*;

    #[test]
    fn the_format_is_the_newest_that_all_registered_brokers_know() {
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
        assert_eq!(common(&formats), None, "two have said nothing, as nodes of format 1 do");
        formats.note(NodeId(2), image.broker(NodeId(2)).unwrap().epoch, 3);
        assert_eq!(common(&formats), None, "one has said nothing");
        formats.note(NodeId(3), BrokerEpoch(1), 3);
        assert_eq!(common(&formats), None, "an earlier registration said it");
        let epoch = image.broker(NodeId(3)).unwrap().epoch;
        formats.note(NodeId(3), epoch, 2);
        assert_eq!(common(&formats), Some(2));
        formats.note(NodeId(3), epoch, 9);
        assert_eq!(common(&formats), Some(3), "the leader's own counts too");
        assert_eq!(formats.common(&image, NodeId(1), 1), None, "it has the format already");
    }
}
