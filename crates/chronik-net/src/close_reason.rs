//! The reasons for closing a connection, as they are logged.

use std::io;

use thiserror::Error;

use crate::limits::{FIRST_FRAME_BYTES_MAX, UNAUTHENTICATED_REQUESTS_MAX};

/// The reason a connection was closed.
#[derive(Debug, Error)]
pub(crate) enum CloseReason {
    #[error("the client closed it")]
    ClientClosed,
    #[error("reading from it failed: {0}")]
    Receive(#[source] io::Error),
    #[error("writing to it failed: {0}")]
    Send(#[source] io::Error),
    #[error(
        "the client announced a request of {length} bytes, and the limit is {max} (socket.request.max.bytes); \
         lower the producer's max.request.size, or check that it is a Kafka client"
    )]
    FrameTooLong { length: i64, max: usize },
    #[error(
        "the client announced a request of {length} bytes before authenticating, and the limit is {max} \
         (sasl.server.max.receive.size)"
    )]
    LoginTooLong { length: i64, max: usize },
    #[error("too many clients are sending large requests before authenticating; it can retry")]
    LargeLogins,
    #[error(
        "the client announced a request of {length} bytes, which is too short; it may not be using the Kafka \
         protocol"
    )]
    FrameTooShort { length: i64 },
    #[error(
        "its first request has {length} bytes and names no Kafka API; the limit is {FIRST_FRAME_BYTES_MAX}. \
         The client may not be using the Kafka protocol"
    )]
    FirstFrameTooLong { length: i64 },
    #[error(
        "the client connects {actual}, which does not match this listener; set security.protocol={wanted} in \
         the client's configuration"
    )]
    OtherProtocol { actual: &'static str, wanted: &'static str },
    #[error(
        "the client speaks HTTP, but this is a Kafka port; the console, health checks and metrics are on http.port"
    )]
    Http,
    #[error("the TLS handshake failed: {}", chronik_tls::explain(.0))]
    Handshake(#[source] io::Error),
    #[error("no rule of ssl.principal.mapping.rules matches the client's certificate subject '{0}'")]
    UnknownSubject(String),
    #[error(
        "a rule of ssl.principal.mapping.rules needs too much backtracking for the client's certificate subject '{0}'; \
         simplify its pattern"
    )]
    CostlyRule(String),
    #[error("cannot parse the subject of the client's certificate; reissue the certificate")]
    UnreadableSubject,
    #[error("the client sent nothing within {0} ms")]
    Silent(u64),
    #[error("the client did not authenticate within {0} ms; check its security.protocol and sasl.mechanism")]
    Unauthenticated(u64),
    #[error("the client had not authenticated yet and was evicted by newer connections")]
    Evicted,
    #[error(
        "the client sent {UNAUTHENTICATED_REQUESTS_MAX} requests without authenticating; set its security.protocol \
         and sasl.mechanism"
    )]
    UnauthenticatedRequests,
    #[error("it was idle for {0} ms (connections.max.idle.ms)")]
    Idle(u64),
    #[error("the client stalled for {0} ms while sending a request; check the client and its network")]
    SlowSender(u64),
    #[error(
        "the client did not read its responses for {0} ms; check whether its process is paused or overloaded"
    )]
    SlowReader(u64),
    #[error("its address has exceeded its connection rate quota (connection_creation_rate)")]
    AddressQuota,
    #[error("too many new connections are being throttled (max.connection.creation.rate)")]
    CreationRate,
    #[error("{0}")]
    Broker(String),
    #[error("a request was dropped without a response; the client can send it again")]
    NoResponse,
    #[error("the handler of a request panicked: {0}")]
    HandlerPanicked(String),
    #[error("its producer's transaction timed out and was aborted, or moved to another coordinator")]
    Ended,
    #[error("an operator has revoked its user's access")]
    Revoked,
    #[error("this node is shutting down")]
    ShuttingDown,
}
