//! One request on its way through the broker.

use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{self, RequestHeader};
use chronik_protocol::messages::Message;
use chronik_types::Now;

use crate::connection::Connection;
use crate::reply::{Reply, Responder, Response};

/// What a client's quota counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quota {
    /// The time that requests take.
    Request,
    /// That, and the bytes of the request.
    Produce,
    /// That, and the bytes of records in the answer.
    Fetch,
    /// That, and the partitions made and deleted (KIP-599).
    Mutation {
        /// The first version whose clients know that they have changed too much.
        told_from: i16,
    },
}

/// What a handler knows of its request beside the body, and how it answers.
///
/// A context is answered once, by value; one that is dropped closes the connection, so that a client never waits
/// for an answer that does not come.
pub(crate) struct RequestContext {
    pub(crate) now: Now,
    pub(crate) connection: Arc<Connection>,
    pub(crate) header: RequestHeader,
    /// The length of header and body, which share their memory.
    pub(crate) frame_bytes: usize,
    /// What the row of its API says.
    pub(crate) quota: Quota,
    responder: Responder,
}

impl RequestContext {
    pub(crate) fn new(
        now: Now,
        connection: Arc<Connection>,
        header: RequestHeader,
        frame_bytes: usize,
        quota: Quota,
        responder: Responder,
    ) -> Self {
        Self { now, connection, header, frame_bytes, quota, responder }
    }

    /// The version of the request.
    pub(crate) fn version(&self) -> i16 {
        self.header.api_version
    }

    /// Reads the body; a malformed one closes the connection, as Kafka does.
    pub(crate) fn decode<M: Message>(self, body: &Bytes) -> Option<(Self, M)> {
        let mut reader = chronik_protocol::wire::Reader::new(body);
        match frame::decode_request(&mut reader, &self.header) {
            Ok(message) => Some((self, message)),
            Err(error) => {
                self.close(&error);
                None
            }
        }
    }

    /// Answers with a message of the request's version.
    pub(crate) fn reply<M: Message>(self, response: &M) {
        let throttle_ms = self.throttle_ms();
        if throttle_ms != 0 {
            let mut response = response.clone();
            response.set_throttle_time_ms(throttle_ms);
            self.reply_as_is(&response);
            return;
        }
        self.reply_as_is(response);
    }

    /// How long the client has to wait for having spent its quotas, in milliseconds.
    pub(crate) fn throttle_ms(&self) -> i32 {
        let muted_until = self.connection.muted_until();
        i32::try_from(muted_until.since_ms(self.now.monotonic)).unwrap_or(i32::MAX)
    }

    fn reply_as_is<M: Message>(self, response: &M) {
        match frame::encode_response_frame(&self.header, response, self.version()) {
            Ok(bytes) => self.send(Response::from(bytes)),
            Err(error) => {
                // Only a handler that fills a field which the version lacks comes here: a defect, not bad input.
                tracing::error!(
                    api = self.api_key().name(),
                    version = self.version(),
                    "cannot answer: {error}"
                );
                self.close(&error);
            }
        }
    }

    /// Answers with a message, after which the connection is closed; the reason is for the log.
    pub(crate) fn reply_and_close<M: Message>(self, response: &M, reason: String) {
        match frame::encode_response_frame(&self.header, response, self.version()) {
            Ok(bytes) => (self.responder)(Reply::Last(Response::from(bytes), reason)),
            Err(error) => self.close(&error),
        }
    }

    /// Answers with a frame that is written already.
    pub(crate) fn send(self, response: Response) {
        (self.responder)(Reply::Response(response));
    }

    /// Answers with nothing, as `acks=0` asks.
    pub(crate) fn nothing(self) {
        (self.responder)(Reply::Nothing);
    }

    /// Closes the connection, with the reason for the log.
    pub(crate) fn close(self, error: &dyn std::error::Error) {
        let mut reason = error.to_string();
        let mut source = error.source();
        while let Some(cause) = source {
            reason.push_str(": ");
            reason.push_str(&cause.to_string());
            source = cause.source();
        }
        self.close_because(reason);
    }

    /// Closes the connection, with the reason for the log.
    pub(crate) fn close_because(self, reason: String) {
        (self.responder)(Reply::Close(reason));
    }

    /// The request's API.
    pub(crate) fn api_key(&self) -> ApiKey {
        self.header.api_key
    }
}
