//! `dev`: runs a throwaway cluster on this machine (ADR 82).
//!
//! This process is the supervisor. It binds the ports, runs each node as a child process, and serves the controls. All
//! children are started by the main thread, because Linux ties the parent-death signal to that thread.
#![expect(clippy::disallowed_methods, reason = "the supervisor manages real files and processes")]

mod bucket;
mod child;
mod cluster;
mod control;
mod directory;
mod network;
mod node;
mod ports;
mod ready;
mod seed;
mod settings;

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, IsTerminal as _};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::arguments::Common;
use crate::error::{CliError, Exit};
use crate::output::note;
use crate::profile::{BOOTSTRAP_VARIABLE, COMMAND_CONFIG_VARIABLE};
use crate::session::Session;
use child::{Guarded, Signals};
use cluster::Cluster;
use control::{Control, Requests};
use settings::Settings;

/// The variable that selects a cluster for the controls.
pub(crate) const DIRECTORY_VARIABLE: &str = "CHRONIK_DEV_DIR";
/// The variable that lists the descriptors of the listening sockets that a node inherits from `chronik dev`.
pub const SOCKETS_VARIABLE: &str = "CHRONIK_DEV_SOCKETS";

/// The file that marks a data directory which has the demo data.
const DEMO_MARKER: &str = "demo-loaded";
/// How long to wait for a node, unless `--timeout` is longer.
const WAIT_MIN: Duration = Duration::from_mins(1);

/// Run a throwaway cluster on this machine, for development and tests.
#[derive(Debug, Args)]
#[command(
    disable_help_subcommand = true,
    subcommand_value_name = "CONTROL",
    subcommand_help_heading = "Controls",
    after_help = "The cluster runs until Ctrl-C, or until COMMAND exits. It has a schema registry, a bucket for \
    Iceberg tables and a writable console, and ignores the CHRONIK_* and KAFKA_* variables. With --format json, standard output gets one line with \
    its addresses once it is ready.\n\n\
    COMMAND implies --any-port, and its exit code is returned. It gets the variables KAFKA_BOOTSTRAP_SERVERS, \
    SCHEMA_REGISTRY_URL, SCHEMA_REGISTRY_URLS, ICEBERG_CATALOG_URL, CHRONIK_BOOTSTRAP and CHRONIK_DEV_DIR. \
    The controls act on the cluster of CHRONIK_DEV_DIR, \
    or else on the one with port 9092. See docs/testing-applications.md.\n\nExamples:\n  \
    chronik dev --nodes 3 --demo\n  chronik dev -f topics.yaml -- npm test"
)]
pub(crate) struct Arguments {
    /// Run this many nodes. [default: 1]
    #[arg(long, value_name = "1|3", value_parser = node_count)]
    nodes: Option<u16>,
    /// Add schemas, records, a lagging group, dead letters, and an Iceberg table.
    #[arg(long)]
    demo: bool,
    /// Create the resources in this file, as 'chronik apply' does, with at most one replica per node.
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Change a setting of all nodes; can be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
    /// Keep the data and the logs in this directory. [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Use free ports instead of 9092, 8081 and 9644.
    #[arg(long)]
    any_port: bool,
    /// Also listen on this address, such as 0.0.0.0; any client that reaches it can use the cluster.
    #[arg(long, value_name = "IP")]
    bind: Option<IpAddr>,
    /// Advertise this host, which this machine must also reach. [default: that of --bind, or 127.0.0.1]
    #[arg(long, value_name = "HOST", value_parser = network::host)]
    advertise: Option<String>,
    /// Run this command once the cluster is ready.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    #[command(subcommand)]
    control: Option<Control>,
}

fn node_count(text: &str) -> Result<u16, &'static str> {
    text.parse::<u16>().ok().filter(|count| matches!(count, 1 | 3)).ok_or("expected 1 or 3")
}

/// A message for the user, and the exit code.
#[derive(Debug, Deserialize, Serialize)]
struct Failure {
    code: u8,
    message: String,
}

impl Failure {
    const fn new(message: String) -> Self {
        Self { code: 1, message }
    }

    const fn usage(message: String) -> Self {
        Self { code: 2, message }
    }

    /// Returns a function that describes the error of an operation. `operation` continues "cannot".
    fn of(operation: impl Display) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::new(format!("cannot {operation}: {error}"))
    }
}

/// Refuses the options that select another cluster, because they would have no effect.
pub(crate) fn check_common_options(common: &Common) -> Result<(), CliError> {
    let options = [
        ("--bootstrap", common.bootstrap.is_some()),
        ("--profile", common.profile.is_some()),
        ("--command-config", common.command_config.is_some()),
        ("--command-property", !common.command_properties.is_empty()),
        ("--schema-registry", common.schema_registry.is_some()),
    ];
    match options.into_iter().find(|(_, is_given)| *is_given) {
        Some((option, _)) => Err(CliError::Usage(format!(
            "'chronik dev' has its own cluster, so {option} would have no effect; remove it. --set kafka.port=PORT \
             chooses the port, and {DIRECTORY_VARIABLE} selects the cluster for a control"
        ))),
        None => Ok(()),
    }
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Exit {
    let Arguments { nodes, demo, file, set, data_dir, any_port, bind, advertise, command, control } =
        arguments;
    let has_options = nodes.is_some()
        || *demo
        || file.is_some()
        || data_dir.is_some()
        || *any_port
        || bind.is_some()
        || advertise.is_some();
    let outcome = match control {
        Some(_) if has_options || !set.is_empty() || !command.is_empty() => Err(Failure::usage(
            "a control acts on a running cluster, and takes no options of 'chronik dev'; remove them"
                .to_owned(),
        )),
        Some(control) => control::send(session, *control).map(|()| 0),
        None => supervise(session, arguments),
    };
    Exit::Code(outcome.unwrap_or_else(|failure| {
        note(&format!("chronik: {}", failure.message));
        failure.code
    }))
}

/// Runs the cluster until a signal arrives or the command exits, and returns the exit code.
fn supervise(session: &mut Session, arguments: &Arguments) -> Result<u8, Failure> {
    // The parser cannot tell an empty command from none.
    if arguments.command.is_empty() && std::env::args_os().any(|word| word == "--") {
        return Err(Failure::usage(
            "no command follows '--'; name one, as in: chronik dev -- pytest".to_owned(),
        ));
    }
    let mut settings = Settings::parse(&arguments.set)?;
    let signals = Signals::install().map_err(Failure::of("handle signals"))?;
    let mut cluster = Cluster::start(arguments, &mut settings, signals, session.timeout().max(WAIT_MIN))?;
    ready::select_hints(&cluster, &settings);
    let query = seed::run(&cluster, arguments, &settings)?;
    let requests = Requests::listen(cluster.directory.path())?;
    ready::print(session, &cluster, arguments, &settings, &query).map_err(Failure::of("write the output"))?;

    let is_interactive = io::stdin().is_terminal();
    let mut command = start_command(&cluster, &settings, &arguments.command, is_interactive)?;
    let mut is_stopping = false;
    loop {
        match (cluster.signals.take(), &command) {
            (Some(_), None) => return Ok(0),
            // The terminal has sent Ctrl-C to the command too.
            (Some(signal), Some(_)) if is_interactive && signal == Signal::INT => {}
            (Some(signal), Some(command)) => {
                command.signal(if is_stopping { Signal::KILL } else { signal });
                is_stopping = true;
            }
            (None, _) => {}
        }
        if let Some(code) = command.as_mut().and_then(Guarded::exit_code) {
            return Ok(code);
        }
        cluster.report_exits();
        requests.serve_next(&mut cluster);
    }
}

fn start_command(
    cluster: &Cluster,
    settings: &Settings,
    words: &[OsString],
    is_interactive: bool,
) -> Result<Option<Guarded>, Failure> {
    let Some((program, arguments)) = words.split_first() else { return Ok(None) };
    let mut command = std::process::Command::new(program);
    for name in crate::VARIABLES {
        command.env_remove(name);
    }
    command
        .args(arguments)
        .env("KAFKA_BOOTSTRAP_SERVERS", cluster.bootstrap_servers())
        .env("SCHEMA_REGISTRY_URL", cluster.first_node().registry_url())
        .env("SCHEMA_REGISTRY_URLS", cluster.registry_urls())
        .env(BOOTSTRAP_VARIABLE, cluster.bootstrap_servers())
        .env(DIRECTORY_VARIABLE, cluster.directory.path());
    if settings.has_bucket() {
        command.env("ICEBERG_CATALOG_URL", cluster.first_node().catalog_url());
    }
    if settings.needs_client_properties() {
        command.env(COMMAND_CONFIG_VARIABLE, cluster.directory.path().join(seed::ADMIN_PROPERTIES));
    }
    Guarded::spawn(&mut command, is_interactive).map(Some).map_err(|error| Failure {
        // The exit codes of a shell.
        code: if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 },
        message: format!(
            "cannot run '{}': {error}; check its name, its permissions and the PATH",
            program.display()
        ),
    })
}
