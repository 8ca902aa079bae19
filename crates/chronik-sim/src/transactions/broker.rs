//! The broker around the coordinator: its log, whose appends fail, the errands, and the change of coordinators.

use chronik_coordinator::{
    Coordinator as _, Effects, Errand, Markers, Record, TransactionCoordinator, TransactionResponse,
};
use chronik_types::{ErrorCode, Offset, ProducerId};

use super::client::Producer;
use super::partitions::{Partition, number_of};
use super::world::{Sabotage, World};

/// What an append fails with.
const APPEND_ERRORS: [ErrorCode; 3] =
    [ErrorCode::NotEnoughReplicas, ErrorCode::KafkaStorageError, ErrorCode::NotLeaderOrFollower];

/// Something that takes other brokers, and the coordinator that has asked for it.
pub(super) struct UnderWay {
    pub(super) coordinator: u64,
    pub(super) errand: Errand,
}

impl World {
    pub(super) fn carry_out(&mut self, effects: Effects<TransactionResponse>) -> Result<(), String> {
        for completion in effects.completions {
            self.answer(completion)?;
        }
        for write in effects.writes {
            let id = write.id;
            if self.faults && self.rng.chance(4) {
                let error = APPEND_ERRORS[self.rng.index(APPEND_ERRORS.len())];
                self.trace.note(format_args!("write {} fails: {error}", id.0));
                let effects = self.coordinator.failed(self.clock.now(), id, error);
                self.carry_out(effects)?;
                continue;
            }
            self.trace.note(format_args!("write {} of {} records", id.0, write.records().len()));
            self.appended.push_back(write);
            if self.sabotage == Some(Sabotage::AnswerBeforeCommit) {
                let effects = self.coordinator.committed(self.clock.now(), id, Offset(0));
                self.carry_out(effects)?;
            }
        }
        for errand in self.coordinator.take_errands() {
            self.under_way.push(UnderWay { coordinator: self.incarnation, errand });
        }
        Ok(())
    }

    /// Commits the first `count` writes that are appended.
    pub(super) fn commit(&mut self, count: usize) -> Result<(), String> {
        for write in self.appended.drain(..count).collect::<Vec<_>>() {
            let first_offset = Offset(i64::try_from(self.log.len()).expect("a history is short"));
            self.keep(write.records())?;
            self.trace.note(format_args!("write {} is committed", write.id.0));
            let effects = self.coordinator.committed(self.clock.now(), write.id, first_offset);
            self.carry_out(effects)?;
        }
        Ok(())
    }

    fn keep(&mut self, records: &[Record]) -> Result<(), String> {
        for record in records {
            self.committed.add(record)?;
            self.log.push(record.clone());
        }
        Ok(())
    }

    /// One of the errands comes to something.
    pub(super) fn run_errand(&mut self) -> Result<(), String> {
        if self.under_way.is_empty() {
            return Ok(());
        }
        let index = self.rng.index(self.under_way.len());
        let UnderWay { coordinator, errand } = self.under_way.remove(index);
        match errand {
            Errand::ProducerId { ticket } => {
                let given = if self.faults && self.rng.chance(10) {
                    Err(ErrorCode::CoordinatorLoadInProgress)
                } else {
                    if self.sabotage != Some(Sabotage::GiveProducerIdAgain) {
                        self.next_producer_id += 1;
                    }
                    Ok(ProducerId(self.next_producer_id))
                };
                self.trace.note(format_args!("for {ticket} there is {given:?}"));
                let effects = self.coordinator.producer_id(self.clock.now(), ticket, given);
                self.carry_out(effects)
            }
            Errand::Markers(markers) => self.place(coordinator, markers),
            // The clients here wait for nothing else.
            Errand::EndConnection(_) => Ok(()),
        }
    }

    /// A marker arrives at one of its partitions. It may be under way again, and the coordinator may not hear of it.
    fn place(&mut self, coordinator: u64, mut markers: Markers) -> Result<(), String> {
        let all: Vec<i32> = markers.partitions.iter().map(|(topic, index)| number_of(topic, index)).collect();
        let Some(&number) = all.get(self.rng.index(all.len())) else { return Ok(()) };
        let is_lost = self.faults && self.rng.chance(20);
        let again = markers.clone();
        if is_lost || self.rng.chance(20) {
            let errand = Errand::Markers(again);
            self.under_way.push(UnderWay { coordinator, errand });
        }
        if is_lost && self.rng.chance(50) {
            return Ok(());
        }
        self.trace.note(format_args!("markers {} of {coordinator} reach {number}", markers.number));
        if self.sabotage != Some(Sabotage::LoseMarkers) || number != 0 {
            let sabotaged = self.sabotage == Some(Sabotage::TakeOldMarkers);
            let from = if sabotaged { u64::MAX } else { coordinator };
            if sabotaged {
                self.next_marker += 1;
            }
            let told = Markers {
                number: if sabotaged { self.next_marker } else { markers.number },
                ..markers.clone()
            };
            // A coordinator that is not the last one any more is refused by whoever has heard of a later one.
            for transaction in self.partition(number).end(from, &told)? {
                self.fates.ended(transaction, number, markers.commits)?;
            }
        }
        if is_lost {
            return Ok(());
        }
        let mut placed = chronik_coordinator::Partitions::default();
        let (topic, index) = super::partitions::name_of(number);
        placed.insert(topic, index);
        // Whoever places markers tells the coordinator that has asked for them, and no other.
        if coordinator == self.incarnation {
            let effects = self.coordinator.markers_placed(self.clock.now(), markers.number, &placed);
            self.carry_out(effects)?;
        }
        markers.partitions.remove(topic, index);
        if !markers.partitions.is_empty() {
            self.under_way.push(UnderWay { coordinator, errand: Errand::Markers(markers) });
        }
        Ok(())
    }

    pub(super) fn partition(&mut self, number: i32) -> &mut Partition {
        self.partitions.entry(number).or_default()
    }

    /// A batch of a transaction is appended.
    pub(super) fn append(&mut self, producer: Producer, transaction: u64, number: i32) -> Result<(), String> {
        if self.partition(number).append(producer, transaction) {
            self.fates.written(transaction, number)?;
        }
        Ok(())
    }

    /// What clients of this id have open in any partition.
    pub(super) fn open_of(&self, id: &str) -> Vec<u64> {
        let open = self.partitions.values().flat_map(Partition::open);
        open.filter(|transaction| self.transactions.get(transaction).is_some_and(|of| of == id)).collect()
    }

    /// Another coordinator takes over. What was appended survives up to some point, whether it was committed or not.
    /// One that is deposed sends everyone away; one that crashes says nothing, and every connection to it breaks.
    pub(super) fn fail_over(&mut self, crashes: bool) -> Result<(), String> {
        if crashes {
            for index in 0..self.clients.len() {
                let awaits = self.clients[index].awaits;
                if awaits.is_some_and(|id| !self.answers.contains_key(&id)) {
                    self.connect(index);
                }
            }
            self.asked.retain(|id, _| self.answers.contains_key(id));
        } else {
            let effects = self.coordinator.unload();
            self.carry_out(effects)?;
        }
        // Connections to the coordinator before do not lead to this one.
        self.late.clear();
        let survives = self.rng.index(self.appended.len() + 1);
        let how = if crashes { "crashes" } else { "is deposed" };
        let appended = self.appended.len();
        self.trace.note(format_args!("the coordinator {how}; {survives} of {appended} writes survive"));
        for write in self.appended.drain(..).take(survives).collect::<Vec<_>>() {
            self.keep(write.records())?;
        }
        self.appended.clear();
        self.incarnation += 1;
        self.coordinator = self.replayed(&self.log, self.incarnation)?;
        let effects = self.coordinator.loaded(self.clock.now());
        self.carry_out(effects)
    }

    /// The coordinator that `log` makes, not yet serving.
    pub(super) fn replayed(&self, log: &[Record], seed: u64) -> Result<TransactionCoordinator, String> {
        // Numbers of different coordinators must not meet.
        let mut coordinator = TransactionCoordinator::new(self.config.clone(), seed << 32);
        for (offset, record) in (0..).map(Offset).zip(log) {
            coordinator
                .replay(offset, None, record)
                .map_err(|error| format!("REPLAY: the coordinator wrote what it cannot read: {error}"))?;
        }
        Ok(coordinator)
    }
}
