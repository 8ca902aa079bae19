//! The command-line tool for operators: `chronik status`, `chronik topic list`, `chronik consume orders`.
//!
//! It works with Chronik and with Apache Kafka. Each command parses its arguments, calls `chronik-admin` and prints the
//! result: as text (a summary line, if any, followed by tables) or as JSON.

mod arguments;
mod client_config;
mod clock;
mod commands;
mod completion;
mod confirm;
mod docs;
mod error;
mod interrupt;
mod invocation;
mod kafka_flags;
mod kafka_tools;
mod local_node;
mod offsets_file;
mod output;
mod profile;
mod profiles;
mod registry;
mod segments;
mod selection;
mod session;
mod settings;
mod text_file;
mod version;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::Arc;

use chronik_admin::schemas::{EXTERNAL_URL, External};
use chronik_client::Bootstrap;

pub use commands::dev::SOCKETS_VARIABLE;
pub use invocation::{Invocation, is_tool_command};
pub use local_node::{LocalListener, LocalNode};
pub use output::{Hints, program_alias};
pub use version::{IS_OPTIMIZED, UNOPTIMIZED_NOTICE, commit, set_commit, version};

use arguments::{Arguments, Color, Command};
use error::{CliError, Exit};
use output::{Output, note, warn};
use profile::Target;
use session::Session;

/// Environment variables that only the CLI reads. A node ignores them.
pub const VARIABLES: [&str; 4] = [
    profile::BOOTSTRAP_VARIABLE,
    profile::PROFILE_VARIABLE,
    profile::COMMAND_CONFIG_VARIABLE,
    profile::REGISTRY_VARIABLE,
];

/// Serves the web console for a cluster until the process exits. It listens on the given local port, or on the first
/// free one, and passes its URL to the callback. It returns an error message if it cannot start. An external schema
/// registry replaces the cluster's own.
pub type ConsoleServer =
    fn(Bootstrap, Option<Arc<External>>, Option<u16>, on_listening: &dyn Fn(&str)) -> Result<(), String>;

/// Runs one command. `local_node` finds the node to use if nothing selects a cluster.
pub fn run(
    arguments: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    console_server: ConsoleServer,
    local_node: fn() -> Option<LocalNode>,
) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    // Skip variables that are not valid UTF-8.
    let variables = environment
        .into_iter()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    if let Some(code) = kafka_tools::run(&arguments, &variables) {
        return code;
    }
    match completion::complete(&arguments) {
        Ok(false) => {}
        Ok(true) => return ExitCode::SUCCESS,
        Err(error) => {
            note(&format!("chronik: {error}"));
            return ExitCode::from(2);
        }
    }
    let arguments = match Arguments::parse_command_line(&arguments) {
        Ok(arguments) => arguments,
        Err(error) => {
            let code = u8::try_from(error.exit_code()).unwrap_or(2);
            // Ignore write errors such as a closed pipe.
            drop(error.print());
            return ExitCode::from(code);
        }
    };
    match execute(arguments, &variables, console_server, local_node) {
        Ok(exit) => ExitCode::from(exit.code()),
        Err(error) => {
            let code = error.code();
            if code != 0 {
                note(&format!("chronik: {error}"));
            }
            ExitCode::from(code)
        }
    }
}

fn execute(
    arguments: Arguments,
    variables: &BTreeMap<String, String>,
    console_server: ConsoleServer,
    local_node: fn() -> Option<LocalNode>,
) -> Result<Exit, CliError> {
    let common = arguments.common;
    let has_color = match common.color {
        Color::Auto if variables.get("NO_COLOR").is_some_and(|value| !value.is_empty()) => Some(false),
        Color::Auto => None,
        Color::Always => Some(true),
        Color::Never => Some(false),
    };
    if matches!(arguments.command, Command::Dev(_)) {
        commands::dev::check_common_options(&common)?;
    }
    if let Command::Profile(command) = &arguments.command {
        warn(command.warning(&common, variables));
    }
    // These commands connect to no cluster, and must work while a profile is broken.
    let target = if matches!(arguments.command, Command::Dev(_) | Command::Profile(_) | Command::Version) {
        Target::find(Some("localhost"), None, variables)?
    } else {
        let target = Target::find(common.bootstrap.as_deref(), common.profile.as_deref(), variables)?;
        let mut properties = common.command_properties.clone();
        properties.extend(common.schema_registry.as_ref().map(|url| format!("{EXTERNAL_URL}={url}")));
        let target = target.with_settings(common.command_config.as_deref(), &properties, variables)?;
        let target = target.or_local(local_node);
        selection::hints(&common, &target, variables).select();
        target
    };
    for notice in &target.notices {
        note(notice);
    }
    let mut session =
        Session::new(target, common.format, Output::new(has_color), common.timeout, console_server);
    let exit = commands::run(&mut session, arguments.command)?;
    session.output.flush()?;
    Ok(exit)
}
