//! `kafka-server-start`: runs a node with the settings that `kafka-storage format` recorded.

use std::os::unix::process::CommandExt as _;
use std::process::Stdio;

use super::Call;
use super::error::{ToolError, fail};
use super::storage::{Format, data_directory, node_command};

/// Variables that set the cluster id. They take precedence, because start scripts often format with a random id.
const CLUSTER_ID_VARIABLES: [&str; 5] = [
    "CHRONIK_CLUSTER_ID",
    "CLUSTER_ID",
    "KAFKA_CLUSTER_ID",
    "KAFKA_KRAFT_CLUSTER_ID",
    "KAFKA_CFG_CLUSTER_ID",
];
const CONTROLLERS_VARIABLE: &str = "CHRONIK_INITIAL_CONTROLLERS";
const USERS_VARIABLE: &str = "CHRONIK_SASL_SCRAM_INITIAL_USERS";

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let is_daemon = call.arguments.first().is_some_and(|first| first == "-daemon");
    let arguments = call.arguments.get(usize::from(is_daemon)..).unwrap_or_default();
    let mut command = node_command()?;
    command.arg("server").args(arguments);
    // If the settings are invalid, the node reports that itself.
    let directory = data_directory(arguments).ok();
    if let Some(format) = directory.as_deref().map(Format::read).transpose()?.flatten() {
        let variable = |name: &str| call.variables.get(name).filter(|value| !value.is_empty()).cloned();
        if CLUSTER_ID_VARIABLES.iter().all(|name| variable(name).is_none()) {
            command.env("CHRONIK_CLUSTER_ID", format.cluster_id);
        }
        if let Some(controllers) = variable(CONTROLLERS_VARIABLE).or(format.initial_controllers) {
            command.env(CONTROLLERS_VARIABLE, controllers);
        }
        let users: Vec<String> = variable(USERS_VARIABLE).into_iter().chain(format.scram_users).collect();
        if !users.is_empty() {
            command.env(USERS_VARIABLE, users.join(";"));
        }
    }
    let error = if is_daemon {
        match command.stdin(Stdio::null()).process_group(0).spawn() {
            Ok(_) => return Ok(()),
            Err(error) => error,
        }
    } else {
        command.exec()
    };
    fail(format!("cannot run chronik-server: {error}"))
}

/// `zookeeper-server-start`, which Testcontainers runs before the broker.
#[expect(clippy::unnecessary_wraps, reason = "all stand-ins have one signature")]
pub(super) fn skip_zookeeper(call: &mut Call) -> Result<(), ToolError> {
    call.out.line("Chronik does not use ZooKeeper, so none is started.");
    Ok(())
}
