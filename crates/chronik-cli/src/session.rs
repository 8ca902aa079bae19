//! What all commands share: the cluster, the time that an answer may take, and the output.

use std::time::Duration;

use chronik_admin::AdminError;
use chronik_client::{Client, Deadline};

use crate::ConsoleServer;
use crate::arguments::Format;
use crate::error::{CliError, Exit};
use crate::output::Output;
use crate::profile::Target;

/// Between two looks of `--watch`.
const WATCH_PAUSE: Duration = Duration::from_secs(2);

/// One run of the tool.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) output: Output,
    pub(crate) format: Format,
    pub(crate) target: Target,
    /// What serves the pages of `console`.
    pub(crate) console_server: ConsoleServer,
    limit: Duration,
    client: Option<Client>,
}

impl Session {
    pub(crate) const fn new(
        target: Target,
        format: Format,
        output: Output,
        limit: Duration,
        console_server: ConsoleServer,
    ) -> Self {
        Self { output, format, target, console_server, limit, client: None }
    }

    /// Whether answers are to be JSON.
    pub(crate) const fn is_json(&self) -> bool {
        matches!(self.format, Format::Json)
    }

    /// How long the cluster may be silent.
    pub(crate) const fn limit(&self) -> Duration {
        self.limit
    }

    /// The time that one question may take, from now.
    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(self.limit)
    }

    /// Asks the cluster something. The first question connects.
    pub(crate) fn ask<T>(
        &mut self,
        question: impl FnOnce(&Client, Deadline) -> Result<T, AdminError>,
    ) -> Result<T, CliError> {
        let deadline = self.deadline();
        let answer = self.client(deadline).and_then(|client| question(&client, deadline));
        answer.map_err(|error| self.failure(error))
    }

    /// The cluster, for commands that ask it many things.
    pub(crate) fn connect(&mut self) -> Result<Client, CliError> {
        let deadline = self.deadline();
        self.client(deadline).map_err(|error| self.failure(error))
    }

    fn client(&mut self, deadline: Deadline) -> Result<Client, AdminError> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let client = Client::connect(&self.target.bootstrap, deadline)?;
        self.client = Some(client.clone());
        Ok(client)
    }

    /// The error as the user sees it. After a silence the next question connects anew.
    pub(crate) fn failure(&mut self, error: AdminError) -> CliError {
        if error.is_silence() {
            // Once the cluster has answered, the address was right.
            let origin = self.client.take().is_none().then(|| self.target.bootstrap.origin.clone());
            CliError::Silent { origin, source: error }
        } else {
            CliError::Refused(error)
        }
    }

    /// Shows something once, or again and again until the user has seen enough. A cluster that is silent for a while is
    /// not the end.
    pub(crate) fn show(
        &mut self,
        is_watched: bool,
        mut show: impl FnMut(&mut Self) -> Result<Exit, CliError>,
    ) -> Result<Exit, CliError> {
        if !is_watched {
            return show(self);
        }
        loop {
            // Documents follow each other, one a line.
            if !self.is_json() {
                self.output.begin_frame();
            }
            match show(self) {
                Err(error @ CliError::Silent { .. }) => self.output.remark(&error.to_string())?,
                Err(error) => return Err(error),
                Ok(_) => {}
            }
            self.output.flush()?;
            Deadline::after(Duration::MAX).pause(WATCH_PAUSE);
        }
    }
}
