//! The startup message for people, and the ready line for programs.

use std::io;

use serde::Serialize;

use super::cluster::Cluster;
use super::node::Node;
use super::settings::{KAFKA_PORT, Settings};
use super::{Arguments, DIRECTORY_VARIABLE, seed};
use crate::output::{Hints, note, program_alias};
use crate::profile::{COMMAND_CONFIG_VARIABLE, REGISTRY_VARIABLE};
use crate::session::Session;

#[derive(Serialize)]
struct ReadyOutput {
    bootstrap_servers: String,
    schema_registry_url: String,
    schema_registry_urls: String,
    console_url: Option<String>,
    iceberg_catalog_url: Option<String>,
    directory: String,
    nodes: Vec<NodeOutput>,
}

#[derive(Serialize)]
struct NodeOutput {
    id: u16,
    address: String,
    log_file: String,
    schema_registry_url: String,
    pid: Option<u32>,
}

impl NodeOutput {
    fn of(node: &Node) -> Self {
        Self {
            id: node.id,
            address: node.address(),
            log_file: node.log_file.display().to_string(),
            schema_registry_url: node.registry_url(),
            pid: node.pid(),
        }
    }
}

/// Makes suggested commands reach this cluster, whichever one the user's profiles and variables select.
pub(super) fn select_hints(cluster: &Cluster, settings: &Settings) {
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let directory = cluster.directory.path();
    let mut hints = Hints::default();
    hints.add("-b", &cluster.bootstrap_servers());
    if settings.needs_client_properties() {
        hints.add_config(&directory.join(seed::ADMIN_PROPERTIES).to_string_lossy());
    } else if is_set(COMMAND_CONFIG_VARIABLE) {
        hints.add_config("/dev/null");
    }
    if is_set(REGISTRY_VARIABLE) {
        hints.add_registry("");
    }
    if is_set(DIRECTORY_VARIABLE) || !cluster.first_node().address().ends_with(&format!(":{KAFKA_PORT}")) {
        hints.set_dev_directory(&directory.to_string_lossy());
    }
    hints.select();
}

/// Prints the startup message. It goes to standard error if the ready line or a command has standard output.
pub(super) fn print(
    session: &mut Session,
    cluster: &Cluster,
    arguments: &Arguments,
    settings: &Settings,
    query: &[String],
) -> io::Result<()> {
    let ready = ReadyOutput {
        bootstrap_servers: cluster.bootstrap_servers(),
        schema_registry_url: cluster.first_node().registry_url(),
        schema_registry_urls: cluster.registry_urls(),
        console_url: cluster.first_node().console_url(),
        iceberg_catalog_url: settings.has_bucket().then(|| cluster.first_node().catalog_url()),
        directory: cluster.directory.path().display().to_string(),
        nodes: cluster.nodes.iter().map(NodeOutput::of).collect(),
    };
    for line in message(&ready, cluster, arguments, settings, query) {
        if session.is_json() || !arguments.command.is_empty() {
            note(&line);
        } else {
            session.output.line(&line)?;
        }
    }
    if session.is_json() {
        session.output.json(&ready)?;
    }
    session.output.flush()
}

fn message(
    ready: &ReadyOutput,
    cluster: &Cluster,
    arguments: &Arguments,
    settings: &Settings,
    query: &[String],
) -> Vec<String> {
    let row = |label: &str, text: &str| format!("  {label:<8} {text}");
    let nodes = if ready.nodes.len() == 1 { "one node" } else { "three nodes" };
    let fate = if arguments.data_dir.is_some() { "kept" } else { "deleted at the end" };
    let mut lines = vec![
        format!("Chronik {} is ready for development, with {nodes}.", env!("CARGO_PKG_VERSION")),
        row("Kafka", &ready.bootstrap_servers),
        row("Schemas", &ready.schema_registry_urls),
    ];
    lines.extend(ready.console_url.as_deref().map(|url| row("Console", url)));
    if settings.needs_client_properties() {
        let needs = if settings.is_secured() { "authentication" } else { "TLS" };
        lines.push(row("Clients", &format!("need {needs}: {}/{}", ready.directory, seed::ADMIN_PROPERTIES)));
    }
    let catalog = ready.iceberg_catalog_url.as_deref();
    lines.push(row("Tables", catalog.unwrap_or("need a bucket, which --set has turned off")));
    lines.push(row("Data", &format!("{} (with the logs; {fate})", cluster.root.display())));
    lines.extend((!crate::IS_OPTIMIZED).then(|| row("Note", crate::UNOPTIMIZED_NOTICE)));
    if arguments.command.is_empty() {
        let command = if arguments.demo { "consume orders" } else { "topic create orders --if-not-exists" };
        lines.extend(program_alias().map(|line| row("CLI", &line)));
        lines.push(row("Try", &format!("chronik {command}")));
        lines.push(row("", "chronik dev restart 1"));
    }
    lines.extend(
        query.iter().enumerate().map(|(index, line)| row(if index == 0 { "DuckDB" } else { "" }, line)),
    );
    lines.push("These settings differ from a production node's; --set NAME=VALUE changes them:".to_owned());
    for (name, value, effect) in settings.defaults() {
        lines.push(format!("  {:<47} {effect}", format!("{name}={value}")).trim_end().to_owned());
    }
    if arguments.command.is_empty() {
        lines.push("Press Ctrl-C to stop.".to_owned());
    }
    lines
}
