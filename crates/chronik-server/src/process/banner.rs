//! The messages at the start and at the end of startup.

use std::net::SocketAddr;
use std::path::PathBuf;

use chronik_admin::shell_quote;
use chronik_cli::Hints;
use chronik_metadata::Roles;
use chronik_types::log_event::PROGRESS;

use super::LOGGER;
use crate::config::{Config, LogFormat, Peer, is_loopback};
use crate::logging;
use crate::memory::MIB;

/// Logs the version, the memory budget and warnings about the configuration.
pub(super) fn log_configuration(config: &Config, memory_source: &str) {
    tracing::info!(
        name: PROGRESS,
        target: LOGGER,
        "Chronik {} starts as node {}; all times in this log are UTC",
        env!("CARGO_PKG_VERSION"),
        config.node_id
    );
    if !chronik_cli::IS_OPTIMIZED {
        tracing::info!(name: PROGRESS, target: LOGGER, "{}", chronik_cli::UNOPTIMIZED_NOTICE);
    }
    tracing::info!(
        name: PROGRESS,
        target: LOGGER,
        "Memory budget: {} MiB, from {memory_source}",
        config.memory().total / MIB
    );
    tracing::info!(name: PROGRESS, target: LOGGER, "Configuration: {}", config.values.describe_sources());
    for note in config.values.notes() {
        tracing::info!(name: PROGRESS, target: LOGGER, "{note}");
    }
    for warning in config.values.warnings() {
        tracing::warn!(name: PROGRESS, target: LOGGER, "{warning}");
    }
}

/// Returns commands that work on this machine with the main listener, which is at `address`.
fn examples(config: &Config, address: &str) -> Vec<String> {
    let main = config.listener_settings().ok().and_then(|all| all.into_iter().next());
    let secured = main.filter(|it| !it.is_lenient && (it.tls.is_some() || !it.is_anonymous()));
    let (mut hints, mut input) = (Hints::default(), String::new());
    hints.add("-b", address);
    match &secured {
        Some(main) if cfg!(target_os = "linux") && config.has_client_properties(main) => {
            input = format!("chronik client-properties --pid {} | ", std::process::id());
            hints.add("--command-config", "/dev/stdin");
            // Those properties trust only the node's own certificate, which need not name this machine's addresses.
            if main.tls.is_some() && config.advertise.as_ref().is_none_or(|it| is_loopback(&it.host)) {
                hints.add_property("ssl.endpoint.identification.algorithm", "");
            }
        }
        Some(_) => hints.add("--command-config", "FILE"),
        None => {}
    }
    let example =
        |command: &str| format!("{input}{}", hints.complete(&format!("  chronik {command}")).trim_start());
    let mut examples = vec![example("status"), example("topic create hello --if-not-exists")];
    examples.extend(secured.is_none().then(|| format!("kcat -b {} -L", shell_quote(address))));
    examples
}

/// The message that is printed when the node is ready.
pub(super) struct Banner {
    pub(super) node_id: i32,
    format: LogFormat,
    listening: String,
    /// The commands to try.
    examples: Vec<String>,
    /// The console's URL.
    pub(super) console_url: Option<String>,
    /// The schema registry's URL.
    registry_url: Option<String>,
    data_dir: PathBuf,
    /// The Raft address of a controller-only node.
    controller: Option<String>,
}

impl Banner {
    pub(super) fn new(
        config: &Config,
        addresses: &[SocketAddr],
        console_url: Option<String>,
        registry_url: Option<String>,
        data_dir: PathBuf,
    ) -> Self {
        let everywhere = addresses.iter().any(|address| address.ip().is_unspecified());
        let port = addresses.first().map_or(config.kafka_port, SocketAddr::port);
        let first = addresses.first().map_or_default(ToString::to_string);
        let address = match &config.advertise {
            Some(advertise) if advertise.port.is_some() => advertise.to_string(),
            Some(advertise) => format!("{advertise}:{port}"),
            None if everywhere => format!("localhost:{port}"),
            None => first,
        };
        let listening = if everywhere {
            format!("{address} (port {port} of all addresses of this machine)")
        } else {
            addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        };
        Self {
            node_id: config.node_id.0,
            format: config.log_format,
            listening,
            examples: examples(config, &address),
            console_url,
            registry_url,
            data_dir,
            controller: config
                .own_address
                .as_ref()
                .filter(|_| config.roles() == Roles::Controller)
                .map(Peer::raft_address),
        }
    }

    pub(super) fn print(&self) {
        let Self { node_id, listening, examples, console_url, registry_url, data_dir, .. } = self;
        if let Some(address) = &self.controller {
            let data_dir = data_dir.display();
            tracing::info!(
                name: PROGRESS,
                target: LOGGER,
                "Controller {node_id} is ready at {address}, with its data in {data_dir}"
            );
            return;
        }
        match self.format {
            LogFormat::Text => {
                let console = console_url.as_ref().map_or_default(|url| format!("Console  {url}\n  "));
                let registry = registry_url.as_ref().map_or_default(|url| format!("Schemas  {url}\n  "));
                let alias =
                    chronik_cli::program_alias().map_or_default(|line| format!("CLI      {line}\n  "));
                let block = format!(
                    "\nChronik {version}, node {node_id}, is ready for Kafka clients.\n  \
                     Address  {listening}\n  \
                     {console}{registry}\
                     Data     {data}\n  \
                     {alias}\
                     Try      {examples}\n\n",
                    examples = examples.join("\n           "),
                    version = env!("CARGO_PKG_VERSION"),
                    data = data_dir.display(),
                );
                logging::print(block);
            }
            LogFormat::Json => tracing::info!(
                name: PROGRESS,
                target: LOGGER,
                node_id,
                address = listening.as_str(),
                console = console_url.as_deref(),
                schema_registry = registry_url.as_deref(),
                data_dir = %data_dir.display(),
                "Ready for Kafka clients"
            ),
        }
        // Testcontainers and other tools wait for this exact line.
        tracing::info!(
            name: PROGRESS,
            target: LOGGER,
            "[BrokerLifecycleManager id={node_id}] The broker has been unfenced. Transitioning from RECOVERY to \
             RUNNING."
        );
        // Testcontainers for Python waits for the first line in ZooKeeper mode, and for the second in KRaft mode.
        tracing::info!(name: PROGRESS, target: LOGGER, "[KafkaServer id={node_id}] started");
        tracing::info!(
            name: PROGRESS,
            target: LOGGER,
            "[KafkaRaftServer nodeId={node_id}] Kafka Server started"
        );
    }
}
