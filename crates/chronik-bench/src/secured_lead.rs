//! Measures how much of Chronik's lead over the baseline remains with TLS, SCRAM and ACLs.
//!
//! An unsecured and a secured broker of each system take turns, so that machine drift affects all four equally. For
//! example, if Chronik has 3.0 times the baseline's throughput without security and 2.7 times with it, it keeps 0.9 of
//! its lead. Two processes of the same system also differ, so each round starts new ones.

use std::ops::Range;

use anyhow::Result;

use crate::cases::{Direction, Options, TOPIC};
use crate::franz_go;
use crate::load::{self, Volume};
use crate::single_broker::{Access, SingleBroker};
use crate::stats::{Measurements, Ratios};
use crate::systems::System;

/// The number of measured turns per broker and round. Each turn has its own topic and an equal share of `--megabytes`.
const TURN_COUNT: usize = 8;
/// The number of unmeasured turns before them, in which the JVM compiles the code paths that the client uses.
const WARM_UP_TURN_COUNT: usize = 4;
const DIRECTIONS: [Direction; 2] = [Direction::Produce, Direction::Consume];

/// The client that generates the load.
#[derive(Clone, Copy)]
pub(crate) enum Client {
    /// The built-in load generator, which builds its batches once.
    BuiltIn,
    FranzGo,
}

/// The totals of one broker's turns in one direction.
#[derive(Clone, Copy, Default)]
struct Totals {
    megabytes: f64,
    seconds: f64,
    cpu_seconds: f64,
}

impl Totals {
    fn mb_s(self) -> f64 {
        self.megabytes / self.seconds
    }

    fn cpu_s_gb(self) -> f64 {
        self.cpu_seconds / (self.megabytes / 1e3)
    }
}

/// Returns each system's results for each round, and the fraction of its lead that the first system keeps.
pub(crate) fn compare(
    systems: [&System; 2],
    client: Client,
    (record_bytes, batch_bytes): (usize, usize),
    options: Options,
) -> Result<([Vec<Measurements>; 2], Ratios)> {
    let volume = Volume::new(record_bytes, batch_bytes, options.megabytes * 1_000_000 / TURN_COUNT as u64);
    let (mut measurements, mut kept) = ([Vec::new(), Vec::new()], Ratios::default());
    for _ in 0..options.rounds {
        let mut brokers = Vec::new();
        for system in systems {
            for access in [Access::Open, Access::Secured] {
                let broker = SingleBroker::start(system, access)?;
                broker.warm_up(volume, options.warm_up)?;
                brokers.push(broker);
            }
        }
        take_turns(&brokers, client, 0..WARM_UP_TURN_COUNT, volume)?;
        let totals =
            take_turns(&brokers, client, WARM_UP_TURN_COUNT..WARM_UP_TURN_COUNT + TURN_COUNT, volume)?;
        for ((measurements, brokers), totals) in
            measurements.iter_mut().zip(brokers.chunks(2)).zip(totals.chunks(2))
        {
            measurements.push(round_results(brokers, totals)?);
        }
        for (at, direction) in DIRECTIONS.into_iter().enumerate() {
            let share = |speed: fn(Totals) -> f64| {
                let [open, secured, peer_open, peer_secured] =
                    [0, 1, 2, 3].map(|broker| speed(totals[broker][at]));
                (secured / peer_secured) / (open / peer_open)
            };
            kept.record(&format!("{}_mb_s_lead_kept", direction.name()), share(Totals::mb_s));
            kept.record(
                &format!("{}_cpu_lead_kept", direction.name()),
                share(|totals| totals.cpu_s_gb().recip()),
            );
        }
    }
    Ok((measurements, kept))
}

/// Runs one turn on each broker for each number, rotating the broker that goes first.
fn take_turns(
    brokers: &[SingleBroker],
    client: Client,
    numbers: Range<usize>,
    volume: Volume,
) -> Result<Vec<[Totals; 2]>> {
    let mut totals = vec![[Totals::default(); 2]; brokers.len()];
    for number in numbers {
        for at in (0..brokers.len()).cycle().skip(number).take(brokers.len()) {
            turn(&brokers[at], client, &format!("{TOPIC}-{number}"), volume, &mut totals[at])?;
        }
    }
    Ok(totals)
}

/// Produces `volume` to a new topic, consumes it, and adds both measurements to `totals`.
#[expect(clippy::cast_precision_loss, reason = "the results are only displayed")]
fn turn(
    broker: &SingleBroker,
    client: Client,
    topic: &str,
    volume: Volume,
    totals: &mut [Totals; 2],
) -> Result<()> {
    let targets = broker.create_topic(topic, &Volume::new(volume.record_bytes, volume.record_bytes, 0))?;
    load::write_back()?;
    load::touch_memory(volume)?;
    for (direction, totals) in DIRECTIONS.into_iter().zip(totals) {
        let before = broker.running.cpu_seconds()?;
        let throughput = match (client, direction) {
            (Client::BuiltIn, Direction::Produce) => load::produce(&targets, topic, volume),
            (Client::BuiltIn, Direction::Consume) => load::consume(&targets, topic),
            (Client::FranzGo, _) => franz_go::run(broker, direction, topic, volume),
        }?;
        totals.cpu_seconds += broker.running.cpu_seconds()? - before;
        totals.megabytes += throughput.bytes as f64 / 1e6;
        totals.seconds += throughput.seconds;
    }
    Ok(())
}

/// Returns one round's results for a system's unsecured and secured brokers.
fn round_results(brokers: &[SingleBroker], totals: &[[Totals; 2]]) -> Result<Measurements> {
    let mut measurements = Measurements::default();
    for ((access, broker), totals) in ["open", "secured"].into_iter().zip(brokers).zip(totals) {
        for (direction, totals) in DIRECTIONS.into_iter().zip(totals) {
            measurements.record(&format!("{}_mb_s_{access}", direction.name()), totals.mb_s());
            measurements.record(&format!("{}_cpu_s_gb_{access}", direction.name()), totals.cpu_s_gb());
        }
        measurements.record(&format!("loaded_mb_{access}"), broker.running.resident_mb()?);
    }
    Ok(measurements)
}
