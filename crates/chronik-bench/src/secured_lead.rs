//! A public client as the load: franz-go, in a process of its own (`tests/clients/go/load.go`).
//!
//! An open and a secured broker of the same system take turns, so that the machine's drift falls on both alike.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::alone::{Access, Alone, TURN};
use crate::cases::{Options, TOPIC};
use crate::load::{self, Volume};
use crate::secured::{PASSWORD, USER};
use crate::stats::{Figures, median_of};
use crate::systems::System;

/// The Go program, as `scripts/test go` builds it.
const PROGRAM: &str = ".cache/go-suite";
/// The turns of each broker that count, each with its share of the megabytes and a topic of its own.
const TURN_COUNT: u32 = 5;
/// Turns before those, in which a JVM compiles what this client asks of it.
const WARM_UP_TURN_COUNT: u32 = 2;
const DIRECTIONS: [&str; 2] = ["produce", "consume"];

/// Megabytes a second, and the broker's CPU seconds for each GB.
#[derive(Clone, Copy)]
struct Speed {
    mb_s: f64,
    cpu_s_gb: f64,
}

/// Fails where the client has not been built.
pub(crate) fn check() -> Result<()> {
    ensure!(Path::new(PROGRAM).exists(), "the cases franz-go need {PROGRAM}: `scripts/test go` builds it");
    Ok(())
}

pub(crate) fn throughput(system: &System, record_bytes: usize, options: Options) -> Result<Figures> {
    let brokers = [Alone::start(system, Access::Open)?, Alone::start(system, Access::Secured)?];
    let record_count =
        u32::try_from(options.megabytes * 1_000_000 / u64::from(TURN_COUNT) / record_bytes as u64)?;
    let mut topics = (0..).map(|number| format!("{TOPIC}-{number}"));
    let mut turn = |broker: &Alone, record_count: u32| -> Result<[Speed; 2]> {
        let topic = topics.next().context("a topic")?;
        broker.create_topic(&topic, &Volume::new(record_bytes, record_bytes, 0))?;
        load::write_back()?;
        let [produced, consumed] = DIRECTIONS.map(|way| run(broker, way, &topic, record_bytes, record_count));
        Ok([produced?, consumed?])
    };
    for broker in &brokers {
        broker.warm_up(TURN, options.warm_up)?;
        for _ in 0..WARM_UP_TURN_COUNT {
            turn(broker, record_count)?;
        }
    }
    let mut speeds = [Vec::new(), Vec::new()];
    for _ in 0..TURN_COUNT {
        for (broker, speeds) in brokers.iter().zip(&mut speeds) {
            speeds.push(turn(broker, record_count)?);
        }
    }
    let mut figures = Figures::default();
    for ((access, broker), speeds) in ["open", "secured"].into_iter().zip(&brokers).zip(speeds) {
        for (at, direction) in DIRECTIONS.into_iter().enumerate() {
            let median =
                |of: fn(&Speed) -> f64| median_of(speeds.iter().filter_map(|turn| turn.get(at)).map(of));
            figures.note(&format!("{direction}_mb_s_{access}"), median(|speed| speed.mb_s));
            figures.note(&format!("{direction}_cpu_s_gb_{access}"), median(|speed| speed.cpu_s_gb));
        }
        figures.note(&format!("loaded_mb_{access}"), broker.running.resident_mb()?);
    }
    Ok(figures)
}

fn run(
    broker: &Alone,
    direction: &str,
    topic: &str,
    record_bytes: usize,
    record_count: u32,
) -> Result<Speed> {
    let mut command = Command::new(PROGRAM);
    command.args(["load", direction, &format!("127.0.0.1:{}", broker.running.port), topic]);
    command.args([record_bytes.to_string(), record_count.to_string()]).env_remove("KAFKA_CA");
    if let Some(certificate) = broker.node.first().and_then(|node| node.certificate.as_ref()) {
        command.env("KAFKA_CA", &certificate.chain).env("KAFKA_STORE", &certificate.store);
        command.env("KAFKA_USER", USER).env("KAFKA_PASSWORD", PASSWORD);
    }
    let before = broker.running.exact_cpu_seconds()?;
    let ended = command.output().with_context(|| format!("cannot run {PROGRAM}"))?;
    ensure!(
        ended.status.success(),
        "franz-go cannot {direction}: {}",
        String::from_utf8_lossy(&ended.stderr)
    );
    let seconds: f64 = String::from_utf8_lossy(&ended.stdout).trim().parse()?;
    let megabytes = f64::from(record_count) * f64::from(u32::try_from(record_bytes)?) / 1e6;
    let cpu_seconds = broker.running.exact_cpu_seconds()? - before;
    Ok(Speed { mb_s: megabytes / seconds, cpu_s_gb: cpu_seconds / (megabytes / 1e3) })
}
