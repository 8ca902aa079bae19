//! A member of a share group (KIP-932) that consumes one topic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use chronik_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::share_fetch_response::PartitionData;
use chronik_protocol::messages::{ShareAcknowledgeRequest, ShareFetchRequest, ShareGroupHeartbeatRequest};
use chronik_protocol::records::{BatchError, BatchIter, RECORDS_INFLATED_BYTES_MAX, RecordIter};
use chronik_types::{ErrorCode, TopicId, TopicPartition};

use crate::changes::coordinator;
use crate::error::{AdminError, reason, to_error};
use crate::layout::Layout;
use crate::records::{Record, copy_record};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
const FETCH_WAIT_MS: i32 = 200;
const FETCH_RECORDS_MAX: i32 = 500;
const FETCH_BYTES_MAX: i32 = 16 << 20;
/// The acquire mode in which the broker locks no more records than were requested.
const RECORD_LIMIT: i8 = 1;
/// The acknowledgement of offsets without a record.
const GAP: i8 = 0;
/// The epoch that closes a session, or leaves the group.
const FINAL_EPOCH: i32 = -1;

/// The outcome of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// The record was processed.
    Accept = 1,
    /// The record is to be delivered again.
    Release = 2,
    /// The record cannot be processed.
    Reject = 3,
}

/// A share session with one leader.
#[derive(Debug, Default)]
struct Session {
    epoch: i32,
    partitions: Vec<i32>,
}

/// A member, which fetches from its leaders in turn.
#[derive(Debug)]
pub struct ShareMember {
    client: Client,
    group: String,
    id: String,
    topic: Arc<str>,
    epoch: i32,
    next_heartbeat: Deadline,
    assignment: (TopicId, Vec<i32>),
    sessions: BTreeMap<i32, Session>,
    /// The node of the last fetch.
    node: i32,
    /// The offsets of the last fetch. Batches of records have no type yet.
    delivered: Vec<AcknowledgePartition>,
}

impl ShareMember {
    /// Creates a member with a unique `id`. It joins with its first fetch.
    pub fn new(client: Client, group: &str, id: String, topic: &str) -> Self {
        Self {
            client,
            group: group.to_owned(),
            id,
            topic: topic.into(),
            epoch: 0,
            next_heartbeat: Deadline::after(Duration::ZERO),
            assignment: (TopicId::default(), Vec::new()),
            sessions: BTreeMap::new(),
            node: -1,
            delivered: Vec::new(),
        }
    }

    /// Acquires up to `limit` records, and returns them with their delivery counts. It waits only briefly, and returns
    /// none while a node is unavailable.
    pub fn fetch(&mut self, limit: usize, deadline: Deadline) -> Result<Vec<(Record, i16)>, AdminError> {
        self.delivered.clear();
        match self.refresh(deadline).and_then(|()| self.fetch_next(limit, deadline)) {
            Err(error) if error.is_unavailable() && deadline.pause(RETRY_BACKOFF) => {
                self.delivered.clear();
                self.sessions.remove(&self.node);
                Ok(Vec::new())
            }
            result => result,
        }
    }

    /// Acknowledges the records of the last fetch.
    pub fn acknowledge(&mut self, outcome: Acknowledgement, deadline: Deadline) -> Result<(), AdminError> {
        let mut partitions = std::mem::take(&mut self.delivered);
        let Some(session) = self.sessions.get_mut(&self.node).filter(|_| !partitions.is_empty()) else {
            return Ok(());
        };
        for batch in partitions.iter_mut().flat_map(|it| &mut it.acknowledgement_batches) {
            batch.acknowledge_types.resize(1, outcome as i8);
        }
        let (epoch, topics) =
            (session.advance(), vec![AcknowledgeTopic { topic_id: self.assignment.0, partitions }]);
        let response = self.client.node(self.node, &self.acknowledge_request(epoch, topics), deadline)?;
        self.check("acknowledge", response.error_code, response.error_message.as_deref())?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|it| self.check("acknowledge", it.error_code, it.error_message.as_deref()))
    }

    /// Releases the unacknowledged records, and leaves the group.
    pub fn leave(mut self, deadline: Deadline) -> Result<(), AdminError> {
        let deadline = deadline.at_most(LEAVE_TIMEOUT);
        let requests =
            self.sessions.keys().map(|node| (*node, self.acknowledge_request(FINAL_EPOCH, Vec::new())));
        // A leader that misses this releases the records when the connection closes.
        drop(self.client.each(requests.collect(), deadline));
        if std::mem::replace(&mut self.epoch, FINAL_EPOCH) == 0 { Ok(()) } else { self.heartbeat(deadline) }
    }

    fn acknowledge_request(
        &self,
        share_session_epoch: i32,
        topics: Vec<AcknowledgeTopic>,
    ) -> ShareAcknowledgeRequest {
        let (group_id, member_id) = (Some(self.group.clone()), Some(self.id.clone()));
        ShareAcknowledgeRequest { group_id, member_id, share_session_epoch, is_renew_ack: false, topics }
    }

    fn heartbeat(&mut self, deadline: Deadline) -> Result<(), AdminError> {
        let request = ShareGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            rack_id: None,
            subscribed_topic_names: Some(vec![self.topic.to_string()]),
        };
        let response =
            self.client.node(coordinator(&self.client, &self.group, deadline)?, &request, deadline)?;
        if let Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch) = to_error(response.error_code)
        {
            self.epoch = 0;
            return Ok(());
        }
        self.check("subscribe to", response.error_code, response.error_message.as_deref())?;
        self.epoch = response.member_epoch;
        if let Some(mut assignment) = response.assignment {
            let topic = assignment.topic_partitions.pop().unwrap_or_default();
            self.assignment = (topic.topic_id, topic.partitions);
        }
        Ok(())
    }

    /// Sends a heartbeat if one is due, and replaces the sessions whose partitions have changed.
    fn refresh(&mut self, deadline: Deadline) -> Result<(), AdminError> {
        if self.next_heartbeat.remaining().is_some() && !self.sessions.is_empty() {
            return Ok(());
        }
        let layout = Layout::fetch_existing(&self.client, [&*self.topic], deadline)?;
        self.heartbeat(deadline)?;
        self.next_heartbeat = Deadline::after(HEARTBEAT_INTERVAL);
        let mut sessions: BTreeMap<i32, Session> = BTreeMap::new();
        for index in &self.assignment.1 {
            let id = TopicPartition::new(Arc::clone(&self.topic), *index);
            if let Some(leader) = layout.partition(&id).and_then(|partition| partition.leader) {
                sessions.entry(leader).or_default().partitions.push(*index);
            }
        }
        for (node, session) in &mut sessions {
            let unchanged = self.sessions.get(node).filter(|old| old.partitions == session.partitions);
            session.epoch = unchanged.map_or(0, |old| old.epoch);
        }
        self.sessions = sessions;
        Ok(())
    }

    fn fetch_next(&mut self, limit: usize, deadline: Deadline) -> Result<Vec<(Record, i16)>, AdminError> {
        let last = self.node;
        let Some((node, session)) = self.sessions.iter_mut().min_by_key(|(node, _)| **node <= last) else {
            deadline.pause(RETRY_BACKOFF);
            return Ok(Vec::new());
        };
        self.node = *node;
        let share_session_epoch = session.advance();
        let partitions = session
            .partitions
            .iter()
            .map(|index| FetchPartition { partition_index: *index, ..FetchPartition::default() });
        let max_records = i32::try_from(limit).unwrap_or(i32::MAX).min(FETCH_RECORDS_MAX);
        let request = ShareFetchRequest {
            group_id: Some(self.group.clone()),
            member_id: Some(self.id.clone()),
            share_session_epoch,
            max_wait_ms: FETCH_WAIT_MS,
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MAX,
            max_records,
            batch_size: max_records,
            share_acquire_mode: RECORD_LIMIT,
            topics: vec![FetchTopic { topic_id: self.assignment.0, partitions: partitions.collect() }],
            ..ShareFetchRequest::default()
        };
        let response = self.client.node(self.node, &request, deadline)?;
        self.check("fetch", response.error_code, response.error_message.as_deref())?;
        let partitions = || response.responses.iter().flat_map(|topic| &topic.partitions);
        let mut records = Vec::new();
        for data in partitions().filter(|data| !data.acquired_records.is_empty()) {
            let id = TopicPartition::new(Arc::clone(&self.topic), data.partition_index);
            let acknowledgement_batches = take_acquired(&id, data, limit, &mut records).map_err(|error| {
                AdminError::Invalid(format!("cannot decode the records of {id}: {error}"))
            })?;
            if !acknowledgement_batches.is_empty() {
                self.delivered.push(AcknowledgePartition {
                    partition_index: data.partition_index,
                    acknowledgement_batches,
                });
            }
        }
        // A partition's error must not cost the other partitions a delivery.
        if self.delivered.is_empty() {
            partitions()
                .try_for_each(|it| self.check("fetch", it.error_code, it.error_message.as_deref()))?;
        }
        Ok(records)
    }

    fn check(&self, verb: &str, code: i16, message: Option<&str>) -> Result<(), AdminError> {
        let Some(error) = to_error(code) else { return Ok(()) };
        let operation = format!("cannot {verb} {} in share group {}", self.topic, self.group);
        if error.is_retriable() {
            return Err(AdminError::Unavailable { operation, reason: reason(code, message) });
        }
        Err(AdminError::rejected(operation, code, message))
    }
}

impl Session {
    /// Returns the epoch for the next request.
    fn advance(&mut self) -> i32 {
        let next = self.epoch.checked_add(1).unwrap_or(1);
        std::mem::replace(&mut self.epoch, next)
    }
}

/// Adds a partition's acquired records until there are `limit`. Returns their offsets, and the gaps between them.
fn take_acquired(
    id: &TopicPartition,
    data: &PartitionData,
    limit: usize,
    records: &mut Vec<(Record, i16)>,
) -> Result<Vec<AcknowledgementBatch>, BatchError> {
    let mut fetched = Vec::new();
    for batch in BatchIter::new(data.records.as_deref().unwrap_or_default()) {
        let batch = batch?;
        let mut stored = RecordIter::new(batch.bytes, RECORDS_INFLATED_BYTES_MAX)?;
        while !batch.header.attributes.is_control()
            && let Some(record) = stored.next_record()?
        {
            fetched.push(copy_record(id, &record));
        }
    }
    let gap = |first_offset: i64, last_offset: i64| {
        (first_offset <= last_offset).then(|| AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types: vec![GAP],
        })
    };
    let mut batches = Vec::new();
    for range in &data.acquired_records {
        let mut next = range.first_offset;
        for record in
            fetched.extract_if(.., |it| (range.first_offset..=range.last_offset).contains(&it.offset))
        {
            if records.len() >= limit {
                return Ok(batches);
            }
            let offset = record.offset;
            batches.extend(gap(next, offset.saturating_sub(1)));
            batches.push(AcknowledgementBatch {
                first_offset: offset,
                last_offset: offset,
                acknowledge_types: Vec::new(),
            });
            records.push((record, range.delivery_count));
            next = offset.saturating_add(1);
        }
        batches.extend(gap(next, range.last_offset));
    }
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_epochs_wrap_to_one() {
        let mut session = Session { epoch: i32::MAX, ..Session::default() };
        assert_eq!([session.advance(), session.advance()], [i32::MAX, 1]);
    }
}
