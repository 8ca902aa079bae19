//! What a coordinator is told of a request beside its body.

/// Names one request of the broker, so that its answer can find the way back. The broker chooses it; the
/// coordinator answers each request exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// What the coordinator needs to know about a request beside its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestContext {
    /// Where the answer goes.
    pub request_id: RequestId,
    /// The version of the request's message, which decides on the answer's form.
    pub api_version: i16,
    /// The client id of the request header, empty where it is null.
    pub client_id: String,
    /// The client's address as Kafka shows it: a slash and the IP address.
    pub client_host: String,
    /// The connection that the request came over. Of two connections of a client the later one has the higher number.
    pub connection: u64,
}

impl RequestContext {
    pub(crate) fn waiter(&self) -> Waiter {
        Waiter { request_id: self.request_id, api_version: self.api_version }
    }
}

/// A request that is answered later, and its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub(crate) request_id: RequestId,
    pub(crate) api_version: i16,
}
