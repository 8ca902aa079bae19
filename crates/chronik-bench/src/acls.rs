//! What 1,000 ACLs cost against one, in processor time of the smallest produce requests.
//!
//! The speed of a machine drifts by more than that cost, and two processes differ by more. So two brokers are loaded at the same
//! time, one with 999 ACLs more, and then they swap: drift falls on both alike, and their own difference cancels out. Where the first
//! takes 1.04 times the second's time with the many ACLs and the second then 0.98 times the first's, the ACLs cost 1 %.

use std::thread;
use std::time::Instant;

use anyhow::{Result, anyhow, ensure};

use crate::alone::{Access, Alone};
use crate::cases::{Options, TOPIC};
use crate::load::{self, Target, Volume};
use crate::secured;
use crate::stats::{Figures, mean_and_error};
use crate::systems::System;

/// Some 10,000 requests with one record each.
const TURN: Volume = Volume::new(100, 100, 2 << 20);
/// What goes before a turn and does not count: a broker may still be busy with the change of its ACLs.
const RUN_UP: Volume = Volume::new(100, 100, 200 << 10);

/// A secured broker and the connections of its load.
struct Loaded {
    broker: Alone,
    targets: Vec<Target>,
}

impl Loaded {
    fn start(system: &System, options: Options) -> Result<Self> {
        let broker = Alone::start(system, Access::Secured)?;
        let targets = broker.create_topic(TOPIC, &TURN)?;
        broker.warm_up(TURN, options.warm_up)?;
        Ok(Self { broker, targets })
    }

    /// The broker's CPU seconds for one turn.
    fn turn(&self) -> Result<f64> {
        load::produce(&self.targets, TOPIC, RUN_UP)?;
        let before = self.broker.running.exact_cpu_seconds()?;
        load::produce(&self.targets, TOPIC, TURN)?;
        let took = self.broker.running.exact_cpu_seconds()? - before;
        ensure!(
            0.0 < took,
            "a thread of the broker has ended during a turn, and its time is lost; measure again"
        );
        Ok(took)
    }
}

pub(crate) fn cost(system: &System, options: Options) -> Result<Figures> {
    let (first, second) = (Loaded::start(system, options)?, Loaded::start(system, options)?);
    // Of logarithms, since 0.8 and 1.25 are to cancel out.
    let (began, mut logarithms) = (Instant::now(), Vec::new());
    while began.elapsed() < options.duration {
        logarithms.push(f64::midpoint(ratio(&first, &second)?.ln(), ratio(&second, &first)?.ln()));
    }
    let (mean, error) = mean_and_error(&logarithms);
    let mut figures = Figures::default();
    figures.note("cpu_percent_of_one_acl", mean.exp() * 100.0);
    figures.note("cpu_percent_standard_error", error * 100.0);
    Ok(figures)
}

/// The time of a turn of `with_many`, which has 1,000 ACLs for it, against that of `with_one`.
fn ratio(with_many: &Loaded, with_one: &Loaded) -> Result<f64> {
    let (mut admin, mut other_admin) = (with_many.broker.admin()?, with_one.broker.admin()?);
    // What a change of ACLs leaves behind falls on both.
    secured::add_other_acls(&mut other_admin, TOPIC)?;
    secured::add_other_acls(&mut admin, TOPIC)?;
    secured::remove_other_acls(&mut other_admin, TOPIC)?;
    let [many, one] = thread::scope(|scope| {
        [with_many, with_one]
            .map(|loaded| scope.spawn(|| loaded.turn()))
            .map(|turn| turn.join().map_err(|_| anyhow!("a turn panicked")))
    });
    secured::remove_other_acls(&mut admin, TOPIC)?;
    Ok(many?? / one??)
}
