//! `WriteTxnMarkers` (key 27, versions 1–2): writes transaction markers to partitions that this broker leads.
//! Transaction coordinators send it, and so does Kafka's admin client to abort a hanging transaction (KIP-664).

use std::sync::Arc;

use chronik_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use chronik_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use chronik_protocol::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct WriteTxnMarkers;

impl Api for WriteTxnMarkers {
    type Request = WriteTxnMarkersRequest;
    type Response = WriteTxnMarkersResponse;

    const VERSIONS: (i16, i16) = (1, 2);
    const RUNS_CONCURRENTLY: bool = true;
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Write, resource: Resource::Resource });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: WriteTxnMarkersRequest) {
        let permissions = broker.access_control.permissions(&context);
        let may_write = permissions.allows(Operation::Alter, AclResource::CLUSTER)
            || permissions.authorize(Operation::ClusterAction, AclResource::CLUSTER);
        if !may_write {
            context.reply(&rejected(&request));
            return;
        }
        let now = context.now;
        broker.marker_receiver.write(now, request, Box::new(move |response| context.reply(&response)));
    }
}

fn rejected(request: &WriteTxnMarkersRequest) -> WriteTxnMarkersResponse {
    let error_code = ErrorCode::ClusterAuthorizationFailed.code();
    let marker = |marker: &WritableTxnMarker| {
        let topics = marker.topics.iter().map(|topic| {
            let partitions = topic.partition_indexes.iter();
            let partitions = partitions
                .map(|index| WritableTxnMarkerPartitionResult { partition_index: *index, error_code });
            WritableTxnMarkerTopicResult { name: topic.name.clone(), partitions: partitions.collect() }
        });
        WritableTxnMarkerResult { producer_id: marker.producer_id, topics: topics.collect() }
    };
    WriteTxnMarkersResponse { markers: request.markers.iter().map(marker).collect() }
}
