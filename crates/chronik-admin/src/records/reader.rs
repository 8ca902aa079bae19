//! Reads offset ranges of partitions and merges the records by timestamp.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_types::{COUNTING_RACK, ErrorCode, TimestampMs, TopicPartition};

use super::decode::records;
use super::{Isolation, Record};
use crate::error::{AdminError, reason, to_error};
use crate::layout::Layout;
use crate::offsets::{OffsetSpec, offsets_at};
use crate::text::{abbreviated_list, counted};

/// The fetch size shared by all partitions, so that memory use does not grow with the partition count.
const FETCH_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The upper and lower limits of the fetch size per partition.
const PARTITION_BYTES_MAX: usize = 1024 * 1024;
const PARTITION_BYTES_MIN: usize = 16 * 1024;
/// The retry backoff while a partition has no leader.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// The fetch wait time.
const WAIT: Duration = Duration::from_millis(100);
/// The number of consecutive empty responses after which the rest of a local range counts as a gap.
const EMPTY_RESPONSES_MAX: u32 = 3;

/// A range of offsets in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// The first offset.
    pub from: i64,
    /// The exclusive end offset, or `i64::MAX` for an unbounded range.
    pub until: i64,
}

/// Reads offset ranges of partitions.
#[derive(Debug)]
pub struct Reader {
    client: Client,
    layout: Layout,
    isolation: Isolation,
    rack: &'static str,
    /// The number of offsets that were deleted before they could be read.
    deleted: BTreeMap<TopicPartition, u64>,
    /// Unfinished partitions without buffered records.
    waiting: BTreeMap<TopicPartition, Cursor>,
    /// Partitions with buffered records, ordered by the timestamp of their next record.
    ready: BTreeMap<(TimestampMs, TopicPartition), Cursor>,
}

#[derive(Debug)]
struct Cursor {
    next: i64,
    until: i64,
    records: VecDeque<Record>,
    /// The largest timestamp so far. Using it as the sort key keeps a partition's records in offset order.
    time: TimestampMs,
    /// The consecutive responses without records, although the leader has the whole range.
    empty_count: u32,
}

impl Reader {
    /// Creates a reader for the given ranges.
    pub fn new(
        client: Client,
        layout: Layout,
        ranges: impl IntoIterator<Item = (TopicPartition, Range)>,
    ) -> Self {
        let mut reader = Self {
            client,
            layout,
            isolation: Isolation::default(),
            rack: "",
            deleted: BTreeMap::new(),
            waiting: BTreeMap::new(),
            ready: BTreeMap::new(),
        };
        for (id, Range { from, until }) in ranges {
            let (records, time) = (VecDeque::new(), TimestampMs::NONE);
            reader.put(id, Cursor { next: from, until, records, time, empty_count: 0 });
        }
        reader
    }

    /// Sets the isolation level, which is `read_committed` by default.
    #[must_use]
    pub fn with_isolation(self, isolation: Isolation) -> Self {
        Self { isolation, ..self }
    }

    /// Declares that no user sees the records. The audit log then tells the fetches from reads.
    pub(super) fn for_statistics(self) -> Self {
        Self { rack: COUNTING_RACK, ..self }
    }

    /// Describes the records that were deleted before they could be read, if there were any since the last call.
    pub fn take_deletion_notice(&mut self) -> Option<String> {
        let deleted = std::mem::take(&mut self.deleted);
        let ids: Vec<&TopicPartition> = deleted.keys().collect();
        (!ids.is_empty()).then(|| {
            let records = counted(deleted.values().copied().fold(0, u64::saturating_add), "record");
            format!(
                "retention or a trim deleted up to {records} of {} during the read",
                abbreviated_list(&ids)
            )
        })
    }

    /// Returns the next record in timestamp order across all partitions, or `None` at the end. Fails after `limit`
    /// without progress.
    pub fn next(&mut self, limit: Duration) -> Result<Option<Record>, AdminError> {
        self.fill(limit)?;
        Ok(self.pop())
    }

    /// Returns the first record of each partition, sorted by topic and partition.
    pub fn first_of_each(mut self, limit: Duration) -> Result<Vec<Record>, AdminError> {
        self.fill(limit)?;
        let mut first: Vec<Record> =
            self.ready.into_values().filter_map(|mut cursor| cursor.records.pop_front()).collect();
        first.sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
        Ok(first)
    }

    /// Fetches until every partition has a buffered record or is finished.
    fn fill(&mut self, limit: Duration) -> Result<(), AdminError> {
        let mut deadline = Deadline::after(limit);
        // Any partition without buffered records could still hold the earliest one.
        while !self.waiting.is_empty() {
            if self.fetch(WAIT, deadline)? {
                deadline = Deadline::after(limit);
                continue;
            }
            self.finish_gaps(deadline);
            if deadline.remaining().is_none()
                && let Some(id) = self.waiting.keys().next()
            {
                return Err(AdminError::Unavailable {
                    operation: format!("cannot read {id}"),
                    reason: format!("its leader returned no records for {} s", limit.as_secs()),
                });
            }
        }
        Ok(())
    }

    /// Finishes the partitions whose remaining offsets hold no records, as after compaction. An empty response proves
    /// nothing for records in remote storage, which the leader may still be downloading.
    fn finish_gaps(&mut self, deadline: Deadline) {
        let is_empty = |cursor: &Cursor| EMPTY_RESPONSES_MAX <= cursor.empty_count;
        let ids = self.waiting.iter().filter(|(_, cursor)| is_empty(cursor)).map(|(id, _)| id.clone());
        let starts = offsets_at(&self.client, &self.layout, ids, OffsetSpec::LocalStart, deadline);
        self.waiting.retain(|id, cursor| match &starts {
            Ok(starts) => starts.get(id).is_none_or(|start| cursor.next < start.offset),
            // Brokers before Kafka 3.5 reject the query.
            Err(AdminError::Rejected { .. }) => !is_empty(cursor),
            Err(_) => true,
        });
    }

    /// Returns the next buffered record without fetching.
    pub fn pop(&mut self) -> Option<Record> {
        let ((_, id), mut cursor) = self.ready.pop_first()?;
        let record = cursor.records.pop_front();
        self.put(id, cursor);
        record
    }

    /// Returns the offset of the next record to be returned from each unfinished partition.
    pub fn positions(&self) -> BTreeMap<TopicPartition, i64> {
        let cursors = self.waiting.iter().chain(self.ready.iter().map(|((_, id), cursor)| (id, cursor)));
        cursors
            .map(|(id, it)| (id.clone(), it.records.front().map_or(it.next, |first| first.offset)))
            .collect()
    }

    /// Files a partition under `ready` or `waiting`, or drops it if it is finished.
    fn put(&mut self, id: TopicPartition, mut cursor: Cursor) {
        if let Some(first) = cursor.records.front() {
            cursor.time = cursor.time.max(first.timestamp);
            self.ready.insert((cursor.time, id), cursor);
        } else if cursor.next < cursor.until {
            self.waiting.insert(id, cursor);
        }
    }

    /// Fetches for all partitions without buffered records, waiting up to `wait` for new data. Returns whether any
    /// partition advanced.
    pub fn fetch(&mut self, wait: Duration, deadline: Deadline) -> Result<bool, AdminError> {
        if self.waiting.is_empty() {
            return Ok(false);
        }
        let requests = self.requests(wait);
        let mut retriable_error = self.without_leader();
        let mut has_advanced = false;
        for response in self.client.each(requests, deadline).into_values() {
            match response {
                Ok(response) => has_advanced |= self.take(response, &mut retriable_error, deadline)?,
                Err(error) if error.is_silence() => retriable_error = Some(AdminError::Client(error)),
                Err(error) => return Err(error.into()),
            }
        }
        let Some(retriable_error) = retriable_error else { return Ok(has_advanced) };
        // The leaders may have changed, so refresh the metadata before the next attempt.
        if !deadline.pause(RETRY_BACKOFF) {
            return Err(retriable_error);
        }
        let topics: BTreeSet<String> = self.positions().keys().map(|id| id.topic.to_string()).collect();
        self.layout = Layout::fetch(&self.client, topics, deadline)?;
        Ok(has_advanced)
    }

    /// Returns the number of leaders that the next fetch contacts.
    pub fn leader_count(&self) -> usize {
        let leaders = self.waiting.keys().filter_map(|id| self.layout.partition(id)?.leader);
        leaders.collect::<BTreeSet<_>>().len()
    }

    fn requests(&self, wait: Duration) -> BTreeMap<i32, FetchRequest> {
        let share = FETCH_BYTES_MAX / self.waiting.len().max(1);
        let share = i32::try_from(share.clamp(PARTITION_BYTES_MIN, PARTITION_BYTES_MAX)).unwrap_or(i32::MAX);
        let mut requests: BTreeMap<i32, FetchRequest> = BTreeMap::new();
        for (id, cursor) in &self.waiting {
            let Some(leader) = self.layout.partition(id).and_then(|partition| partition.leader) else {
                continue;
            };
            let request = requests.entry(leader).or_insert_with(|| FetchRequest {
                replica_id: -1,
                max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
                min_bytes: 1,
                max_bytes: i32::try_from(FETCH_BYTES_MAX).unwrap_or(i32::MAX),
                isolation_level: i8::from(self.isolation == Isolation::ReadCommitted),
                session_epoch: -1,
                rack_id: self.rack.to_owned(),
                ..FetchRequest::default()
            });
            if request.topics.last().is_none_or(|topic| *topic.topic != *id.topic) {
                request.topics.push(FetchTopic { topic: id.topic.to_string(), ..FetchTopic::default() });
            }
            if let Some(topic) = request.topics.last_mut() {
                topic.partitions.push(FetchPartition {
                    partition: id.partition.0,
                    current_leader_epoch: -1,
                    fetch_offset: cursor.next,
                    last_fetched_epoch: -1,
                    log_start_offset: -1,
                    partition_max_bytes: share,
                    ..FetchPartition::default()
                });
            }
        }
        requests
    }

    /// Processes a fetch response. A retriable error is stored in `retriable_error`.
    fn take(
        &mut self,
        response: FetchResponse,
        retriable_error: &mut Option<AdminError>,
        deadline: Deadline,
    ) -> Result<bool, AdminError> {
        if to_error(response.error_code).is_some() {
            return Err(AdminError::rejected("cannot fetch", response.error_code, None));
        }
        let mut has_advanced = false;
        for topic in response.responses {
            let name: Arc<str> = topic.topic.into();
            for data in topic.partitions {
                let id = TopicPartition::new(Arc::clone(&name), data.partition_index);
                match to_error(data.error_code) {
                    None => has_advanced |= self.take_partition(&id, &data)?,
                    Some(ErrorCode::OffsetOutOfRange) => self.skip_to_start(&id, deadline)?,
                    Some(error) if error.is_retriable() => {
                        let operation = format!("cannot read {id}");
                        *retriable_error = Some(AdminError::Unavailable {
                            operation,
                            reason: reason(data.error_code, None),
                        });
                    }
                    Some(_) => {
                        return Err(AdminError::rejected(format!("cannot read {id}"), data.error_code, None));
                    }
                }
            }
        }
        if has_advanced || response.throttle_time_ms > 0 {
            // The size limit of the response, or a quota, may be why partitions are empty.
            self.waiting.values_mut().for_each(|cursor| cursor.empty_count = 0);
        }
        Ok(has_advanced)
    }

    fn take_partition(&mut self, id: &TopicPartition, data: &PartitionData) -> Result<bool, AdminError> {
        let Some(mut cursor) = self.waiting.remove(id) else { return Ok(false) };
        let (records, next) =
            records(id, data, cursor.next, cursor.until).map_err(|error| AdminError::Rejected {
                operation: format!("cannot read {id} from offset {}", cursor.next),
                reason: error.to_string(),
            })?;
        let has_advanced = cursor.next < next;
        cursor.next = next;
        cursor.records = records;
        let end = match self.isolation {
            Isolation::ReadCommitted => data.last_stable_offset,
            Isolation::ReadUncommitted => data.high_watermark,
        };
        let is_empty = !has_advanced && cursor.until <= end;
        cursor.empty_count = if is_empty { cursor.empty_count.saturating_add(1) } else { 0 };
        self.put(id.clone(), cursor);
        Ok(has_advanced)
    }

    /// Skips to the log start offset after retention has deleted the next record.
    fn skip_to_start(&mut self, id: &TopicPartition, deadline: Deadline) -> Result<(), AdminError> {
        let starts = offsets_at(&self.client, &self.layout, [id.clone()], OffsetSpec::Start, deadline)?;
        let Some(start) = starts.get(id).map(|found| found.offset) else { return Ok(()) };
        if let Some(cursor) = self.waiting.get_mut(id) {
            if start <= cursor.next {
                return Err(AdminError::Rejected {
                    operation: format!("cannot read {id} from offset {}", cursor.next),
                    reason: "the offset no longer exists; the topic may have been recreated".to_owned(),
                });
            }
            *self.deleted.entry(id.clone()).or_default() += start.min(cursor.until).abs_diff(cursor.next);
            cursor.next = start;
            if cursor.until <= start {
                self.waiting.remove(id);
            }
        }
        Ok(())
    }

    /// Returns an error if a partition that needs records has no leader.
    fn without_leader(&self) -> Option<AdminError> {
        let first =
            self.waiting.keys().find(|id| self.layout.partition(id).is_none_or(|it| it.leader.is_none()))?;
        Some(AdminError::Unavailable {
            operation: format!("cannot read {first}"),
            reason: "the partition has no leader; run 'chronik status' for details".to_owned(),
        })
    }
}
