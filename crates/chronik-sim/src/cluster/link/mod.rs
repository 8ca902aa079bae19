//! A link from the history's cluster to a second one, which has its own faults and no Kafka clients.
//!
//! The destination is a world of its own. It advances in short steps behind the source, and its requests cross the
//! source's network.

mod connector;
mod operator;
mod planted_bugs;
mod registry;

use super::checkers::Rule;
use super::event::Event;
use super::plan::{AdminPlan, Plan};
use super::planted_bugs::PlantedBug;
use super::remote::{Disaster, RemotePlan};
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
    registry: registry::RegistryMove,
    /// How many lines of the destination's trace the source's has.
    traced_count: usize,
}

/// The parameters of a link.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkPlan {
    /// Whether the destination has a bucket of its own.
    pub(super) has_bucket: bool,
    /// Whether the source loses committed records, which the link may have copied.
    pub(super) truncates: bool,
}

impl LinkPlan {
    /// Adapts the plan of the source to its link.
    pub(super) fn adapt_source(self, plan: &mut Plan, may_change_faults: bool) {
        restrict(plan);
        if let Some(remote) = &mut plan.remote {
            // A mirror applies the retention itself, and may be ahead of its source.
            (remote.retention_ms, remote.retention_bytes) = (None, None);
            remote.disaster = remote.disaster.and(Some(Disaster::AtTheEnd));
            remote.alters_tiering &= !self.truncates;
            // The mirror would be tiered too, and could not be truncated.
            if self.truncates && self.has_bucket {
                remote.tiered = [false; 3];
            }
        }
        if self.truncates {
            plan.make_lossy(may_change_faults);
            // A truncation goes unnoticed if the source also deletes or compacts the mirror's last batch.
            (plan.is_compacted, plan.admin.deletes_records) = (false, false);
        }
    }
}

/// Removes from a plan what a link cannot survive: a misread offset, which no checksum covers, and new addresses.
fn restrict(plan: &mut Plan) {
    plan.faults.retain(|fault| !fault.changes_bits());
    plan.changes_addresses = false;
}

fn destination_plan(source: &Plan, link: LinkPlan, rng: &mut Rng) -> Plan {
    let mut plan = Plan::draw(rng, Some(3), &[], false);
    restrict(&mut plan);
    plan.is_link_destination = true;
    (plan.disk_count, plan.age_ms, plan.deletes_files) =
        (source.disk_count, source.age_ms, source.deletes_files);
    plan.has_slow_disks = source.has_slow_disks;
    if link.has_bucket {
        let mut remote = RemotePlan::draw(rng.next_u64(), &mut plan, false, true);
        (remote.retention_ms, remote.retention_bytes, remote.disaster) = (None, None, None);
        // A mirror cannot be truncated into its tiered records.
        remote.tiered = remote.tiered.map(|is_tiered| is_tiered && !source.is_compacted && !link.truncates);
        plan.remote = Some(remote);
    }
    Plan {
        is_compacted: source.is_compacted,
        admin: AdminPlan { alters_min_insync: false, ..source.admin },
        // A promotion needs a few seconds in which all brokers respond.
        fault_pause_ms: 2 * plan.fault_pause_ms,
        member_count: 0,
        registry: source.registry,
        ..plan
    }
}

impl World {
    /// Starts a destination for this cluster, if the plan has a link.
    pub(super) fn add_link(&mut self, is_traced: bool) {
        let Some(link) = self.plan.link else { return };
        let (seed, mut rng) = (!self.seed, Rng::new(!self.seed));
        let plan = destination_plan(&self.plan, link, &mut rng);
        self.trace.record(format_args!("DESTINATION {plan:?}"));
        let operator = operator::Operator::new(&mut rng, plan.topic_configs("t0"));
        let bug = self.bug.filter(|bug| *bug == PlantedBug::ReuseIdsAfterFailover);
        let mut destination = Self::new(seed, plan, rng, bug, is_traced);
        destination.checkers.registry.awaits_mirror = true;
        destination.configure_checkers();
        destination.checkers.declare_losses(link.truncates, link.truncates);
        destination.checkers.only = self.checkers.only;
        self.link = Some(Box::new(Link {
            destination,
            responses: connector::Responses::default(),
            operator,
            registry: registry::RegistryMove::default(),
            traced_count: 0,
        }));
        self.at(self.now_ms + STEP_MS, Event::Link);
    }

    /// Brings the destination to this world's time, and exchanges the link's messages.
    pub(super) fn step_link(&mut self) {
        let Some(mut link) = self.link.take() else { return };
        link.responses.deliver(&mut link.destination);
        if link.destination.plan.remote.is_some() {
            link.destination.checkers.follow_deletions(&self.checkers);
        }
        link.destination.checkers.inherit_losses(&self.checkers);
        link.destination.logged.clone_from(&self.logged);
        link.destination.run_until(self.now_ms);
        self.report_destination(&mut link);
        let destination = &mut link.destination;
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

    /// Takes over the destination's trace and its violation.
    fn report_destination(&mut self, Link { destination, traced_count, .. }: &mut Link) {
        for line in destination.trace.lines().iter().skip(*traced_count) {
            self.trace.record(format_args!("DESTINATION {line}"));
        }
        *traced_count = destination.trace.lines().len();
        if let Some(finding) = destination.checkers.finding() {
            self.checkers.report(finding.rule, format!("at the destination: {}", finding.text));
        }
    }

    /// Promotes the mirrors once the source has converged, and compares the two clusters.
    pub(super) fn finish_link(&mut self) {
        if self.link.is_none() || !self.checkers.is_ok() {
            return;
        }
        let moved = self.move_to_destination();
        // The destination no longer needs its source, and continues alone.
        let Some(mut link) = self.link.take() else { return };
        if moved.is_ok() {
            self.finish_registry_move(&mut link);
        }
        let destination = &mut link.destination;
        match moved.and_then(|offsets| destination.check_moved_group(&offsets)) {
            Ok(()) => {
                let theirs = (&mut destination.checkers, &destination.nodes[..]);
                self.counts.promoted +=
                    self.checkers.mirrors(&self.nodes, theirs, |name| self.plan.is_client_topic(name));
                destination.check_registry();
                destination.wait_for_remote_storage();
            }
            Err(text) if destination.checkers.is_ok() => self.checkers.report(Rule::Promotions, text),
            Err(_) => {}
        }
        if !self.checkers.is_ok() || !destination.checkers.is_ok() {
            destination.trace_state();
        }
        self.counts += destination.counts;
        self.hash ^= destination.hash;
        self.report_destination(&mut link);
    }
}
