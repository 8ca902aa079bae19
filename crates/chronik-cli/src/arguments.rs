//! The top-level command and the options that all commands share.
#![expect(clippy::doc_markdown, reason = "these doc comments are help text, printed verbatim")]

use std::time::Duration;

use chronik_admin::parse_span;
use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::commands::{
    clients, completions, config, console, consume, doctor, events, group, log, moves, node, produce, status,
    topic,
};

/// Inspect and manage Chronik and Kafka clusters.
#[derive(Debug, Parser)]
#[command(
    name = "chronik",
    version,
    max_term_width = 110,
    after_help = "Exit codes: 0 success, 1 request rejected, 2 invalid arguments, 3 timed out or unreachable, 10 \
     unhealthy.\n\nExamples:\n  chronik status\n  chronik topic list"
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Options that every command accepts.
#[derive(Debug, Args)]
#[command(next_help_heading = "Common options")]
pub(crate) struct Common {
    /// Connect to any of these bootstrap servers. [env: CHRONIK_BOOTSTRAP] [default: localhost]
    #[arg(short, long, alias = "bootstrap-server", global = true, value_name = "HOST[:PORT],…")]
    pub(crate) bootstrap: Option<String>,
    /// Use this profile from ~/.config/chronik/profiles.toml. [env: CHRONIK_PROFILE]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) profile: Option<String>,
    /// Read TLS and SASL settings from a Kafka client properties file. [env: CHRONIK_COMMAND_CONFIG]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) command_config: Option<String>,
    /// Set the output format.
    #[arg(
        long,
        global = true,
        value_enum,
        default_value = "text",
        value_name = "text|json",
        hide_possible_values = true
    )]
    pub(crate) format: Format,
    /// Wait at most this long for a response.
    #[arg(long, global = true, value_parser = span, default_value = "10s", value_name = "TIME")]
    pub(crate) timeout: Duration,
    /// Choose when to use colors; 'auto' honors NO_COLOR.
    #[arg(
        long,
        global = true,
        value_enum,
        default_value = "auto",
        value_name = "auto|always|never",
        hide_possible_values = true
    )]
    pub(crate) color: Color,
}

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Text and tables.
    Text,
    /// JSON, one document per line.
    Json,
}

/// When to use colors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Color {
    /// Only on a terminal.
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Status(status::Arguments),
    Consume(consume::Arguments),
    Produce(produce::Arguments),
    #[command(subcommand, visible_alias = "topics")]
    Topic(topic::Command),
    #[command(subcommand, visible_alias = "groups")]
    Group(group::Command),
    #[command(subcommand)]
    Config(config::Command),
    #[command(subcommand, visible_alias = "nodes")]
    Node(node::Command),
    #[command(subcommand, visible_alias = "moves")]
    Move(moves::Command),
    Doctor(doctor::Arguments),
    Events(events::Arguments),
    Clients(clients::Arguments),
    #[command(subcommand)]
    Log(log::Command),
    Console(console::Arguments),
    Completions(completions::Arguments),
    /// Print docs/commands.md.
    #[command(hide = true)]
    CommandsDocs,
    #[command(subcommand, hide = true)]
    Cluster(ClusterCommand),
}

/// Aliases of `status` that other Kafka tools use.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    #[command(alias = "health", alias = "info")]
    Status(status::Arguments),
}

/// Parses a duration argument.
pub(crate) fn span(text: &str) -> Result<Duration, String> {
    parse_span(text).ok_or_else(|| "expected a duration such as 30s, 5m or 2h".to_owned())
}
