//! Reading partitions from some offsets to others, in the order of the records' times.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_types::{ErrorCode, TimestampMs, TopicPartition};

use super::Record;
use super::decode::records;
use crate::error::{AdminError, error_of, reason};
use crate::layout::Layout;
use crate::offsets::{Place, offsets_at};

/// Bytes that are asked of all partitions together, so that a topic of a thousand partitions takes no more memory than one
/// of ten.
const FETCH_BYTES_MAX: usize = 32 * 1024 * 1024;
/// What is asked of one partition, at most and at least.
const PARTITION_BYTES_MAX: usize = 1024 * 1024;
const PARTITION_BYTES_MIN: usize = 16 * 1024;
/// Between two tries where a partition has no leader for a moment.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a leader waits that has nothing to send, before it says so.
const WAIT: Duration = Duration::from_millis(100);
/// A consumer that sees nothing of open and aborted transactions.
const READ_COMMITTED: i8 = 1;

/// A part of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// The first offset.
    pub from: i64,
    /// The offset behind the last; `i64::MAX` where there is no end.
    pub until: i64,
}

/// Reads parts of partitions.
#[derive(Debug)]
pub struct Reader {
    client: Client,
    layout: Layout,
    /// Partitions that have nothing at hand, and are not at their ends.
    waiting: BTreeMap<TopicPartition, Cursor>,
    /// Partitions that have records at hand, by the times of their next ones.
    ready: BTreeMap<(TimestampMs, TopicPartition), Cursor>,
}

#[derive(Debug)]
struct Cursor {
    next: i64,
    until: i64,
    records: VecDeque<Record>,
    /// The latest time so far. Records of one partition stay in their order, whatever times they have.
    time: TimestampMs,
    /// Where the partition ends for consumers, as its leader has said last.
    leader_end: i64,
}

impl Reader {
    /// Will read these parts.
    pub fn new(
        client: Client,
        layout: Layout,
        ranges: impl IntoIterator<Item = (TopicPartition, Range)>,
    ) -> Self {
        let mut reader = Self { client, layout, waiting: BTreeMap::new(), ready: BTreeMap::new() };
        for (id, Range { from, until }) in ranges {
            let (records, time) = (VecDeque::new(), TimestampMs::NONE);
            reader.put(id, Cursor { next: from, until, records, time, leader_end: i64::MIN });
        }
        reader
    }

    /// The record that comes next by time, over all partitions; `None` behind the last. `limit` is how long may pass without
    /// any progress.
    pub fn next(&mut self, limit: Duration) -> Result<Option<Record>, AdminError> {
        self.fill(limit)?;
        Ok(self.pop())
    }

    /// The first record of each partition, in the order of their names.
    pub fn first_of_each(mut self, limit: Duration) -> Result<Vec<Record>, AdminError> {
        self.fill(limit)?;
        let mut first: Vec<Record> =
            self.ready.into_values().filter_map(|mut cursor| cursor.records.pop_front()).collect();
        first.sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
        Ok(first)
    }

    /// Fetches until every partition has a record at hand or is at its end.
    fn fill(&mut self, limit: Duration) -> Result<(), AdminError> {
        let mut deadline = Deadline::after(limit);
        // While some partition may still have an earlier record, nobody knows which comes first.
        while !self.waiting.is_empty() {
            if self.fetch(WAIT, deadline)? {
                deadline = Deadline::after(limit);
                continue;
            }
            // Where a leader has everything and sends nothing, the last offsets have no records any more.
            self.waiting.retain(|_, cursor| cursor.leader_end < cursor.until);
            if deadline.remaining().is_none()
                && let Some(id) = self.waiting.keys().next()
            {
                return Err(AdminError::Away {
                    attempt: format!("cannot read {id}"),
                    reason: format!("its leader sent nothing for {} s", limit.as_secs()),
                });
            }
        }
        Ok(())
    }

    /// The next record that is at hand already.
    pub fn pop(&mut self) -> Option<Record> {
        let ((_, id), mut cursor) = self.ready.pop_first()?;
        let record = cursor.records.pop_front();
        self.put(id, cursor);
        record
    }

    /// Puts a partition where it belongs; one that is at its end is forgotten.
    fn put(&mut self, id: TopicPartition, mut cursor: Cursor) {
        if let Some(first) = cursor.records.front() {
            cursor.time = cursor.time.max(first.timestamp);
            self.ready.insert((cursor.time, id), cursor);
        } else if cursor.next < cursor.until {
            self.waiting.insert(id, cursor);
        }
    }

    /// Asks for more of all partitions that have nothing at hand, and waits so long where there is nothing new. Whether
    /// anything has come closer to its end.
    pub fn fetch(&mut self, wait: Duration, deadline: Deadline) -> Result<bool, AdminError> {
        if self.waiting.is_empty() {
            return Ok(false);
        }
        let requests = self.requests(wait);
        let mut trouble = None;
        let mut is_progress = false;
        if requests.is_empty() {
            trouble = Some(self.without_leader());
        }
        for answer in self.client.each(requests, deadline).into_values() {
            match answer {
                Ok(answer) => is_progress |= self.take(answer, &mut trouble, deadline)?,
                Err(error) if error.is_silence() => trouble = Some(AdminError::Client(error)),
                Err(error) => return Err(error.into()),
            }
        }
        let Some(trouble) = trouble else { return Ok(is_progress) };
        // Leaders change; the next try asks the new ones.
        if !deadline.pause(PAUSE) {
            return Err(trouble);
        }
        let topics: BTreeSet<String> = self.waiting.keys().map(|id| id.topic.to_string()).collect();
        self.layout = Layout::of(&self.client, topics, deadline)?;
        Ok(is_progress)
    }

    /// How many nodes lead what is left to read.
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
                isolation_level: READ_COMMITTED,
                session_epoch: -1,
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

    /// Takes over what a leader has sent. What can be healed by another try becomes `trouble`.
    fn take(
        &mut self,
        answer: FetchResponse,
        trouble: &mut Option<AdminError>,
        deadline: Deadline,
    ) -> Result<bool, AdminError> {
        if error_of(answer.error_code).is_some() {
            return Err(AdminError::refused("cannot fetch", answer.error_code, None));
        }
        let mut is_progress = false;
        for topic in answer.responses {
            let name: Arc<str> = topic.topic.into();
            for data in topic.partitions {
                let id = TopicPartition::new(Arc::clone(&name), data.partition_index);
                match error_of(data.error_code) {
                    None => is_progress |= self.take_partition(&id, &data)?,
                    Some(ErrorCode::OffsetOutOfRange) => self.skip_to_start(&id, deadline)?,
                    Some(error) if error.is_retriable() => {
                        let attempt = format!("cannot read {id}");
                        *trouble = Some(AdminError::Away { attempt, reason: reason(data.error_code, None) });
                    }
                    Some(_) => {
                        return Err(AdminError::refused(format!("cannot read {id}"), data.error_code, None));
                    }
                }
            }
        }
        Ok(is_progress)
    }

    fn take_partition(&mut self, id: &TopicPartition, data: &PartitionData) -> Result<bool, AdminError> {
        let Some(mut cursor) = self.waiting.remove(id) else { return Ok(false) };
        let (records, next) =
            records(id, data, cursor.next, cursor.until).map_err(|error| AdminError::Refused {
                attempt: format!("cannot read {id} from offset {}", cursor.next),
                reason: error.to_string(),
            })?;
        let is_progress = cursor.next < next;
        cursor.next = next;
        cursor.records = records;
        cursor.leader_end = data.last_stable_offset;
        self.put(id.clone(), cursor);
        Ok(is_progress)
    }

    /// Retention was faster: the first record that is left comes next.
    fn skip_to_start(&mut self, id: &TopicPartition, deadline: Deadline) -> Result<(), AdminError> {
        let starts = offsets_at(&self.client, &self.layout, [id.clone()], Place::Start, deadline)?;
        let Some(start) = starts.get(id).map(|found| found.offset) else { return Ok(()) };
        if let Some(cursor) = self.waiting.get_mut(id) {
            if start <= cursor.next {
                return Err(AdminError::Refused {
                    attempt: format!("cannot read {id} from offset {}", cursor.next),
                    reason: "there is no such offset any more; the log may have been made anew".to_owned(),
                });
            }
            cursor.next = start;
        }
        Ok(())
    }

    fn without_leader(&self) -> AdminError {
        let first = self.waiting.keys().next().map(ToString::to_string).unwrap_or_default();
        AdminError::Away {
            attempt: format!("cannot read {first}"),
            reason: "it has no leader; 'chronik status' says why".to_owned(),
        }
    }
}
