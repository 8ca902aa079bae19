//! Repairs corrupt batches on this broker's disks from other replicas.
//!
//! All replicas hold the same bytes below the high watermark. A broker that finds a corrupt batch fetches it from
//! another replica, as Kafka's replica verification tool does, and overwrites its own. The ISR and the leader do not
//! change, and readers get the records again within milliseconds. If no replica has a matching batch, the log treats it
//! as lost, and the replica withdraws and fetches again (ADR 15).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use chronik_log::{Corruption, LogManager, Mover, Repair, ScrubStep, Scrubber, ScrubberOptions};
use chronik_metadata::{ConfigResource, MetadataImage};
use chronik_types::{MonotonicMs, NodeId, Now};
use parking_lot::Mutex;

use super::ReplicaFetchers;
use super::request::{decode, encode_repair};
use crate::peer::{PeerChannel, PeerError, endpoint_of};

/// The rate of moves between log directories, in bytes per second.
const MOVE_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

/// The state of repairs.
pub(crate) struct Repairs {
    scrubber: Mutex<Scrubber>,
    /// Runs in turn with the scrubber, which therefore never reads a log while it changes directories.
    mover: Mutex<Mover>,
    /// Whether a repair request is in flight. Corruption that is found during that time is found again later.
    is_request_in_flight: AtomicBool,
}

impl Repairs {
    pub(crate) fn new(logs: &Arc<LogManager>, options: ScrubberOptions) -> Self {
        let scrubber = Scrubber::new(Arc::clone(logs), options);
        Self {
            scrubber: Mutex::new(scrubber),
            mover: Mutex::new(Mover::new(Arc::clone(logs))),
            is_request_in_flight: AtomicBool::new(false),
        }
    }
}

impl ReplicaFetchers {
    /// Scans a small part of the logs for corruption, and requests a repair if it finds any. Also copies a small part of
    /// a log that is being moved between directories. Returns when to run again. Call it from one thread only; it blocks on disk IO.
    pub fn scrub(self: &Arc<Self>, now: Now) -> MonotonicMs {
        let ScrubStep { next, corruption: damage } = self.repairs.scrubber.lock().step(now);
        if let Some(damage) = damage {
            self.request_repair(damage);
        }
        let image = self.cluster.metadata.image();
        let resources = [ConfigResource::Broker(self.cluster.node_id()), ConfigResource::BrokerDefault];
        let rate = resources.iter().find_map(|resource| image.config(resource, MOVE_RATE)?.parse().ok());
        let move_at = self.repairs.mover.lock().step(now, rate.unwrap_or(u64::MAX));
        move_at.map_or(next, |move_at| move_at.min(next))
    }

    fn request_repair(self: &Arc<Self>, damage: Corruption) {
        let image = self.cluster.metadata.image();
        let sources = self.other_replicas(&image, &damage);
        let (partition, offset) = (damage.log.topic_partition(), damage.offset);
        if damage.attempt == 0 && sources.is_empty() {
            tracing::error!(
                "{partition} is corrupt at offset {offset} ({}), and no other active broker has a replica",
                damage.reason
            );
        } else if damage.attempt == 0 {
            tracing::warn!(
                "{partition} is corrupt at offset {offset} ({}); repairing it from another replica",
                damage.reason
            );
        }
        let request_count = damage.request_count();
        let is_busy = self.repairs.is_request_in_flight.load(Ordering::Acquire);
        damage.await_replicas(is_busy || request_count < sources.len());
        if sources.is_empty() || is_busy || self.cluster.is_stopping() {
            return;
        }
        // Try each replica in turn.
        let source = sources.get(request_count % sources.len());
        damage.count_request();
        let target = source.and_then(|source| Some((*source, endpoint_of(&image, *source)?)));
        let frame = encode_repair(damage.log.topic_id(), partition.partition, damage.fetch_offset());
        let (Some((source, address)), Ok(frame)) = (target, frame) else { return };
        self.repairs.is_request_in_flight.store(true, Ordering::Release);
        let fetchers = Arc::downgrade(self);
        let done = Box::new(move |response: Result<Bytes, PeerError>| {
            let Some(fetchers) = fetchers.upgrade() else { return };
            repair(&damage, source, response);
            fetchers.repairs.is_request_in_flight.store(false, Ordering::Release);
        });
        self.peers.call(source, PeerChannel::Repairs, address, frame, done);
    }

    /// Returns the partition's other active replicas: the leader first, then the ISR, then the rest.
    fn other_replicas(&self, image: &MetadataImage, damage: &Corruption) -> Vec<NodeId> {
        let topic = image.topic_by_id(damage.log.topic_id());
        let index = damage.log.topic_partition().partition;
        let Some(state) = topic.and_then(|topic| topic.partition(index)) else { return Vec::new() };
        let is_active = |node: &NodeId| image.broker(*node).is_some_and(|broker| broker.is_active());
        let mut sources: Vec<NodeId> = Vec::new();
        for node in state.leader.iter().chain(state.isr.iter()).chain(state.replicas.iter()) {
            if *node != self.cluster.node_id() && is_active(node) && !sources.contains(node) {
                sources.push(*node);
            }
        }
        sources
    }
}

/// Applies a repair response. If it does not help, the corruption is found again and the next replica is tried.
fn repair(damage: &Corruption, source: NodeId, response: Result<Bytes, PeerError>) {
    let partition = damage.log.topic_partition();
    let offset = damage.offset;
    let records = match response.map(|frame| decode(&frame)) {
        Ok(Ok(decoded)) => decoded.partitions.into_iter().find_map(|(_, data)| data.records),
        Ok(Err(error)) => {
            tracing::debug!("cannot decode the repair response of broker {source} for {partition}: {error}");
            None
        }
        Err(error) => {
            tracing::debug!("no repair response from broker {source} for {partition}: {error}");
            None
        }
    };
    match damage.log.repair(damage, &records.unwrap_or_default()) {
        Ok(Repair::Done { len_bytes }) => tracing::info!(
            "{partition} is repaired at offset {offset}: copied {len_bytes} bytes from broker {source}"
        ),
        Ok(Repair::Mismatch) => {
            tracing::debug!(
                "{partition} is not repaired at offset {offset}: broker {source} has no matching batch"
            );
        }
        Err(error) => tracing::warn!("{partition} is not repaired at offset {offset}: {error}"),
    }
}
