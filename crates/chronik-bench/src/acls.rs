//! Measures the CPU cost of 1,000 ACLs relative to one ACL, using minimal Produce requests.
//!
//! Machine speed drifts by more than this cost, and two processes also differ by more. Two brokers are therefore loaded
//! concurrently, one with 999 extra ACLs, and then they swap roles. Drift affects both equally, and the difference
//! between the processes cancels out. For example, if the broker with the extra ACLs takes 1.04 times as long as the
//! other, and 0.98 times as long after the swap, the ACLs cost 1%.

use std::thread;
use std::time::Instant;

use anyhow::{Result, anyhow, ensure};

use crate::cases::{Options, TOPIC};
use crate::load::{self, Target, Volume};
use crate::secured;
use crate::single_broker::{Access, SingleBroker};
use crate::stats::{Measurements, mean_and_error};
use crate::systems::System;

/// One measured turn: about 10,000 requests with one record each.
const TURN: Volume = Volume::new(100, 100, 2 << 20);
/// The unmeasured load before each turn, because a broker may still be applying the ACL change.
const WARM_UP: Volume = Volume::new(100, 100, 200 << 10);

/// A secured broker and its load connections.
struct BrokerUnderLoad {
    broker: SingleBroker,
    targets: Vec<Target>,
}

impl BrokerUnderLoad {
    fn start(system: &System, options: Options) -> Result<Self> {
        let broker = SingleBroker::start(system, Access::Secured)?;
        let targets = broker.create_topic(TOPIC, &TURN)?;
        broker.warm_up(TURN, options.warm_up)?;
        Ok(Self { broker, targets })
    }

    /// Runs one turn and returns the broker's CPU seconds.
    fn turn(&self) -> Result<f64> {
        load::produce(&self.targets, TOPIC, WARM_UP)?;
        let before = self.broker.running.exact_cpu_seconds()?;
        load::produce(&self.targets, TOPIC, TURN)?;
        let took = self.broker.running.exact_cpu_seconds()? - before;
        ensure!(
            0.0 < took,
            "a broker thread exited during the measurement, so its CPU time is missing; run the benchmark again"
        );
        Ok(took)
    }
}

pub(crate) fn cost(system: &System, options: Options) -> Result<Measurements> {
    let (first, second) =
        (BrokerUnderLoad::start(system, options)?, BrokerUnderLoad::start(system, options)?);
    // Average logarithms, so that ratios such as 0.8 and 1.25 cancel out.
    let (started, mut logarithms) = (Instant::now(), Vec::new());
    while started.elapsed() < options.duration {
        logarithms.push(f64::midpoint(ratio(&first, &second)?.ln(), ratio(&second, &first)?.ln()));
    }
    let (mean, error) = mean_and_error(&logarithms);
    let mut measurements = Measurements::default();
    measurements.record("cpu_percent_of_one_acl", mean.exp() * 100.0);
    measurements.record("cpu_percent_standard_error", error * 100.0);
    Ok(measurements)
}

/// Adds the extra ACLs to `with_many`, and returns the ratio of its CPU time for one turn to that of `with_one`.
fn ratio(with_many: &BrokerUnderLoad, with_one: &BrokerUnderLoad) -> Result<f64> {
    let (mut admin, mut other_admin) = (with_many.broker.admin()?, with_one.broker.admin()?);
    // Change the ACLs on both brokers, so that any after-effects apply to both.
    secured::add_other_acls(&mut other_admin, TOPIC)?;
    secured::add_other_acls(&mut admin, TOPIC)?;
    secured::remove_other_acls(&mut other_admin, TOPIC)?;
    let [many, one] = thread::scope(|scope| {
        [with_many, with_one]
            .map(|loaded| scope.spawn(|| loaded.turn()))
            .map(|turn| turn.join().map_err(|_| anyhow!("a load thread panicked")))
    });
    secured::remove_other_acls(&mut admin, TOPIC)?;
    Ok(many?? / one??)
}
