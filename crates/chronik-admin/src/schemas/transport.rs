//! Carries requests of the REST API to the cluster's own registry.

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use chronik_client::{Ask as _, CONNECT_MAX, Client, ClientError, Deadline};
use chronik_protocol::messages::{SchemaRegistryRequest, SchemaRegistryResponse};

use super::error::RegistryError;
use crate::error::{reason, to_error};
use crate::probe::responding_nodes;

/// Sends requests to a registry.
pub trait Transport: fmt::Debug + Send + Sync {
    /// Returns the HTTP status and the body. `target` is the percent-encoded path and query.
    fn send(
        &self,
        method: &str,
        target: &str,
        body: &[u8],
        deadline: Deadline,
    ) -> Result<(u16, Bytes), RegistryError>;
}

/// Sends requests on the Kafka connection, so they have its user.
#[derive(Debug)]
pub(super) struct Cluster {
    client: Client,
    /// The node that has a registry, if the bootstrap node has none.
    node: Mutex<Option<i32>>,
}

impl Cluster {
    pub(super) const fn new(client: Client) -> Self {
        Self { client, node: Mutex::new(None) }
    }

    fn chosen_node(&self) -> MutexGuard<'_, Option<i32>> {
        self.node.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks all nodes at once, so that one that hangs delays the result only briefly.
    fn find_node(&self, deadline: Deadline) -> Option<i32> {
        responding_nodes(&self.client, deadline.at_most(CONNECT_MAX))
            .find(|id| matches!(self.client.version_at::<SchemaRegistryRequest>(*id, deadline), Ok(Some(_))))
    }

    /// Returns `None` if no node has a registry.
    fn attempt(
        &self,
        request: &SchemaRegistryRequest,
        deadline: Deadline,
    ) -> Option<Result<SchemaRegistryResponse, ClientError>> {
        let mut node = *self.chosen_node();
        let mut response = match node {
            Some(id) => self.client.node(id, request, deadline),
            None => self.client.any_once(request, deadline),
        };
        if matches!(response, Err(ClientError::Unsupported { .. })) {
            let id = self.find_node(deadline)?;
            (node, response) = (Some(id), self.client.node(id, request, deadline));
        }
        *self.chosen_node() = node.filter(|_| response.is_ok());
        Some(response)
    }
}

impl Transport for Cluster {
    fn send(
        &self,
        method: &str,
        target: &str,
        body: &[u8],
        deadline: Deadline,
    ) -> Result<(u16, Bytes), RegistryError> {
        let request = SchemaRegistryRequest {
            method: method.to_owned(),
            target: target.to_owned(),
            body: Bytes::copy_from_slice(body),
            ..SchemaRegistryRequest::default()
        };
        let mut response = self.attempt(&request, deadline).ok_or(RegistryError::Missing)?;
        // If the node has stopped during the request, another one takes over.
        if response.as_ref().is_err_and(ClientError::is_silence)
            && !request.is_change()
            && let Some(second @ Ok(_)) = self.attempt(&request, deadline)
        {
            response = second;
        }
        let response = response.map_err(|error| RegistryError::Unavailable(error.to_string()))?;
        if to_error(response.error_code).is_some() {
            return Err(RegistryError::Unavailable(reason(response.error_code, None)));
        }
        Ok((response.status.cast_unsigned(), response.body))
    }
}
