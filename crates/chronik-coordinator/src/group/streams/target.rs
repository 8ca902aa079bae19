//! The group epoch, and the target assignment that follows it.

use chronik_types::log_event::RebalanceCause;

use super::config::Settings;
use super::{NOT_VALIDATED, StreamsGroup};
use crate::group::assignor::sticky::{self, Worker};
use crate::group::catalog::SharedCatalog;
use crate::group::env::Env;
use crate::group::modern::ModernGroup as _;
use crate::group::modern::epochs::{next_epoch, precedes};
use crate::group::modern::key::Key;
use crate::group::rebalance::Trigger;

impl StreamsGroup {
    /// Updates the layout if the topics have changed. This changes no record.
    pub(super) fn refresh_layout(&mut self, catalog: &SharedCatalog) {
        let Some(topology) = &self.topology else { return };
        if !self.layout.refresh(topology, catalog) {
            return;
        }
        if self.layout.missing.is_empty() {
            self.creation.error = None;
        }
        if 0 < self.endpoint_count {
            self.raise_endpoint_epoch();
        }
    }

    /// Raises the group epoch if there is a `trigger`, or if the topics or the configs differ from those of this epoch.
    pub(super) fn update_epoch(&mut self, env: &Env<'_>, settings: &Settings, trigger: Option<Trigger>) {
        let ready = self.topology.as_ref().filter(|_| self.layout.is_ready());
        let topics = (self.layout.metadata_hash, ready.map_or(NOT_VALIDATED, |it| it.record.epoch));
        let configs = settings.assignment_configs();
        let change = if topics != (self.metadata_hash, self.validated_topology_epoch) {
            Some("the topology's topics were created, deleted or extended")
        } else if configs != self.assignment_configs {
            Some("the group's assignment configs changed")
        } else {
            None
        };
        if let Some(trigger) = trigger.or_else(|| change.map(|it| Trigger::new(RebalanceCause::Other, it))) {
            self.raise_epoch(env, &trigger);
            (self.metadata_hash, self.validated_topology_epoch) = topics;
            self.assignment_configs = configs;
        }
    }

    pub(super) fn raise_epoch(&mut self, env: &Env<'_>, trigger: &Trigger) {
        trigger.announce(env, &self.id, self.state_name(), self.epoch, self.members.len());
        self.epoch = next_epoch(self.epoch);
        self.rebalanced_at = env.now.monotonic;
        self.unwritten.keys.insert(Key::Epoch);
        if self.is_empty() {
            // There is nothing to assign, and the next member does not wait for the assignment interval.
            (self.assignment_epoch, self.assigned_at) = (self.epoch, None);
            // The retention of the group's offsets counts from here.
            self.assignment_timestamp = env.now.wall.get();
            self.unwritten.keys.insert(Key::TargetEpoch);
        }
    }

    /// Computes the targets for the group epoch, unless they exist or must wait.
    pub(super) fn update_targets(&mut self, env: &Env<'_>, settings: &Settings) {
        let now = env.now.monotonic;
        if !precedes(self.assignment_epoch, self.epoch)
            || now < self.delayed_until
            || !settings.timing.may_assign(now, self.assigned_at, self.members.len())
        {
            return;
        }
        let workers: Vec<_> = (self.members.values())
            .map(|member| Worker {
                process_id: &member.metadata.process_id,
                target: &member.target,
                offsets: &member.offsets.positions,
            })
            .collect();
        let targets = sticky::assign(&workers, &self.layout.tasks, settings.standby_replicas);
        for (id, target) in self.members.keys().cloned().collect::<Vec<_>>().iter().zip(targets) {
            self.set_target(id, target);
        }
        (self.assignment_epoch, self.rebalanced_at) = (self.epoch, now);
        (self.assigned_at, self.assignment_timestamp) = (Some(now), env.now.wall.get());
        self.unwritten.keys.insert(Key::TargetEpoch);
    }
}
