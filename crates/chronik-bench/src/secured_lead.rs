//! Whether Chronik is as far ahead of its peer with TLS, SCRAM and ACLs as without.
//!
//! An open and a secured broker of each system take turns, so that the machine's drift falls on all four alike. Where Chronik moves
//! 3.0 times as much as its peer when open and 2.7 times as much when secured, it has kept 0.9 of its lead. Two processes
//! of one system differ too: each round starts new ones.

use std::ops::Range;

use anyhow::Result;

use crate::alone::{Access, Alone};
use crate::cases::{Direction, Options, TOPIC};
use crate::franz_go;
use crate::load::{self, Volume};
use crate::stats::{Figures, Ratios};
use crate::systems::System;

/// The turns of each broker that count in a round, each with its share of the megabytes and a topic of its own.
const TURN_COUNT: usize = 8;
/// Turns before those, in which a JVM compiles what the client asks of it.
const WARM_UP_TURN_COUNT: usize = 4;
const DIRECTIONS: [Direction; 2] = [Direction::Produce, Direction::Consume];

/// Who loads the brokers.
#[derive(Clone, Copy)]
pub(crate) enum Client {
    /// This process, with batches that are built once.
    Own,
    FranzGo,
}

/// What the turns of one broker have taken in one direction.
#[derive(Clone, Copy, Default)]
struct Taken {
    megabytes: f64,
    seconds: f64,
    cpu_seconds: f64,
}

impl Taken {
    fn mb_s(self) -> f64 {
        self.megabytes / self.seconds
    }

    fn cpu_s_gb(self) -> f64 {
        self.cpu_seconds / (self.megabytes / 1e3)
    }
}

/// Gives each system's figures for each round, and the share of its lead that the first has kept.
pub(crate) fn compare(
    systems: [&System; 2],
    client: Client,
    (record_bytes, batch_bytes): (usize, usize),
    options: Options,
) -> Result<([Vec<Figures>; 2], Ratios)> {
    let volume = Volume::new(record_bytes, batch_bytes, options.megabytes * 1_000_000 / TURN_COUNT as u64);
    let (mut figures, mut kept) = ([Vec::new(), Vec::new()], Ratios::default());
    for _ in 0..options.rounds {
        let mut brokers = Vec::new();
        for system in systems {
            for access in [Access::Open, Access::Secured] {
                let broker = Alone::start(system, access)?;
                broker.warm_up(volume, options.warm_up)?;
                brokers.push(broker);
            }
        }
        take_turns(&brokers, client, 0..WARM_UP_TURN_COUNT, volume)?;
        let taken =
            take_turns(&brokers, client, WARM_UP_TURN_COUNT..WARM_UP_TURN_COUNT + TURN_COUNT, volume)?;
        for ((figures, brokers), taken) in figures.iter_mut().zip(brokers.chunks(2)).zip(taken.chunks(2)) {
            figures.push(figures_of(brokers, taken)?);
        }
        for (at, direction) in DIRECTIONS.into_iter().enumerate() {
            let share = |speed: fn(Taken) -> f64| {
                let [open, secured, peer_open, peer_secured] = [0, 1, 2, 3].map(|who| speed(taken[who][at]));
                (secured / peer_secured) / (open / peer_open)
            };
            kept.note(&format!("{}_mb_s_lead_kept", direction.name()), share(Taken::mb_s));
            kept.note(
                &format!("{}_cpu_lead_kept", direction.name()),
                share(|taken| taken.cpu_s_gb().recip()),
            );
        }
    }
    Ok((figures, kept))
}

/// Gives each broker a turn for each number, beginning with another one each time.
fn take_turns(
    brokers: &[Alone],
    client: Client,
    numbers: Range<usize>,
    volume: Volume,
) -> Result<Vec<[Taken; 2]>> {
    let mut taken = vec![[Taken::default(); 2]; brokers.len()];
    for number in numbers {
        for at in (0..brokers.len()).cycle().skip(number).take(brokers.len()) {
            turn(&brokers[at], client, &format!("{TOPIC}-{number}"), volume, &mut taken[at])?;
        }
    }
    Ok(taken)
}

/// Produces a volume to a new topic, consumes it, and adds what each has taken.
#[expect(clippy::cast_precision_loss, reason = "figures for people")]
fn turn(broker: &Alone, client: Client, topic: &str, volume: Volume, taken: &mut [Taken; 2]) -> Result<()> {
    let targets = broker.create_topic(topic, &Volume::new(volume.record_bytes, volume.record_bytes, 0))?;
    load::write_back()?;
    load::touch_memory(volume)?;
    for (direction, taken) in DIRECTIONS.into_iter().zip(taken) {
        let before = broker.running.cpu_seconds()?;
        let moved = match (client, direction) {
            (Client::Own, Direction::Produce) => load::produce(&targets, topic, volume),
            (Client::Own, Direction::Consume) => load::consume(&targets, topic),
            (Client::FranzGo, _) => franz_go::run(broker, direction, topic, volume),
        }?;
        taken.cpu_seconds += broker.running.cpu_seconds()? - before;
        taken.megabytes += moved.bytes as f64 / 1e6;
        taken.seconds += moved.seconds;
    }
    Ok(())
}

/// The figures of one round, of a system's open and secured broker.
fn figures_of(brokers: &[Alone], taken: &[[Taken; 2]]) -> Result<Figures> {
    let mut figures = Figures::default();
    for ((access, broker), taken) in ["open", "secured"].into_iter().zip(brokers).zip(taken) {
        for (direction, taken) in DIRECTIONS.into_iter().zip(taken) {
            figures.note(&format!("{}_mb_s_{access}", direction.name()), taken.mb_s());
            figures.note(&format!("{}_cpu_s_gb_{access}", direction.name()), taken.cpu_s_gb());
        }
        figures.note(&format!("loaded_mb_{access}"), broker.running.resident_mb()?);
    }
    Ok(figures)
}
