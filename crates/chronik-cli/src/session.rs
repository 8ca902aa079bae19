//! The state that all commands share: the client, the timeout and the output.

use std::io::{self, IsTerminal as _};
use std::net::IpAddr;
use std::time::Duration;

use chronik_admin::{AdminError, Layout};
use chronik_client::{Bootstrap, CONNECT_MAX, Client, ClientError, Deadline};

use crate::ConsoleServer;
use crate::arguments::Format;
use crate::error::{CliError, Exit};
use crate::output::{Output, note};
use crate::profile::Target;

/// The refresh interval of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// One invocation of the CLI.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) output: Output,
    pub(crate) format: Format,
    pub(crate) target: Target,
    /// The HTTP server for the `console` command.
    pub(crate) console_server: ConsoleServer,
    timeout: Duration,
    client: Option<Client>,
    /// The last line that has named the target of changes.
    announcement: String,
}

impl Session {
    pub(crate) const fn new(
        target: Target,
        format: Format,
        output: Output,
        timeout: Duration,
        console_server: ConsoleServer,
    ) -> Self {
        Self { output, format, target, console_server, timeout, client: None, announcement: String::new() }
    }

    /// Returns whether the output format is JSON.
    pub(crate) const fn is_json(&self) -> bool {
        matches!(self.format, Format::Json)
    }

    /// Returns the value of `--timeout`.
    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the deadline for an operation that starts now.
    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(self.timeout)
    }

    /// Runs an admin operation with a new deadline, connecting first if necessary.
    pub(crate) fn execute<T>(
        &mut self,
        operation: impl FnOnce(&Client, Deadline) -> Result<T, AdminError>,
    ) -> Result<T, CliError> {
        let deadline = self.deadline();
        let result = self.client(deadline).and_then(|client| operation(&client, deadline));
        result.map_err(|error| self.failure(error))
    }

    /// Names the cluster that a change is about to affect: `cluster ID at HOST:PORT`. Fails if the `bootstrap.servers`
    /// of `--command-config` lost to a variable and belong to another cluster.
    pub(crate) fn cluster_name(&mut self) -> Result<String, CliError> {
        let (id, name) = self.execute(identify)?;
        let Some(addresses) = self.target.overridden.clone() else { return Ok(name) };
        let deadline = self.deadline().at_most(CONNECT_MAX);
        let other = Client::connect(&Bootstrap { addresses, ..self.target.bootstrap.clone() }, deadline);
        match other.map_err(AdminError::from).and_then(|client| identify(&client, deadline)) {
            Ok((other_id, other)) if other_id != id => Err(CliError::Usage(format!(
                "nothing was changed: {} selects {name}, but bootstrap.servers in --command-config selects {other}; \
                 choose one with -b",
                self.target.source()
            ))),
            Ok(_) | Err(_) => Ok(name),
        }
    }

    /// Names what a change affects, and what has selected it, on standard error. A repetition is omitted.
    pub(crate) fn announce(&mut self, name: &str, selector: &str) {
        let line = format!("changes for {name}, selected by {selector}");
        if line != self.announcement {
            note(&line);
            self.announcement = line;
        }
    }

    /// Announces the cluster before a plan, and returns its [name](Self::cluster_name).
    pub(crate) fn announce_plan(&mut self) -> Result<String, CliError> {
        let name = self.cluster_name()?;
        self.announce(&name, &self.target.selector());
        Ok(name)
    }

    /// Announces the cluster before a change that has no plan, unless the user must know which it is.
    pub(crate) fn announce_change(&mut self) -> Result<(), CliError> {
        if self.is_indirect() {
            let (_, name) = self.execute(identify)?;
            self.announce(&name, &self.target.selector());
        }
        Ok(())
    }

    /// Returns whether a change without a plan is announced.
    pub(crate) fn is_indirect(&self) -> bool {
        self.target.is_indirect(io::stderr().is_terminal())
    }

    /// Returns a connected client, for commands that manage their own deadlines.
    pub(crate) fn connect(&mut self) -> Result<Client, CliError> {
        let deadline = self.deadline();
        self.client(deadline).map_err(|error| self.failure(error))
    }

    fn client(&mut self, deadline: Deadline) -> Result<Client, AdminError> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let client = match &self.target.local {
            Some(node) => node.connect(&self.target.bootstrap, deadline)?,
            None => Client::connect(&self.target.bootstrap, deadline)?,
        };
        self.client = Some(client.clone());
        Ok(client)
    }

    /// Converts an admin error. If the cluster was unreachable, the next operation reconnects.
    pub(crate) fn failure(&mut self, error: AdminError) -> CliError {
        if let Some(source) = self.client.is_none().then(|| error.with_startup_reason()).flatten() {
            return CliError::Unreachable { origin: None, source };
        }
        if error.is_unavailable() {
            // Mention the address's source only if the connection never succeeded.
            let origin = self.client.take().is_none().then(|| self.address_advice(&error));
            CliError::Unreachable { origin, source: error }
        } else {
            CliError::Rejected(error)
        }
    }

    /// Names the source of the bootstrap addresses. If nothing listens on this machine, it says how to start a node.
    fn address_advice(&self, error: &AdminError) -> String {
        let origin = &self.target.bootstrap.origin;
        let is_local =
            |host: &str| host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
        if matches!(error, AdminError::Client(ClientError::Connect { address, .. }) if is_local(&address.host))
        {
            format!("{origin}. To start a node, run 'chronik-server', or 'chronik dev' for a throwaway one")
        } else {
            origin.clone()
        }
    }

    /// Calls `show` once, or repeatedly until interrupted if `is_watched` is set. Watching continues while the cluster
    /// is unreachable.
    pub(crate) fn show(
        &mut self,
        is_watched: bool,
        mut show: impl FnMut(&mut Self) -> Result<Exit, CliError>,
    ) -> Result<Exit, CliError> {
        if !is_watched {
            return show(self);
        }
        loop {
            // JSON documents are appended, one per line, instead of redrawn.
            if !self.is_json() {
                self.output.begin_frame();
            }
            match show(self) {
                Err(error @ CliError::Unreachable { .. }) => self.output.remark(&error.to_string())?,
                Err(error) => return Err(error),
                Ok(_) => {}
            }
            self.output.flush()?;
            Deadline::after(Duration::MAX).pause(WATCH_INTERVAL);
        }
    }
}

/// Returns the cluster's id, and its name for messages.
fn identify(client: &Client, deadline: Deadline) -> Result<(Option<String>, String), AdminError> {
    let id = Layout::fetch(client, [""; 0], deadline)?.cluster_id;
    let name = format!("cluster {} at {}", id.as_deref().unwrap_or("without an id"), client.entry());
    Ok((id, name))
}
