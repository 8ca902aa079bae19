//! The client id and software version that a client reports in `ApiVersions`.

use std::sync::OnceLock;

use super::Connection;

/// The maximum number of characters kept of each field.
const FIELD_CHARS_MAX: usize = 100;

/// A client's self-reported, unverified identity.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientInfo {
    /// `client.id`, or empty.
    pub client_id: String,
    /// The client library's name, such as `apache-kafka-java`. Older clients do not send it.
    pub software: String,
    /// The library's version.
    pub version: String,
}

impl Connection {
    /// Stores the client's identity. Only the first report on a connection is kept.
    pub(crate) fn set_client_info(&self, client_id: &str, software: &str, version: &str) {
        let [client_id, software, version] =
            [client_id, software, version].map(|field| field.chars().take(FIELD_CHARS_MAX).collect());
        // An error means that it is already set.
        drop(self.client_info.set(ClientInfo { client_id, software, version }));
    }

    /// Stores the id of a client that may not have sent ApiVersions, for the log line about its closed connection.
    pub(crate) fn set_client_id(&self, client_id: Option<&str>) {
        self.set_client_info(client_id.unwrap_or_default(), "", "");
    }

    /// Returns the client's identity, if it has reported one.
    pub fn client_info(&self) -> Option<&ClientInfo> {
        OnceLock::get(&self.client_info)
    }
}
