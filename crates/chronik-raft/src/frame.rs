//! The frames that nodes exchange: Raft's own messages, and Chronik's requests to the leader and their replies.
//!
//! Every frame starts with a version and a kind. Kinds below 64 are Raft's message types, which [`wire`] encodes; this
//! module encodes the others. Integers are big-endian.

#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::arithmetic_side_effects))]

use bytes::{BufMut, Bytes, BytesMut};
use chronik_metadata::PathDelay;
use chronik_types::NodeId;
use raft::eraftpb::Message;

use crate::wire::{self, MESSAGE_VERSION, Reader, WireError};

const KIND_FORWARD: u8 = 64;
const KIND_FORWARD_REPLY: u8 = 65;
const KIND_BARRIER: u8 = 66;
const KIND_BARRIER_REPLY: u8 = 67;
const KIND_HEARTBEAT: u8 = 68;
const KIND_REJOIN: u8 = 69;
const KIND_REJOIN_REPLY: u8 = 70;
const KIND_KNOWN_FORMAT: u8 = 71;
const KIND_PATHS: u8 = 72;

/// The maximum length of the reason in a leader's rejection.
const REASON_BYTES_MAX: usize = 1024;

/// A frame with the raft ids of its sender and receiver.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Frame {
    pub(crate) to: u64,
    pub(crate) from: u64,
    pub(crate) body: Body,
}

/// A frame's payload.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Body {
    /// A Raft message.
    Raft(Box<Message>),
    /// A proposal forwarded to the leader: an encoded batch, including its request id.
    Forward { batch: Bytes },
    /// The leader's reply. It omits the batch's outcome, which each node computes by applying the batch.
    ForwardReply { incarnation: u64, sequence: u64, status: ForwardStatus },
    /// A `ReadIndex` request: asks the leader for its commit index, confirmed by a majority.
    Barrier { incarnation: u64, round: u64 },
    /// The confirmed commit index.
    BarrierReply { incarnation: u64, round: u64, index: u64 },
    /// A broker heartbeat.
    Heartbeat { broker_epoch: i64, incarnation: u128, applied_index: u64 },
    /// Tells the leader that this node has lost entries that it had acknowledged, and where its log ends.
    Rejoin { incarnation: u64, last_index: u64 },
    /// The leader's reply: the commit index that the node must reach before it votes.
    RejoinReply { incarnation: u64, committed: u64 },
    /// The newest metadata format that this broker supports. Only 0.2.0 and 0.3.0 send it and act on it.
    KnownFormat { broker_epoch: i64, format_version: u32 },
    /// How long this broker waits for the others.
    Paths(Vec<PathDelay>),
}

/// How the leader handled a forwarded proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ForwardStatus {
    /// It is in the leader's log, or has already been applied.
    Accepted { term: u64 },
    /// A retry may succeed, on this node or another.
    Retry,
    /// It is permanently rejected.
    Unacceptable { reason: String },
}

impl Frame {
    /// Wraps a Raft message.
    pub(crate) fn raft(message: Message) -> Self {
        Self { to: message.to, from: message.from, body: Body::Raft(Box::new(message)) }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        match &self.body {
            Body::Raft(message) => return wire::encode_message(message),
            Body::Forward { batch } => {
                self.put_head(&mut out, KIND_FORWARD);
                wire::put_bytes(&mut out, batch);
            }
            Body::ForwardReply { incarnation, sequence, status } => {
                self.put_head(&mut out, KIND_FORWARD_REPLY);
                out.put_u64(*incarnation);
                out.put_u64(*sequence);
                match status {
                    ForwardStatus::Accepted { term } => {
                        out.put_u8(0);
                        out.put_u64(*term);
                    }
                    ForwardStatus::Retry => out.put_u8(1),
                    ForwardStatus::Unacceptable { reason } => {
                        out.put_u8(2);
                        let reason = reason.as_bytes();
                        wire::put_bytes(&mut out, reason.get(..REASON_BYTES_MAX).unwrap_or(reason));
                    }
                }
            }
            Body::Barrier { incarnation, round } => {
                self.put_head(&mut out, KIND_BARRIER);
                out.put_u64(*incarnation);
                out.put_u64(*round);
            }
            Body::BarrierReply { incarnation, round, index } => {
                self.put_head(&mut out, KIND_BARRIER_REPLY);
                out.put_u64(*incarnation);
                out.put_u64(*round);
                out.put_u64(*index);
            }
            Body::Heartbeat { broker_epoch, incarnation, applied_index } => {
                self.put_head(&mut out, KIND_HEARTBEAT);
                out.put_i64(*broker_epoch);
                out.put_u128(*incarnation);
                out.put_u64(*applied_index);
            }
            Body::Rejoin { incarnation, last_index: index }
            | Body::RejoinReply { incarnation, committed: index } => {
                let is_request = matches!(self.body, Body::Rejoin { .. });
                self.put_head(&mut out, if is_request { KIND_REJOIN } else { KIND_REJOIN_REPLY });
                out.put_u64(*incarnation);
                out.put_u64(*index);
            }
            Body::KnownFormat { broker_epoch, format_version } => {
                self.put_head(&mut out, KIND_KNOWN_FORMAT);
                out.put_i64(*broker_epoch);
                out.put_u32(*format_version);
            }
            Body::Paths(delays) => {
                self.put_head(&mut out, KIND_PATHS);
                out.put_u64(delays.len() as u64);
                for delay in delays {
                    out.put_i32(delay.to.get());
                    out.put_u32(delay.probe_ms);
                    out.put_u32(delay.replication_ms);
                }
            }
        }
        out.freeze()
    }

    fn put_head(&self, out: &mut BytesMut, kind: u8) {
        out.put_u8(MESSAGE_VERSION);
        out.put_u8(kind);
        out.put_u64(self.to);
        out.put_u64(self.from);
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, WireError> {
        if bytes.get(1).is_none_or(|kind| *kind < KIND_FORWARD || KIND_PATHS < *kind) {
            return wire::decode_message(bytes).map(Self::raft);
        }
        let mut reader = wire::open_message(bytes)?;
        let kind = reader.u8()?;
        let (to, from) = (reader.u64()?, reader.u64()?);
        let body = match kind {
            KIND_FORWARD => Body::Forward { batch: reader.bytes()? },
            KIND_FORWARD_REPLY => Body::ForwardReply {
                incarnation: reader.u64()?,
                sequence: reader.u64()?,
                status: status(&mut reader)?,
            },
            KIND_BARRIER => Body::Barrier { incarnation: reader.u64()?, round: reader.u64()? },
            KIND_BARRIER_REPLY => {
                Body::BarrierReply { incarnation: reader.u64()?, round: reader.u64()?, index: reader.u64()? }
            }
            KIND_REJOIN => Body::Rejoin { incarnation: reader.u64()?, last_index: reader.u64()? },
            KIND_REJOIN_REPLY => Body::RejoinReply { incarnation: reader.u64()?, committed: reader.u64()? },
            KIND_KNOWN_FORMAT => {
                Body::KnownFormat { broker_epoch: reader.u64()?.cast_signed(), format_version: reader.u32()? }
            }
            KIND_PATHS => {
                Body::Paths((0..reader.u64()?).map(|_| delay(&mut reader)).collect::<Result<_, _>>()?)
            }
            _ => Body::Heartbeat {
                broker_epoch: reader.u64()?.cast_signed(),
                incarnation: reader.u128()?,
                applied_index: reader.u64()?,
            },
        };
        reader.end()?;
        Ok(Self { to, from, body })
    }
}

fn delay(reader: &mut Reader) -> Result<PathDelay, WireError> {
    Ok(PathDelay {
        to: NodeId(reader.u32()?.cast_signed()),
        probe_ms: reader.u32()?,
        replication_ms: reader.u32()?,
    })
}

fn status(reader: &mut Reader) -> Result<ForwardStatus, WireError> {
    match reader.u8()? {
        0 => Ok(ForwardStatus::Accepted { term: reader.u64()? }),
        1 => Ok(ForwardStatus::Retry),
        2 => {
            let reason = reader.bytes()?;
            let reason = reason.get(..REASON_BYTES_MAX).unwrap_or(&reason);
            Ok(ForwardStatus::Unacceptable { reason: String::from_utf8_lossy(reason).into_owned() })
        }
        other => Err(WireError::UnknownValue { what: "status of a forwarded proposal", value: other.into() }),
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::MessageType;

    use super::*;

    fn frames() -> Vec<Frame> {
        let verdicts = [
            ForwardStatus::Accepted { term: 7 },
            ForwardStatus::Retry,
            ForwardStatus::Unacceptable { reason: "too large".to_owned() },
        ];
        let mut bodies: Vec<Body> = verdicts
            .into_iter()
            .map(|status| Body::ForwardReply { incarnation: u64::MAX, sequence: 3, status })
            .collect();
        bodies.push(Body::Forward { batch: Bytes::from_static(b"a batch") });
        bodies.push(Body::Barrier { incarnation: 1, round: 2 });
        bodies.push(Body::BarrierReply { incarnation: 1, round: 2, index: 3 });
        bodies.push(Body::Heartbeat { broker_epoch: -1, incarnation: u128::MAX - 1, applied_index: 9 });
        bodies.push(Body::Rejoin { incarnation: 5, last_index: 1 });
        bodies.push(Body::RejoinReply { incarnation: 5, committed: 800 });
        bodies.push(Body::KnownFormat { broker_epoch: 70, format_version: 2 });
        bodies.push(Body::Paths(vec![PathDelay { to: NodeId(3), probe_ms: u32::MAX, replication_ms: 7 }]));
        let mut found: Vec<Frame> = bodies.into_iter().map(|body| Frame { to: 1, from: 2, body }).collect();
        let mut message = Message { to: 1, from: 2, term: 4, ..Message::default() };
        message.set_msg_type(MessageType::MsgHeartbeat);
        found.push(Frame::raft(message));
        found
    }

    #[test]
    fn frames_round_trip() {
        for frame in frames() {
            assert_eq!(Frame::decode(frame.encode()), Ok(frame));
        }
    }

    #[test]
    fn truncated_and_corrupt_frames_never_panic() {
        for frame in frames() {
            let encoded = frame.encode();
            for len in 0..encoded.len() {
                assert!(Frame::decode(encoded.slice(..len)).is_err(), "{len} bytes of {frame:?}");
            }
            for position in 0..encoded.len() {
                let mut changed = encoded.to_vec();
                changed[position] ^= 0xff;
                // Most mutations are valid frames. Decoding only has to return.
                drop(Frame::decode(changed.into()));
            }
            let mut longer = encoded.to_vec();
            longer.push(0);
            assert!(matches!(Frame::decode(longer.into()), Err(WireError::TrailingBytes { .. })));
        }
    }

    #[test]
    fn a_newer_version_is_rejected_with_its_number() {
        for frame in frames() {
            let mut encoded = frame.encode().to_vec();
            encoded[0] = 9;
            let error = Frame::decode(encoded.into()).unwrap_err();
            assert_eq!(error, WireError::UnknownVersion { found: 9, known: MESSAGE_VERSION });
            assert!(error.to_string().contains("version 9") && error.to_string().contains("upgrade"));
        }
    }

    #[test]
    fn a_rejection_reason_is_truncated() {
        let status = ForwardStatus::Unacceptable { reason: "é".repeat(2000) };
        let body = Body::ForwardReply { incarnation: 1, sequence: 1, status };
        let decoded = Frame::decode(Frame { to: 1, from: 2, body }.encode()).unwrap();
        let Body::ForwardReply { status: ForwardStatus::Unacceptable { reason }, .. } = decoded.body else {
            panic!("{decoded:?}")
        };
        assert_eq!(reason.len(), REASON_BYTES_MAX);
    }
}
