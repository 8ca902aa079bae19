//! A consumer in a group. Like Kafka's clients, it knows its positions by topic name, validates them when the leader epoch
//! changes (KIP-320), and commits only after it has received records.

use std::collections::BTreeMap;

use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use chronik_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use chronik_protocol::messages::{
    FetchRequest, FetchResponse, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
    OffsetFetchResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};
use chronik_protocol::records::{BatchIter, RecordIter};
use chronik_types::ErrorCode;

use super::membership::Membership;
use super::{Application, Phase, TOPICS};
use crate::cluster::checkers::Rule;
use crate::cluster::clients::SESSION_TIMEOUT_MS;
use crate::cluster::planted_bugs::PlantedBug;

const HEARTBEAT_MS: u64 = 300;

/// A topic's name and a partition.
pub(super) type Partition = (&'static str, i32);

#[derive(Clone, Copy)]
struct Position {
    offset: i64,
    /// The leader epoch of the previous record.
    epoch: i32,
    /// The leader epoch in which the position is valid.
    validated_in: Option<i32>,
}

const EARLIEST: Position = Position { offset: 0, epoch: -1, validated_in: None };

struct Consumer {
    app: Application,
    member: Membership,
    positions: BTreeMap<Partition, Position>,
}

pub(super) async fn run(mut app: Application, group: &'static str, number: usize) {
    let member = Membership::new(&mut app, group, number);
    let mut consumer = Consumer { app, member, positions: BTreeMap::new() };
    consumer.subscribe(number);
    let mut heartbeat_at_ms = 0;
    while consumer.app.phase() != Phase::End {
        let Consumer { app, member, positions } = &mut consumer;
        app.pause(80).await;
        if app.port.now_ms() < heartbeat_at_ms {
            if let Some(partition) = member.owned.get(app.rng.index(member.owned.len().max(1))).copied() {
                consumer.poll(partition).await;
            }
        } else if app.disrupts(12) {
            consumer.disrupt(number).await;
        } else {
            app.refresh().await;
            member.heartbeat(app).await;
            positions.retain(|partition, _| member.owned.contains(partition));
            heartbeat_at_ms = app.port.now_ms() + if member.owned.is_empty() { 0 } else { HEARTBEAT_MS };
        }
    }
}

impl Consumer {
    fn subscribe(&mut self, number: usize) {
        let topics = [&TOPICS[..1], &TOPICS[1..], &TOPICS[..]][self.app.rng.index(3)].to_vec();
        self.app.port.trace(format!("{} {number} subscribes to {topics:?}", self.member.group));
        self.app.progress.borrow_mut().subscriptions.insert((self.member.group, number), topics.clone());
        self.member.subscribe(topics);
    }

    /// Changes the subscription, restarts, or does both.
    async fn disrupt(&mut self, number: usize) {
        let kind = self.app.rng.below(3);
        if kind != 0 {
            self.subscribe(number);
        }
        if kind != 1 {
            self.app.port.trace(format!("{} {number} restarts", self.member.group));
            self.member.restart();
            self.positions.clear();
            let limit_ms = if self.app.rng.chance(50) { 100 } else { 2 * SESSION_TIMEOUT_MS.unsigned_abs() };
            self.app.pause(limit_ms.into()).await;
        }
    }

    /// Makes the next request for a partition.
    async fn poll(&mut self, partition: Partition) -> Option<()> {
        let Some(position) = self.positions.get(&partition).copied() else {
            return self.fetch_offset(partition).await;
        };
        let (leader, epoch) = *self.app.topics.get(partition.0)?.partitions.get(&partition.1)?;
        let is_valid = position.validated_in == Some(epoch) || position.offset == 0;
        let next = if is_valid || self.app.bug == Some(PlantedBug::KeepOldPositions) {
            self.fetch(partition, (leader?, epoch), position).await?
        } else {
            self.validate(partition, (leader?, epoch), position).await?
        };
        self.positions.insert(partition, Position { validated_in: Some(epoch), ..next });
        if next.offset != position.offset {
            self.app.port.trace(format!("{} is at {} of {partition:?}", self.member.group, next.offset));
            self.commit(partition, next).await?;
        }
        Some(())
    }

    async fn fetch_offset(&mut self, (name, index): Partition) -> Option<()> {
        let group = self.member.group;
        let was_committed = self.app.progress.borrow().committed.contains(&(group, name, index));
        let topic = OffsetFetchRequestTopic { name: name.to_owned(), partition_indexes: vec![index] };
        let request = OffsetFetchRequest {
            group_id: group.to_owned(),
            topics: Some(vec![topic]),
            ..Default::default()
        };
        let response: OffsetFetchResponse =
            self.app.port.call(Some(self.member.coordinator?), 7, request).await?;
        let part = response.topics.first()?.partitions.first();
        let part = part.filter(|it| it.error_code == 0 && response.error_code == 0)?;
        let is_missing = part.committed_offset < 0 || self.app.bug == Some(PlantedBug::ExpireUsedOffsets);
        // With the default of `auto.offset.reset`, a real consumer would now skip records.
        if is_missing && was_committed && !self.app.progress.borrow().deleted.contains(name) {
            let text =
                format!("the offset of group {group} in {name}-{index} has expired, although it was in use");
            self.app.port.then(|context| context.checkers.report(Rule::Liveness, text));
        }
        let committed =
            Position { offset: part.committed_offset, epoch: part.committed_leader_epoch, ..EARLIEST };
        self.positions.insert((name, index), if is_missing { EARLIEST } else { committed });
        Some(())
    }

    async fn validate(
        &self,
        (name, partition): Partition,
        (leader, current_leader_epoch): (usize, i32),
        position: Position,
    ) -> Option<Position> {
        let wanted =
            OffsetForLeaderPartition { partition, current_leader_epoch, leader_epoch: position.epoch };
        let topics = vec![OffsetForLeaderTopic { topic: name.to_owned(), partitions: vec![wanted] }];
        let request = OffsetForLeaderEpochRequest { replica_id: -1, topics };
        let response: OffsetForLeaderEpochResponse = self.app.port.call(Some(leader), 4, request).await?;
        let end = response.topics.first()?.partitions.first().filter(|it| it.error_code == 0)?;
        Some(if end.end_offset < position.offset { EARLIEST } else { position })
    }

    async fn fetch(
        &self,
        (name, partition): Partition,
        (leader, current_leader_epoch): (usize, i32),
        mut position: Position,
    ) -> Option<Position> {
        let wanted = FetchPartition {
            partition,
            current_leader_epoch,
            fetch_offset: position.offset,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let topics =
            vec![FetchTopic { topic: name.to_owned(), partitions: vec![wanted], ..Default::default() }];
        let request = FetchRequest { max_bytes: 1 << 20, topics, ..Default::default() };
        let response: FetchResponse = self.app.port.call(Some(leader), 12, request).await?;
        let data = response.responses.first()?.partitions.first()?;
        if data.error_code == ErrorCode::OffsetOutOfRange.code() {
            return Some(EARLIEST);
        }
        let mut values = Vec::new();
        for batch in BatchIter::new(data.records.as_ref().filter(|_| data.error_code == 0)?) {
            let batch = batch.ok()?;
            // The checksum does not cover the base offset.
            batch
                .header
                .check_crc(batch.bytes)
                .ok()
                .filter(|()| batch.header.base_offset.get() == position.offset)?;
            let mut records = RecordIter::new(batch.bytes, usize::MAX).ok()?;
            while let Some(record) = records.next_record().ok()? {
                values.push((self.member.group, u64::from_be_bytes(record.value?.try_into().ok()?)));
            }
            position.offset = batch.header.last_offset()?.get() + 1;
            position.epoch = batch.header.partition_leader_epoch.get();
        }
        self.app.progress.borrow_mut().consumed.extend(values);
        Some(position)
    }

    async fn commit(&self, (name, partition_index): Partition, position: Position) -> Option<()> {
        let partition = OffsetCommitRequestPartition {
            partition_index,
            committed_offset: position.offset,
            committed_leader_epoch: position.epoch,
            ..Default::default()
        };
        let topic = OffsetCommitRequestTopic {
            name: name.to_owned(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = OffsetCommitRequest { topics: vec![topic], ..self.member.commit_request() };
        let response: OffsetCommitResponse =
            self.app.port.call(Some(self.member.coordinator?), 9, request).await?;
        if response.topics.first()?.partitions.first()?.error_code == 0 {
            self.app.progress.borrow_mut().committed.insert((self.member.group, name, partition_index));
        }
        Some(())
    }
}
