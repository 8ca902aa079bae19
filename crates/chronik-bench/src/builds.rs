//! What one build of Chronik costs against another, in processor time, with nothing set.
//!
//! The speed of a machine drifts by more than two builds differ. So both are loaded at the same time, in short turns that begin
//! together, and drift falls on both alike. Two processes of one build differ too: each round starts new ones.

use std::thread;

use anyhow::{Result, anyhow};

use crate::alone::{Access, Alone};
use crate::cases::{LARGE, SMALL, TOPIC};
use crate::load::{self, Moved, Volume};
use crate::replicated::{Cluster, several};
use crate::stats::Ratios;
use crate::systems::System;

/// The turns of one round.
const TURN_COUNT: usize = 8;

/// What one broker is loaded with, and the volume of a turn.
const ALONE: [(&str, Volume); 3] = [
    ("one_record", Volume::new(100, 100, 2 << 20)),
    ("small", Volume::new(SMALL.0, SMALL.1, 40 << 20)),
    ("large", Volume::new(LARGE.0, LARGE.1, 60 << 20)),
];
const REPLICATED: Volume = Volume::new(SMALL.0, SMALL.1, 20 << 20);

/// The first system's processor time against the second's.
pub(crate) fn compare(systems: [&System; 2], rounds: usize) -> Result<Ratios> {
    let mut ratios = Ratios::default();
    for _ in 0..rounds {
        for (name, volume) in ALONE {
            let [first, second] = systems.map(|system| {
                let broker = Alone::start(system, Access::Open)?;
                let targets = broker.create_topic(TOPIC, &volume)?;
                anyhow::Ok((broker, targets))
            });
            let brokers = [first?, second?];
            let cpu_seconds = |(broker, _): &(Alone, _)| broker.running.exact_cpu_seconds();
            let produced =
                ratio(&brokers, cpu_seconds, |(_, targets)| load::produce(targets, TOPIC, volume))?;
            let consumed = ratio(&brokers, cpu_seconds, |(_, targets)| load::consume(targets, TOPIC))?;
            ratios.note(&format!("produce_{name}_cpu"), produced);
            ratios.note(&format!("consume_{name}_cpu"), consumed);
        }
        let [first, second] = systems.map(|system| {
            let cluster = Cluster::start(system)?;
            let targets = several(&cluster.create_topic(Vec::new())?);
            anyhow::Ok((cluster, targets))
        });
        let produced = ratio(
            &[first?, second?],
            |(cluster, _)| cluster.exact_cpu_seconds(),
            |(_, targets)| load::produce(targets, TOPIC, REPLICATED),
        )?;
        ratios.note("produce_replicated_small_cpu", produced);
    }
    Ok(ratios)
}

/// The processor time of the first one's turns against that of the second one's. Each begins half of the turns.
fn ratio<B: Sync>(
    [first, second]: &[B; 2],
    cpu_seconds: impl Fn(&B) -> Result<f64>,
    turn: impl Fn(&B) -> Result<Moved> + Sync,
) -> Result<f64> {
    let before = [cpu_seconds(first)?, cpu_seconds(second)?];
    for order in [[first, second], [second, first]].into_iter().cycle().take(TURN_COUNT) {
        thread::scope(|scope| {
            let turns = order.map(|loaded| scope.spawn(|| turn(loaded)));
            turns
                .into_iter()
                .try_for_each(|turn| turn.join().map_err(|_| anyhow!("a turn panicked"))?.map(drop))
        })?;
    }
    Ok((cpu_seconds(first)? - before[0]) / (cpu_seconds(second)? - before[1]))
}
