//! Whether Chronik is as far ahead of its peer with TLS, SCRAM and ACLs as without.
//!
//! An open and a secured broker of each system take turns, so that the machine's drift falls on all four alike. Where Chronik moves
//! 3.0 times as much as its peer when open and 2.7 times as much when secured, it has kept 0.9 of its lead.

use anyhow::Result;

use crate::alone::{Access, Alone};
use crate::cases::{Direction, Options, TOPIC};
use crate::franz_go;
use crate::load::{self, Volume};
use crate::stats::{Figures, Ratios};
use crate::systems::System;

/// Turns before those that count, in which a JVM compiles what the client asks of it.
const WARM_UP_TURN_COUNT: usize = 4;
const DIRECTIONS: [Direction; 2] = [Direction::Produce, Direction::Consume];

/// Who loads the brokers.
#[derive(Clone, Copy)]
pub(crate) enum Client {
    /// This process, with batches that are built once.
    Own,
    FranzGo,
}

/// Megabytes a second, and the broker's CPU seconds for each GB.
#[derive(Clone, Copy)]
struct Speed {
    mb_s: f64,
    cpu_s_gb: f64,
}

/// Gives each system's figures for each round, and the share of its lead that the first has kept.
pub(crate) fn compare(
    systems: [&System; 2],
    client: Client,
    (record_bytes, batch_bytes): (usize, usize),
    options: Options,
) -> Result<([Vec<Figures>; 2], Ratios)> {
    let volume = Volume::new(record_bytes, batch_bytes, options.megabytes * 1_000_000);
    let mut brokers = Vec::new();
    for system in systems {
        for access in [Access::Open, Access::Secured] {
            let broker = Alone::start(system, access)?;
            broker.warm_up(volume, options.warm_up)?;
            brokers.push(broker);
        }
    }
    let (mut figures, mut kept) = ([Vec::new(), Vec::new()], Ratios::default());
    for round in 0..WARM_UP_TURN_COUNT + options.rounds {
        // Each broker is the first in turn.
        let mut speeds = Vec::new();
        for broker in brokers.iter().cycle().skip(round % brokers.len()).take(brokers.len()) {
            speeds.push(turn(broker, client, &format!("{TOPIC}-{round}"), volume)?);
        }
        speeds.rotate_right(round % brokers.len());
        if round < WARM_UP_TURN_COUNT {
            continue;
        }
        for ((figures, brokers), speeds) in figures.iter_mut().zip(brokers.chunks(2)).zip(speeds.chunks(2)) {
            figures.push(figures_of(brokers, speeds)?);
        }
        for (at, direction) in DIRECTIONS.into_iter().enumerate() {
            let share = |of: fn(Speed) -> f64| {
                let [open, secured, peer_open, peer_secured] = [0, 1, 2, 3].map(|who| of(speeds[who][at]));
                (secured / peer_secured) / (open / peer_open)
            };
            kept.note(&format!("{}_mb_s_lead_kept", direction.name()), share(|speed| speed.mb_s));
            kept.note(&format!("{}_cpu_lead_kept", direction.name()), share(|speed| speed.cpu_s_gb.recip()));
        }
    }
    Ok((figures, kept))
}

/// Produces a volume to a new topic, and consumes it.
#[expect(clippy::cast_precision_loss, reason = "figures for people")]
fn turn(broker: &Alone, client: Client, topic: &str, volume: Volume) -> Result<[Speed; 2]> {
    let targets = broker.create_topic(topic, &Volume::new(volume.record_bytes, volume.record_bytes, 0))?;
    load::write_back()?;
    load::touch_memory(volume)?;
    let [produced, consumed] = DIRECTIONS.map(|direction| {
        let before = broker.running.exact_cpu_seconds()?;
        let moved = match (client, direction) {
            (Client::Own, Direction::Produce) => load::produce(&targets, topic, volume),
            (Client::Own, Direction::Consume) => load::consume(&targets, topic),
            (Client::FranzGo, _) => franz_go::run(broker, direction, topic, volume),
        }?;
        let (cpu_seconds, bytes) = (broker.running.exact_cpu_seconds()? - before, moved.bytes as f64);
        anyhow::Ok(Speed { mb_s: bytes / 1e6 / moved.seconds, cpu_s_gb: cpu_seconds / (bytes / 1e9) })
    });
    Ok([produced?, consumed?])
}

/// The figures of one round, of a system's open and secured broker.
fn figures_of(brokers: &[Alone], speeds: &[[Speed; 2]]) -> Result<Figures> {
    let mut figures = Figures::default();
    for ((access, broker), speeds) in ["open", "secured"].into_iter().zip(brokers).zip(speeds) {
        for (direction, speed) in DIRECTIONS.into_iter().zip(speeds) {
            figures.note(&format!("{}_mb_s_{access}", direction.name()), speed.mb_s);
            figures.note(&format!("{}_cpu_s_gb_{access}", direction.name()), speed.cpu_s_gb);
        }
        figures.note(&format!("loaded_mb_{access}"), broker.running.resident_mb()?);
    }
    Ok(figures)
}
