//! Generates load with the franz-go client, in a separate process (`tests/clients/go/load.go`).

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::cases::Direction;
use crate::load::{Throughput, Volume};
use crate::secured::{PASSWORD, USER};
use crate::single_broker::SingleBroker;

/// The Go program, as `scripts/test go` builds it.
const PROGRAM: &str = ".cache/go-suite";

/// Returns an error if the Go program has not been built.
pub(crate) fn check() -> Result<()> {
    ensure!(
        Path::new(PROGRAM).exists(),
        "the franz-go cases need {PROGRAM}; build it with `scripts/test go`"
    );
    Ok(())
}

/// Produces or consumes `volume`, using the client's own batch size.
pub(crate) fn run(
    broker: &SingleBroker,
    direction: Direction,
    topic: &str,
    volume: Volume,
) -> Result<Throughput> {
    let (verb, record_bytes) = (direction.name(), volume.record_bytes as u64);
    let records = volume.total_bytes / record_bytes;
    let mut command = Command::new(PROGRAM);
    command.args(["load", verb, &format!("127.0.0.1:{}", broker.running.port), topic]);
    command.args([record_bytes.to_string(), records.to_string()]).env_remove("KAFKA_CA");
    if let Some(certificate) = broker.node.first().and_then(|node| node.certificate.as_ref()) {
        command.env("KAFKA_CA", &certificate.chain).env("KAFKA_STORE", &certificate.store);
        command.env("KAFKA_USER", USER).env("KAFKA_PASSWORD", PASSWORD);
    }
    let ended = command.output().with_context(|| format!("cannot run {PROGRAM}"))?;
    ensure!(ended.status.success(), "franz-go cannot {verb}: {}", String::from_utf8_lossy(&ended.stderr));
    let seconds = String::from_utf8_lossy(&ended.stdout).trim().parse()?;
    Ok(Throughput { seconds, records, bytes: records * record_bytes })
}
