//! A link from the history's cluster to a second one, which has its own faults and no clients.
//!
//! The destination is a world of its own. It advances in short steps behind the source, and its requests cross the
//! source's network.

mod connector;
mod operator;
mod planted_bugs;

use super::checkers::Rule;
use super::event::Event;
use super::plan::{AdminPlan, Plan};
use super::world::World;
use crate::rng::Rng;

pub(super) use connector::{NodeConnector, SourceCall};

/// The interval at which the destination advances.
const STEP_MS: u64 = 5;

/// The link of a history.
pub(super) struct Link {
    destination: World,
    responses: connector::Responses,
    operator: operator::Operator,
    /// How many lines of the destination's trace the source's has.
    traced_count: usize,
}

/// Removes from a plan what a link cannot survive: a misread offset, which no checksum covers, and new addresses.
pub(super) fn restrict(plan: &mut Plan) {
    plan.faults.retain(|fault| !fault.changes_bits());
    plan.changes_addresses = false;
}

fn destination_plan(source: &Plan, rng: &mut Rng) -> Plan {
    let mut plan = Plan::draw(rng, Some(3), &[], false);
    restrict(&mut plan);
    Plan {
        is_link_destination: true,
        is_compacted: source.is_compacted,
        admin: AdminPlan { alters_min_insync: false, ..source.admin },
        // A promotion needs a few seconds in which all brokers respond.
        fault_pause_ms: 2 * plan.fault_pause_ms,
        member_count: 0,
        ..plan
    }
}

impl World {
    /// Starts a destination for this cluster.
    pub(super) fn add_link(&mut self, is_traced: bool) {
        let (seed, mut rng) = (!self.seed, Rng::new(!self.seed));
        let plan = destination_plan(&self.plan, &mut rng);
        self.trace.record(format_args!("DESTINATION {plan:?}"));
        let operator = operator::Operator::new(&mut rng);
        let mut destination = Self::new(seed, plan, rng, None, is_traced);
        destination.configure_checkers();
        destination.checkers.only = self.checkers.only;
        self.link = Some(Box::new(Link {
            destination,
            responses: connector::Responses::default(),
            operator,
            traced_count: 0,
        }));
        self.at(self.now_ms + STEP_MS, Event::Link);
    }

    /// Brings the destination to this world's time, and exchanges the link's messages.
    pub(super) fn step_link(&mut self) {
        let Some(mut link) = self.link.take() else { return };
        let destination = &mut link.destination;
        link.responses.deliver(destination);
        destination.run_until(self.now_ms);
        for line in destination.trace.lines().iter().skip(link.traced_count) {
            self.trace.record(format_args!("DESTINATION {line}"));
        }
        link.traced_count = destination.trace.lines().len();
        if let Some(finding) = destination.checkers.finding() {
            self.checkers.report(finding.rule, format!("at the destination: {}", finding.text));
        }
        if self.network.is_faulty && !destination.network.is_faulty && destination.not_started().is_none() {
            destination.begin_faults();
        }
        self.hash ^= destination.hash;
        for call in std::mem::take(&mut destination.source_calls) {
            self.call_source(call, &link.responses);
        }
        self.operate(&mut link);
        self.link = Some(link);
        self.at(self.now_ms + STEP_MS, Event::Link);
    }

    /// Promotes the mirrors once the source has converged, and compares the two clusters.
    pub(super) fn finish_link(&mut self) {
        if self.link.is_none() || !self.checkers.is_ok() {
            return;
        }
        let result = self.move_to_destination();
        let Some(link) = &self.link else { return };
        self.counts.exits += link.destination.counts.exits;
        self.counts.faults += link.destination.counts.faults;
        match result {
            Ok(()) => self.counts.promoted += self.checkers.mirrors(&self.nodes, &link.destination.nodes),
            Err(text) => self.checkers.report(Rule::Promotions, text),
        }
    }
}
