//! The requests that writers send to the bucket and to another catalog: their faults, and TABLE-6.

use chronik_broker::{PublishDone, Publisher};
use chronik_remote::hold::Hold;

use super::{table_of, version_at};
use crate::cluster::checkers::Rule;
use crate::cluster::effects::{Effect, Effects, Incarnation, node_id};
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::remote::Operation;
use crate::cluster::world::World;

/// The other catalog, as one process sees it.
pub(in crate::cluster) struct NodePublisher {
    pub(in crate::cluster) incarnation: Incarnation,
    pub(in crate::cluster) effects: Effects,
}

/// A request to the other catalog.
pub(in crate::cluster) struct PublishCall {
    incarnation: Incarnation,
    url: String,
    done: PublishDone,
}

impl Publisher for NodePublisher {
    fn publish(&self, _name: &str, metadata_url: &str, done: PublishDone) {
        let call = PublishCall { incarnation: self.incarnation, url: metadata_url.to_owned(), done };
        self.effects.push(Effect::Publish(call));
    }
}

impl World {
    fn hold_of(&self, incarnation: Incarnation) -> Option<Hold> {
        self.process(Some(incarnation))?.broker.remote.stats()?.hold
    }

    pub(super) fn observe_holds(&mut self) {
        let running = self.nodes.iter().flat_map(|node| &node.process).map(|process| process.incarnation);
        self.table_faults.held = running.filter(|it| self.hold_of(*it).is_some()).collect();
        self.delete_during_hold();
    }

    /// Checks a request when it is sent, because it may arrive during a later hold. A hold that has begun since the last
    /// periodic check may also be later than the request.
    fn check_no_hold(&mut self, sender: Incarnation, request: &dyn std::fmt::Display) {
        if self.table_faults.held.contains(&sender)
            && let Some(hold) = self.hold_of(sender)
        {
            let text = format!("node {} sends {request} during the hold {hold:?}", node_id(sender.node));
            self.checkers.report(Rule::TableHolds, text);
        }
    }

    /// Checks an operation that a process sends to the bucket. Files that no version refers to change no table.
    pub(in crate::cluster) fn check_table_operation(&mut self, sender: Incarnation, operation: &Operation) {
        let changes_table = match operation {
            Operation::Put { key, .. } => version_at(key).is_some(),
            other => other.is_write() && table_of(other.key()).is_some(),
        };
        if changes_table {
            self.check_no_hold(sender, operation);
        }
    }

    /// Whether a key is in the table for which all requests fail.
    pub(in crate::cluster) fn is_table_down(&self, key: &str) -> bool {
        let ids = self.table_faults.failing.zip(table_of(key));
        ids.is_some_and(|(failing, id)| failing == id || self.bug == Some(PlantedBug::FailAllTables))
    }

    /// Responds as the other catalog. A request that fails may have taken effect.
    pub(in crate::cluster) fn call_catalog(&mut self, PublishCall { incarnation, url, done }: PublishCall) {
        self.check_no_hold(incarnation, &format_args!("{url} to the other catalog"));
        let faults = self.plan.tables.filter(|_| self.network.is_faulty);
        let fails = faults.is_some_and(|plan| self.rng.chance(plan.publish_failed_percent));
        let is_stored = !fails || self.rng.chance(30);
        self.trace.record(format_args!(
            "{} node {}: PUBLISH {url}, fails: {fails}, is stored: {is_stored}",
            self.now_ms,
            node_id(incarnation.node)
        ));
        if is_stored {
            self.checkers.tables.publish(incarnation, &url);
        }
        let result = if fails { Err("the catalog did not respond".to_owned()) } else { Ok(()) };
        let delay_ms = 1 + self.rng.below(if fails { 1_000 } else { 100 });
        self.respond_after(delay_ms, incarnation, move || done(result));
    }
}
