//! What a client says of itself when it connects.

use std::sync::OnceLock;

use super::Connection;

/// Characters that are kept of each word.
const FIELD_CHARS_MAX: usize = 100;

/// A client's own words, which nobody checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Introduction {
    /// `client.id`; empty where it has none.
    pub client_id: String,
    /// The name of its library, such as `apache-kafka-java`; older ones do not tell.
    pub software: String,
    /// The library's version.
    pub version: String,
}

impl Connection {
    /// Notes what the client says first. It may say other things later.
    pub(crate) fn set_client_info(&self, client_id: &str, software: &str, version: &str) {
        let [client_id, software, version] =
            [client_id, software, version].map(|field| field.chars().take(FIELD_CHARS_MAX).collect());
        // It has done so before.
        drop(self.client_info.set(Introduction { client_id, software, version }));
    }

    /// What it has said; `None` where it has said nothing yet.
    pub fn introduction(&self) -> Option<&Introduction> {
        OnceLock::get(&self.client_info)
    }
}
