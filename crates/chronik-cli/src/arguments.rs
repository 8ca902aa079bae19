//! The top-level command and the options that all commands share.
#![expect(clippy::doc_markdown, reason = "these doc comments are help text, printed verbatim")]

use std::ffi::OsString;
use std::str::FromStr;
use std::time::Duration;

use chronik_admin::{parse_duration, parse_integer};
use clap::error::ErrorKind;
use clap::{Args, ColorChoice, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum};

use crate::commands::{
    acl, apply, bench, clients, completions, config, console, consume, dev, doctor, events, group, leader,
    link, log, moves, node, produce, profile, quota, remote, replay, schema, set_aside, status,
    support_bundle, table, topic, transaction, upgrade, user,
};
use crate::kafka_flags;

/// Inspect and manage Chronik and Kafka clusters.
#[derive(Debug, Parser)]
#[command(
    name = "chronik",
    version = crate::version(),
    max_term_width = 110,
    after_help = "To start a node, run 'chronik-server'. For a throwaway one, run 'chronik dev'.\n\n\
     Exit codes: 0 success, 1 rejected, 2 invalid arguments, 3 unreachable or timed out, 10 \
     unhealthy.\n\nExamples:\n  chronik status\n  chronik topic list"
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Arguments {
    /// Parses the command line. `--color` also applies to the help and to usage errors.
    pub(crate) fn parse_command_line(arguments: &[OsString]) -> Result<Self, clap::Error> {
        let mut command = Self::command().color(color_choice(arguments));
        // Building fixes the program name in usage lines, so the parser is not built here.
        let mut built = command.clone();
        built.build();
        let arguments = kafka_flags::rewrite(&built, arguments);
        let arguments = arguments.map_err(|message| command.error(ErrorKind::InvalidValue, message))?;
        let mut matches = command.try_get_matches_from_mut(arguments).map_err(kafka_flags::with_tip)?;
        Self::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
    }
}

/// Finds `--color` before parsing, because clap returns no matches along with the help or an error.
fn color_choice(arguments: &[OsString]) -> ColorChoice {
    let mut words = arguments.iter().filter_map(|word| word.to_str()).take_while(|word| *word != "--");
    let mut choice = ColorChoice::Auto;
    while let Some(word) = words.next() {
        let value = if word == "--color" { words.next() } else { word.strip_prefix("--color=") };
        choice = value.and_then(|value| value.parse().ok()).unwrap_or(choice);
    }
    choice
}

/// Options that every command accepts.
#[derive(Debug, Args)]
#[command(next_help_heading = "Common options")]
pub(crate) struct Common {
    /// Connect to any of these bootstrap servers. [env: CHRONIK_BOOTSTRAP] [default: localhost]
    #[arg(short, long, aliases = ["bootstrap-server", "bootstrap-servers", "broker-list", "brokers"], global = true,
          value_name = "HOST[:PORT],…")]
    pub(crate) bootstrap: Option<String>,
    /// Use this profile from ~/.config/chronik/profiles.toml. [env: CHRONIK_PROFILE]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) profile: Option<String>,
    /// Read the servers, TLS and SASL settings from a Kafka client properties file. [env: CHRONIK_COMMAND_CONFIG]
    #[arg(long, aliases = ["consumer.config", "producer.config"], global = true, value_name = "FILE")]
    pub(crate) command_config: Option<String>,
    /// Set one client property, overriding the file.
    #[arg(long = "command-property", aliases = ["consumer-property", "producer-property"], global = true,
          value_name = "NAME=VALUE")]
    pub(crate) command_properties: Vec<String>,
    /// Use this external schema registry instead of the cluster's own. [env: CHRONIK_SCHEMA_REGISTRY_URL]
    #[arg(long, alias = "schema-registry-url", global = true, value_name = "URL")]
    pub(crate) schema_registry: Option<String>,
    /// Set the output format.
    #[arg(
        short = 'o',
        long,
        alias = "output",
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
    Replay(replay::Arguments),
    #[command(subcommand, visible_alias = "topics")]
    Topic(topic::Command),
    #[command(subcommand, visible_alias = "groups", aliases = ["consumer-group", "consumer-groups"])]
    Group(group::Command),
    #[command(subcommand, visible_alias = "schemas")]
    Schema(schema::Command),
    #[command(subcommand, visible_alias = "tables")]
    Table(table::Command),
    #[command(subcommand, alias = "configs")]
    Config(config::Command),
    #[command(subcommand, visible_alias = "nodes", aliases = ["broker", "brokers"])]
    Node(node::Command),
    #[command(subcommand, visible_alias = "moves")]
    Move(moves::Command),
    #[command(subcommand, alias = "links")]
    Link(link::Command),
    #[command(subcommand, visible_alias = "acls")]
    Acl(acl::Command),
    #[command(subcommand, visible_alias = "users")]
    User(user::Command),
    #[command(subcommand, visible_alias = "quotas")]
    Quota(quota::Command),
    Apply(apply::Arguments),
    #[command(subcommand, visible_alias = "txn", alias = "transactions")]
    Transaction(transaction::Command),
    #[command(subcommand, alias = "leaders")]
    Leader(leader::Command),
    #[command(subcommand)]
    SetAside(set_aside::Command),
    #[command(hide = true, aliases = ["leader-election", "elect-leaders"])]
    Elect(leader::Arguments),
    #[command(subcommand, hide = true)]
    Security(SecurityCommand),
    Doctor(doctor::Arguments),
    Events(events::Arguments),
    SupportBundle(support_bundle::Arguments),
    Clients(clients::Arguments),
    Bench(bench::Arguments),
    #[command(subcommand)]
    Log(log::Command),
    #[command(subcommand)]
    Remote(remote::Command),
    #[command(subcommand)]
    Upgrade(upgrade::Command),
    Console(console::Arguments),
    Dev(dev::Arguments),
    #[command(subcommand, alias = "profiles")]
    Profile(profile::Command),
    Completions(completions::Arguments),
    /// Print the version.
    #[command(after_help = "Examples:\n  chronik version")]
    Version,
    /// Print docs/commands.md.
    #[command(hide = true)]
    CommandsDocs,
    #[command(subcommand, hide = true)]
    Cluster(ClusterCommand),
}

/// Manage ACLs and users, under the names that rpk uses.
#[derive(Debug, Subcommand)]
pub(crate) enum SecurityCommand {
    #[command(subcommand)]
    Acl(acl::Command),
    #[command(subcommand)]
    User(user::Command),
}

/// Aliases of commands that other Kafka tools use.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    #[command(alias = "health", alias = "info")]
    Status(status::Arguments),
    #[command(subcommand, alias = "quota")]
    Quotas(quota::Command),
    #[command(subcommand, aliases = ["transaction", "transactions"])]
    Txn(transaction::Command),
}

/// Parses a duration argument.
pub(crate) fn span(text: &str) -> Result<Duration, String> {
    parse_duration(text)
}

/// Parses an offset or a count, also with the separators that the commands print.
pub(crate) fn integer<N: FromStr>(text: &str) -> Result<N, String>
where
    N::Err: ToString,
{
    parse_integer(text).map_or_else(|| text.parse().map_err(|error: N::Err| error.to_string()), Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn misspelled_commands_options_and_values_get_suggestions() {
        for (line, suggestion) in [
            ("chronik stauts", "'status'"),
            ("chronik topic descirbe", "'describe'"),
            ("chronik consume orders --folow", "'--follow'"),
            ("chronik doctor retension", "'retention'"),
        ] {
            let error = Arguments::parse_command_line(&words(line)).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{line}");
            let error = error.to_string();
            let is_suggestion = |line: &str| line.contains("similar") && line.contains(suggestion);
            assert!(error.lines().any(is_suggestion), "{error}");
        }
    }

    #[test]
    fn help_wraps_at_the_terminal_width() {
        let help = Arguments::command().term_width(60).render_help().to_string();
        assert!(help.lines().all(|line| line.chars().count() <= 60), "{help}");
    }

    #[test]
    fn help_has_terminal_styles() {
        assert!(Arguments::command().render_help().ansi().to_string().contains("\u{1b}["));
    }

    #[test]
    fn color_option_is_found_before_parsing() {
        for (line, expected) in [
            ("chronik --help", ColorChoice::Auto),
            ("chronik --color never status --help", ColorChoice::Never),
            ("chronik status --wrong --color=always", ColorChoice::Always),
            ("chronik --color sometimes", ColorChoice::Auto),
            ("chronik produce orders -- --color=always", ColorChoice::Auto),
        ] {
            assert_eq!(color_choice(&words(line)), expected, "{line}");
        }
    }

    #[test]
    fn every_command_and_option_has_a_one_line_imperative_summary() {
        let mut commands = vec![Arguments::command()];
        while let Some(command) = commands.pop() {
            let options = command.get_arguments().map(|option| (option.get_help(), option.get_long_help()));
            for (summary, long) in options.chain([(command.get_about(), command.get_long_about())]) {
                let summary = summary.map_or_default(ToString::to_string);
                let verb = summary.split([' ', ',']).next().unwrap_or_default();
                let is_imperative = !verb.is_empty()
                    && (!verb.ends_with('s') || verb.ends_with("ss"))
                    && !["A", "The"].contains(&verb);
                assert!(is_imperative && long.is_none(), "{}: '{summary}'", command.get_name());
            }
            commands.extend(command.get_subcommands().filter(|command| !command.is_hide_set()).cloned());
        }
    }
}
