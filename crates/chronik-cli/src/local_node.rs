//! The node in the CLI's own container, which is the default cluster there.

use chronik_client::{Address, Bootstrap, Client, ClientError, DEFAULT_PORT, Deadline};

/// A node, as its settings describe it.
#[derive(Clone, Debug)]
pub struct LocalNode {
    /// The node id, if a setting gives it.
    pub id: Option<i32>,
    /// The client listeners, in order of preference.
    pub listeners: Vec<LocalListener>,
}

/// A listener of a [`LocalNode`].
#[derive(Clone, Debug)]
pub struct LocalListener {
    /// The addresses that reach it from inside the container.
    pub addresses: Vec<Address>,
    /// Kafka's name for its security protocol.
    pub protocol: String,
}

impl LocalNode {
    /// Returns the best listener for a client with this `security.protocol`.
    pub fn listener(&self, protocol: &str) -> Option<&LocalListener> {
        // Listeners can have different users, and credentials without an address are meant for the default one.
        let is_meant = |it: &LocalListener| {
            protocol.eq_ignore_ascii_case(&it.protocol)
                && it.protocol != "PLAINTEXT"
                && it.addresses.iter().any(|it| it.host == "localhost" && it.port == DEFAULT_PORT)
        };
        self.listeners.iter().min_by_key(|it| (!protocol.eq_ignore_ascii_case(&it.protocol), !is_meant(it)))
    }

    /// Connects without using the node's advertised address, which may work only outside the container.
    pub(crate) fn connect(&self, bootstrap: &Bootstrap, deadline: Deadline) -> Result<Client, ClientError> {
        let client = Client::connect_to(bootstrap, self.id, deadline)?;
        match client.nodes().as_slice() {
            [only] if self.id.is_none() => Client::connect_to(bootstrap, Some(only.id), deadline),
            _ => Ok(client),
        }
    }
}
