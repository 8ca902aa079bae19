//! Finds the reasons for which a registry would refuse a change, so that a dry run fails too.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_client::Deadline;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::error::RegistryError;
use super::model::{RegistryStatus, SchemaVersion};
use super::names::escape;
use super::registry::{Registry, optional};

impl RegistryStatus {
    /// Why the registry accepts no changes, with the remedy.
    pub(super) fn obstacle(&self) -> Option<String> {
        let unknown = "The registry is read-only; run 'chronik schema status' for the cause";
        let cause = self.write_obstacle.as_deref().unwrap_or(unknown);
        (!self.writable).then(|| cause.trim_end_matches('.').to_owned())
    }
}

#[derive(Deserialize)]
struct Usage {
    subject: String,
}

impl Registry {
    /// The status, unless the registry is not Chronik's.
    pub fn status_if_chronik(&self, deadline: Deadline) -> Result<Option<RegistryStatus>, RegistryError> {
        match self.status(deadline) {
            Err(RegistryError::Rejected { .. } | RegistryError::Invalid(_)) => Ok(None),
            status => status.map(Some),
        }
    }

    /// Fails unless the user may `register`, `delete` or `configure` in a subject. Only Chronik's registry checks that.
    pub(super) fn authorize(
        &self,
        action: &str,
        subject: &str,
        deadline: Deadline,
    ) -> Result<(), RegistryError> {
        let target = format!("/subjects/{}/versions?authorize={action}", escape(subject));
        optional::<IgnoredAny>(self.get(&target, deadline)).map(drop)
    }

    /// Why a subject accepts no changes, with the remedy.
    pub fn write_obstacle(&self, subject: &str, deadline: Deadline) -> Result<Option<String>, RegistryError> {
        let mode = match self.mode(Some(subject), true, deadline) {
            // The registry has no modes.
            Err(error) if error.status() == Some(404) => None,
            mode => mode?,
        };
        if let Some(mode) = mode.filter(|mode| mode.starts_with("READONLY")) {
            return Ok(Some(format!("it is in the mode {mode}; change that with 'chronik schema mode'")));
        }
        Ok(self.status_if_chronik(deadline)?.and_then(|status| status.obstacle()))
    }

    /// Why these versions of one subject cannot be deleted together, with the remedy. `timeout` applies to each request.
    pub fn deletion_obstacle(
        &self,
        versions: &[SchemaVersion],
        permanent: bool,
        timeout: Duration,
    ) -> Result<Option<String>, RegistryError> {
        let Some(SchemaVersion { subject, .. }) = versions.first() else { return Ok(None) };
        let (deadline, escaped) = (|| Deadline::after(timeout), escape(subject));
        self.authorize("delete", subject, deadline())?;
        if let Some(obstacle) = self.write_obstacle(subject, deadline())? {
            return Ok(Some(obstacle));
        }
        let deleted_ids: BTreeSet<_> = versions.iter().map(|it| it.id).collect();
        for SchemaVersion { version, .. } in versions {
            let target = format!("/subjects/{escaped}/versions/{version}/referencedby?deleted={permanent}");
            for id in optional::<Vec<i32>>(self.get(&target, deadline()))?.unwrap_or_default() {
                let target = format!("/schemas/ids/{id}/versions?subject={escaped}&deleted={permanent}");
                let usages = || self.get::<Vec<Usage>>(&target, deadline());
                if !deleted_ids.contains(&id) || usages()?.iter().any(|it| it.subject != *subject) {
                    let manner = if permanent { " permanently" } else { "" };
                    return Ok(Some(format!(
                        "the schema with id {id} has a reference to version {version}; delete the versions with that \
                         id{manner} first. 'chronik schema list --deleted' shows the ids"
                    )));
                }
            }
        }
        Ok(None)
    }
}
