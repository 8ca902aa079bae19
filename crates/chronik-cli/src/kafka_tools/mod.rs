//! Stand-ins for Kafka's scripts, which the executable's name selects: `kafka-topics --list`.
//!
//! They have Kafka's flags, output and exit codes, so that health checks and init containers written for Kafka's images
//! run unchanged. An unsupported flag or script fails with an error that names the `chronik` command to use.

mod acls;
mod api_versions;
mod cluster;
mod configs;
mod connect;
mod console_consumer;
mod console_producer;
mod consumer_groups;
mod error;
mod flags;
mod group_reset;
mod metadata_quorum;
mod print;
mod ready;
mod record_options;
mod scram;
mod server_start;
mod storage;
mod topics;
mod topics_describe;
mod user_configs;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use error::ToolError;
use print::Printer;

use crate::output::note;

/// One invocation of a script.
struct Call {
    /// The script's name, without `.sh`.
    name: &'static str,
    /// The arguments after the name.
    arguments: Vec<OsString>,
    variables: BTreeMap<String, String>,
    out: Printer,
}

type Run = fn(&mut Call) -> Result<(), ToolError>;

/// Each script's name, its stand-in if it has one, and the command that does its job in Chronik.
const TOOLS: &[(&str, Option<Run>, &str)] = &[
    ("cub", Some(ready::run), "chronik status"),
    ("kafka-acls", Some(acls::run), "chronik acl"),
    ("kafka-broker-api-versions", Some(api_versions::run), "chronik node list"),
    ("kafka-client-metrics", None, "chronik clients"),
    ("kafka-cluster", Some(cluster::run), "chronik node"),
    ("kafka-configs", Some(configs::run), "chronik config"),
    ("kafka-console-consumer", Some(console_consumer::run), "chronik consume"),
    ("kafka-console-producer", Some(console_producer::run), "chronik produce"),
    ("kafka-consumer-groups", Some(consumer_groups::run), "chronik group"),
    ("kafka-consumer-perf-test", None, "chronik consume"),
    ("kafka-delegation-tokens", None, "chronik user"),
    ("kafka-delete-records", None, "chronik topic trim"),
    ("kafka-dump-log", None, "chronik log"),
    ("kafka-features", None, "chronik status"),
    ("kafka-get-offsets", None, "chronik topic describe"),
    ("kafka-groups", None, "chronik group list"),
    ("kafka-leader-election", None, "chronik topic"),
    ("kafka-log-dirs", None, "chronik node describe"),
    ("kafka-metadata-quorum", Some(metadata_quorum::run), "chronik node"),
    ("kafka-metadata-shell", None, "chronik-server quorum"),
    ("kafka-producer-perf-test", None, "chronik produce"),
    ("kafka-reassign-partitions", None, "chronik move"),
    ("kafka-run-class", None, "chronik --help"),
    ("kafka-server-start", Some(server_start::run), "chronik-server"),
    ("kafka-server-stop", None, "pkill chronik-server"),
    ("kafka-storage", Some(storage::run), "chronik-server"),
    ("kafka-topics", Some(topics::run), "chronik topic"),
    ("kafka-transactions", None, "chronik transaction"),
    ("ub", Some(ready::run), "chronik status"),
    ("zookeeper-server-start", Some(server_start::skip_zookeeper), "chronik-server"),
    ("zookeeper-shell", None, "chronik status"),
];

fn find(program: &OsString) -> Option<&'static (&'static str, Option<Run>, &'static str)> {
    let name = Path::new(program).file_name()?.to_str()?;
    let name = name.strip_suffix(".sh").unwrap_or(name);
    TOOLS.iter().find(|(known, ..)| *known == name)
}

/// Returns whether a program's path names one of Kafka's scripts.
pub(crate) fn is_kafka_tool(program: &OsString) -> bool {
    find(program).is_some()
}

/// Runs the script that the first argument names. Returns `None` if it names none.
pub(crate) fn run(arguments: &[OsString], variables: &BTreeMap<String, String>) -> Option<ExitCode> {
    let (program, arguments) = arguments.split_first()?;
    let &(name, run, replacement) = find(program)?;
    let Some(run) = run else {
        note(&format!("{name}: Chronik has no stand-in for this script; use '{replacement}'"));
        return Some(ExitCode::FAILURE);
    };
    let mut call =
        Call { name, arguments: arguments.to_vec(), variables: variables.clone(), out: Printer::new() };
    let result = run(&mut call);
    // Kafka's scripts exit with 1 for every kind of error.
    match result.and(call.out.flush()) {
        Ok(()) | Err(ToolError::Done) => return Some(ExitCode::SUCCESS),
        Err(ToolError::Reported) => {}
        Err(ToolError::Failed(text)) => note(&format!("{name}: {text}")),
        Err(ToolError::Unsupported(what)) => {
            note(&format!("{name}: Chronik's stand-in does not support {what}; use '{replacement}'"));
        }
    }
    Some(ExitCode::FAILURE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_links_exactly_the_known_scripts() {
        let mut linked: Vec<&str> = include_str!("../../../../docker/tools.txt").lines().collect();
        linked.sort_unstable();
        assert_eq!(linked, TOOLS.iter().map(|(name, ..)| *name).collect::<Vec<_>>());
    }
}
