//! The coordinator runtime, tested through the [`Coordinator`] trait alone with a coordinator that sums numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::num::ParseIntError;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use chronik_coordinator::{
    Batch, Completion, Coordinator, Effects, Producer, Record, RequestId, Write, WriteId,
};
use chronik_metadata::SetPartitionLeader;
use chronik_protocol::records::{ControlType, EndTxnMarker};
use chronik_types::{ErrorCode, MonotonicMs, Now, Offset, PartitionIndex, ProducerEpoch, ProducerId};

use super::leadership::apply;
use super::{Fixture, NODE, without_deadlock};
use crate::clock::Clock as _;
use crate::coordination::{ActionRunner, Shard, Shards};

/// Sums the numbers in its log. Transactional numbers count once their transaction commits. All durable state changes
/// through `replay`.
#[derive(Default)]
struct Adder {
    sum: i64,
    /// The sums of open transactions, by producer id.
    open: BTreeMap<i64, i64>,
    /// The offset of the last record or marker.
    last_offset: Option<Offset>,
    /// The writes in flight, each with the request that waits for it.
    pending: BTreeMap<WriteId, (Batch, RequestId)>,
    next_write: u64,
}

impl Adder {
    fn write(&mut self, request_id: RequestId, batch: Batch) -> Effects<Result<i64, ErrorCode>> {
        let id = WriteId(self.next_write);
        self.next_write += 1;
        self.pending.insert(id, (batch.clone(), request_id));
        Effects { writes: vec![Write { id, batch }], ..Effects::default() }
    }
}

impl Coordinator for Adder {
    const TOPIC: &'static str = "sums";
    const KIND: &'static str = "sums";
    const STATE: &'static str = "sums";
    type Config = ();
    type Response = Result<i64, ErrorCode>;
    type ReplayError = ParseIntError;
    type ExternalAction = Infallible;

    fn new((): (), _seed: u64) -> Self {
        Self::default()
    }

    fn set_config(&mut self, _now: Now, (): ()) {}

    fn replay(
        &mut self,
        offset: Offset,
        producer: Option<Producer>,
        record: &Record,
    ) -> Result<(), ParseIntError> {
        let number: i64 = String::from_utf8_lossy(&record.key).parse()?;
        match producer {
            Some(producer) => *self.open.entry(producer.id.get()).or_default() += number,
            None => self.sum += number,
        }
        self.last_offset = Some(offset);
        Ok(())
    }

    fn replay_marker(&mut self, offset: Offset, producer: Producer, marker: EndTxnMarker) {
        let in_transaction = self.open.remove(&producer.id.get()).unwrap_or_default();
        if marker.control_type == ControlType::Commit {
            self.sum += in_transaction;
        }
        self.last_offset = Some(offset);
    }

    fn loaded(&mut self, _now: Now) -> Effects<Self::Response> {
        Effects::default()
    }

    fn unload(&mut self) -> Effects<Self::Response> {
        let reject = |(_, request_id)| Completion { request_id, response: Err(ErrorCode::NotCoordinator) };
        let completions = std::mem::take(&mut self.pending).into_values().map(reject).collect();
        Effects { completions, ..Effects::default() }
    }

    fn committed(&mut self, _now: Now, write: WriteId, first_offset: Offset) -> Effects<Self::Response> {
        let (batch, request_id) = self.pending.remove(&write).expect("a write is committed once");
        match batch {
            Batch::Records { producer, records } => {
                for (offset, record) in (first_offset.get()..).map(Offset).zip(&records) {
                    self.replay(offset, producer, record).expect("every key is a number");
                }
            }
            Batch::Marker { producer, marker } => self.replay_marker(first_offset, producer, marker),
        }
        Effects { completions: vec![Completion { request_id, response: Ok(self.sum) }], ..Effects::default() }
    }

    fn failed(&mut self, _now: Now, write: WriteId, error: ErrorCode) -> Effects<Self::Response> {
        let (_, request_id) = self.pending.remove(&write).expect("a write fails once");
        Effects { completions: vec![Completion { request_id, response: Err(error) }], ..Effects::default() }
    }

    fn topics_deleted(&mut self, _now: Now, _names: &BTreeSet<String>) -> Effects<Self::Response> {
        Effects::default()
    }

    fn next_deadline(&self) -> Option<MonotonicMs> {
        None
    }

    fn poll(&mut self, _now: Now) -> Effects<Self::Response> {
        Effects::default()
    }
}

fn numbers(producer: Option<Producer>, numbers: &[i64]) -> Batch {
    let record = |number: &i64| Record { key: Bytes::from(number.to_string()), value: None };
    Batch::Records { producer, records: numbers.iter().map(record).collect() }
}

fn end(producer: Producer, control_type: ControlType) -> Batch {
    Batch::Marker { producer, marker: EndTxnMarker { control_type, coordinator_epoch: 0 } }
}

/// Writes a batch with a broker-internal request, and returns the response.
fn write(fixture: &Fixture, shard: &Arc<Shard<Adder>>, batch: Batch) -> Result<i64, ErrorCode> {
    let (sender, receiver) = mpsc::channel();
    let id = RequestId(fixture.broker.cluster.next_parked_id());
    let respond = Box::new(move |response| sender.send(response).unwrap());
    shard.submit(id, None, respond, |adder, _| adder.write(id, batch));
    receiver.try_recv().expect("a single replica commits at once")
}

#[test]
fn a_loaded_coordinator_has_the_state_of_its_predecessor() {
    let fixture = Fixture::new();
    fixture.create_topic("sums", 1, &[]);
    let coordinators =
        || Shards::<Adder>::new(Arc::downgrade(&fixture.broker.partitions), (), Arc::new(NoActions));
    let before = coordinators();
    let shard = before.coordinating(&fixture.broker.partitions, fixture.clock.now(), "any");
    assert_eq!(write(&fixture, &shard, numbers(None, &[1, 2])), Ok(3));
    let [first, second] = [7, 8].map(|id| Producer { id: ProducerId(id), epoch: ProducerEpoch(0) });
    assert_eq!(write(&fixture, &shard, numbers(Some(first), &[10, 20])), Ok(3), "the transaction is open");
    assert_eq!(write(&fixture, &shard, numbers(Some(second), &[100])), Ok(3));
    assert_eq!(write(&fixture, &shard, end(first, ControlType::Commit)), Ok(33));
    assert_eq!(write(&fixture, &shard, end(second, ControlType::Abort)), Ok(33));
    assert_eq!(write(&fixture, &shard, numbers(Some(second), &[1_000])), Ok(33));

    let after = coordinators();
    let loaded = after.coordinating(&fixture.broker.partitions, fixture.clock.now(), "any");
    fixture.advance(1);
    let state = |shard: &Arc<Shard<Adder>>| {
        shard.read(fixture.clock.now(), |adder| (adder.sum, adder.open.clone(), adder.last_offset))
    };
    assert_eq!(state(&loaded), (33, BTreeMap::from([(8, 1_000)]), Some(Offset(7))));
    assert_eq!(state(&loaded), state(&shard));
}

/// A partition leader does this if its verification request is rejected while it has another one queued.
#[test]
fn a_request_rejected_by_a_retired_shard_can_look_up_the_next_shard() {
    without_deadlock(|| {
        let fixture = Fixture::new();
        fixture.create_topic("sums", 1, &[]);
        let (partitions, now) = (Arc::clone(&fixture.broker.partitions), fixture.clock.now());
        let shards = Arc::new(Shards::<Adder>::new(Arc::downgrade(&partitions), (), Arc::new(NoActions)));
        let find = move || shards.coordinating(&partitions, now, "any");
        let (first, find_again, (sender, receiver)) = (find(), find.clone(), mpsc::channel());
        let look_up_again =
            Box::new(move |response| sender.send((response, find_again().leader_epoch())).unwrap());
        // The first record of a log waits for a sync.
        fixture.hold_syncs();
        first.submit(RequestId(0), None, look_up_again, |adder, _| {
            adder.write(RequestId(0), numbers(None, &[1]))
        });
        let topic = fixture.image().topic("sums").unwrap().id;
        let led_by = |leader| SetPartitionLeader::new(topic, PartitionIndex(0), leader).into();
        apply(&fixture, vec![led_by(None), led_by(Some(NODE))]);
        let next = find().leader_epoch();
        assert!(first.leader_epoch() < next);
        assert_eq!(receiver.try_recv(), Ok((Err(ErrorCode::NotCoordinator), next)));
    });
}

struct NoActions;

impl ActionRunner<Adder> for NoActions {
    fn run(&self, _now: Now, _shard: &Arc<Shard<Adder>>, action: Infallible) {
        match action {}
    }
}
