//! Selects the schema registry that a command uses: an external one if it is named, otherwise the cluster's.

use std::sync::Arc;

use chronik_admin::AdminError;
use chronik_admin::schemas::{Decoder, External, Registry, RegistryError};
use chronik_client::Deadline;

use crate::error::CliError;
use crate::session::Session;

/// An external registry. Invalid settings affect only the commands that use it.
#[derive(Clone, Debug)]
pub(crate) struct ExternalRegistry {
    pub(crate) servers: Result<Arc<External>, RegistryError>,
    /// The source of the URL.
    pub(crate) origin: String,
}

impl Session {
    /// Returns the external registry, if one is named.
    pub(crate) fn external_registry(&self) -> Result<Option<Arc<External>>, CliError> {
        let Some(ExternalRegistry { servers, origin }) = &self.target.registry else { return Ok(None) };
        let invalid = |error| CliError::Usage(format!("cannot use the schema registry of {origin}: {error}"));
        servers.clone().map(Some).map_err(invalid)
    }

    /// Returns the selected registry. An external one needs no cluster.
    pub(crate) fn registry(&mut self) -> Result<Registry, CliError> {
        Ok(match self.external_registry()? {
            Some(external) => Registry::new(external),
            None => Registry::of_cluster(&self.connect()?),
        })
    }

    /// Returns a decoder for the cluster's records.
    pub(crate) fn decoder(&mut self) -> Result<Decoder, CliError> {
        Ok(Decoder::new(self.registry()?, Some(self.connect()?), self.timeout()))
    }

    /// Calls the selected registry with a new deadline. `operation` begins the error message.
    pub(crate) fn call_registry<T>(
        &mut self,
        operation: &str,
        call: impl FnOnce(&Registry, Deadline) -> Result<T, RegistryError>,
    ) -> Result<T, CliError> {
        let registry = self.registry()?;
        call(&registry, self.deadline()).map_err(|error| registry_failure(error.during(operation)))
    }

    /// Names the registry that a change is about to affect, and what has selected it.
    pub(crate) fn registry_name(&mut self) -> Result<(String, String), CliError> {
        match self.external_name()? {
            Some(named) => Ok(named),
            None => Ok((self.cluster_name()?, self.target.selector())),
        }
    }

    /// Like [`Self::announce_change`], for a change of the selected registry.
    pub(crate) fn announce_registry_change(&mut self) -> Result<(), CliError> {
        let Some((name, selector)) = self.external_name()? else { return self.announce_change() };
        if self.is_indirect() {
            self.announce(&name, &selector);
        }
        Ok(())
    }

    fn external_name(&self) -> Result<Option<(String, String)>, CliError> {
        let named = self.external_registry()?.zip(self.target.registry.as_ref());
        Ok(named.map(|(external, it)| (format!("schema registry at {}", external.urls()), it.origin.clone())))
    }
}

/// Converts the error of a request to a registry, which says nothing about the bootstrap address.
pub(crate) fn registry_failure(error: AdminError) -> CliError {
    if error.is_unavailable() {
        CliError::Unreachable { origin: None, source: error }
    } else {
        CliError::Rejected(error)
    }
}
