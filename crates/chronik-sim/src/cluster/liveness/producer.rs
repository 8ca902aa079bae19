//! An idempotent producer with one batch in flight. Its timestamps may be days old, and its pause may outlast the faults.

use std::collections::BTreeMap;

use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{
    InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{ErrorCode, ProducerEpoch, ProducerId, TimestampMs};

use super::{Application, HOUR_MS, PAUSE_MS, PRODUCER_COUNT, Phase};
use crate::cluster::checkers::PartitionKey;
use crate::cluster::node::START_MS;
use crate::cluster::planted_bugs::PlantedBug;

struct Producer {
    app: Application,
    number: usize,
    age_ms: i64,
    id: Option<(i64, i16)>,
    sequences: BTreeMap<PartitionKey, i32>,
}

pub(super) async fn run(mut app: Application, number: usize) {
    // The first age is that of the clocks before the pause. Both are within the topics' retention.
    let age_ms = if app.rng.chance(50) { PAUSE_MS } else { 96 * HOUR_MS };
    let activity_percent = [0, 10, 90][app.rng.index(3)];
    let mut producer = Producer { app, number, age_ms, id: None, sequences: BTreeMap::new() };
    for value in (number as u64..).step_by(PRODUCER_COUNT) {
        producer.app.pause(100).await;
        let phase = producer.app.phase();
        if phase == Phase::End {
            return;
        } else if phase == Phase::Pause || phase == Phase::Faults && !producer.app.disrupts(activity_percent)
        {
            continue;
        }
        let Some(key) = producer.choose_partition(phase) else {
            producer.app.refresh().await;
            continue;
        };
        if producer.write(key, value).await {
            let mut progress = producer.app.progress.borrow_mut();
            progress.written.entry(key).or_default().push(value);
            let is_hidden = phase == Phase::Finish && producer.app.bug == Some(PlantedBug::StallProducers);
            if progress.phase == phase && !is_hidden {
                progress.writers.insert((key, number));
            }
        }
    }
}

impl Producer {
    fn choose_partition(&mut self, phase: Phase) -> Option<PartitionKey> {
        let topics = self.app.topics.values();
        let all = topics.flat_map(|it| {
            it.partitions.keys().map(|index| PartitionKey { topic: it.id, partition: *index })
        });
        let progress = self.app.progress.borrow();
        let is_due = |key: &_| phase == Phase::Faults || !progress.writers.contains(&(*key, self.number));
        let due: Vec<_> = all.filter(is_due).collect();
        due.get(self.app.rng.index(due.len() + 1)).copied()
    }

    /// Retries a batch until it is acknowledged, or its topic is gone.
    async fn write(&mut self, key: PartitionKey, value: u64) -> bool {
        while self.app.phase() != Phase::End {
            let Some(topic) = self.app.topics.values().find(|it| it.id == key.topic) else {
                // The batch may be stored, so its sequence number is spent.
                self.id = None;
                break;
            };
            let leader = topic.partitions.get(&key.partition).and_then(|(leader, _)| *leader);
            let error = self.send(leader, key, value).await;
            self.app.port.trace(format!("live producer {} sends {value} to {key}: {error:?}", self.number));
            match error {
                Some(ErrorCode::None) => {
                    *self.sequences.entry(key).or_default() += 1;
                    return true;
                }
                Some(ErrorCode::OutOfOrderSequenceNumber | ErrorCode::UnknownProducerId) => self.id = None,
                _ => {}
            }
            self.app.pause(100).await;
            self.app.refresh().await;
        }
        false
    }

    async fn send(&mut self, leader: Option<usize>, key: PartitionKey, value: u64) -> Option<ErrorCode> {
        if self.id.is_none() {
            let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
            let response: InitProducerIdResponse = self.app.port.call(None, 4, request).await?;
            self.id = (response.error_code == 0).then_some((response.producer_id, response.producer_epoch));
            self.sequences.clear();
        }
        let (id, epoch) = self.id?;
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: ProducerId(id),
            producer_epoch: ProducerEpoch(epoch),
            base_sequence: self.sequences.get(&key).copied().unwrap_or(0),
            ..Default::default()
        });
        let time = START_MS.saturating_add_unsigned(self.app.port.now_ms()) - self.age_ms;
        builder.append(TimestampMs(time), None, Some(&value.to_be_bytes()), &[]).ok()?;
        let partition =
            PartitionProduceData { index: key.partition, records: Some(builder.finish().ok()?.freeze()) };
        let topic =
            TopicProduceData { topic_id: key.topic, partition_data: vec![partition], ..Default::default() };
        let request =
            ProduceRequest { acks: -1, timeout_ms: 1_000, topic_data: vec![topic], ..Default::default() };
        let response: ProduceResponse = self.app.port.call(Some(leader?), 13, request).await?;
        ErrorCode::from_code(response.responses.first()?.partition_responses.first()?.error_code)
    }
}
