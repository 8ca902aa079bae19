//! The context of a request to a coordinator.

/// Identifies a request, so that the broker can route its response. The broker chooses the id, and the coordinator
/// completes each request exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The request's header fields and connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestContext {
    /// The id for routing the response.
    pub request_id: RequestId,
    /// The request's API version, which determines the format of the response.
    pub api_version: i16,
    /// The client id of the request header; empty if it is null.
    pub client_id: String,
    /// The client's address as Kafka shows it: a slash and the IP address.
    pub client_host: String,
    /// The number of the request's connection. A client's later connection has a higher number.
    pub connection: u64,
}

impl RequestContext {
    pub(crate) fn waiter(&self) -> Waiter {
        Waiter { request_id: self.request_id, api_version: self.api_version }
    }
}

/// A request that waits for its response, and its API version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub(crate) request_id: RequestId,
    pub(crate) api_version: i16,
}
