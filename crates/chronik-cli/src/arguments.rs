//! The tree of commands.
#![expect(clippy::doc_markdown, reason = "these words are for the help, which shows them as they are")]

use std::time::Duration;

use chronik_admin::parse_span;
use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::commands::{
    clients, completions, config, console, consume, doctor, events, group, log, moves, node, produce, status,
    topic,
};

/// Asks clusters of Chronik and of Apache Kafka how they are, and changes them.
#[derive(Debug, Parser)]
#[command(
    name = "chronik",
    version,
    max_term_width = 110,
    after_help = "Exit codes: 0 done, 1 the cluster refused, 2 wrong arguments, 3 no answer in time, 10 not well.\n\n\
                  Examples:\n  chronik status\n  chronik topic list"
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// What every command takes.
#[derive(Debug, Args)]
#[command(next_help_heading = "Common options")]
pub(crate) struct Common {
    /// Nodes of the cluster, of which one that answers is enough. [env: CHRONIK_BOOTSTRAP] [default: localhost]
    #[arg(short, long, alias = "bootstrap-server", global = true, value_name = "HOST[:PORT],…")]
    pub(crate) bootstrap: Option<String>,
    /// A section of ~/.config/chronik/profiles.toml that has the addresses. [env: CHRONIK_PROFILE]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) profile: Option<String>,
    /// A file with Kafka's settings for clients that says how to log in: `security.protocol`, `sasl.mechanism` and so on.
    /// [env: CHRONIK_COMMAND_CONFIG]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) command_config: Option<String>,
    /// What to print: text for people, or JSON.
    #[arg(
        long,
        global = true,
        value_enum,
        default_value = "text",
        value_name = "text|json",
        hide_possible_values = true
    )]
    pub(crate) format: Format,
    /// How long an answer may take.
    #[arg(long, global = true, value_parser = span, default_value = "10s", value_name = "TIME")]
    pub(crate) timeout: Duration,
    /// When to use colours; NO_COLOR turns them off too.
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

/// What answers look like.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// For people.
    Text,
    /// For programs.
    Json,
}

/// When to use colours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Color {
    /// On a terminal.
    Auto,
    /// Everywhere.
    Always,
    /// Nowhere.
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
    /// Prints docs/commands.md.
    #[command(hide = true)]
    CommandsDocs,
    #[command(subcommand, hide = true)]
    Cluster(ClusterCommand),
}

/// What other tools call it.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    #[command(alias = "health", alias = "info")]
    Status(status::Arguments),
}

/// A time span on the command line.
pub(crate) fn span(text: &str) -> Result<Duration, String> {
    parse_span(text).ok_or_else(|| "a time looks like 30s, 5m or 2h".to_owned())
}
