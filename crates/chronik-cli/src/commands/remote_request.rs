//! Sends a request about the bucket to the controller, as a cluster-wide dynamic config, and polls for the result.

use std::time::Duration;

use chronik_admin::{AdminError, Layout, Resource, alter_configs, describe_configs};
use chronik_client::{Client, Deadline};
use chronik_remote::flush::{FlushResult, RESULT_CONFIG};

use crate::error::CliError;
use crate::session::Session;

/// The interval between polls for the result.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A kind of request.
pub(super) struct RemoteRequest {
    /// The beginning of its errors.
    pub(super) operation: &'static str,
    /// The config that holds it.
    pub(super) config: &'static str,
}

impl RemoteRequest {
    pub(super) fn rejected(&self, reason: &str) -> AdminError {
        AdminError::Rejected { operation: self.operation.to_owned(), reason: reason.to_owned() }
    }

    /// Fails unless every node knows the request. Other nodes would store it as a plug-in's config.
    pub(super) fn check_support(&self, session: &mut Session) -> Result<(), CliError> {
        session.execute(|client, deadline| {
            for node in Layout::fetch(client, [""; 0], deadline)?.nodes {
                let problem = match self.read(client, Resource::Node(node.id), deadline)? {
                    [Some(_), _] => continue,
                    [None, Some(_)] => "runs a release without this command; finish the upgrade",
                    [None, None] => {
                        "is not a Chronik node with remote.storage.url (CHRONIK_REMOTE_STORAGE_URL)"
                    }
                };
                return Err(self.rejected(&format!("node {} {problem}", node.id)));
            }
            Ok(())
        })
    }

    /// Sends the request that `encode` makes of a random id, and waits up to `limit` for its result.
    pub(super) fn send(
        &self,
        session: &mut Session,
        encode: impl FnOnce(u64) -> String,
        limit: Duration,
    ) -> Result<FlushResult, CliError> {
        let id = getrandom::u64().map_err(|error| CliError::Rejected(self.rejected(&error.to_string())))?;
        let request = encode(id);
        self.set(session, self.config, Some(&request))?;
        let result = self.wait(session, id, &request, Deadline::after(limit))?;
        // A result that stays has no effect.
        drop(self.set(session, RESULT_CONFIG, None));
        Ok(result)
    }

    /// Removes a request without a result, if the cluster is reachable.
    pub(super) fn withdraw(&self, session: &mut Session) {
        drop(self.set(session, self.config, None));
    }

    fn set(&self, session: &mut Session, name: &str, value: Option<&str>) -> Result<(), CliError> {
        session.execute(|client, deadline| self.alter(client, (name, value), false, deadline))
    }

    /// Fails if the user may not send the request.
    pub(super) fn validate(&self, client: &Client, deadline: Deadline) -> Result<(), AdminError> {
        self.alter(client, (self.config, None), true, deadline)
    }

    fn alter(
        &self,
        client: &Client,
        (name, value): (&str, Option<&str>),
        validate_only: bool,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        let changes = [(name.to_owned(), value.map(str::to_owned))];
        alter_configs(client, &Resource::AllNodes, &changes, validate_only, deadline).map_err(|error| {
            if let AdminError::Rejected { reason, .. } = &error { self.rejected(reason) } else { error }
        })
    }

    /// The values of the request and of the result, if a resource has them.
    fn read(
        &self,
        client: &Client,
        resource: Resource,
        deadline: Deadline,
    ) -> Result<[Option<String>; 2], AdminError> {
        let names = [self.config, RESULT_CONFIG];
        let described = describe_configs(client, &[resource], Some(&names), deadline)?.pop();
        let configs = described.transpose().map_err(|reason| self.rejected(&reason))?.unwrap_or_default();
        Ok(names.map(|name| configs.iter().find(|config| config.name == name)?.value.clone()))
    }

    /// Polls for the result. It continues while the cluster is unreachable.
    fn wait(
        &self,
        session: &mut Session,
        id: u64,
        request: &str,
        until: Deadline,
    ) -> Result<FlushResult, CliError> {
        let mut has_seen_request = false;
        while until.pause(POLL_INTERVAL) {
            let [current, result] =
                match session.execute(|client, deadline| self.read(client, Resource::AllNodes, deadline)) {
                    Err(CliError::Unreachable { .. }) => continue,
                    values => values?,
                };
            if let Some(result) = result.as_deref().and_then(FlushResult::parse).filter(|it| it.id == id) {
                return Ok(result);
            }
            match current {
                Some(current) if current == request => has_seen_request = true,
                Some(_) if has_seen_request => {
                    return Err(CliError::Rejected(self.rejected("another request has replaced this one")));
                }
                Some(_) | None => {}
            }
        }
        let reason =
            "the controller has not responded in time; 'chronik status' shows the bucket's errors".to_owned();
        Err(CliError::Unreachable {
            origin: None,
            source: AdminError::Unavailable { operation: self.operation.to_owned(), reason },
        })
    }
}
