//! Compares the CPU time of two Chronik builds with default settings.
//!
//! Machine speed drifts by more than two builds differ. Both are therefore loaded concurrently, in short turns that
//! start together, so that drift affects them equally. Two processes of the same build also differ, so each round
//! starts new ones.

use std::thread;

use anyhow::{Result, anyhow};

use crate::cases::{LARGE, SMALL, TOPIC};
use crate::load::{self, Throughput, Volume};
use crate::replicated::{Cluster, for_all_producers};
use crate::single_broker::{Access, SingleBroker};
use crate::stats::Ratios;
use crate::systems::System;

/// The number of turns per round.
const TURN_COUNT: usize = 8;

/// The single-broker workloads, each with its volume per turn.
const SINGLE_BROKER: [(&str, Volume); 3] = [
    ("one_record", Volume::new(100, 100, 2 << 20)),
    ("small", Volume::new(SMALL.0, SMALL.1, 40 << 20)),
    ("large", Volume::new(LARGE.0, LARGE.1, 60 << 20)),
];
const REPLICATED: Volume = Volume::new(SMALL.0, SMALL.1, 20 << 20);

/// Returns the ratios of the first system's CPU time to the second's.
pub(crate) fn compare(systems: [&System; 2], rounds: usize) -> Result<Ratios> {
    let mut ratios = Ratios::default();
    for _ in 0..rounds {
        for (name, volume) in SINGLE_BROKER {
            let [first, second] = systems.map(|system| {
                let broker = SingleBroker::start(system, Access::Open)?;
                let targets = broker.create_topic(TOPIC, &volume)?;
                anyhow::Ok((broker, targets))
            });
            let brokers = [first?, second?];
            let cpu_seconds = |(broker, _): &(SingleBroker, _)| broker.running.exact_cpu_seconds();
            let produced =
                ratio(&brokers, cpu_seconds, |(_, targets)| load::produce(targets, TOPIC, volume))?;
            let consumed = ratio(&brokers, cpu_seconds, |(_, targets)| load::consume(targets, TOPIC))?;
            ratios.record(&format!("produce_{name}_cpu"), produced);
            ratios.record(&format!("consume_{name}_cpu"), consumed);
        }
        let [first, second] = systems.map(|system| {
            let cluster = Cluster::start(system)?;
            let targets = for_all_producers(&cluster.create_topic(Vec::new())?);
            anyhow::Ok((cluster, targets))
        });
        let produced = ratio(
            &[first?, second?],
            |(cluster, _)| cluster.exact_cpu_seconds(),
            |(_, targets)| load::produce(targets, TOPIC, REPLICATED),
        )?;
        ratios.record("produce_replicated_small_cpu", produced);
    }
    Ok(ratios)
}

/// Returns the ratio of the first system's CPU time to the second's over all turns. Each system starts first in half of
/// the turns.
fn ratio<B: Sync>(
    [first, second]: &[B; 2],
    cpu_seconds: impl Fn(&B) -> Result<f64>,
    turn: impl Fn(&B) -> Result<Throughput> + Sync,
) -> Result<f64> {
    let before = [cpu_seconds(first)?, cpu_seconds(second)?];
    for order in [[first, second], [second, first]].into_iter().cycle().take(TURN_COUNT) {
        thread::scope(|scope| {
            let turns = order.map(|loaded| scope.spawn(|| turn(loaded)));
            turns
                .into_iter()
                .try_for_each(|turn| turn.join().map_err(|_| anyhow!("a load thread panicked"))?.map(drop))
        })?;
    }
    Ok((cpu_seconds(first)? - before[0]) / (cpu_seconds(second)? - before[1]))
}
