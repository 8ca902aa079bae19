//! Selects the command, and turns its outcome into output and an exit code.

use std::error::Error;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use super::{Context, EXIT_FAILURE, EXIT_USAGE, LOGGER, Node, check, start_and_wait};
use crate::config::{self, Command};
use crate::data_dir::permissions;
use crate::http_client::{HealthCheck, Url};
use crate::import::{self, Import, ImportError};
use crate::logging::{self, write_to};
use crate::os::system;
use crate::remote_storage::RemoteStartError;
use crate::{directory_checks, quorum};

/// Runs the command that the arguments select, by default a node until it is stopped. `open` builds the node from the
/// data directory.
pub fn run(
    arguments: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    open: impl FnOnce(Context) -> Result<Node, Box<dyn Error>>,
) -> ExitCode {
    let arguments: Vec<_> = arguments.into_iter().collect();
    let environment: Vec<_> = environment.into_iter().collect();
    let load = || config::load(arguments.clone(), environment.clone(), system::read_file);
    let mut command = load();
    // It holds Kafka's lock for as long as the node runs.
    let mut import = Import::default();
    if let Ok(Command::Run(config)) = &command {
        match directory_checks::check_ownership(config, &mut import) {
            // The settings depend on files beside the metadata log, which were out of reach.
            Ok(true) => command = load(),
            Ok(false) => {}
            Err(error) => {
                print_error(error.as_ref());
                return ExitCode::from(EXIT_FAILURE);
            }
        }
    }
    // Kafka's volume is not empty, and has a cluster.
    if let Ok(Command::Run(config)) = &command
        && !import.is_due()
        && let Err(error) = directory_checks::check_missing_data(config)
    {
        print_error(error.as_ref());
        return ExitCode::from(EXIT_FAILURE);
    }
    let config = match command {
        Ok(Command::Run(config)) => *config,
        Ok(Command::Check(loaded)) => return check::run(loaded),
        Ok(Command::Print(text)) => return print(&text),
        Ok(Command::PrintAndWarn { text, warning }) => {
            write_to(io::stderr(), format!("chronik-server: {warning}\n").as_bytes());
            return print(&text);
        }
        Ok(Command::Health(url)) => return check_health(&url),
        Ok(Command::Quorum(config)) => return print_report(quorum::describe(&config)),
        Ok(Command::ForgetKafka { config, is_confirmed }) => {
            return print_report(import::forget_kafka(&config, is_confirmed));
        }
        Err(error) => {
            print_error(&error);
            return ExitCode::from(EXIT_USAGE);
        }
    };
    if let Some(path) = &config.java_security_krb5_conf {
        system::set_kerberos_config(path);
    }
    let data_dir = config.data_dir.clone();
    let open = |context| open(context).map_err(|error| permissions::explain(error, &data_dir));
    let code = match start_and_wait(config, &mut import, open) {
        Ok(code) => code,
        Err(error) if matches!(error.downcast_ref(), Some(ImportError::Stopped)) => ExitCode::SUCCESS,
        Err(error) if matches!(error.downcast_ref(), Some(RemoteStartError::Stopped)) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(error.as_ref());
            ExitCode::from(if error.is::<RemoteStartError>() { EXIT_USAGE } else { EXIT_FAILURE })
        }
    };
    logging::flush();
    code
}

pub(super) fn print(text: &str) -> ExitCode {
    match io::stdout().lock().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::from(EXIT_FAILURE),
    }
}

/// Finds the node in this process's container, for the CLI.
pub fn local_node() -> Option<chronik_cli::LocalNode> {
    config::local_node(std::env::vars_os(), &mut system::read_file)
}

/// Runs `chronik-server health`, and prints the response body.
fn check_health(url: &Url) -> ExitCode {
    match HealthCheck::run(url) {
        Ok(check) => {
            // Callers use the exit code, and may have closed standard output.
            drop(writeln!(io::stdout().lock(), "{}", check.body));
            if check.is_healthy { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILURE) }
        }
        Err(error) => {
            print_error(&error);
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

/// Prints the outcome of a subcommand.
fn print_report(report: Result<String, Box<dyn Error>>) -> ExitCode {
    let written = report.and_then(|text| Ok(io::stdout().lock().write_all(text.as_bytes())?));
    match written {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(error.as_ref());
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

/// An error on one line, with every cause that its text omits.
pub(super) fn describe_error(error: &dyn Error) -> String {
    let mut line = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !line.contains(&cause_text) {
            line.push_str(": ");
            line.push_str(&cause_text);
        }
        source = cause.source();
    }
    logging::for_text_line(&line)
}

/// Flushes the log, then prints the error on standard error.
pub(super) fn print_error(error: &dyn Error) {
    let line = format!("chronik-server: {}\n", describe_error(error));
    logging::flush();
    // The write may block if the pipe is not read, so it runs on a thread. The channel closes when that thread ends.
    let (written, end) = std::sync::mpsc::channel::<()>();
    let write = move || {
        write_to(io::stderr(), line.as_bytes());
        drop(written);
    };
    if std::thread::Builder::new().name("last-words".to_owned()).spawn(write).is_ok() {
        let time_limit = Duration::from_millis(logging::FLUSH_MS_MAX);
        if end.recv_timeout(time_limit) == Err(RecvTimeoutError::Timeout) {
            tracing::debug!(target: LOGGER, "Timed out writing to standard error");
        }
    }
}
