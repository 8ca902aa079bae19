//! Reads evicted records. A read never waits: it is served from the cache, or starts a download that wakes its request.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Poll, Wake, Waker};

use bytes::Bytes;
use chronik_log::{AbortedTransaction, ReadData, ReadRequest, ReadResult};
use chronik_metadata::PartitionKey;
use chronik_protocol::records::BatchIter;
use chronik_remote::{RemoteRead, RemoteRequest};
use chronik_types::{ErrorCode, Offset, ProducerId};
use parking_lot::Mutex;

use super::Remote;
use crate::clock::SharedClock;
use crate::partition::{Partition, Proof, Watcher};
use crate::reply::{RecordLease, RecordMemory};

/// The size of a read if the memory for responses does not allow the requested one.
const SMALL_READ_BYTES: usize = 64 << 10;
/// The longest delay for which a throttled read arms a timer. Its request ends earlier than that, and is repeated.
const THROTTLE_TIMER_MS_MAX: u64 = 1_000;

/// Wakes one request when a download that it waits for has ended.
pub(crate) struct DownloadWaker {
    clock: SharedClock,
    is_awaited: AtomicBool,
    /// Whether one has ended, and the request once it is parked.
    state: Mutex<(bool, Option<Weak<dyn Watcher>>)>,
    /// The partitions of the request for which a download has failed.
    failed: Mutex<BTreeSet<PartitionKey>>,
}

impl DownloadWaker {
    /// Whether a read of the request has started to wait.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.load(Ordering::Acquire)
    }

    /// Sets the parked request. Returns whether a download has ended already.
    pub(crate) fn watch(&self, watcher: &Arc<dyn Watcher>) -> bool {
        let mut state = self.state.lock();
        state.1 = Some(Arc::downgrade(watcher));
        std::mem::take(&mut state.0)
    }
}

impl Wake for DownloadWaker {
    fn wake(self: Arc<Self>) {
        let mut state = self.state.lock();
        let watcher = state.1.take().and_then(|watcher| watcher.upgrade());
        state.0 = watcher.is_none();
        drop(state);
        if let Some(watcher) = watcher {
            watcher.wake(self.clock.now());
        }
    }
}

/// The result of a read below the local log start offset.
pub(crate) enum EvictedRead {
    /// Batches, which are none if the first one does not fit.
    Found { read: ReadResult, aborted: Vec<AbortedTransaction>, lease: Option<RecordLease> },
    /// The records are not in the cache yet.
    Pending,
    /// The records up to this offset are lost from both tiers.
    Gap(Offset),
}

impl Remote {
    /// A waker for one request, if remote storage is in use.
    pub(crate) fn download_waker(&self) -> Option<Arc<DownloadWaker>> {
        self.access.as_ref().map(|_| {
            Arc::new(DownloadWaker {
                clock: Arc::clone(&self.cluster.clock),
                is_awaited: AtomicBool::new(false),
                state: Mutex::default(),
                failed: Mutex::default(),
            })
        })
    }

    /// Reads from an offset that is retained, but evicted. The batches are reserved in `memory`, after the
    /// `preceding_bytes` of their response. A failure is never `OFFSET_OUT_OF_RANGE`, which would reset the consumer.
    pub(crate) fn read(
        &self,
        partition: &Partition,
        request: ReadRequest,
        (memory, preceding_bytes): (Option<&Arc<RecordMemory>>, u64),
        waker: Option<&Arc<DownloadWaker>>,
    ) -> Result<EvictedRead, ErrorCode> {
        let (now, offset, log) = (self.now().monotonic, request.start_offset, partition.log());
        let failed = |cause: &dyn std::fmt::Display| {
            self.report_failure(
                format_args!("read offset {offset} of {}-{}", partition.topic, partition.index),
                cause,
            );
            ErrorCode::KafkaStorageError
        };
        // The image is read after the local start, so that it covers everything that is evicted.
        let local_start = log.log_start_offset();
        let image = self.cluster.metadata.image();
        let head = image.remote_head(partition.key()).ok_or(ErrorCode::NotLeaderOrFollower)?;
        if offset.get() < head.start_offset {
            return Err(ErrorCode::OffsetOutOfRange);
        } else if head.end_offset() <= offset.get() {
            partition.check_leader(Proof::Lease)?;
            let is_rolled_back = image.remote_state().is_some_and(|state| state.is_rolled_back);
            let cause = "the metadata was recovered, and does not list these records yet";
            return if is_rolled_back { Err(failed(&cause)) } else { Ok(EvictedRead::Gap(local_start)) };
        }
        let reader = &self.access().map_err(|cause| failed(&cause))?.reader;
        let pending = || {
            waker.inspect(|waker| waker.is_awaited.store(true, Ordering::Release));
            Ok(EvictedRead::Pending)
        };
        let std_waker = waker.map_or_else(|| Waker::noop().clone(), |waker| Arc::clone(waker).into());
        if let delay_ms @ 1.. = self.read_pace.delay_ms(&self.cluster, now) {
            if delay_ms <= THROTTLE_TIMER_MS_MAX {
                self.cluster.timers.run_at(now.plus_ms(delay_ms), move |_| std_waker.wake());
            }
            return pending();
        }
        let wanted = RemoteRequest {
            offset: offset.get(),
            max_bytes: request.max_bytes,
            at_least_one_batch: request.at_least_one_batch,
            prefetch_end_offset: local_start.get(),
        };
        let mut found = match reader.poll_read(partition.key(), head, wanted, &std_waker) {
            // The request has waited to report a failure, and this read has only started the retry.
            Poll::Pending if waker.is_some_and(|waker| waker.failed.lock().contains(&partition.key())) => {
                return Err(ErrorCode::KafkaStorageError);
            }
            Poll::Pending => return pending(),
            Poll::Ready(Err(error)) => {
                if let Some(waker) = waker {
                    waker.failed.lock().insert(partition.key());
                }
                return Err(failed(&self.read_failure(partition.key(), offset.get(), error)));
            }
            Poll::Ready(Ok(found)) => found.ok_or_else(|| failed(&"the manifest ends before its head"))?,
        };
        if request.upper_bound_offset.get() < found.next_offset {
            shorten(&mut found, offset, request.upper_bound_offset, usize::MAX);
        }
        let mut lease = None;
        if let Some(memory) = memory.filter(|_| !found.batches.is_empty()) {
            lease = memory.try_reserve(&found.batches, preceding_bytes).or_else(|| {
                shorten(&mut found, offset, request.upper_bound_offset, SMALL_READ_BYTES);
                memory.try_reserve(&found.batches, preceding_bytes)
            });
            if lease.is_none() {
                // Otherwise the response has records, and the next one starts with this partition.
                if preceding_bytes == 0 {
                    memory.record_wait(now);
                }
                return pending();
            }
        }
        // A copy, because a slow client must not keep whole blocks of the cache alive.
        let batches = Bytes::from(found.batches.concat());
        let len_bytes = batches.len() as u64;
        self.read_pace.spend(&self.cluster, now, len_bytes);
        let read = ReadResult {
            is_held_back: batches.is_empty(),
            first_offset: if batches.is_empty() { offset } else { Offset(found.first_offset) },
            next_offset: if batches.is_empty() { offset } else { Offset(found.next_offset) },
            data: if batches.is_empty() { ReadData::Empty } else { ReadData::Memory(vec![batches]) },
            len_bytes,
            log_start_offset: Offset(head.start_offset),
            log_end_offset: log.log_end_offset(),
        };
        let aborted = found.aborted.iter().filter(|it| 0 < len_bytes && it.first_offset < found.next_offset);
        let aborted = aborted.map(|it| AbortedTransaction {
            producer_id: ProducerId(it.producer_id),
            first_offset: Offset(it.first_offset),
            marker_offset: Offset(it.marker_offset),
            last_stable_offset: Offset(it.first_offset),
        });
        Ok(EvictedRead::Found { read, aborted: aborted.collect(), lease })
    }
}

/// Keeps the batches that end below `end` and fit in `max_bytes`. The first one may be larger.
fn shorten(found: &mut RemoteRead, offset: Offset, end: Offset, max_bytes: usize) {
    let (mut kept, mut kept_bytes) = (Vec::new(), 0);
    found.next_offset = offset.get();
    for chunk in &found.batches {
        let before = kept_bytes;
        for batch in BatchIter::new(chunk).map_while(Result::ok) {
            let fits = kept_bytes == 0 || kept_bytes + batch.bytes.len() <= max_bytes;
            let Some(last) = batch.header.last_offset().filter(|last| fits && *last < end) else { break };
            (kept_bytes, found.next_offset) = (kept_bytes + batch.bytes.len(), last.next().get());
        }
        kept.push(chunk.slice(..kept_bytes - before));
        if kept_bytes - before < chunk.len() {
            break;
        }
    }
    found.batches = kept;
}
