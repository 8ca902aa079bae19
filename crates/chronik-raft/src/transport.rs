//! The outbound transport: encoded messages, ordered per peer.

use std::collections::VecDeque;

use bytes::Bytes;
use chronik_types::NodeId;

/// Sends messages to other nodes. Messages to one peer must arrive in order, but may be lost.
pub trait Transport: Send {
    /// Queues a message for a peer without blocking. `Err` means that it was dropped, because the queue is full or
    /// there is no connection; the node then probes that peer before it sends more.
    fn send(&mut self, to: NodeId, message: PeerMessage) -> Result<(), Dropped>;
}

/// A message was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dropped;

/// A message for a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerMessage {
    /// The encoded message, which the peer passes to its own node.
    pub bytes: Bytes,
    /// Whether it is a snapshot. Snapshots are large, so they are sent separately and do not delay other messages. The
    /// transport must report whether each one arrived.
    pub is_snapshot: bool,
}

/// A transport for a node without peers.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeers;

impl Transport for NoPeers {
    fn send(&mut self, _to: NodeId, _message: PeerMessage) -> Result<(), Dropped> {
        Err(Dropped)
    }
}

/// The send queue for one peer, bounded by count and size.
#[derive(Debug, Default)]
pub struct PeerQueue {
    messages: VecDeque<PeerMessage>,
    queued_bytes: usize,
}

impl PeerQueue {
    /// The maximum number of queued messages. A peer that is further behind is better served by fresh messages when it
    /// returns.
    pub const MESSAGES_MAX: usize = 1024;

    /// The maximum queued size, excluding snapshots: a few full appends.
    pub const BYTES_MAX: usize = 16 << 20;

    /// An empty queue.
    pub fn new() -> Self {
        Self::default()
    }

    /// Queues a message unless the queue is full. An empty queue accepts a message of any size.
    pub fn push(&mut self, message: PeerMessage) -> Result<(), Dropped> {
        let total_bytes = self.queued_bytes.saturating_add(message.bytes.len());
        if !self.messages.is_empty()
            && (Self::MESSAGES_MAX <= self.messages.len() || Self::BYTES_MAX < total_bytes)
        {
            return Err(Dropped);
        }
        self.queued_bytes = total_bytes;
        self.messages.push_back(message);
        Ok(())
    }

    /// Removes and returns the oldest message.
    pub fn pop(&mut self) -> Option<PeerMessage> {
        let message = self.messages.pop_front()?;
        self.queued_bytes = self.queued_bytes.saturating_sub(message.bytes.len());
        Some(message)
    }

    /// Drops all messages, for example when the connection is lost.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// The number of queued messages.
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// Whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(len_bytes: usize) -> PeerMessage {
        PeerMessage { bytes: Bytes::from(vec![0; len_bytes]), is_snapshot: false }
    }

    #[test]
    fn a_queue_is_ordered_and_bounded() {
        let mut queue = PeerQueue::new();
        for len_bytes in 0..PeerQueue::MESSAGES_MAX {
            assert_eq!(queue.push(message(len_bytes)), Ok(()));
        }
        assert_eq!(queue.push(message(0)), Err(Dropped));
        assert_eq!(queue.pop(), Some(message(0)));
        assert_eq!(queue.pop(), Some(message(1)));
        assert_eq!(queue.push(message(7)), Ok(()));
        queue.clear();
        assert!(queue.is_empty());
        assert_eq!(queue.push(message(PeerQueue::BYTES_MAX + 1)), Ok(()));
        assert_eq!(queue.push(message(1)), Err(Dropped));
        queue.pop();
        assert_eq!((queue.len(), queue.push(message(1))), (0, Ok(())));
    }
}
