//! The nodes of a run: their start, the controls, and their end.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use chronik_client::Deadline;

use super::child::Signals;
use super::control::{Control, Outcome};
use super::directory::{self, Directory};
use super::network::{self, Network};
use super::node::Node;
use super::settings::Settings;
use super::{Arguments, DEMO_MARKER, Failure, bucket};
use crate::output::{note, warn};

/// The interval at which a wait checks its condition.
pub(super) const POLL: Duration = Duration::from_millis(5);
/// How long a graceful shutdown may take at the end of a run. A node's own limit is 8 s.
const SHUTDOWN_MAX: Duration = Duration::from_secs(10);
/// The start of the line with which a node reports why it exits.
const ERROR_PREFIX: &str = "chronik-server: ";

/// A condition of a node. It fails with the reason why it does not hold yet.
type Check = fn(&mut Node) -> Result<(), String>;

/// A running cluster. Dropping it ends the nodes, and then removes the private directory.
pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    pub(super) directory: Directory,
    /// The parent of the nodes' directories and logs: `--data-dir`, or the private directory.
    pub(super) root: PathBuf,
    pub(super) signals: Signals,
    /// How long to wait for a node.
    pub(super) timeout: Duration,
    program: PathBuf,
}

impl Cluster {
    /// Starts the nodes, and waits until all of them and their registries are ready.
    pub(super) fn start(
        arguments: &Arguments,
        settings: &mut Settings,
        signals: Signals,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let count = arguments.nodes.unwrap_or(1);
        let is_any_port = arguments.any_port || !arguments.command.is_empty();
        if count > 1 {
            settings.add_cluster_secret()?;
        }
        warn(network::warning(arguments, settings));
        let network = Network::new(arguments, settings);
        let ports =
            (0..count).map(|index| Node::reserve_ports(settings, &network, index, count, is_any_port));
        let ports = ports.collect::<Result<Vec<_>, Failure>>()?;
        let data_dir = arguments.data_dir.as_deref().map(|path| open_data_dir(path, count)).transpose()?;
        directory::remove_abandoned();
        let directory = Directory::create(ports[0][0].number)?;
        let root = data_dir.unwrap_or_else(|| directory.path().to_owned());
        if settings.needs_bucket() && !settings.has("restore") {
            bucket::remove_if_abandoned(&root, count)?;
        }
        settings.add_bucket(bucket::url(&root)?, arguments.demo || root.join(DEMO_MARKER).exists());
        let nodes =
            (1..=count).zip(ports).map(|(id, ports)| Node::new(id, ports, network.clone(), &root)).collect();
        let program = std::env::current_exe().map_err(Failure::of("find this program's path"))?;
        let mut cluster = Self { nodes, directory, root, signals, timeout, program };
        std::fs::write(cluster.settings_file(), settings.to_toml())
            .map_err(Failure::of("write the settings"))?;

        for index in 0..cluster.nodes.len() {
            cluster.spawn(index)?;
        }
        // A node's metadata must have all nodes, so they all serve before the first is asked.
        let checks: [Check; 3] = [Node::check_serving, Node::check_in_sync, Node::check_registry];
        for check in checks {
            for index in 0..cluster.nodes.len() {
                cluster.wait_for(index, check)?;
            }
        }
        let log = cluster.with_option_names(&cluster.first_node().log());
        for line in log.lines().filter(|line| line.contains("WARN") && line.contains(" in --set")) {
            note(line);
        }
        Ok(cluster)
    }

    pub(super) fn first_node(&self) -> &Node {
        &self.nodes[0]
    }

    pub(super) fn bootstrap_servers(&self) -> String {
        self.nodes.iter().map(Node::address).collect::<Vec<_>>().join(",")
    }

    pub(super) fn registry_urls(&self) -> String {
        self.nodes.iter().map(Node::registry_url).collect::<Vec<_>>().join(",")
    }

    pub(super) fn settings_file(&self) -> PathBuf {
        self.directory.path().join("settings.toml")
    }

    /// Returns a command that runs this program as the CLI, without the variables that select another cluster.
    pub(super) fn tool(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.arg0("chronik");
        for name in crate::VARIABLES {
            command.env_remove(name);
        }
        command
    }

    /// Returns a command that runs this program as the server, without any inherited settings.
    pub(super) fn server(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.arg0("chronik-server");
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|text| text.starts_with("CHRONIK_") || text.starts_with("KAFKA_")) {
                command.env_remove(name);
            }
        }
        command
    }

    fn spawn(&mut self, index: usize) -> Result<(), Failure> {
        let mut command = self.server();
        command.arg("--config").arg(self.settings_file());
        let peers: Vec<String> = self.nodes.iter().filter_map(Node::peer).collect();
        if !peers.is_empty() {
            command.arg("--cluster-enabled=true").arg(format!("--cluster-peers={}", peers.join(",")));
        }
        self.nodes[index].spawn(command, &self.directory.lock)
    }

    /// Waits until a node passes `check`. Fails if any node exits meanwhile.
    fn wait_for(&mut self, index: usize, check: Check) -> Result<(), Failure> {
        let deadline = Deadline::after(self.timeout);
        loop {
            let Err(reason) = check(&mut self.nodes[index]) else { return Ok(()) };
            self.signals.check()?;
            if let Some(failure) = self.take_exit() {
                return Err(failure);
            }
            if !deadline.pause(POLL) {
                let (node, seconds) = (&self.nodes[index], self.timeout.as_secs());
                let message = format!(
                    "node {} is not ready after {seconds} s: {reason}; --timeout allows more time. Its log ends with: {}",
                    node.id,
                    last_words(&node.log())
                );
                return Err(Failure { code: 3, message });
            }
        }
    }

    /// Describes a node that has exited without being told to.
    fn take_exit(&mut self) -> Option<Failure> {
        let (status, id, log) =
            self.nodes.iter_mut().find_map(|node| Some((node.take_exit()?, node.id, node.log())))?;
        Some(self.describe_exit(id, status, &log))
    }

    fn describe_exit(&self, id: u16, status: ExitStatus, log: &str) -> Failure {
        let cause = self.with_option_names(last_words(log));
        match status.code() {
            Some(2) if cause.contains("CHRONIK_") => Failure::usage(format!(
                "{cause}. 'chronik dev' ignores variables; pass one as --set CHRONIK_NAME=VALUE"
            )),
            Some(2) => Failure::usage(cause),
            Some(_) => Failure::new(format!("node {id} has exited ({status}): {cause}")),
            None => Failure::new(format!("node {id} has exited ({status})")),
        }
    }

    /// Replaces the path of the settings file, which the user has never seen, with the option that filled it.
    fn with_option_names(&self, text: &str) -> String {
        text.replace(&self.settings_file().display().to_string(), "--set")
    }

    /// Prints a message for each node that has exited without being told to.
    pub(super) fn report_exits(&mut self) {
        while let Some(failure) = self.take_exit() {
            note(&format!("chronik: {}. 'chronik dev start NODE' starts it again", failure.message));
        }
    }

    /// Applies a control, and returns once it has taken effect.
    pub(super) fn control(&mut self, control: Control) -> Result<Outcome, Failure> {
        self.report_exits();
        let id = control.node();
        let Some(index) = self.nodes.iter().position(|node| node.id == id) else {
            let ids = if self.nodes.len() == 1 { "only node 1" } else { "the nodes 1, 2 and 3" };
            return Err(Failure::usage(format!("there is no node {id}; the cluster has {ids}")));
        };
        let node = &mut self.nodes[index];
        let refusal = |text: &str| Err(Failure::new(format!("node {id} {text}")));
        let state = match control {
            Control::Kill(_) | Control::Stop(_) | Control::Pause(_) | Control::Resume(_)
                if node.pid().is_none() =>
            {
                return refusal(&format!("is not running; 'chronik dev start {id}' starts it"));
            }
            Control::Pause(_) | Control::Start(_) if node.is_paused() => {
                return refusal(&format!("is paused; 'chronik dev resume {id}' resumes it"));
            }
            Control::Resume(_) | Control::Start(_) if node.is_running() => {
                return refusal("is already running");
            }
            Control::Kill(_) => {
                node.kill();
                "killed"
            }
            Control::Pause(_) => {
                node.pause();
                "paused"
            }
            Control::Stop(_) => {
                self.stop(index)?;
                "stopped"
            }
            Control::Resume(_) => {
                node.resume();
                self.wait_until_in_sync(index)?
            }
            Control::Start(_) | Control::Restart(_) => {
                self.stop(index)?;
                self.spawn(index)?;
                self.wait_until_in_sync(index)?
            }
        };
        let node = &self.nodes[index];
        let console_url = node.console_url().filter(|_| node.is_running());
        Ok(Outcome { id, state: state.to_owned(), pid: node.pid(), console_url })
    }

    fn stop(&mut self, index: usize) -> Result<(), Failure> {
        let node = &mut self.nodes[index];
        node.terminate();
        if has_exited_by(node, Deadline::after(self.timeout)) {
            return Ok(());
        }
        node.kill();
        Err(Failure::new(format!(
            "node {} did not shut down in {} s, and was killed",
            node.id,
            self.timeout.as_secs()
        )))
    }

    /// Waits for a node that was started or resumed, and returns its state. Without a majority it cannot become ready,
    /// and the caller must be able to start the next one.
    fn wait_until_in_sync(&mut self, index: usize) -> Result<&'static str, Failure> {
        if self.nodes.iter().filter(|node| node.is_running()).count() <= self.nodes.len() / 2 {
            return Ok("waiting for a majority");
        }
        self.wait_for(index, Node::check_in_sync)?;
        // Another node may have been waiting for this one.
        for other in 0..self.nodes.len() {
            if self.nodes[other].is_running() {
                self.wait_for(other, Node::check_in_sync)?;
            }
        }
        Ok("ready")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Only data that is kept needs a graceful shutdown.
        let is_kept = self.root != self.directory.path();
        if is_kept {
            self.nodes.iter_mut().for_each(Node::terminate);
        }
        let deadline = Deadline::after(SHUTDOWN_MAX);
        for node in &mut self.nodes {
            if !(is_kept && has_exited_by(node, deadline)) {
                node.kill();
            }
        }
    }
}

fn has_exited_by(node: &mut Node, deadline: Deadline) -> bool {
    while node.pid().is_some() && node.take_exit().is_none() {
        if !deadline.pause(POLL) {
            return false;
        }
    }
    true
}

/// The error with which a node has exited, or else the last line of its log.
fn last_words(log: &str) -> &str {
    let error = log.lines().rev().find_map(|line| line.strip_prefix(ERROR_PREFIX));
    error.or_else(|| log.lines().next_back()).unwrap_or("its log is empty")
}

/// Creates the nodes' directories in `--data-dir`, unless it has the data of another cluster. Returns its absolute path.
fn open_data_dir(path: &Path, node_count: u16) -> Result<PathBuf, Failure> {
    let shown = path.display();
    if ["raft", "meta.properties"].iter().any(|name| path.join(name).exists()) {
        return Err(Failure::usage(format!(
            "--data-dir {shown} is the data directory of a node; choose a new directory, or one that 'chronik dev' has filled"
        )));
    }
    let has_node = |id| Node::data_dir(path, id).exists();
    let found = if has_node(2) || has_node(3) { 3 } else { u16::from(has_node(1)) };
    if found != 0 && found != node_count {
        return Err(Failure::usage(format!(
            "--data-dir {shown} has a cluster of another size; pass --nodes {found}, or choose another directory"
        )));
    }
    directory::keep(path);
    (1..=node_count)
        .try_for_each(|id| std::fs::create_dir_all(Node::data_dir(path, id)))
        .and_then(|()| std::path::absolute(path))
        .map_err(Failure::of(format!("create --data-dir {shown}")))
}
