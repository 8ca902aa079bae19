//! Converts group coordinator results to Kafka responses.

use chronik_coordinator::Response;
use chronik_protocol::messages::DeleteGroupsResponseV3;

use crate::context::RequestContext;

/// Sends the coordinator's result to the client.
pub(super) fn send(context: RequestContext, response: Response) {
    match response {
        Response::JoinGroup(response) => context.reply(&response),
        Response::SyncGroup(response) => context.reply(&response),
        Response::Heartbeat(response) => context.reply(&response),
        Response::ConsumerGroupHeartbeat(response) => context.reply(&response),
        Response::ShareGroupHeartbeat(response) => context.reply(&response),
        Response::StreamsGroupHeartbeat(response) => context.reply(&*response),
        Response::AlterShareGroupOffsets(response) => context.reply(&response),
        Response::DeleteShareGroupOffsets(response) => context.reply(&response),
        Response::LeaveGroup(response) => context.reply(&response),
        Response::OffsetCommit(response) => context.reply(&response),
        Response::TxnOffsetCommit(response) => context.reply(&response),
        Response::OffsetDelete(response) => context.reply(&response),
        Response::DeleteGroups(results) => {
            context.reply(&DeleteGroupsResponseV3 { results, ..Default::default() });
        }
        // `Ended` is only for the marker receiver, never the result of a client request.
        Response::Superseded => context.close_because(
            "late transactional offset commit: the producer has switched to a newer connection".to_owned(),
        ),
        Response::Ended(_) => {
            context.close_because("the coordinator returned a marker result for a client request".to_owned());
        }
    }
}
