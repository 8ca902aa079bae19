//! Shows the checkers each share request when it reaches its broker, and each response when it leaves.
//!
//! Clients do not know when a lock began, and miss the deliveries and confirmations whose responses are lost.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_broker::{Reply, ResponsePart};
use chronik_metadata::MetadataLog as _;
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, RequestHeader, decode_request, decode_response};
use chronik_protocol::messages::{
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
};
use chronik_protocol::wire::Reader;
use chronik_types::{PartitionIndex, TopicPartition};

use super::{FINAL_EPOCH, SHARE_VERSION};
use crate::cluster::checkers::{Acknowledgement, Holder, PartitionKey, ShareLeader};
use crate::cluster::effects::Incarnation;
use crate::cluster::network::Endpoint;
use crate::cluster::world::World;

/// A share request that a broker has not responded to yet.
pub(in crate::cluster) struct ObservedRequest {
    api_key: ApiKey,
    incarnation: Incarnation,
    holder: Holder,
    /// The acknowledgements, each with whether its sender had a live lock.
    acknowledgements: Vec<(Acknowledgement, bool)>,
    /// Whether its session may have ended since. The records in its response are then released already.
    may_have_ended: bool,
}

/// The parts of a share request that the checkers need.
struct Request {
    api_key: ApiKey,
    member: String,
    session_epoch: i32,
    /// The partition, offset and type of each acknowledgement.
    acknowledgements: Vec<(PartitionKey, i64, i8)>,
}

/// Lists the acknowledgements in either request, whose types differ. The clients send one type per offset.
macro_rules! summarize {
    ($api_key:expr, $request:expr) => {{
        let request = $request;
        let mut acknowledgements = Vec::new();
        for topic in request.topics {
            for partition in topic.partitions {
                let key = PartitionKey { topic: topic.topic_id, partition: partition.partition_index };
                for batch in partition.acknowledgement_batches {
                    let each = (batch.first_offset..).zip(batch.acknowledge_types);
                    acknowledgements.extend(each.map(|(offset, kind)| (key, offset, kind)));
                }
            }
        }
        let (member, session_epoch) = (request.member_id?, request.share_session_epoch);
        Some(Request { api_key: $api_key, member, session_epoch, acknowledgements })
    }};
}

fn decode(frame: &Bytes) -> Option<Request> {
    let body = frame.slice(FRAME_LENGTH_BYTES..);
    let mut reader = Reader::new(&body);
    let header = RequestHeader::decode(&mut reader).ok()?;
    match header.api_key {
        ApiKey::ShareFetch => {
            summarize!(header.api_key, decode_request::<ShareFetchRequest>(&mut reader, &header).ok()?)
        }
        ApiKey::ShareAcknowledge => {
            summarize!(header.api_key, decode_request::<ShareAcknowledgeRequest>(&mut reader, &header).ok()?)
        }
        _ => None,
    }
}

/// Joins a response, with zeros for its file regions. Reading them would consume the disk's faults.
fn without_file_contents(parts: &[ResponsePart]) -> Bytes {
    let mut whole = BytesMut::new();
    for part in parts {
        match part {
            ResponsePart::Bytes(bytes) => whole.extend_from_slice(bytes),
            ResponsePart::File { len_bytes, .. } => {
                whole.resize(whole.len() + usize::try_from(*len_bytes).unwrap_or(0), 0);
            }
        }
    }
    whole.freeze().slice(FRAME_LENGTH_BYTES..)
}

impl World {
    /// Observes a request that a process is about to handle.
    pub(in crate::cluster) fn observe_share_request(&mut self, stream: u64, request: u64, frame: &Bytes) {
        let Some(stream) = self.network.streams.get(&stream).filter(|_| self.plan.shares.is_some()) else {
            return;
        };
        let (Endpoint::Client(client), Some(incarnation)) = (stream.from, stream.incarnation) else { return };
        let Some(Request { api_key, member, session_epoch, acknowledgements }) = decode(frame) else {
            return;
        };
        let holder = Holder { client, member: member.into() };
        let mut observed = Vec::new();
        for (key, offset, kind) in acknowledgements {
            let Some(leader) = self.share_leader(incarnation, key) else { continue };
            let acknowledgement = Acknowledgement { key, offset, kind, leader, at_ms: self.now_ms };
            let was_held = self.checkers.acknowledgement_arrived(&holder, &acknowledgement);
            self.trace.record(format_args!(
                "{} {leader} receives type {kind} for {key} offset {offset} from {}, which holds it: {was_held}",
                self.now_ms, holder.member
            ));
            observed.push((acknowledgement, was_held));
        }
        if session_epoch == FINAL_EPOCH {
            self.checkers.share_sessions_ended(client, incarnation);
        }
        let observed = ObservedRequest {
            api_key,
            incarnation,
            holder,
            acknowledgements: observed,
            may_have_ended: false,
        };
        self.share_requests.insert(request, observed);
    }

    /// Observes a response, even if its connection has closed.
    pub(in crate::cluster) fn observe_share_reply(&mut self, request: u64, reply: &Reply) {
        let (Some(request), Reply::Response(response)) = (self.share_requests.remove(&request), reply) else {
            return;
        };
        if self.observe_response(&request, &without_file_contents(&response.parts)).is_none() {
            self.checkers.defect("a share response cannot be decoded");
        }
        if request.may_have_ended {
            self.checkers.share_sessions_ended(request.holder.client, request.incarnation);
        }
    }

    /// Observes that a process has lost a client's connection, which ends the sessions that were opened on it.
    pub(in crate::cluster) fn observe_share_disconnect(&mut self, client: usize, incarnation: Incarnation) {
        self.checkers.share_sessions_ended(client, incarnation);
        for request in self.share_requests.values_mut() {
            request.may_have_ended |= request.holder.client == client && request.incarnation == incarnation;
        }
    }

    fn observe_response(&mut self, request: &ObservedRequest, frame: &Bytes) -> Option<()> {
        if request.api_key == ApiKey::ShareAcknowledge {
            for topic in decode_response::<ShareAcknowledgeResponse>(frame, SHARE_VERSION).ok()?.1.responses {
                for partition in topic.partitions {
                    let key = PartitionKey { topic: topic.topic_id, partition: partition.partition_index };
                    self.observe_outcome(request, key, partition.error_code);
                }
            }
            return Some(());
        }
        for topic in decode_response::<ShareFetchResponse>(frame, SHARE_VERSION).ok()?.1.responses {
            for partition in topic.partitions {
                let key = PartitionKey { topic: topic.topic_id, partition: partition.partition_index };
                self.observe_outcome(request, key, partition.acknowledge_error_code);
                let Some(leader) = self.share_leader(request.incarnation, key) else { continue };
                for range in partition.acquired_records {
                    let (first, last, count) = (range.first_offset, range.last_offset, range.delivery_count);
                    self.trace.record(format_args!(
                        "{} {leader} delivers {key} offsets {first} to {last} to {}, delivery {count}",
                        self.now_ms, request.holder.member
                    ));
                    for offset in first..=last {
                        self.counts.shares.deliveries += 1;
                        self.counts.shares.redeliveries += u64::from(1 < count);
                        self.checkers.delivered(self.now_ms, leader, &request.holder, (key, offset), count);
                    }
                }
            }
        }
        Some(())
    }

    /// Observes the outcome of a request's acknowledgements for one partition.
    fn observe_outcome(&mut self, request: &ObservedRequest, key: PartitionKey, error_code: i16) {
        let acknowledgements: Vec<_> =
            request.acknowledgements.iter().filter(|(it, _)| it.key == key).collect();
        let Some((first, _)) = acknowledgements.first() else { return };
        self.trace.record(format_args!(
            "{} {} responds with error {error_code} to the acknowledgements of {} for {key} from offset {}",
            self.now_ms, first.leader, request.holder.member, first.offset
        ));
        for (acknowledgement, was_held) in acknowledgements.into_iter().filter(|_| error_code == 0) {
            self.counts.shares.confirmed += 1;
            self.checkers.acknowledgement_confirmed(&request.holder, acknowledgement, *was_held);
        }
    }

    /// The process and the leader epoch that its log is in. The process's metadata image may be ahead of its log.
    fn share_leader(&self, incarnation: Incarnation, key: PartitionKey) -> Option<ShareLeader> {
        let process = self.process(Some(incarnation))?;
        let topic = Arc::clone(&process.handle.image().topic_by_id(key.topic)?.name);
        let log = process.logs.get(&TopicPartition { topic, partition: PartitionIndex(key.partition) })?;
        let epoch = log.latest_epoch().filter(|_| log.topic_id() == key.topic)?;
        Some(ShareLeader { incarnation, epoch })
    }
}
