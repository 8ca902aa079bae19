//! Reads a partition for `Fetch`, `ShareFetch` and dead letters, from its log or from the bucket.
//!
//! The log is always tried first. Its error says whether the records were evicted, so an eviction during a read needs
//! no other handling. A reader only borrows: it adds no lock and no allocation to those of the log.
//!
//! A leader that is deposed during a read may truncate its log, so the caller must check its role afterwards.

mod batches;
mod empty_batches;
mod gaps;

use std::sync::Arc;

use chronik_log::{AbortedTransaction, LogError, ReadData, ReadRequest, ReadResult, ReadSource};
use chronik_types::{ErrorCode, Offset};

use crate::partition::{Isolation, Partition};
use crate::remote::{DownloadWaker, EvictedRead, Remote};
use crate::reply::{RecordLease, RecordMemory};

pub(crate) use batches::Batches;
pub(crate) use empty_batches::Selection;

/// How one request reads one partition.
pub(crate) struct PartitionReader<'a> {
    pub(crate) partition: &'a Partition,
    pub(crate) isolation: Isolation,
    /// `None` reads only the local log, as other brokers do.
    pub(crate) remote: Option<&'a Remote>,
    /// Where batches in memory are reserved. If it is `None`, the caller must bound them.
    pub(crate) memory: Option<&'a Arc<RecordMemory>>,
    /// The bytes that earlier partitions have put into the response.
    pub(crate) preceding_bytes: u64,
    /// The partitions of the request, which share its read-ahead.
    pub(crate) partition_count: usize,
    /// Set if the request may wait for evicted records.
    pub(crate) download_waker: Option<&'a Arc<DownloadWaker>>,
}

/// The result of a read.
pub(crate) struct Records {
    /// The requested offset, or the end of a gap that both tiers have there.
    pub(crate) start_offset: Offset,
    pub(crate) read: ReadResult,
    /// The aborted transactions among the batches. Empty with `read_uncommitted`.
    pub(crate) aborted: Vec<AbortedTransaction>,
    /// The reservation for batches in memory.
    pub(crate) lease: Option<RecordLease>,
}

/// The offset up to which a consumer may currently read.
pub(crate) fn readable_end(partition: &Partition, isolation: Isolation) -> Offset {
    match isolation {
        Isolation::ReadUncommitted => partition.high_watermark(),
        Isolation::ReadCommitted => partition.last_stable_offset(),
    }
}

impl PartitionReader<'_> {
    /// The first offset that this reader can read.
    pub(crate) fn start_offset(&self) -> Offset {
        let log = self.partition.log();
        if self.remote.is_some() { log.retained_start_offset() } else { log.log_start_offset() }
    }

    /// Reads from one tier, and never waits. Returns `None` while the records are being downloaded. Evicted records
    /// never cause `OFFSET_OUT_OF_RANGE`.
    pub(crate) fn read(&self, mut request: ReadRequest) -> Result<Option<Records>, ErrorCode> {
        // The local log follows the start offset of a tiered partition with a delay.
        if request.start_offset < self.start_offset() {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        loop {
            let start_offset = request.start_offset;
            let local_start = match (self.read_log(request), self.remote) {
                (Ok(records), _) => return Ok(Some(records)),
                (Err(LogError::OffsetOutOfRange { log_start_offset, .. }), _) => log_start_offset,
                (Err(LogError::Missing { .. }), Some(remote))
                    if start_offset < self.partition.uploaded_end() =>
                {
                    return self.read_uploaded(remote, request);
                }
                (Err(error), _) => return Err(self.report(start_offset, &error)),
            };
            let is_evicted = (self.start_offset()..local_start).contains(&start_offset);
            let remote = self.remote.filter(|_| is_evicted).ok_or(ErrorCode::OffsetOutOfRange)?;
            match self.read_remote(remote, request)? {
                Ok(records) => return Ok(records),
                Err(gap_end) => request.start_offset = gap_end,
            }
        }
    }

    /// Reads from the bucket. The inner error is the end of a gap that it has at the offset.
    fn read_remote(
        &self,
        remote: &Remote,
        request: ReadRequest,
    ) -> Result<Result<Option<Records>, Offset>, ErrorCode> {
        let memory = (self.memory, self.preceding_bytes);
        Ok(match remote.read(self.partition, request, memory, self.download_waker)? {
            EvictedRead::Pending => Ok(None),
            EvictedRead::Gap(end) => Err(end),
            EvictedRead::Found { read, mut aborted, lease } => {
                if self.isolation == Isolation::ReadUncommitted {
                    aborted.clear();
                }
                Ok(Some(Records { start_offset: request.start_offset, read, aborted, lease }))
            }
        })
    }

    /// Reads from the tail ring if the batches are there and can be reserved, and otherwise locates them in a file.
    fn read_log(&self, request: ReadRequest) -> Result<Records, LogError> {
        let log = self.partition.log();
        let read_from = |source| match self.isolation {
            Isolation::ReadUncommitted => log.read_from(request, source).map(|read| (read, Vec::new())),
            Isolation::ReadCommitted => log.read_committed_from(request, source),
        };
        let (mut read, mut aborted) = read_from(ReadSource::Any)?;
        let mut lease = None;
        if let (ReadData::Memory(batches), Some(memory)) = (&read.data, self.memory) {
            lease = memory.try_reserve(batches, self.preceding_bytes);
            if lease.is_none() {
                (read, aborted) = read_from(ReadSource::File)?;
            }
        }
        if let ReadData::File(region) = &mut read.data {
            log.read_ahead_of(region, self.partition_count);
            log.hold_for_response(region);
        }
        self.partition.record_read(true);
        Ok(Records { start_offset: request.start_offset, read, aborted, lease })
    }

    /// Returns the error for the client. Clients retry, so only the first failure in a row is logged.
    fn report(&self, offset: Offset, error: &LogError) -> ErrorCode {
        let partition = self.partition;
        if !matches!(error, LogError::Closed | LogError::Offline { .. }) && partition.record_read(false) {
            tracing::warn!(
                topic = &*partition.topic,
                partition = partition.index.get(),
                fetch_offset = offset.get(),
                "cannot read records: {error}"
            );
        }
        error.error_code()
    }
}
