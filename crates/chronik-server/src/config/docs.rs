//! The command line, its help and `docs/configuration.md`, all generated from the table of settings.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::Path;

use chronik_admin::{Quantity, similar_name};
use chronik_broker::config::Scope;
use chronik_broker::config::is_kafka_broker_config;
use chronik_config::{SETTINGS, SettingDef, ValueType, flag_name};
use clap::builder::NonEmptyStringValueParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::load::{ConfigError, translated_names};
use super::sources::Flags;
use super::{health, topic_docs, verdicts};

/// The parsed command line.
#[derive(Debug)]
pub(super) enum Arguments {
    /// Print this text and exit.
    Print(String),
    /// Check the health of the node at this URL.
    HealthAt { url: String, is_in_sync_check: bool },
    /// Check the health of the node that these flags configure.
    Health { flags: Flags, is_in_sync_check: bool },
    /// Make the checks of a start with these flags. Invalid flags are one of its errors.
    Check(Result<Flags, ConfigError>),
    /// The same for the node with this process id.
    CheckOf(u32),
    /// Show the metadata state of the node that these flags configure.
    Quorum(Flags),
    /// Delete Kafka's files on the volume that these flags select.
    ForgetKafka { flags: Flags, is_confirmed: bool },
    /// Print client properties for the node that these flags configure.
    ClientProperties(Flags),
    /// Print client properties for the node with this process id.
    ClientPropertiesOf(u32),
    /// Print the data directory that these flags select.
    DataDir(Flags),
    /// Run with these flags.
    Flags(Flags),
}

/// The hidden subcommand that prints the generated pages of settings.
const CONFIG_DOCS: &str = "config-docs";
/// The hidden subcommand that prints the data directory, for the container image's scripts.
const DATA_DIR: &str = "data-dir";
/// The subcommand that deletes Kafka's files after an import.
const FORGET_KAFKA: &str = "forget-kafka";
/// The settings that locate those files.
const FORGET_KAFKA_SETTINGS: [&str; 2] = ["data.dir", "metadata.log.dir"];
/// The subcommand that checks a node's health.
const HEALTH: &str = "health";
/// The subcommand that prints a client properties file.
const CLIENT_PROPERTIES: &str = "client-properties";
/// The subcommand that shows the metadata state of a stopped node.
const QUORUM: &str = "quorum";
/// The settings that locate that metadata.
const QUORUM_SETTINGS: [&str; 2] = ["data.dir", "node.id"];
/// The subcommand that makes the checks of a start.
const CHECK: &str = "check";
/// The settings that `-h` shows.
const COMMON_SETTINGS: [&str; 17] = [
    "node.id",
    "rack",
    "data.dir",
    "memory.bytes",
    "cluster.enabled",
    "cluster.peers",
    "cluster.join",
    "bind",
    "kafka.port",
    "advertise",
    "http.port",
    "cluster.secret.file",
    "admin.password.file",
    "tls.cert",
    "tls.key",
    "log.retention.ms",
    "log",
];
/// The last paragraphs of `--help` and `-h`.
const AFTER_HELP: &str = "Each setting can also be set by its environment variable or in a file. Flags override variables, \
    and variables override the file. Durations and sizes may have units, such as 7d and 10GB.\n\n\
    This program also includes the admin CLI, as in: chronik-server status. A link to it named chronik always runs the \
    CLI, and chronik --help lists its commands.";

fn command() -> Command {
    let config = Arg::new("config")
        .long("config")
        .value_name("FILE")
        .value_parser(NonEmptyStringValueParser::new())
        .help("Read settings from a TOML file. [env: CHRONIK_CONFIG]");
    let properties = Arg::new("properties")
        .long("properties")
        .value_name("FILE")
        .value_parser(NonEmptyStringValueParser::new())
        .help("Read settings from a Kafka server.properties file. [env: CHRONIK_PROPERTIES]");
    let file = Arg::new("file")
        .value_name("FILE")
        .value_parser(NonEmptyStringValueParser::new())
        .conflicts_with("properties")
        .help("A Kafka server.properties file, as for kafka-server-start.sh; the same as --properties.");
    let overrides = Arg::new("override")
        .long("override")
        .value_name("NAME=VALUE")
        .action(ArgAction::Append)
        .help("Override a setting of the file, as for kafka-server-start.sh. Can be repeated.");
    let sources = [config, properties, file, overrides];
    let pid = Arg::new("pid")
        .long("pid")
        .value_name("PID")
        .value_parser(clap::value_parser!(u32))
        .help("Use the flags and variables of the running node with this process id (Linux only).");
    let after_short_help = format!(
        "These are the common settings; chronik-server --help describes all {}.\n\n{AFTER_HELP}",
        SETTINGS.len()
    );
    Command::new("chronik-server")
        .version(chronik_cli::version())
        .about("A Kafka-compatible broker. By default it serves clients on port 9092 and stores its data in \
         ./chronik-data.")
        .after_help(&after_short_help)
        .after_long_help(AFTER_HELP)
        .disable_help_subcommand(true)
        .max_term_width(110)
        .subcommand(
            Command::new(CONFIG_DOCS)
                .hide(true)
                .args(["kafka", "topics"].map(|page| Arg::new(page).long(page).action(ArgAction::SetTrue))),
        )
        .subcommand(Command::new(DATA_DIR).hide(true).args(sources.clone()).args(setting_arguments()))
        .subcommand(
            Command::new(CHECK)
                .about("Print the errors and warnings of a start, without changing anything; exit with 1 on an error.")
                .after_help(&after_short_help)
                .after_long_help(AFTER_HELP)
                .arg(pid.clone())
                .args(sources.clone())
                .args(setting_arguments()),
        )
        .subcommand(
            Command::new(HEALTH)
                .about("Check whether a node is ready; exit with 0 if it is, otherwise with 1.")
                .arg(
                    Arg::new("url")
                        .long("url")
                        .value_name("URL")
                        .value_parser(NonEmptyStringValueParser::new())
                        .help(
                            "The URL to check. [default: http://localhost:9644/health/ready, or the \
                             configured HTTP address]",
                        ),
                )
                .arg(Arg::new("in-sync").long("in-sync").action(ArgAction::SetTrue).help(
                    "Also require the node to be in the ISR of each of its partitions (/health/in-sync).",
                ))
                .args(sources.clone())
                .args(arguments_for(&health::SETTINGS)),
        )
        .subcommand(
            Command::new(QUORUM)
                .about("Show the metadata state of a stopped node, to recover from the loss of a majority.")
                .args(sources.clone())
                .args(arguments_for(&QUORUM_SETTINGS)),
        )
        .subcommand(
            Command::new(FORGET_KAFKA)
                .about("Delete Kafka's files from a volume that this node has imported.")
                .arg(Arg::new("yes").long("yes").action(ArgAction::SetTrue).help("Confirm the deletion."))
                .args(sources.clone())
                .args(arguments_for(&FORGET_KAFKA_SETTINGS)),
        )
        .subcommand(
            Command::new(CLIENT_PROPERTIES)
                .about(
                    "Print the admin user's client properties, for --command-config in chronik and Kafka's tools.",
                )
                .arg(pid)
                .args(sources.clone()),
        )
        .args(sources)
        .args(setting_arguments())
}

/// A flag for each setting, under each of its names.
fn setting_arguments() -> impl Iterator<Item = Arg> {
    let translated =
        translated_names().map(|name| Arg::new(name).long(flag_name(name)).alias(name).hide(true));
    let own = SETTINGS.iter().flat_map(|spec| {
        [Some(spec.name), spec.alias]
            .into_iter()
            .flatten()
            .map(|name| argument(spec, name).hide_short_help(!COMMON_SETTINGS.contains(&name)))
    });
    translated.chain(own)
}

fn arguments_for(names: &[&str]) -> impl Iterator<Item = Arg> {
    names.iter().filter_map(|name| SettingDef::find(name)).map(|spec| argument(spec, spec.name))
}

fn argument(spec: &SettingDef, name: &'static str) -> Arg {
    let mut argument = Arg::new(name)
        .long(flag_name(name))
        .action(ArgAction::Set)
        .allow_negative_numbers(true)
        .value_name(value_name(spec))
        .help_heading(spec.section)
        .hide(name != spec.name)
        .help(format!("{} [env: {}]", first_sentence(&spec.doc_line()), spec.env_name()))
        .long_help(format!(
            "{} [env: {}] [default: {}]",
            spec.doc_line(),
            spec.env_name(),
            spec.default_text()
        ));
    if name.contains('.') {
        argument = argument.alias(name);
    }
    if spec.value_type == ValueType::Boolean {
        argument = argument.num_args(0..=1).default_missing_value("true");
    }
    argument
}

fn first_sentence(text: &str) -> &str {
    text.split_inclusive(". ").next().unwrap_or(text).trim_end()
}

fn value_name(spec: &SettingDef) -> &'static str {
    match Quantity::of(spec.name) {
        Some(Quantity::Time(..)) => return "TIME",
        Some(Quantity::Size | Quantity::Rate) => return "SIZE",
        Some(Quantity::Count) | None => {}
    }
    match spec.value_type {
        ValueType::Boolean => "BOOL",
        ValueType::Integer => "N",
        ValueType::Text | ValueType::Secret => "TEXT",
        ValueType::PrincipalRules => "RULES",
        ValueType::Path if spec.name.rsplit('.').next() == Some("dir") => "DIR",
        ValueType::Path => "FILE",
        ValueType::Host => "ADDRESS",
        ValueType::Advertise => "HOST[:PORT]",
        ValueType::Peers | ValueType::Contacts | ValueType::ExternalListeners => "LIST",
        ValueType::LogFilter => "FILTER",
        ValueType::OneOf(_) => "WORD",
        ValueType::ListOf(_) => "WORDS",
        ValueType::Number => "NUMBER",
    }
}

pub(super) fn parse_arguments(
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<Arguments, ConfigError> {
    let arguments = Vec::from_iter(arguments);
    // Building the parser takes most of the time of loading a configuration.
    if arguments.len() == 1 {
        return Ok(Arguments::Flags(Flags::default()));
    }
    match parse_words(&arguments) {
        Err(error) if arguments.iter().any(|word| word == CHECK) => Ok(Arguments::Check(Err(error))),
        parsed => parsed,
    }
}

fn parse_words(arguments: &[OsString]) -> Result<Arguments, ConfigError> {
    if let Some(error) = misplaced_flag(arguments) {
        return Err(error);
    }
    let matches = match command().try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
            return Ok(Arguments::Print(error.to_string()));
        }
        Err(error) => return Err(one_line(&error)),
    };
    let Some((name, own)) = matches.subcommand() else { return flags_of(&[&matches]).map(Arguments::Flags) };
    let flags = flags_of(&[&matches, own])?;
    Ok(match name {
        CONFIG_DOCS if own.get_flag("kafka") => Arguments::Print(verdicts::markdown()),
        CONFIG_DOCS if own.get_flag("topics") => Arguments::Print(topic_docs::markdown()),
        CONFIG_DOCS => Arguments::Print(markdown()),
        HEALTH => match (own.get_one::<String>("url").cloned(), own.get_flag("in-sync")) {
            (Some(url), is_in_sync_check) => Arguments::HealthAt { url, is_in_sync_check },
            (None, is_in_sync_check) => Arguments::Health { flags, is_in_sync_check },
        },
        QUORUM => Arguments::Quorum(flags),
        FORGET_KAFKA => Arguments::ForgetKafka { flags, is_confirmed: own.get_flag("yes") },
        CHECK | CLIENT_PROPERTIES => match own.get_one::<u32>("pid") {
            Some(_) if flags != Flags::default() => {
                let text = "--pid reads all settings from the node's process, so remove the other flags";
                return Err(ConfigError::Arguments(text.to_owned()));
            }
            Some(pid) if name == CHECK => Arguments::CheckOf(*pid),
            None if name == CHECK => Arguments::Check(Ok(flags)),
            Some(pid) => Arguments::ClientPropertiesOf(*pid),
            None => Arguments::ClientProperties(flags),
        },
        _ => Arguments::DataDir(flags),
    })
}

/// Returns an error if a flag precedes a command of the CLI, which would be taken for the name of a properties file.
fn misplaced_flag(arguments: &[OsString]) -> Option<ConfigError> {
    let words: Vec<&str> = arguments.iter().skip(1).map(|word| word.to_str()).collect::<Option<_>>()?;
    let flag = words.first().filter(|word| word.starts_with('-'))?.split('=').next()?;
    let command = words.iter().zip(words.iter().skip(1)).find_map(|(previous, word)| {
        let is_value = previous.starts_with('-') && !previous.contains('=');
        (!is_value && !word.starts_with('-')).then_some(*word)
    })?;
    (chronik_cli::is_tool_command(command) && !Path::new(command).is_file()).then(|| {
        ConfigError::Arguments(format!(
            "{flag} cannot precede the command '{command}'; put the command first, and remove the flags that \
             configure a node"
        ))
    })
}

/// The files, the overrides and the settings, before and after a subcommand. The later one of two flags applies.
fn flags_of(levels: &[&ArgMatches]) -> Result<Flags, ConfigError> {
    // A subcommand defines only some of the flags.
    let value_in = |level: &ArgMatches, name: &str| level.try_get_one::<String>(name).ok().flatten().cloned();
    let value = |name: &str| levels.iter().rev().find_map(|level| value_in(level, name));
    let names =
        SETTINGS.iter().flat_map(|spec| [Some(spec.name), spec.alias]).flatten().chain(translated_names());
    let split = |text: &String| {
        let (name, value) = text
            .split_once('=')
            .ok_or_else(|| ConfigError::Arguments("--override needs NAME=VALUE".to_owned()))?;
        Ok((name.trim().to_owned(), value.to_owned()))
    };
    let is_toml =
        |path: &String| Path::new(path).extension().is_some_and(|it| it.eq_ignore_ascii_case("toml"));
    if let Some(path) = value("file").filter(is_toml) {
        let text =
            format!("the FILE argument must be a Kafka properties file; write --config {path} instead");
        return Err(ConfigError::Arguments(text));
    }
    let properties = levels.iter().rev().find_map(|level| {
        let by_flag = value_in(level, "properties").map(|path| (path, "--properties"));
        by_flag.or_else(|| Some((value_in(level, "file")?, "the FILE argument")))
    });
    let overrides = levels.iter().filter_map(|level| level.try_get_many::<String>("override").ok().flatten());
    Ok(Flags {
        config: value("config"),
        properties,
        overrides: overrides.flatten().map(split).collect::<Result<_, _>>()?,
        settings: names.filter_map(|name| Some((name.to_owned(), value(name)?))).collect(),
    })
}

/// Converts a clap error into a one-line error.
fn one_line(error: &clap::Error) -> ConfigError {
    let argument =
        match error.get(ContextKind::InvalidArg).or_else(|| error.get(ContextKind::InvalidSubcommand)) {
            Some(ContextValue::String(argument)) => argument.clone(),
            Some(_) | None => String::new(),
        };
    if matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand) {
        let flags = SETTINGS.iter().map(|spec| format!("--{}", spec.flag_name()));
        let suggestion = similar_name(&argument, flags.chain(["--config".to_owned(), "--help".to_owned()]));
        return ConfigError::Unknown { written: argument, suggestion };
    }
    let text = error.to_string();
    let first = text.lines().next().unwrap_or_default();
    ConfigError::Arguments(first.strip_prefix("error: ").unwrap_or(first).to_owned())
}

/// `docs/configuration.md`.
pub fn markdown() -> String {
    let mut text = String::from(
        "<!-- Generated by `chronik-server config-docs` from crates/chronik-config/src/rows.rs. -->\n\
         # Configuration\n\n\
         Chronik runs without any configuration. A setting has these sources, in order of precedence:\n\n\
         1. A flag: `chronik-server --num-partitions 6`, or Kafka's `--override num.partitions=6`\n\
         2. An environment variable: `CHRONIK_NUM_PARTITIONS=6`\n\
         3. [A variable of Kafka's images](kafka-compatibility.md#variables-of-kafkas-images): `KAFKA_NUM_PARTITIONS=6`\n\
         4. A TOML file, named by `--config FILE` or `CHRONIK_CONFIG`: `num.partitions = 6`\n\
         5. A Kafka `server.properties`, named by the first argument, `--properties FILE` or `CHRONIK_PROPERTIES`\n\n\
         The flag is the setting's name with dashes for dots. The variable is `CHRONIK_` and the name in upper case,\n\
         with underscores for dots; an empty variable counts as unset. An unknown name or an invalid value fails at\n\
         startup with a one-line error that shows the expected form. In Kafka's sources, an unknown name causes a\n\
         warning instead, and each of [Kafka's settings](kafka-settings.md) is honoured, harmless or refused. The log\n\
         names the sources that were read. A value in any source can come from a\n\
         [config provider](kafka-compatibility.md#config-providers).\n\n\
         Durations and sizes may have [units](patterns-and-files.md#durations-and-sizes) in every source, such as `7d` and\n\
         `10GB`. [`chronik-server check`](operations.md#check-a-configuration) validates the settings without a start.\n\n\
         Whitespace around a value is ignored, including Windows line endings. Files may be UTF-8 or UTF-16. A\n\
         `server.properties` that is neither is read as ISO-8859-1, as in Java.\n\n\
         All settings are read at startup. Those marked below can also be changed at run time (dynamic configs), for\n\
         one broker or as the cluster default, with `kafka-configs.sh --alter --entity-type brokers`. The order of\n\
         precedence is: topic config, dynamic broker config, dynamic cluster default, startup setting, default.\n\n\
         Kafka's settings are translated as follows:\n\n\
         - `log.dirs` with one directory is read as `data.dir`. A node can also have [several](recovery-reference.md#several-log-directories).\n\
         - The listener settings are read as `bind`, `kafka.port`, `advertise` and `external.listeners`. Every listener\n  \
         except the controller's is opened, and advertises its entry in `advertised.listeners`. Its name or\n  \
         `listener.security.protocol.map` sets its protocol: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.\n\
         - In a file or in Kafka's variables, the prefix `listener.name.external.` applies an `ssl.` setting, `sasl.enabled.mechanisms`,\n  \
         `MECHANISM.sasl.jaas.config`, a `sasl.oauthbearer.` setting, `connections.max.reauth.ms` or\n  \
         `max.connection.creation.rate` to the listener EXTERNAL only.\n\
         - With any of Kafka's sources, `num.partitions` and a new cluster's `min.insync.replicas` default to 1, as in Kafka.\n",
    );
    let mut section = "";
    for spec in SETTINGS {
        if spec.section != section {
            section = spec.section;
            write_all(&mut text, format_args!("\n## {section}\n"));
        }
        write_all(&mut text, format_args!("\n### `{}`\n\n{}\n\n", spec.name, spec.doc_line()));
        write_all(
            &mut text,
            format_args!("- Variable: `{}`; flag: `--{}`\n", spec.env_name(), spec.flag_name()),
        );
        if let Some(alias) = spec.alias {
            let which = if is_kafka_broker_config(spec.name) { "older name" } else { "name" };
            write_all(&mut text, format_args!("- Kafka's {which}: `{alias}`\n"));
        }
        write_all(&mut text, format_args!("- Value: {}\n", spec.form()));
        let default = if spec.default.is_empty() || spec.shown.is_some() {
            spec.default_text().to_owned()
        } else {
            format!("`{}`", spec.default)
        };
        write_all(&mut text, format_args!("- Default: {default}\n"));
        text.push_str(match spec.scope {
            Scope::Dynamic => "- Can be changed at run time\n",
            Scope::PerBroker => "- Can be changed at run time, for one broker\n",
            Scope::ClusterWide => "- Can be changed at run time, for all brokers\n",
            Scope::AfterRestart => "- Can be changed at run time; takes effect after a restart\n",
            Scope::Accepted => "- A change at run time is accepted, as in Kafka, but has no effect\n",
            Scope::Static => "",
        });
    }
    text
}

fn write_all(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    text.write_fmt(arguments).expect("writing to a String cannot fail");
}
