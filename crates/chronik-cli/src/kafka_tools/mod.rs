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
mod delete_records;
mod dump_log;
mod error;
mod features;
mod flags;
mod get_offsets;
mod group_reset;
mod group_selection;
mod leader_election;
mod log_dirs;
mod metadata_quorum;
mod partition_file;
mod print;
mod producer_perf;
mod ready;
mod reassign_partitions;
mod record_options;
mod redpanda;
mod releases;
mod replica_moves;
mod scram;
mod server_start;
mod share_consumer;
mod share_groups;
mod storage;
mod streams_groups;
mod streams_reset;
mod topic_filter;
mod topics;
mod topics_describe;
mod transactions;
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
    ("connect-mirror-maker", None, "chronik link"),
    ("cub", Some(ready::run), "chronik status"),
    ("kafka-acls", Some(acls::run), "chronik acl"),
    ("kafka-broker-api-versions", Some(api_versions::run), "chronik node list"),
    ("kafka-client-metrics", None, "kafka-configs --entity-type client-metrics"),
    ("kafka-cluster", Some(cluster::run), "chronik node"),
    ("kafka-configs", Some(configs::run), "chronik config"),
    ("kafka-console-consumer", Some(console_consumer::run), "chronik consume"),
    ("kafka-console-producer", Some(console_producer::run), "chronik produce"),
    ("kafka-console-share-consumer", Some(share_consumer::run), "chronik consume"),
    ("kafka-consumer-groups", Some(consumer_groups::run), "chronik group"),
    ("kafka-consumer-perf-test", None, "chronik consume"),
    ("kafka-delegation-tokens", None, "bin/kafka-delegation-tokens.sh from Kafka"),
    ("kafka-delete-records", Some(delete_records::run), "chronik topic trim"),
    ("kafka-dump-log", Some(dump_log::run), "chronik log"),
    ("kafka-features", Some(features::run), "kafka-features upgrade --feature NAME=LEVEL"),
    ("kafka-get-offsets", Some(get_offsets::run), "chronik topic describe"),
    ("kafka-groups", None, "chronik group list"),
    ("kafka-leader-election", Some(leader_election::run), "chronik leader elect"),
    ("kafka-log-dirs", Some(log_dirs::run), "chronik node describe"),
    ("kafka-metadata-quorum", Some(metadata_quorum::run), "chronik node"),
    ("kafka-metadata-shell", None, "chronik-server quorum"),
    ("kafka-producer-perf-test", Some(producer_perf::run), "chronik produce"),
    ("kafka-reassign-partitions", Some(reassign_partitions::run), "chronik move"),
    ("kafka-run-class", None, "chronik --help"),
    ("kafka-server-start", Some(server_start::run), "chronik-server"),
    ("kafka-server-stop", None, "pkill chronik-server"),
    ("kafka-share-groups", Some(share_groups::run), "chronik group"),
    ("kafka-storage", Some(storage::run), "chronik-server"),
    ("kafka-streams-application-reset", Some(streams_reset::run), "chronik group reset"),
    ("kafka-streams-groups", Some(streams_groups::run), "chronik group"),
    ("kafka-topics", Some(topics::run), "chronik topic"),
    ("kafka-transactions", Some(transactions::run), "chronik transaction"),
    ("redpanda", Some(redpanda::run), "chronik-server"),
    ("rpk", Some(redpanda::run), "chronik --help"),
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
    // A pod's arguments may reach the binary without the image's entry point.
    let is_redpanda =
        arguments.get(1).is_some_and(|word| word == "redpanda") && !is_kafka_tool(arguments.first()?);
    let (program, arguments) = arguments.get(usize::from(is_redpanda)..)?.split_first()?;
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
