//! `chronik-server check`: runs the steps of a start that need no port, no other host and no partition log, in
//! [`Mode::Check`](crate::data_dir::Mode::Check), and prints what they report (ADR 113).

use std::error::Error;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_admin::counted;
use chronik_net::Clock;

use super::commands::{describe_error, print};
use super::{EXIT_FAILURE, banner, preflight, setup};
use crate::config::{Config, ConfigError, Directory};
use crate::data_dir::{metadata_dir, permissions};
use crate::import::Import;
use crate::memory::MemoryLimits;
use crate::os::system;
use crate::threads::AuditWriter;
use crate::{directory_checks, logging, metadata_log, remote_storage};

/// What only a start finds out.
const NOT_CHECKED: &str = "Not checked: whether the addresses can be bound, the other nodes, the bucket, the \
    identity provider and the partition logs.";

pub(super) fn run(loaded: Result<Box<Config>, ConfigError>) -> ExitCode {
    let warning_count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&warning_count);
    logging::report_warnings(move |text| {
        counter.fetch_add(1, Ordering::Relaxed);
        print_finding(&format!("warning: {text}\n"));
    });
    let (errors, scope) = match loaded {
        Ok(mut config) => {
            print_finding(&format!(
                "Checking node {} with {}\n",
                config.node_id,
                config.values.describe_sources()
            ));
            (check_node(&mut config), NOT_CHECKED)
        }
        Err(error) => {
            (error.into_all().into_iter().map(Box::from).collect(), "The other checks need valid settings.")
        }
    };
    for error in &errors {
        print_finding(&format!("error: {}\n", describe_error(error.as_ref())));
    }
    let warnings = counted(warning_count.load(Ordering::Relaxed), "warning");
    let code = print(&format!("{}, {warnings}. {scope}\n", counted(errors.len(), "error")));
    if errors.is_empty() { code } else { ExitCode::from(EXIT_FAILURE) }
}

/// Prints a line before the summary, whose exit code reports a failed output.
fn print_finding(text: &str) {
    logging::write_to(std::io::stdout(), text.as_bytes());
}

fn check_node(config: &mut Config) -> Vec<Box<dyn Error>> {
    if let Some(path) = &config.java_security_krb5_conf {
        system::set_kerberos_config(path);
    }
    let (clock, mut import) = (Clock::start(), Import::default());
    let directories = check_directories(config, &mut import);
    let memory_source = setup::fit_to_memory(config, &MemoryLimits::detect());
    banner::log_configuration(config, memory_source);
    let mut errors =
        preflight::run(config, system::raise_open_files_limit(), clock).err().unwrap_or_default();
    errors.extend(
        config
            .audit_log
            .as_deref()
            .and_then(|path| AuditWriter::check(path, &config.data_dir).err())
            .map(Box::from),
    );
    errors.extend(remote_storage::open(config, None).err().map(Box::from));
    import.warn();
    let stored = directories.and_then(|has_log| if has_log { check_metadata(config, clock) } else { Ok(()) });
    errors.extend(stored.err().map(|error| permissions::explain(error, &config.data_dir)));
    errors
}

/// Returns whether the data directory has the metadata log that a start would open.
fn check_directories(config: &Config, import: &mut Import) -> Result<bool, Box<dyn Error>> {
    if directory_checks::check_ownership(config, import)? {
        tracing::warn!(
            "A start would first pair {} with a moved or replaced metadata log, so its contents are not checked",
            config.data_dir.display()
        );
        return Ok(false);
    }
    if !import.is_due() {
        directory_checks::check_missing_data(config)?;
    }
    directory_checks::create(config)?;
    Ok(!import.is_due() && Directory::inspect(&config.data_dir).has_log)
}

fn check_metadata(config: &mut Config, clock: Clock) -> Result<(), Box<dyn Error>> {
    let directory = Directory::inspect(&config.data_dir);
    let (copy, data_dir) = metadata_dir::copy_to_memory(&config.data_dir)
        .map_err(|error| format!("cannot read the metadata log in {}: {error}", config.data_dir.display()))?;
    let given = std::mem::replace(&mut config.data_dir, data_dir);
    let (opened, _) = metadata_log::open(config, &copy, None, clock)?;
    config.data_dir = given;
    directory_checks::check_metadata(config, directory, &opened.handle, None)
}
