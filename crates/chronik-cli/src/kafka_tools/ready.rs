//! `cub kafka-ready` and `ub kafka-ready`, with which users of Confluent's images wait for brokers.

use std::time::Duration;

use chronik_client::{Client, Deadline};

use super::Call;
use super::connect::{self, RETRY_BACKOFF};
use super::error::{ToolError, fail};
use super::flags::Flags;
use crate::output::note;

/// `--security-protocol` has no effect with a bootstrap address, as in Confluent's script.
const FLAGS: &str = "bootstrap-server|bootstrap-servers|bootstrap_broker_list|b= command-config|config|c= \
                     zookeeper|zookeeper_connect|zookeeper-connect|z= security-protocol|security|s=";

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[FLAGS])?;
    let (expected, timeout_s) = match flags.words().as_slice() {
        ["kafka-ready", brokers, timeout_s] => (brokers.parse::<usize>(), timeout_s.parse::<u64>()),
        ["zk-ready", ..] => {
            note("Chronik does not use ZooKeeper, so there is nothing to wait for.");
            return Ok(());
        }
        ["kafka-ready", ..] | [] => {
            return fail("expected: kafka-ready -b HOST:PORT BROKERS TIMEOUT_SECONDS");
        }
        [other, ..] => return Err(ToolError::Unsupported(format!("the command {other}"))),
    };
    let (Ok(expected), Ok(timeout_s)) = (expected, timeout_s) else {
        return fail("the number of brokers and the timeout in seconds must be integers");
    };
    let bootstrap = connect::bootstrap(&connect::properties(call, &flags)?)?;
    let deadline = Deadline::after(Duration::from_secs(timeout_s));
    let mut earlier_failure = None;
    loop {
        let failure = match Client::connect(&bootstrap, deadline).map(|client| client.nodes().len()) {
            Ok(found) if found >= expected => return Ok(()),
            Ok(found) => format!("Expected {expected} brokers but found only {found}."),
            // The deadline may have cut the last attempt short, so report the one before it.
            Err(error) if deadline.remaining().unwrap_or_default() <= RETRY_BACKOFF => {
                earlier_failure.unwrap_or_else(|| error.to_string())
            }
            Err(error) => error.to_string(),
        };
        if !deadline.pause(RETRY_BACKOFF) {
            return fail(failure);
        }
        earlier_failure = Some(failure);
    }
}
