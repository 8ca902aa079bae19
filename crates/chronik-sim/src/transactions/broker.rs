//! The broker's work for the transaction coordinator: committing writes, allocating producer ids and delivering
//! markers.

use chronik_coordinator::{Coordinator as _, ExternalAction, Markers};
use chronik_types::{ErrorCode, ProducerId};

use super::client::Producer;
use super::partitions::{Partition, number_of};
use super::world::{PlantedBug, World};
use crate::harness::Simulation as _;

/// An action that involves other brokers, and the incarnation of the coordinator that requested it.
pub(super) struct PendingAction {
    pub(super) coordinator: u64,
    pub(super) action: ExternalAction,
}

impl World {
    /// Commits the first `count` appended writes, one at a time.
    pub(super) fn commit_writes(&mut self, count: usize) -> Result<(), String> {
        for write in self.harness.appended.drain(..count).collect::<Vec<_>>() {
            let first_offset = self.harness.end_offset();
            self.persist(&write)?;
            self.harness.trace.record(format_args!("write {} is committed", write.id.0));
            let effects =
                self.harness.coordinator.committed(self.harness.clock.now(), write.id, first_offset);
            self.apply_effects(effects)?;
        }
        Ok(())
    }

    /// Performs a random pending action.
    pub(super) fn run_action(&mut self) -> Result<(), String> {
        if self.pending_actions.is_empty() {
            return Ok(());
        }
        let index = self.harness.rng.index(self.pending_actions.len());
        let PendingAction { coordinator, action } = self.pending_actions.remove(index);
        match action {
            ExternalAction::ProducerId { ticket } => {
                let assigned = if self.harness.injects_fault(10) {
                    Err(ErrorCode::CoordinatorLoadInProgress)
                } else {
                    if self.bug != Some(PlantedBug::ReuseProducerId) {
                        self.next_producer_id += 1;
                    }
                    Ok(ProducerId(self.next_producer_id))
                };
                self.harness.trace.record(format_args!("producer id for {ticket}: {assigned:?}"));
                let effects =
                    self.harness.coordinator.producer_id(self.harness.clock.now(), ticket, assigned);
                self.apply_effects(effects)
            }
            ExternalAction::Markers(markers) => self.deliver_marker(coordinator, markers),
            // Simulated clients do not need their connections closed.
            ExternalAction::CloseConnection(_) => Ok(()),
        }
    }

    /// Delivers a marker to one of its partitions. The marker may be lost or duplicated, and its acknowledgement may be
    /// lost.
    fn deliver_marker(&mut self, coordinator: u64, mut markers: Markers) -> Result<(), String> {
        let all: Vec<i32> = markers.partitions.iter().map(|(topic, index)| number_of(topic, index)).collect();
        let Some(&number) = all.get(self.harness.rng.index(all.len())) else { return Ok(()) };
        let is_lost = self.harness.injects_fault(20);
        let duplicate = markers.clone();
        if is_lost || self.harness.rng.chance(20) {
            let action = ExternalAction::Markers(duplicate);
            self.pending_actions.push(PendingAction { coordinator, action });
        }
        if is_lost && self.harness.rng.chance(50) {
            return Ok(());
        }
        self.harness.trace.record(format_args!("markers {} of {coordinator} reach {number}", markers.number));
        if self.bug != Some(PlantedBug::LoseMarkers) || number != 0 {
            let is_planted = self.bug == Some(PlantedBug::ApplyOldMarkers);
            let from = if is_planted { u64::MAX } else { coordinator };
            if is_planted {
                self.next_marker += 1;
            }
            let delivered = Markers {
                number: if is_planted { self.next_marker } else { markers.number },
                ..markers.clone()
            };
            // A partition rejects markers from an old coordinator once it has seen a later one.
            for transaction in self.partition(number).end(from, &delivered)? {
                self.outcomes.ended(transaction, number, markers.commits)?;
            }
        }
        if is_lost {
            return Ok(());
        }
        let mut placed = chronik_coordinator::Partitions::default();
        let (topic, index) = super::partitions::name_of(number);
        placed.insert(topic, index);
        // Only the coordinator that requested the markers receives the acknowledgement.
        if coordinator == self.harness.incarnation {
            let effects =
                self.harness.coordinator.markers_written(self.harness.clock.now(), markers.number, &placed);
            self.apply_effects(effects)?;
        }
        markers.partitions.remove(topic, index);
        if !markers.partitions.is_empty() {
            self.pending_actions
                .push(PendingAction { coordinator, action: ExternalAction::Markers(markers) });
        }
        Ok(())
    }

    pub(super) fn partition(&mut self, number: i32) -> &mut Partition {
        self.partitions.entry(number).or_default()
    }

    /// Appends a transactional batch.
    pub(super) fn append(&mut self, producer: Producer, transaction: u64, number: i32) -> Result<(), String> {
        if self.partition(number).append(producer, transaction) {
            self.outcomes.written(transaction, number)?;
        }
        Ok(())
    }

    /// The open transactions of this transactional id, in all partitions.
    pub(super) fn open_of(&self, id: &str) -> Vec<u64> {
        let open = self.partitions.values().flat_map(Partition::open);
        open.filter(|transaction| self.transactions.get(transaction).is_some_and(|of| of == id)).collect()
    }
}
