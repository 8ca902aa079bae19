//! Why a connection ends, in the words of the log.

use std::io;

use thiserror::Error;

use crate::limits::{FIRST_FRAME_BYTES_MAX, UNPROVED_REQUESTS_MAX};

/// Why a connection ended.
#[derive(Debug, Error)]
pub(crate) enum CloseReason {
    #[error("the client closed it")]
    ClientClosed,
    #[error("reading from it failed: {0}")]
    Receive(#[source] io::Error),
    #[error("writing to it failed: {0}")]
    Send(#[source] io::Error),
    #[error(
        "the client announced a request of {length} bytes, and the limit is {max} (socket.request.max.bytes)"
    )]
    FrameTooLong { length: i64, max: usize },
    #[error(
        "the client announced a request of {length} bytes, which is too short for one; it may speak another \
         protocol than Kafka's"
    )]
    FrameTooShort { length: i64 },
    #[error(
        "its first request is of {length} bytes and no Produce; the limit for that is {FIRST_FRAME_BYTES_MAX}. \
         The client may speak another protocol than Kafka's"
    )]
    FirstFrameTooLong { length: i64 },
    #[error(
        "the client speaks {spoken}, and this listener otherwise; set security.protocol={wanted} in the client's configuration"
    )]
    OtherProtocol { spoken: &'static str, wanted: &'static str },
    #[error("the client and this node do not agree on TLS: {0}")]
    Handshake(#[source] io::Error),
    #[error("no rule of ssl.principal.mapping.rules matches the client's certificate, of '{0}'")]
    UnknownSubject(String),
    #[error("the client did not prove within {0} ms who it is")]
    Unproved(u64),
    #[error("others came while the client had yet to prove who it is")]
    Displaced,
    #[error(
        "the client sent {UNPROVED_REQUESTS_MAX} requests without logging in; set its security.protocol and sasl.mechanism"
    )]
    UnprovedRequests,
    #[error("nothing happened on it for {0} ms (connections.max.idle.ms)")]
    Idle(u64),
    #[error("a request did not arrive in full in time")]
    SlowSender,
    #[error("the client did not read its answers for {0} ms")]
    SlowReader(u64),
    #[error("more connections come from its address than its quota allows (connection_creation_rate)")]
    AddressQuota,
    #[error("too many new connections wait for their turn (max.connection.creation.rate)")]
    CreationRate,
    #[error("{0}")]
    Broker(String),
    #[error("a request was dropped unanswered")]
    Unanswered,
    #[error("the handler of a request panicked: {0}")]
    HandlerPanicked(String),
    #[error("a transaction of its producer was aborted for its timeout, or has another coordinator")]
    Ended,
    #[error("this node is shutting down")]
    ShuttingDown,
}
