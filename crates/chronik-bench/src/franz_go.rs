//! A public client as the load: franz-go, in a process of its own (`tests/clients/go/load.go`).

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::alone::Alone;
use crate::cases::Direction;
use crate::load::{Moved, Volume};
use crate::secured::{PASSWORD, USER};

/// The Go program, as `scripts/test go` builds it.
const PROGRAM: &str = ".cache/go-suite";

/// Fails where the client has not been built.
pub(crate) fn check() -> Result<()> {
    ensure!(Path::new(PROGRAM).exists(), "the cases franz-go need {PROGRAM}: `scripts/test go` builds it");
    Ok(())
}

/// Produces or consumes a volume, in batches of the client's own size.
pub(crate) fn run(broker: &Alone, direction: Direction, topic: &str, volume: Volume) -> Result<Moved> {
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
    Ok(Moved { seconds, records, bytes: records * record_bytes })
}
