//! Summarizes peer messages and the log of a stopped node, for checkers and tools.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use chronik_disk::Disk;
use chronik_types::{LogIndex, NodeId, Term};
use raft::Storage;
use raft::eraftpb::{Message, MessageType};

use crate::frame::{Body, Frame};
use crate::store::{LogStore, StoreError, node_id};
use crate::wire::WireError;

/// The type of a message between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    /// Entries for a follower (`AppendEntries`).
    Append,
    /// A follower's response to entries or to a snapshot.
    AppendResponse,
    /// A candidate's vote request (`RequestVote`).
    Vote,
    /// The response to a vote request.
    VoteResponse,
    /// A pre-vote request (Raft thesis, section 9.6).
    PreVote,
    /// The response to a pre-vote request.
    PreVoteResponse,
    /// A snapshot for a follower (`InstallSnapshot`).
    Snapshot,
    /// The leader's heartbeat.
    Heartbeat,
    /// The response to the leader's heartbeat.
    HeartbeatResponse,
    /// A request to transfer leadership.
    TransferLeader,
    /// Tells the target of a leadership transfer to start an election immediately.
    TimeoutNow,
    /// A proposal forwarded to the leader.
    Forward,
    /// The leader's reply to a forwarded proposal.
    ForwardReply,
    /// A request for the leader's commit index (`ReadIndex`).
    Barrier,
    /// The leader's reply, with the commit index.
    BarrierReply,
    /// A broker's heartbeat to the leader, or the delays that it reports.
    BrokerHeartbeat,
    /// A rejoin request from a node that has lost entries that it had acknowledged.
    Lost,
    /// The leader's acceptance of a rejoin request, with the index that the node must reach before it votes.
    TakenBack,
    /// The newest metadata format that a broker supports.
    KnownFormat,
}

/// A message between nodes, without its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageSummary {
    /// The message type.
    pub kind: MessageKind,
    /// The sender.
    pub from: Option<NodeId>,
    /// The receiver.
    pub to: Option<NodeId>,
    /// The sender's term, or the term that it campaigns for; 0 if this is not a Raft message.
    pub term: Term,
    /// The index that the entries follow, or the last index that was appended.
    pub index: LogIndex,
    /// Whether it is a rejection.
    pub reject: bool,
    /// The number of entries that it carries.
    pub entry_count: usize,
}

/// Decodes and summarizes a message.
pub fn summarize_message(bytes: Bytes) -> Result<MessageSummary, WireError> {
    let frame = Frame::decode(bytes)?;
    let kind = match &frame.body {
        Body::Forward { .. } => MessageKind::Forward,
        Body::ForwardReply { .. } => MessageKind::ForwardReply,
        Body::Barrier { .. } => MessageKind::Barrier,
        Body::BarrierReply { .. } => MessageKind::BarrierReply,
        Body::Heartbeat { .. } | Body::Paths(_) => MessageKind::BrokerHeartbeat,
        Body::Rejoin { .. } => MessageKind::Lost,
        Body::RejoinReply { .. } => MessageKind::TakenBack,
        Body::KnownFormat { .. } => MessageKind::KnownFormat,
        Body::Raft(message) => return summarize_raft(message),
    };
    Ok(MessageSummary {
        kind,
        from: node_id(frame.from),
        to: node_id(frame.to),
        term: Term(0),
        index: LogIndex(0),
        reject: false,
        entry_count: 0,
    })
}

fn summarize_raft(message: &Message) -> Result<MessageSummary, WireError> {
    let kind = match message.get_msg_type() {
        MessageType::MsgAppend => MessageKind::Append,
        MessageType::MsgAppendResponse => MessageKind::AppendResponse,
        MessageType::MsgRequestVote => MessageKind::Vote,
        MessageType::MsgRequestVoteResponse => MessageKind::VoteResponse,
        MessageType::MsgRequestPreVote => MessageKind::PreVote,
        MessageType::MsgRequestPreVoteResponse => MessageKind::PreVoteResponse,
        MessageType::MsgSnapshot => MessageKind::Snapshot,
        MessageType::MsgHeartbeat => MessageKind::Heartbeat,
        MessageType::MsgHeartbeatResponse => MessageKind::HeartbeatResponse,
        MessageType::MsgTransferLeader => MessageKind::TransferLeader,
        MessageType::MsgTimeoutNow => MessageKind::TimeoutNow,
        local @ (MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp) => {
            return Err(WireError::UnknownValue {
                what: "type of Raft message between nodes",
                value: local as u64,
            });
        }
    };
    Ok(MessageSummary {
        kind,
        from: node_id(message.from),
        to: node_id(message.to),
        term: Term(message.term),
        index: LogIndex(message.index),
        reject: message.reject,
        entry_count: message.entries.len(),
    })
}

/// The durable state that a node would start with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    /// Its term.
    pub term: Term,
    /// The node that it voted for in that term.
    pub voted_for: Option<NodeId>,
    /// The last entry.
    pub last_index: LogIndex,
    /// That entry's term.
    pub last_term: Term,
    /// The cluster that it belongs to, once it is known.
    pub cluster_id: Option<Arc<str>>,
    /// The number of its last quorum recovery; 0 if there was none.
    pub recovery: u64,
}

/// Reads the log of a stopped node. A torn tail is truncated, as it would be at startup.
pub fn summarize_log(disk: Arc<dyn Disk>, dir: &Path, node: NodeId) -> Result<LogSummary, StoreError> {
    let (store, _image) = LogStore::open(disk, dir, node, &[])?;
    let hard_state = store.initial_state().map_or_default(|state| state.hard_state);
    let last_index = store.last_index();
    Ok(LogSummary {
        term: Term(hard_state.term),
        voted_for: node_id(hard_state.vote),
        last_index: LogIndex(last_index),
        last_term: Term(store.term(last_index).unwrap_or_default()),
        cluster_id: store.cluster_id().cloned(),
        recovery: store.recovery(),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            drop(super::summarize_message(bytes.into()));
        }
    }
}
