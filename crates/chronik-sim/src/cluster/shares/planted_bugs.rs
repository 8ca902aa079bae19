//! The planted bugs that alter the messages of share groups.

use bytes::Bytes;
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{
    FRAME_LENGTH_BYTES, RequestHeader, decode_request, decode_response, encode_request, encode_response,
};
use chronik_protocol::messages::{
    Message, ReadShareGroupStateResponse, ShareAcknowledgeRequest, WriteShareGroupStateRequest,
};
use chronik_protocol::wire::Reader;

use super::acknowledge_type::{ACCEPT, REJECT, RELEASE, RENEW};
use crate::cluster::planted_bugs::PlantedBug;

/// The version of `ReadShareGroupState` that brokers send to each other.
const READ_VERSION: i16 = 0;

/// Alters a request after the checkers have seen it. Returns `None` if the bug does not affect it.
pub(in crate::cluster) fn alter_request(bug: PlantedBug, frame: &Bytes) -> Option<Bytes> {
    let (from, to) = match bug {
        PlantedBug::ReleaseOnRenewal => (RENEW, RELEASE),
        PlantedBug::ReleaseOnAccept => (ACCEPT, RELEASE),
        PlantedBug::AcceptOnReject => (REJECT, ACCEPT),
        PlantedBug::LoseShareStateWrites => {
            return alter(
                frame,
                ApiKey::WriteShareGroupState,
                |request: &mut WriteShareGroupStateRequest| {
                    for partition in request.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                        partition.state_batches.clear();
                    }
                },
            );
        }
        _ => return None,
    };
    alter(frame, ApiKey::ShareAcknowledge, |request: &mut ShareAcknowledgeRequest| {
        let partitions = request.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        let batches = partitions.flat_map(|partition| &mut partition.acknowledgement_batches);
        for kind in batches.flat_map(|batch| &mut batch.acknowledge_types).filter(|kind| **kind == from) {
            *kind = to;
        }
    })
}

fn alter<M: Message>(frame: &Bytes, api_key: ApiKey, change: impl FnOnce(&mut M)) -> Option<Bytes> {
    let body = frame.slice(FRAME_LENGTH_BYTES..);
    let mut reader = Reader::new(&body);
    let header = RequestHeader::decode(&mut reader).ok().filter(|header| header.api_key == api_key)?;
    let mut request = decode_request::<M>(&mut reader, &header).ok()?;
    change(&mut request);
    encode_request(header.correlation_id, None, &request, header.api_version).ok()
}

/// Raises the start offsets in a `ReadShareGroupState` response by one record.
pub(in crate::cluster) fn advance_start_offsets(frame: &Bytes) -> Option<Bytes> {
    let (id, mut response) = decode_response::<ReadShareGroupStateResponse>(frame, READ_VERSION).ok()?;
    for partition in response.results.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.start_offset = partition.start_offset.max(0) + 1;
    }
    Some(encode_response(id, &response, READ_VERSION).ok()?.slice(FRAME_LENGTH_BYTES..))
}
