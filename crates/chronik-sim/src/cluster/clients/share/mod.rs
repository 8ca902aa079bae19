//! A share consumer (KIP-932). It joins the share group, and has a share session with the leader of each assigned
//! partition. Now and then it stalls, reconnects, closes, or vanishes without closing its connections.

mod membership;
mod monitor;
mod session;

use std::collections::{BTreeMap, BTreeSet};

use super::routing::Routing;
use super::{Action, Context, OUTPUT_TOPIC};
use crate::cluster::checkers::PartitionKey;
use crate::cluster::network::Response;
use crate::cluster::plan::Plan;
use crate::cluster::shares::{SESSION_TIMEOUT_MS, SharePlan};
use membership::Membership;
use session::{Session, Workload};

pub(in crate::cluster) use monitor::ShareMonitor;

const ROUTING: u64 = 0;

pub(in crate::cluster) struct ShareConsumer {
    number: usize,
    /// The number of member ids that it has used.
    member_count: u64,
    workload: Workload,
    routing: Routing,
    membership: Membership,
    /// The sessions, by node.
    sessions: BTreeMap<usize, Session>,
    next_token: u64,
    /// It sends nothing before this time.
    stalled_until_ms: u64,
}

impl ShareConsumer {
    pub(super) fn new(number: usize, plan: &Plan, shares: &SharePlan) -> Self {
        let mut names: Vec<String> = (0..plan.topic_count).map(|topic| format!("t{topic}")).collect();
        names.extend(plan.has_output_topic().then(|| OUTPUT_TOPIC.to_owned()));
        Self {
            number,
            member_count: 1,
            workload: Workload {
                lock_ms: shares.lock_ms.into(),
                is_compacted: plan.is_compacted,
                may_be_corrupt: plan.faults.iter().any(|fault| fault.changes_bits()),
                is_finishing: false,
            },
            routing: Routing::new(names.clone()),
            membership: Membership::new(format!("share-{number}-1"), names),
            sessions: BTreeMap::new(),
            next_token: ROUTING,
            stalled_until_ms: 0,
        }
    }

    pub(super) fn finish(&mut self) {
        self.workload.is_finishing = true;
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        let pause_ms = 5 + context.rng.below(20);
        context.wake_in(pause_ms);
        if context.now_ms < self.stalled_until_ms {
            return;
        }
        self.routing.refresh(context, ROUTING);
        if self.routing.topics.is_empty() || !self.workload.is_finishing && self.interrupt(context) {
            return;
        }
        let token = self.token();
        self.membership.poll(context, token);
        let mut wanted = self.partitions_by_leader();
        for node in wanted.keys() {
            self.sessions.entry(*node).or_default();
        }
        for (node, session) in &mut self.sessions {
            self.next_token += 1;
            let to = (*node, self.next_token);
            session.poll(context, to, &self.membership.id, &wanted.remove(node).unwrap_or_default());
        }
    }

    fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    fn partitions_by_leader(&mut self) -> BTreeMap<usize, BTreeSet<PartitionKey>> {
        let mut wanted: BTreeMap<usize, BTreeSet<PartitionKey>> = BTreeMap::new();
        for key in &self.membership.assigned {
            match self.routing.by_id(key.topic).and_then(|topic| topic.leader(key.partition).node) {
                Some(node) => drop(wanted.entry(node).or_default().insert(*key)),
                None => self.routing.invalidate(),
            }
        }
        wanted
    }

    /// Interrupts the consumer, about once a second. Returns whether it did.
    fn interrupt(&mut self, context: &mut Context<'_>) -> bool {
        let id = self.membership.id.clone();
        let action = match context.rng.below(300) {
            0 => {
                self.stalled_until_ms =
                    context.now_ms + context.rng.below(u64::from(SESSION_TIMEOUT_MS) * 3 / 2);
                "stalls"
            }
            1 | 2 => {
                let node = context.any_node();
                context.actions.push(Action::Disconnect { node });
                "reconnects"
            }
            3 => {
                for (node, session) in &mut self.sessions {
                    self.next_token += 1;
                    session.close(context, (*node, self.next_token), &id);
                }
                let token = self.token();
                self.membership.leave(context, token);
                self.restart();
                "closes"
            }
            4 => {
                self.restart();
                "vanishes"
            }
            _ => return false,
        };
        context.trace.record(format_args!("{} {id} {action}", context.now_ms));
        true
    }

    /// Continues as a new member. The responses to the previous member are ignored.
    fn restart(&mut self) {
        self.member_count += 1;
        self.membership.restart(format!("share-{}-{}", self.number, self.member_count));
        self.sessions.clear();
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<&Response>) {
        if token == ROUTING {
            return self.routing.on_response(context, received);
        }
        self.membership.on_response(context, token, received);
        for session in self.sessions.values_mut() {
            if session.on_response(context, token, received, self.workload) {
                self.routing.invalidate();
            }
        }
    }
}
