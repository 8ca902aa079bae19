//! Reads the set-aside records of a partition. A batch that several replicas have set aside is returned once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::{ReadSetAsideRequest, ReadSetAsideResponse};
use chronik_protocol::records::{
    Batch, BatchError, BatchIter, ControlType, RECORDS_INFLATED_BYTES_MAX, RecordIter,
};
use chronik_types::TopicPartition;

use super::SetAsideFile;
use crate::error::AdminError;
use crate::records::{Isolation, Record, copy_record};

/// A batch's leader epoch and base offset, which identify it on all replicas.
type BatchId = (i32, i64);

fn id_of(batch: &Batch<'_>) -> BatchId {
    (batch.header.partition_leader_epoch.get(), batch.header.base_offset.get())
}

/// Whether a control batch commits its transaction. `None` if compaction has emptied it.
pub(super) fn is_commit_marker(batch: &Batch<'_>) -> Result<Option<bool>, BatchError> {
    let mut markers = RecordIter::new(batch.bytes, RECORDS_INFLATED_BYTES_MAX)?;
    let Some(marker) = markers.next_record()? else { return Ok(None) };
    Ok(Some(ControlType::from_key(marker.key.unwrap_or_default())? == ControlType::Commit))
}

/// Reads the files of one partition.
#[derive(Default)]
pub struct SetAsideReader {
    /// The unread files, last first, and the position in the current one.
    files: Vec<SetAsideFile>,
    position: i64,
    /// `None` if the records of all transactions are returned.
    outcomes: Option<Outcomes>,
    returned: BTreeSet<BatchId>,
    /// The records that were left out because their transaction was aborted.
    pub aborted_count: u64,
    /// The records that were left out because the files have no marker for their transaction.
    pub undecided_count: u64,
    /// The bytes that the nodes could not read.
    pub corrupt_bytes: u64,
}

impl SetAsideReader {
    /// `files` are in order. With `read_committed`, this reads them once for their markers. `timeout` is per request.
    pub fn new(
        client: &Client,
        files: &[SetAsideFile],
        isolation: Isolation,
        timeout: Duration,
    ) -> Result<Self, AdminError> {
        let outcomes =
            (isolation == Isolation::ReadCommitted).then(|| Outcomes::read(client, files, timeout));
        let mut files = files.to_vec();
        files.sort_by_key(|file| std::cmp::Reverse(file.start_offset));
        Ok(Self { files, outcomes: outcomes.transpose()?, ..Self::default() })
    }

    /// Returns the next records, or `None` at the end.
    pub fn read(&mut self, client: &Client, deadline: Deadline) -> Result<Option<Vec<Record>>, AdminError> {
        let Some(file) = self.files.last().cloned() else { return Ok(None) };
        let chunk = file.read(client, self.position, deadline)?;
        self.files.pop_if(|_| chunk.next_position < 0);
        self.position = chunk.next_position.max(0);
        self.corrupt_bytes = self.corrupt_bytes.saturating_add_signed(chunk.corrupt_bytes);
        self.decode(&file, &chunk.batches).map(Some).map_err(|error| file.invalid(&error))
    }

    fn decode(&mut self, file: &SetAsideFile, batches: &[u8]) -> Result<Vec<Record>, BatchError> {
        let (partition, mut records) = (TopicPartition::new(file.topic.as_str(), file.partition), Vec::new());
        for batch in BatchIter::new(batches) {
            let batch = batch?;
            if batch.header.attributes.is_control() || !self.returned.insert(id_of(&batch)) {
                continue;
            }
            let outcomes = self.outcomes.as_ref().filter(|_| batch.header.attributes.is_transactional());
            let is_committed = outcomes.map_or(Some(true), |it| it.is_committed.get(&id_of(&batch)).copied());
            let mut stored = RecordIter::new(batch.bytes, RECORDS_INFLATED_BYTES_MAX)?;
            while let Some(record) = stored.next_record()? {
                match is_committed {
                    _ if record.offset.get() < file.start_offset => {}
                    Some(true) => records.push(copy_record(&partition, &record)),
                    Some(false) => self.aborted_count += 1,
                    None => self.undecided_count += 1,
                }
            }
        }
        Ok(records)
    }
}

/// What the markers say about the transactional batches.
#[derive(Default)]
struct Outcomes {
    /// The batches since each producer's last marker.
    open: BTreeMap<i64, Vec<BatchId>>,
    is_committed: BTreeMap<BatchId, bool>,
}

impl Outcomes {
    /// A marker after missing batches may belong to a later transaction, so it decides nothing before them.
    fn read(client: &Client, files: &[SetAsideFile], timeout: Duration) -> Result<Self, AdminError> {
        let mut outcomes = Self::default();
        for run in files.chunk_by(SetAsideFile::is_followed_by) {
            outcomes.open.clear();
            for file in run {
                let mut position = 0;
                while 0 <= position {
                    let chunk = file.read(client, position, Deadline::after(timeout))?;
                    if chunk.corrupt_bytes == 0 {
                        outcomes.add(&chunk.batches).map_err(|error| file.invalid(&error))?;
                    } else {
                        outcomes.open.clear();
                    }
                    position = chunk.next_position;
                }
            }
        }
        Ok(outcomes)
    }

    fn add(&mut self, batches: &[u8]) -> Result<(), BatchError> {
        for batch in BatchIter::new(batches) {
            let batch = batch?;
            let producer = batch.header.producer_id.get();
            if batch.header.attributes.is_control() {
                let ended = self.open.remove(&producer).unwrap_or_default();
                if let Some(is_commit) = is_commit_marker(&batch)? {
                    self.is_committed.extend(ended.into_iter().map(|id| (id, is_commit)));
                }
            } else if batch.header.attributes.is_transactional() {
                self.open.entry(producer).or_default().push(id_of(&batch));
            }
        }
        Ok(())
    }
}

impl SetAsideFile {
    pub(super) fn read(
        &self,
        client: &Client,
        position: i64,
        deadline: Deadline,
    ) -> Result<ReadSetAsideResponse, AdminError> {
        let request = ReadSetAsideRequest { topic: self.topic.clone(), path: self.path.clone(), position };
        let response = client.node(self.node, &request, deadline)?;
        self.check("read", response.error_code, response.error_message.as_deref())?;
        Ok(response)
    }

    pub(super) fn invalid(&self, error: &BatchError) -> AdminError {
        let operation = format!("cannot decode {} on node {}", self.path, self.node);
        AdminError::Rejected { operation, reason: error.to_string() }
    }
}
