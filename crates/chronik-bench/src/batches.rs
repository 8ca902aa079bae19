//! One producer's buffer: its batches, and which of them may be sent.
//!
//! The records of each linger period go to the next partition. A partition has up to five batches in flight, all at one
//! node. After a failure, it waits for the responses to the others, and then sends its oldest batch alone, as it does with
//! its very first. So a leader never sees a sequence gap unless it has lost acknowledged records.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchBuilder, BatchOptions, BuildError};
use chronik_types::TimestampMs;

use crate::payload::{Payloads, Stamp, Times};

/// The Java producer's default `buffer.memory`.
const BUFFER_BYTES: usize = 32 * 1024 * 1024;
/// A request takes further batches while it is below this size.
const REQUEST_BYTES: usize = 1024 * 1024;
/// The most that a record adds to its value in a batch.
const RECORD_EXTRA_BYTES: usize = 24;
/// The batches of a producer that a broker remembers, to recognize a retry.
pub(crate) const IN_FLIGHT_MAX: usize = 5;

/// The partitions of a request in ascending order, each with its batch.
pub(crate) type Request = Vec<(usize, Bytes)>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) producer: u32,
    pub(crate) record_bytes: usize,
    pub(crate) batch_bytes: usize,
    pub(crate) linger: Duration,
    /// The producer id, the epoch and the codec.
    pub(crate) options: BatchOptions,
}

#[derive(Debug)]
struct OpenBatch {
    builder: BatchBuilder,
    times: Vec<Times>,
    due: Duration,
}

#[derive(Debug, Default)]
struct Queue {
    /// The complete batches that are not acknowledged, oldest first.
    sealed: VecDeque<(Bytes, Vec<Times>)>,
    open: Option<Box<OpenBatch>>,
    record_count: u64,
    /// How many of the oldest batches are in flight, and where.
    in_flight: usize,
    node: i32,
    /// Whether the last response was an acknowledgement, so that several batches may be in flight.
    is_steady: bool,
    /// Whether the batches in flight follow one that has failed, so that their responses do not count.
    is_rewinding: bool,
    /// Whether it is in `Batches::unsent`.
    is_listed: bool,
}

impl Queue {
    fn seal(&mut self) -> Result<(), BuildError> {
        if let Some(open) = self.open.take() {
            self.sealed.push_back((open.builder.finish()?.freeze(), open.times));
        }
        Ok(())
    }

    fn has_unsent(&self) -> bool {
        self.in_flight < self.sealed.len() || self.open.is_some()
    }
}

#[derive(Debug)]
pub(crate) struct Batches {
    settings: Settings,
    queues: Vec<Queue>,
    /// The partitions that have records to send, in the order in which they are served.
    unsent: VecDeque<usize>,
    /// The partition for new records, and the end of its period.
    current: usize,
    current_until: Option<Duration>,
    /// The records that are not acknowledged.
    record_count: usize,
    value: Vec<u8>,
}

impl Batches {
    pub(crate) fn new(settings: Settings, partition_count: usize, first_partition: usize) -> Self {
        Self {
            settings,
            queues: std::iter::repeat_with(Queue::default).take(partition_count).collect(),
            unsent: VecDeque::new(),
            current: first_partition,
            current_until: None,
            record_count: 0,
            value: Vec::new(),
        }
    }

    pub(crate) const fn is_full(&self) -> bool {
        BUFFER_BYTES
            <= self.record_count * (self.settings.record_bytes + RECORD_EXTRA_BYTES + size_of::<Times>())
    }

    /// Makes the next record go to another partition than the last one.
    pub(crate) fn end_period(&mut self) {
        if self.current_until.take().is_some() {
            self.current = (self.current + 1) % self.queues.len();
        }
    }

    pub(crate) fn append(
        &mut self,
        payloads: &Payloads,
        times: Times,
        timestamp: TimestampMs,
    ) -> Result<(), BuildError> {
        let (Settings { producer, record_bytes, batch_bytes, linger, options }, now) =
            (self.settings, Duration::from_micros(times.sent_us));
        if self.current_until.is_some_and(|until| until < now) {
            self.end_period();
        }
        self.current_until.get_or_insert(now + linger);
        let queue = &mut self.queues[self.current];
        let number = queue.record_count;
        let open = queue.open.get_or_insert_with(|| {
            // Sequence numbers wrap to zero after `i32::MAX`.
            let base_sequence = (number % (1 << 31)).try_into().unwrap_or(0);
            let builder = BatchBuilder::new(BatchOptions { base_sequence, ..options });
            Box::new(OpenBatch { builder, times: Vec::new(), due: now + linger })
        });
        payloads.write(Stamp { producer, number, times }, &mut self.value);
        open.builder.append(timestamp, None, Some(&self.value), &[])?;
        open.times.push(times);
        let is_full =
            batch_bytes < BATCH_HEADER_BYTES + (open.times.len() + 1) * (record_bytes + RECORD_EXTRA_BYTES);
        queue.record_count += 1;
        self.record_count += 1;
        self.list(self.current);
        if is_full {
            self.queues[self.current].seal()?;
            self.end_period();
        }
        Ok(())
    }

    fn list(&mut self, partition: usize) {
        if !std::mem::replace(&mut self.queues[partition].is_listed, true) {
            self.unsent.push_back(partition);
        }
    }

    /// Returns at most one request for each node, and when the next lingering batch is due. `route` returns a partition's
    /// leader if that can take a request.
    pub(crate) fn take_requests(
        &mut self,
        now: Duration,
        mut route: impl FnMut(usize) -> Option<i32>,
    ) -> Result<(BTreeMap<i32, Request>, Duration), BuildError> {
        let mut requests: BTreeMap<i32, (Request, usize)> = BTreeMap::new();
        let (mut next_due, mut served) = (Duration::MAX, Vec::new());
        for _ in 0..self.unsent.len() {
            let Some(partition) = self.unsent.pop_front() else { break };
            let queue = &mut self.queues[partition];
            let lingering = queue.open.as_ref().map(|open| open.due).filter(|due| now < *due);
            next_due = next_due.min(lingering.unwrap_or(Duration::MAX));
            let has_batch = queue.in_flight < queue.sealed.len() || lingering.is_none();
            let has_space = queue.in_flight < if queue.is_steady { IN_FLIGHT_MAX } else { 1 };
            let node = (has_batch && has_space).then(|| route(partition)).flatten().filter(|node| {
                (queue.in_flight == 0 || queue.node == *node)
                    && requests.get(node).is_none_or(|(_, bytes)| *bytes < REQUEST_BYTES)
            });
            let Some(node) = node else {
                self.unsent.push_back(partition);
                continue;
            };
            if queue.in_flight == queue.sealed.len() {
                queue.seal()?;
            }
            let batch = queue.sealed[queue.in_flight].0.clone();
            (queue.in_flight, queue.node) = (queue.in_flight + 1, node);
            let (request, bytes) = requests.entry(node).or_default();
            *bytes += batch.len();
            request.push((partition, batch));
            queue.is_listed = queue.has_unsent();
            served.extend(queue.is_listed.then_some(partition));
        }
        self.unsent.extend(served);
        let requests = requests.into_iter().map(|(node, (mut request, _))| {
            request.sort_unstable_by_key(|(partition, _)| *partition);
            (node, request)
        });
        Ok((requests.collect(), next_due))
    }

    /// Returns whether the partition's next response is that of its oldest batch that is not acknowledged.
    pub(crate) fn awaits_oldest(&self, partition: usize) -> bool {
        !self.queues[partition].is_rewinding
    }

    /// Handles the response to a partition's oldest batch in flight. Returns its records if they are now acknowledged;
    /// otherwise the batch is sent again.
    pub(crate) fn complete(&mut self, partition: usize, is_success: bool) -> Option<Vec<Times>> {
        let queue = &mut self.queues[partition];
        queue.in_flight -= 1;
        queue.is_steady = is_success && !queue.is_rewinding;
        queue.is_rewinding = !queue.is_steady && queue.in_flight > 0;
        if !queue.is_steady {
            self.list(partition);
            return None;
        }
        let (_, times) = queue.sealed.pop_front()?;
        self.record_count -= times.len();
        Some(times)
    }
}

#[cfg(test)]
mod tests {
    use chronik_protocol::records::BatchHeader;

    use super::*;

    const LATER: Duration = Duration::from_secs(1);

    struct Producer(Batches, Payloads);

    impl Producer {
        fn new(partition_count: usize, record_bytes: usize, batch_bytes: usize) -> Self {
            let (linger, options) = (Duration::from_millis(1), BatchOptions::default());
            let settings = Settings { producer: 0, record_bytes, batch_bytes, linger, options };
            Self(Batches::new(settings, partition_count, 0), Payloads::new(record_bytes).unwrap())
        }

        /// Returns a producer with eight batches of one record for one partition, of which the first is acknowledged.
        fn steady() -> Self {
            let mut producer = Self::new(1, 100, 1);
            producer.append(&[0; 8]);
            assert_eq!(producer.sequences(1), [0]);
            producer.0.complete(0, true).unwrap();
            producer
        }

        fn append(&mut self, times_us: &[u64]) {
            for sent_us in times_us {
                self.0.append(&self.1, Times { scheduled_us: 0, sent_us: *sent_us }, TimestampMs(0)).unwrap();
            }
        }

        /// Returns the partition and header of each batch that can be sent to a node that leads all partitions.
        fn send(&mut self, now: Duration, node: i32) -> Vec<(usize, BatchHeader)> {
            let requests =
                std::iter::from_fn(|| self.0.take_requests(now, |_| Some(node)).unwrap().0.remove(&node));
            requests
                .flatten()
                .map(|(partition, batch)| (partition, BatchHeader::parse(&batch).unwrap()))
                .collect()
        }

        fn sequences(&mut self, node: i32) -> Vec<i32> {
            self.send(LATER, node).iter().map(|(_, header)| header.base_sequence).collect()
        }
    }

    #[test]
    fn each_linger_period_makes_one_batch_for_the_next_partition() {
        let mut producer = Producer::new(3, 100, 10_000);
        producer.append(&[0, 400, 800, 1_200, 1_600, 2_400]);
        let mut counts = |now_us| -> Vec<_> {
            let sent = producer.send(Duration::from_micros(now_us), 1);
            sent.iter().map(|(partition, header)| (*partition, header.record_count)).collect()
        };
        assert_eq!(
            [counts(2_400), counts(3_399), counts(3_400)],
            [vec![(0, 3), (1, 2)], vec![], vec![(2, 1)]]
        );
    }

    #[test]
    fn five_batches_are_in_flight_once_the_first_is_acknowledged() {
        let mut producer = Producer::steady();
        assert_eq!(producer.sequences(1), [1, 2, 3, 4, 5]);
        producer.0.complete(0, true).unwrap();
        assert!(producer.sequences(2).is_empty(), "batches in flight at two nodes could be reordered");
        assert_eq!(producer.sequences(1), [6]);
    }

    #[test]
    fn after_a_failure_the_oldest_batch_is_sent_alone_once_the_others_have_returned() {
        let mut producer = Producer::steady();
        producer.sequences(1);
        for is_success in [false, true, false, true] {
            assert_eq!(producer.0.complete(0, is_success), None);
            assert!(producer.sequences(1).is_empty() && !producer.0.awaits_oldest(0));
        }
        assert_eq!(producer.0.complete(0, true), None);
        assert_eq!(producer.sequences(2), [1]);
        producer.0.complete(0, true).unwrap();
        assert_eq!(producer.sequences(2), [2, 3, 4, 5, 6]);
    }

    #[test]
    fn batches_and_the_buffer_stay_within_their_limits() {
        let mut producer = Producer::new(40, 10_000, 1024 * 1024);
        while !producer.0.is_full() {
            producer.append(&[0]);
        }
        let sizes: Vec<usize> = producer.send(LATER, 1).iter().map(|(_, header)| header.size_bytes).collect();
        assert!((1_030_000..=1024 * 1024).contains(sizes.iter().max().unwrap()));
        assert!((BUFFER_BYTES * 99 / 100..=BUFFER_BYTES).contains(&sizes.iter().sum()));
        producer.0.complete(0, true).unwrap();
        assert!(!producer.0.is_full());
    }

    #[test]
    fn sequence_numbers_wrap_to_zero() {
        let mut producer = Producer::new(1, 100, 1);
        (producer.0.queues[0].record_count, producer.0.queues[0].is_steady) = (u64::from(u32::MAX), true);
        producer.append(&[0, 0]);
        assert_eq!(producer.sequences(1), [i32::MAX, 0]);
    }
}
