//! The context of one request, and the ways to complete it.

use std::any::Any;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{self, RequestHeader};
use chronik_protocol::messages::Message;
use chronik_protocol::produce::ProduceRequest;
use chronik_protocol::wire::{DecodeError, Reader};
use chronik_types::{ErrorCode, Limit, LimitReached, Now};

use crate::audit::Requester;
use crate::connection::Connection;
use crate::reply::{Reply, Responder, Response};
use crate::stats::ThreadRequestCounters;

/// Processing a Produce request takes about this multiple of its decoded lists of topics and partitions.
const PRODUCE_COST_FACTOR: usize = 8;
/// The maximum number of audited requests that may outlive their connections. A further one ends with its connection,
/// and its outcome is then unknown.
const DETACHED_MAX: usize = 256;

/// The quotas that an API counts toward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quota {
    /// Request processing time.
    Request,
    /// Processing time and request bytes.
    Produce,
    /// Processing time and the record bytes in the response.
    Fetch,
    /// Processing time and the number of partitions created or deleted (KIP-599).
    Mutation {
        /// The first version whose clients understand `THROTTLING_QUOTA_EXCEEDED`.
        rejects_from: i16,
    },
}

pub(crate) type ResponseHook = Box<dyn FnOnce(&dyn Any) + Send>;

/// A callback that runs exactly once: with the response, with the [`ErrorCode`] of a request that has changed nothing, or
/// with `()` if there is no response.
pub(crate) struct OnResponse {
    hook: Option<ResponseHook>,
    /// Counts the request among those that may outlive their connections.
    detached: Option<Arc<()>>,
}

impl OnResponse {
    pub(crate) fn new(detached: &Arc<()>, hook: ResponseHook) -> Self {
        Self {
            hook: Some(hook),
            detached: (Arc::strong_count(detached) <= DETACHED_MAX).then(|| Arc::clone(detached)),
        }
    }

    /// A callback that does not let its request outlive the connection.
    pub(crate) fn attached(hook: ResponseHook) -> Self {
        Self { hook: Some(hook), detached: None }
    }

    pub(crate) fn run(&mut self, response: &dyn Any) {
        if let Some(hook) = self.hook.take() {
            hook(response);
        }
    }
}

impl Drop for OnResponse {
    fn drop(&mut self) {
        self.run(&());
    }
}

/// A request's header, connection and responder.
///
/// Responding consumes the context. Dropping it closes the connection, so that a client never waits for a response that
/// will not come.
pub(crate) struct RequestContext {
    pub(crate) now: Now,
    pub(crate) connection: Arc<Connection>,
    pub(crate) header: RequestHeader,
    /// The length of the frame, whose buffer the header and body share.
    pub(crate) frame_bytes: usize,
    /// The quota of the request's API.
    pub(crate) quota: Quota,
    /// `max.request.memory.bytes`.
    memory_limit: Arc<Limit>,
    pub(crate) counters: Arc<ThreadRequestCounters>,
    /// Logs the events of an administrative request.
    pub(crate) audit: Option<OnResponse>,
    pub(crate) fetch_purpose: FetchPurpose,
    responder: Responder,
}

/// Why a client fetches, which decides the event in the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchPurpose {
    Read,
    /// A tool says that it only computes statistics. It gets the records, so this has an event of its own.
    Sample,
    /// This node's console computes statistics, and no user sees the records.
    Statistics,
    /// The response leaves out the keys, values and headers.
    Outlines,
}

impl RequestContext {
    #[expect(clippy::too_many_arguments, reason = "one for each field")]
    pub(crate) fn new(
        now: Now,
        connection: Arc<Connection>,
        header: RequestHeader,
        frame_bytes: usize,
        quota: Quota,
        memory_limit: Arc<Limit>,
        counters: Arc<ThreadRequestCounters>,
        responder: Responder,
    ) -> Self {
        Self {
            now,
            connection,
            header,
            frame_bytes,
            quota,
            memory_limit,
            counters,
            audit: None,
            fetch_purpose: FetchPurpose::Read,
            responder,
        }
    }

    /// The client, for the log.
    pub(crate) fn requester(&self) -> Requester {
        Requester::new(self.connection.principal(), self.connection.peer, &self.header)
    }

    /// The connection whose end cancels the parked request. An audited request waits for its outcome (AUDIT-1).
    pub(crate) fn cancelled_by(&self) -> Option<Arc<Connection>> {
        self.audit.as_ref().is_none_or(|it| it.detached.is_none()).then(|| Arc::clone(&self.connection))
    }

    /// Logs an audited request as a failure, because it ends before it has changed anything.
    pub(crate) fn audit_failure(&mut self, error: ErrorCode) {
        if let Some(audit) = &mut self.audit {
            audit.run(&error);
        }
    }

    /// The version of the request.
    pub(crate) fn version(&self) -> i16 {
        self.header.api_version
    }

    /// Decodes the body. Closes the connection if the body is malformed, as Kafka does, or exceeds the memory limit.
    pub(crate) fn decode<M: Message>(self, body: &Bytes) -> Option<(Self, M)> {
        self.decode_or(body, |context, _, reached| context.close_too_large(reached))
    }

    /// Decodes the body. If it exceeds the memory limit, calls `refuse` with the parts that fit.
    pub(crate) fn decode_or<M: Message>(
        self,
        body: &Bytes,
        refuse: impl FnOnce(Self, M, LimitReached),
    ) -> Option<(Self, M)> {
        let mut reader = Reader::with_cost_limit(body, self.memory_bytes_max());
        match frame::decode_request(&mut reader, &self.header) {
            Ok(message) if reader.is_cost_exceeded() => {
                let reached = self.count_too_large();
                refuse(self, message, reached);
            }
            Ok(message) => {
                self.memory_limit.record_peak(reader.cost_bytes() as u64);
                return Some((self, message));
            }
            Err(error) => self.close_malformed(&error),
        }
        None
    }

    /// Like [`Self::decode`], for a Produce request. Records do not count toward the memory limit.
    pub(crate) fn decode_produce(self, body: BytesMut) -> Option<(Self, ProduceRequest)> {
        let limit_bytes = self.memory_bytes_max() / PRODUCE_COST_FACTOR;
        match ProduceRequest::parse_within(body, self.version(), limit_bytes) {
            Ok(request) => return Some((self, request)),
            Err(DecodeError::Budget { budget_bytes, .. }) if budget_bytes == limit_bytes => {
                let reached = self.count_too_large();
                self.close_too_large(reached);
            }
            Err(error) => self.close_malformed(&error),
        }
        None
    }

    /// The most memory that processing this request may take, in bytes.
    pub(crate) fn memory_bytes_max(&self) -> usize {
        usize::try_from(self.memory_limit.max()).unwrap_or(usize::MAX)
    }

    /// Closes the connection if the handler needs `bytes` beyond the memory limit. For allocations that decoding cannot
    /// predict.
    pub(crate) fn within_memory(self, bytes: usize) -> Option<Self> {
        if bytes <= self.memory_bytes_max() {
            return Some(self);
        }
        let reached = self.count_too_large();
        self.close_too_large(reached);
        None
    }

    /// Counts and logs that this request exceeds the memory limit.
    pub(crate) fn count_too_large(&self) -> LimitReached {
        self.memory_limit.refuse(self.now.monotonic, |reached| {
            let (api, bytes, peer) = (self.api_key(), self.frame_bytes, self.connection.peer);
            tracing::warn!("Refused a {api} request of {bytes} bytes from {peer}: {reached}");
        })
    }

    /// Closes the connection of a request that exceeds the memory limit.
    pub(crate) fn close_too_large(mut self, reached: LimitReached) {
        self.audit_failure(reached.error_code());
        let reason = format!("its {} request is too large: {reached}", self.api_key());
        self.close_because(reason);
    }

    /// Sends a response in the request's version, with the current throttle time.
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

    /// Returns the client's remaining throttle time, in milliseconds.
    pub(crate) fn throttle_ms(&self) -> i32 {
        let muted_until = self.connection.muted_until();
        i32::try_from(muted_until.since_ms(self.now.monotonic)).unwrap_or(i32::MAX)
    }

    /// Counts the error codes of a response that the handler encodes itself.
    pub(crate) fn count_errors(&self, errors: impl Iterator<Item = ErrorCode>) {
        self.counters.count_errors(self.api_key().key(), |count| errors.map(ErrorCode::code).for_each(count));
    }

    fn count_errors_in<M: Message>(&self, response: &M) {
        self.counters.count_errors(M::API_KEY, |count| response.visit_error_codes(self.version(), count));
    }

    fn reply_as_is<M: Message>(mut self, response: &M) {
        if let Some(audit) = &mut self.audit {
            audit.run(response);
        }
        self.count_errors_in(response);
        match frame::encode_response_frame(&self.header, response, self.version()) {
            Ok(bytes) => self.send(Response::from(bytes)),
            Err(error) => {
                // This is a bug, not bad input: the handler set a field that this version lacks.
                tracing::error!(
                    api = self.api_key().name(),
                    version = self.version(),
                    "cannot encode the response: {error}"
                );
                self.close(&error);
            }
        }
    }

    /// Sends a response and then closes the connection. `reason` is logged.
    pub(crate) fn reply_and_close<M: Message>(self, response: &M, reason: String) {
        self.count_errors_in(response);
        self.connection.set_client_id(self.header.client_id.as_deref());
        match frame::encode_response_frame(&self.header, response, self.version()) {
            Ok(bytes) => (self.responder)(Reply::Last(Response::from(bytes), reason)),
            Err(error) => self.close(&error),
        }
    }

    /// Sends an encoded response.
    pub(crate) fn send(self, response: Response) {
        (self.responder)(Reply::Response(response));
    }

    /// Completes the request without a response, for `acks=0`.
    pub(crate) fn nothing(self) {
        (self.responder)(Reply::Nothing);
    }

    /// Closes the connection, and logs `error` with its sources.
    pub(crate) fn close(self, error: &dyn std::error::Error) {
        self.close_because(with_causes(error));
    }

    fn close_malformed(self, error: &dyn std::error::Error) {
        let (api, cause) = (self.api_key(), with_causes(error));
        self.close_because(format!(
            "the client sent a malformed {api} request ({cause}); upgrade the client, or check any proxy in between"
        ));
    }

    /// Closes the connection, and logs `reason`.
    pub(crate) fn close_because(self, reason: String) {
        self.connection.set_client_id(self.header.client_id.as_deref());
        (self.responder)(Reply::Close(reason));
    }

    /// The request's API.
    pub(crate) fn api_key(&self) -> ApiKey {
        self.header.api_key
    }
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}
