//! Transactions in a log: the last stable offset, the aborted transactions that consumers skip, markers and
//! verification.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::common::compaction::*;
use crate::common::*;
use chronik_disk::{Crash, Disk, Fault, FaultRule, Operation, SimDisk};
use chronik_log::{
    AbortedTransaction, AppendError, AppendOrigin, CleanupPolicy, Log, LogConfig, ReadRequest,
    TransactionNumber,
};
use chronik_protocol::records::{BatchBuilder, BatchHeader, BatchOptions, ControlType, EndTxnMarker};
use chronik_types::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

/// A batch of a transaction, with one record.
fn within(producer: i64, key: &[u8]) -> bytes::BytesMut {
    let mut builder = BatchBuilder::new(BatchOptions { is_transactional: true, ..of(producer) });
    builder.append(TimestampMs(BASE_MS), Some(key), Some(b"a value of some length"), &[]).unwrap();
    builder.finish().unwrap()
}

fn of(producer: i64) -> BatchOptions {
    BatchOptions {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(0),
        ..BatchOptions::default()
    }
}

fn put(log: &Log, batch: bytes::BytesMut) -> i64 {
    log.append(now_at(0), batch, AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap().first_offset.get()
}

fn end(log: &Log, producer: i64, is_committed: bool) -> i64 {
    put(log, control_batch(of(producer), BASE_MS, is_committed))
}

/// Reads like a `read_committed` consumer. Returns the aborted transactions to skip and the next offset.
fn consume_committed(log: &Log, from: i64, max_bytes: usize) -> (Vec<AbortedTransaction>, i64) {
    let (read, aborted) = log
        .read_committed(ReadRequest {
            start_offset: Offset(from),
            max_bytes,
            at_least_one_batch: true,
            upper_bound_offset: log.log_end_offset(),
        })
        .unwrap();
    (aborted, read.next_offset.get())
}

fn brief(aborted: &[AbortedTransaction]) -> Vec<(i64, i64, i64)> {
    let brief = |found: &AbortedTransaction| {
        (found.producer_id.get(), found.first_offset.get(), found.marker_offset.get())
    };
    aborted.iter().map(brief).collect()
}

/// All aborted transactions that a consumer of the whole log receives.
fn all_aborted(log: &Log) -> Vec<(i64, i64, i64)> {
    let mut found = std::collections::BTreeSet::new();
    let mut offset = log.log_start_offset().get();
    while offset < log.log_end_offset().get() {
        let (aborted, next) = consume_committed(log, offset, 500);
        found.extend(brief(&aborted));
        offset = next;
    }
    found.into_iter().collect()
}

/// A model of the log's transactions.
#[derive(Default)]
struct Model {
    /// Maps each offset to its producer and, for a marker, whether it commits.
    log: BTreeMap<i64, (i64, Option<bool>)>,
}

impl Model {
    /// Returns the aborted transactions, and a map from each transaction's first offset to its marker, if it has one.
    fn transactions(&self) -> (Vec<AbortedTransaction>, BTreeMap<i64, Option<i64>>) {
        let (mut open, mut aborted, mut all) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
        for (&offset, &(producer, end)) in &self.log {
            let Some(is_committed) = end else {
                open.entry(producer).or_insert(offset);
                continue;
            };
            let Some(first) = open.remove(&producer) else { continue };
            all.insert(first, Some(offset));
            if !is_committed {
                aborted.push(AbortedTransaction {
                    producer_id: ProducerId(producer),
                    first_offset: Offset(first),
                    marker_offset: Offset(offset),
                    last_stable_offset: Offset(open.values().min().copied().unwrap_or(offset + 1)),
                });
            }
        }
        all.extend(open.into_values().map(|first| (first, None)));
        (aborted, all)
    }

    fn starting_at(&self, start: i64) -> Self {
        Self { log: self.log.range(start..).map(|(offset, what)| (*offset, *what)).collect() }
    }

    /// The last stable offset, considering only the records from `start` on.
    fn last_stable_offset(&self, start: i64, high_watermark: i64) -> i64 {
        let all = self.starting_at(start).transactions().1;
        let unstable = all.iter().find(|(_, marker)| marker.is_none_or(|marker| high_watermark <= marker));
        unstable.map_or(high_watermark, |(first, _)| *first).min(high_watermark)
    }

    fn check(&self, log: &Log, rng: &mut Rng, at: &str) {
        let (start, end) = (log.log_start_offset().get(), log.log_end_offset().get());
        let high_watermark = log.high_watermark().get();
        let found = log.last_stable_offset(log.high_watermark()).get();
        // A power loss may drop the state of a transaction whose records are all deleted.
        let expected = [start, 0].map(|from| self.last_stable_offset(from, high_watermark).max(start));
        assert!(
            expected.contains(&found),
            "{at}: the last stable offset is {found}, expected one of {expected:?} at high watermark \
             {high_watermark}"
        );
        let from_start = |found: AbortedTransaction| AbortedTransaction {
            first_offset: found.first_offset.max(Offset(start)),
            last_stable_offset: found.last_stable_offset.max(Offset(start)),
            ..found
        };
        for _ in 0..6 {
            let from = start + i64::try_from(rng.below(u64::try_from(end - start).unwrap() + 1)).unwrap();
            let (found, to) = consume_committed(log, from, [1, 300, 5_000][rng.index(3)]);
            let overlaps = |abort: &&AbortedTransaction| {
                from < to && from <= abort.marker_offset.get() && abort.first_offset.get() < to
            };
            let expected = |first| -> Vec<_> {
                self.starting_at(first)
                    .transactions()
                    .0
                    .iter()
                    .filter(overlaps)
                    .copied()
                    .map(from_start)
                    .collect()
            };
            let found: Vec<_> = found.into_iter().map(from_start).collect();
            // Likewise, an index that was rebuilt without a snapshot knows nothing of the deleted segments.
            let is_right = (0..=start).any(|first| found == expected(first));
            assert!(is_right, "{at}: {found:?} are aborted from {from} to {to}, not {:?}", expected(0));
        }
    }
}

/// After any truncation, deletion or crash, the last stable offset and the aborted transactions must match a scan of
/// the log from its start.
#[test]
fn the_transaction_state_of_random_logs_matches_their_batches() {
    for seed in (0..120).step_by(sample_step(4)) {
        let mut rng = Rng(seed);
        let mut node = file_backed_on(SimDisk::new(), small_segments(), "boot 0");
        let mut model = Model::default();
        let mut trace = vec![format!("seed {seed}")];
        for step in 0..250_u64 {
            let log = node.log();
            let now = now_at(step * 1_000);
            let producer = i64::try_from(rng.below(4)).unwrap();
            match rng.below(30) {
                0 => {
                    let most = log.log_end_offset().get() - log.high_watermark().get();
                    let removed_count = i64::try_from(rng.below(u64::try_from(most).unwrap() + 1)).unwrap();
                    let offset = log.log_end_offset().get() - removed_count;
                    log.truncate_to(now, Offset(offset)).unwrap();
                    drop(model.log.split_off(&offset));
                    if offset <= log.log_start_offset().get() {
                        // The log is empty and has no producer state.
                        model.log.clear();
                    }
                    trace.push(format!("truncated to {offset}"));
                }
                1 => {
                    let start = log.high_watermark().get() - i64::try_from(rng.below(20)).unwrap();
                    log.delete_records(Offset(start.max(0))).unwrap();
                    trace.push(format!("begins at {}", log.log_start_offset()));
                }
                2 | 3 => {
                    let crash = [Crash::Process, Crash::PowerLoss { seed }][rng.index(2)];
                    if crash != Crash::Process {
                        // The records after this sync may be lost.
                        log.sync().unwrap();
                        for producer in [producer, 1, 2] {
                            let offset = put(&log, within(producer, b"k"));
                            model.log.insert(offset, (producer, None));
                            let offset = end(&log, producer, false);
                            model.log.insert(offset, (producer, Some(false)));
                        }
                    }
                    if rng.one_in(4) {
                        node.manager.shutdown(now).unwrap();
                    }
                    let high_watermark = log.high_watermark();
                    drop(log);
                    node = restart(node, crash, &format!("boot {step}"));
                    let log = node.log();
                    // Restore the high watermark, as the leader would.
                    log.set_high_watermark(high_watermark);
                    drop(model.log.split_off(&log.log_end_offset().get()));
                    trace.push(format!("{crash:?}, ends at {}", log.log_end_offset()));
                }
                4 | 5 => {
                    node.manager.maintain(now);
                    trace.push("maintenance".to_owned());
                }
                6..=9 => {
                    let (mark, end) = (log.high_watermark().get(), log.log_end_offset().get());
                    let more = i64::try_from(rng.below(u64::try_from(end - mark).unwrap() + 1)).unwrap();
                    log.set_high_watermark(Offset(mark + more));
                    trace.push(format!("committed up to {}", mark + more));
                }
                10..=14 => {
                    let is_committed = rng.one_in(2);
                    let offset = end(&log, producer, is_committed);
                    model.log.insert(offset, (producer, Some(is_committed)));
                    trace.push(format!("{producer} ends at {offset}"));
                }
                15..=17 => drop(put(&log, batch(BASE_MS, &[b"outside of all transactions"]))),
                _ => {
                    let offset = put(&log, within(producer, b"k"));
                    model.log.insert(offset, (producer, None));
                    trace.push(format!("{producer} writes {offset}"));
                }
            }
            model.check(&node.log(), &mut rng, &format!("{}, step {step}", trace.join(", ")));
        }
    }
}

/// A follower receives only batches, and derives its transaction state from them.
#[test]
fn a_follower_has_the_same_transaction_state_as_its_leader() {
    let (leader, replica) = (Node::new(small_segments()), Node::new(small_segments()));
    let (from, to) = (leader.log(), replica.log());
    for round in 0..40 {
        put(&from, within(round % 3, b"k"));
        put(&from, within(7, b"k"));
        end(&from, round % 3, round % 4 == 0);
    }
    end(&from, 7, false);
    for bytes in all_batches(&from, 500) {
        to.append_as_follower(now_at(0), bytes.into(), LeaderEpoch(0)).unwrap();
    }
    assert_eq!(to.first_unstable_offset(), Some(Offset(0)), "nothing is committed yet");
    to.set_high_watermark(Offset(120));
    assert_eq!(to.first_unstable_offset(), Some(Offset(1)), "the long transaction has its marker at 120");
    to.set_high_watermark(Offset(121));
    assert_eq!(to.first_unstable_offset(), None);
    for offset in 0..121 {
        assert_eq!(consume_committed(&to, offset, 1), consume_committed(&from, offset, 1), "{offset}");
    }
    assert_eq!(brief(&consume_committed(&to, 119, 1).0), [(0, 117, 119), (7, 1, 120)]);
}

/// A lost transaction index is rebuilt from the batches. Otherwise consumers would treat aborted records as committed.
#[test]
fn a_lost_transaction_index_is_rebuilt() {
    let node = file_backed(small_segments());
    let log = node.log();
    for round in 0..40 {
        put(&log, within(round % 3, b"k"));
        put(&log, within(7, b"k"));
        end(&log, round % 3, false);
    }
    let expected = all_aborted(&log);
    node.manager.shutdown(now_at(1_000)).unwrap();
    drop(log);
    let lost: Vec<_> = node
        .disk
        .read_dir(&partition_dir())
        .unwrap()
        .into_iter()
        .filter(|entry| entry.name.ends_with(".txnindex"))
        .collect();
    assert!(lost.len() > 3, "{lost:?}");
    for entry in lost {
        node.disk.remove_file(&file(&entry.name)).unwrap();
    }
    let node = restart(node, Crash::Process, "boot-1");
    assert_eq!(all_aborted(&node.log()), expected);
}

/// After a power loss, recovery trusts the indexes of synced segments. So it must sync the ones that it rebuilds.
/// A flipped base offset must end neither the log nor the replay of the producers.
#[test]
fn a_truncation_waits_for_the_repair_of_an_earlier_base_offset() {
    for index_interval_bytes in [1, 4_096] {
        let node = Node::new(LogConfig { index_interval_bytes, ..LogConfig::default() });
        let log = node.log();
        for producer in [1, 2, 2, 2, 2] {
            put(&log, within(producer, b"key"));
        }
        node.disk.corrupt_reversibly(&segment(0, "log"), 0, 1).unwrap();
        log.truncate_to(now_at(0), Offset(4)).unwrap_err();
        node.disk.revert_corruption();
        log.truncate_to(now_at(0), Offset(4)).unwrap();
        end(&log, 2, false);
        assert_eq!(all_aborted(&log), [(2, 1, 4)]);
    }
}

#[test]
fn rebuilt_indexes_of_synced_segments_are_durable() {
    let indexes = |disk: &SimDisk, extension: &str| -> BTreeMap<String, Vec<u8>> {
        let names = disk.read_dir(&partition_dir()).unwrap().into_iter().map(|entry| entry.name);
        let with_contents = |name: String| (name.clone(), disk.read_file(&file(&name)).unwrap());
        names.filter(|name| name.ends_with(extension)).map(with_contents).collect()
    };
    for extension in [".txnindex", ".index", ".timeindex"] {
        let node = file_backed(small_segments());
        let log = node.log();
        for round in 0..40 {
            put(&log, within(round % 3, b"k"));
            end(&log, round % 3, false);
        }
        node.manager.shutdown(now_at(1_000)).unwrap();
        drop(log);
        let expected = indexes(&node.disk, extension);
        let (name, contents) = expected.first_key_value().unwrap();
        assert!(expected.len() > 1 && !contents.is_empty(), "{expected:?}");
        node.disk.remove_file(&file(name)).unwrap();
        node.disk.sync_dir(&partition_dir()).unwrap();

        let node = restart(node, Crash::Process, "boot-1");
        drop(node.log());
        assert_eq!(indexes(&node.disk.durable_copy(), extension).get(name), Some(contents), "{name}");
    }
}

/// Compaction stops at the first unstable transaction and drops aborted records. It keeps a marker and its index entry
/// while any batch of the transaction remains.
#[test]
fn compaction_drops_aborted_records_and_keeps_needed_markers() {
    let config = LogConfig {
        cleanup_policy: CleanupPolicy::COMPACT,
        min_cleanable_dirty_ratio: 0.0,
        delete_retention_ms: 5_000,
        ..small_segments()
    };
    let node = file_backed(config);
    let log = node.log();
    let mut worker = worker(&node.manager, small_steps());
    let fill = |log: &Arc<Log>, count: i32| {
        for at in 0..count {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            let key = format!("key {at}");
            builder.append(TimestampMs(BASE_MS), Some(key.as_bytes()), Some(b"value"), &[]).unwrap();
            put(log, builder.finish().unwrap());
        }
    };
    let keys = |log: &Log| -> Vec<i64> {
        all_consumed(log, 1_000)
            .into_iter()
            .filter(|(_, seen)| seen.key.as_deref() == Some(b"k"))
            .map(|(offset, _)| offset)
            .collect()
    };
    let kept = put(&log, within(1, b"k"));
    end(&log, 1, true);
    let dropped = put(&log, within(2, b"k"));
    let marker = end(&log, 2, false);
    fill(&log, 30);
    let open = put(&log, within(3, b"k"));
    fill(&log, 30);
    log.set_high_watermark(log.log_end_offset());
    clean(&mut worker, now_at(10_000));
    assert_eq!(keys(&log), [kept, open], "{dropped} was aborted, and {open} is still open");
    assert!(log.cleaned_up_to().unwrap().get() <= open);
    let open_marker = end(&log, 3, false);
    fill(&log, 30);
    // The marker is written but not committed.
    log.set_high_watermark(Offset(open_marker));
    clean(&mut worker, now_at(20_000));
    assert_eq!(keys(&log), [kept, open]);
    assert_eq!(brief(&consume_committed(&log, open, 1).0), [(3, open, open_marker)]);
    log.set_high_watermark(log.log_end_offset());
    clean(&mut worker, now_at(30_000));
    assert_eq!(keys(&log), [kept]);
    assert_eq!(all_aborted(&log), [(2, dropped, marker), (3, open, open_marker)]);
    // Until a producer expires, its last batches stay as empty batches, and so do their markers.
    let days = |count: u64| now_at(count * 24 * 60 * 60 * 1_000);
    node.manager.maintain(days(2));
    for round in 3..6 {
        fill(&log, 30);
        log.set_high_watermark(log.log_end_offset());
        clean(&mut worker, days(round));
    }
    assert_eq!(all_aborted(&log), []);
    let node = restart(node, Crash::Process, "boot-1");
    assert_eq!((keys(&node.log()), all_aborted(&node.log())), (vec![kept], vec![]));
}

/// A producer's batch of a transaction, as a client sends it.
fn sent(epoch: i16, sequence: i32) -> bytes::BytesMut {
    let options = BatchOptions {
        producer_epoch: ProducerEpoch(epoch),
        base_sequence: sequence,
        is_transactional: true,
        ..of(1)
    };
    batch_with(options, BASE_MS, &[b"v"])
}

/// Appends a batch, with verification if needed. Returns whether it was needed, and the offset or the error.
fn send(log: &Log, epoch: i16, sequence: i32) -> (bool, Result<i64, ErrorCode>) {
    let batch = sent(epoch, sequence);
    let guard = log.needs_verification(&BatchHeader::parse(&batch).unwrap(), LeaderEpoch(0));
    let origin = guard.map_or(AppendOrigin::Client, AppendOrigin::Verified);
    let appended = log.append(now_at(0), batch, origin, LeaderEpoch(0));
    (guard.is_some(), outcome(appended))
}

fn outcome(appended: Result<chronik_log::Appended, AppendError>) -> Result<i64, ErrorCode> {
    appended.map(|appended| appended.first_offset.get()).map_err(|error| error.error_code())
}

/// Ends the producer's transaction as a coordinator does. Returns whether a marker was written.
fn write_marker(
    log: &Log,
    epoch: i16,
    coordinator_epoch: i32,
    number: TransactionNumber,
) -> Result<bool, ErrorCode> {
    let appended = append_end(log, epoch, coordinator_epoch, number);
    appended.map(|appended| !appended.is_duplicate).map_err(|error| error.error_code())
}

fn append_end(
    log: &Log,
    epoch: i16,
    coordinator_epoch: i32,
    number: TransactionNumber,
) -> Result<chronik_log::Appended, AppendError> {
    let options = BatchOptions {
        producer_epoch: ProducerEpoch(epoch),
        is_control: true,
        is_transactional: true,
        ..of(1)
    };
    let mut builder = BatchBuilder::new(options);
    let marker = EndTxnMarker { control_type: ControlType::Abort, coordinator_epoch };
    builder.append_marker(TimestampMs(BASE_MS), marker).unwrap();
    let origin = AppendOrigin::EndOfTransaction(number);
    log.append(now_at(0), builder.finish().unwrap(), origin, log.latest_epoch().unwrap_or(LeaderEpoch(0)))
}

/// Another replica may still have uncommitted records of the transaction, and become the next leader.
#[test]
fn a_new_leader_writes_the_marker_of_a_transaction_that_it_does_not_know() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    let end = |number| write_marker(&log, 0, 0, TransactionNumber { number, raises_epoch: false });
    assert_eq!([1, 2].map(end), [Ok(true), Ok(false)]);
    log.begin_epoch(LeaderEpoch(1)).unwrap();
    assert_eq!([2, 3, 4].map(end), [Ok(false), Ok(true), Ok(false)]);
}

/// Otherwise the coordinator's request would never complete on a busy log with slow followers.
#[test]
fn a_repeated_marker_waits_only_for_the_original_marker() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    let ended_at = |log: &Log, number| {
        let number = TransactionNumber { number, raises_epoch: false };
        let appended = append_end(log, 0, 5, number).unwrap();
        (appended.is_duplicate, appended.last_offset.get())
    };
    let others_write = |log: &Log| put(log, batch_with(BatchOptions::default(), BASE_MS, &[b"v"]));
    assert_eq!(send(&log, 0, 0), (true, Ok(0)));
    assert_eq!(ended_at(&log, 1), (false, 1));
    for _ in 0..2 {
        others_write(&log);
        assert_eq!(ended_at(&log, 1), (true, 1));
    }
    // The same holds while the next transaction is open.
    assert_eq!(send(&log, 0, 1), (true, Ok(4)));
    assert_eq!(ended_at(&log, 1), (true, 1));
    assert_eq!(ended_at(&log, 2), (false, 5));
    drop(log);
    node.manager.shutdown(now_at(0)).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    let log = node.log();
    // After a restart the marker's offset is unknown, so the log writes it again.
    others_write(&log);
    assert_eq!(ended_at(&log, 2), (false, 7));
    others_write(&log);
    assert_eq!(ended_at(&log, 2), (true, 7));
}

/// A duplicate or late marker, or one from a fenced coordinator, must not end the producer's next transaction.
#[test]
fn a_marker_ends_one_transaction_and_no_other() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    let numbered = |number| TransactionNumber { number, raises_epoch: false };
    assert_eq!(send(&log, 0, 0), (true, Ok(0)));
    assert_eq!(write_marker(&log, 0, 5, numbered(1)), Ok(true));
    assert_eq!(write_marker(&log, 0, 5, numbered(1)), Ok(false), "nothing is open");
    assert_eq!(send(&log, 0, 1), (true, Ok(2)));
    // The marker is repeated while the next transaction is open.
    assert_eq!(write_marker(&log, 0, 5, numbered(1)), Ok(false));
    assert_eq!(log.first_unstable_offset(), Some(Offset(0)), "nothing is committed yet");
    log.set_high_watermark(Offset(3));
    assert_eq!(log.first_unstable_offset(), Some(Offset(2)));
    let fenced = Err(ErrorCode::TransactionCoordinatorFenced);
    assert_eq!(write_marker(&log, 0, 4, numbered(9)), fenced);
    assert_eq!(write_marker(&log, 0, 5, numbered(2)), Ok(true));
    // A marker with a later coordinator epoch is written even if no transaction is open.
    assert_eq!(write_marker(&log, 0, 6, numbered(1)), Ok(true));
    assert_eq!(write_marker(&log, 0, 5, numbered(3)), fenced);
    drop(log);
    node.manager.shutdown(now_at(0)).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    let log = node.log();
    assert_eq!(write_marker(&log, 0, 5, numbered(3)), fenced, "after a restart too");
    // If the epoch is bumped with each transaction, a marker without a bump is stale. Markers from Kafka's admin client
    // never bump it.
    let raising = TransactionNumber { number: 0, raises_epoch: true };
    assert_eq!(send(&log, 1, 0), (true, Ok(5)));
    assert_eq!(write_marker(&log, 1, 6, raising), Err(ErrorCode::InvalidProducerEpoch));
    assert_eq!(write_marker(&log, 1, 6, TransactionNumber::default()), Ok(true));
    assert_eq!(send(&log, 1, 1), (true, Ok(7)));
    assert_eq!(write_marker(&log, 2, 6, raising), Ok(true));
    assert_eq!(write_marker(&log, 2, 6, raising), Ok(false));
    assert_eq!(send(&log, 1, 2), (false, Err(ErrorCode::InvalidProducerEpoch)));
}

/// KIP-890: a transaction's first batch must be verified with the coordinator, and any marker in between invalidates
/// the verification.
#[test]
fn a_batch_opens_a_transaction_only_after_verification() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    let header = |epoch, sequence| BatchHeader::parse(&sent(epoch, sequence)).unwrap();
    let rejected = || outcome(append(&log, sent(0, 0)));
    assert_eq!(rejected(), Err(ErrorCode::NotEnoughReplicas));
    let early = log.needs_verification(&header(0, 0), LeaderEpoch(0)).unwrap();
    // The transaction ends before the batch is appended.
    assert_eq!(write_marker(&log, 0, 0, TransactionNumber::default()), Ok(true));
    let late = log.append(now_at(0), sent(0, 0), AppendOrigin::Verified(early), LeaderEpoch(0));
    assert_eq!(outcome(late), Err(ErrorCode::NotEnoughReplicas));
    // A marker invalidates the guard even if it is not written.
    let early = log.needs_verification(&header(0, 0), LeaderEpoch(0)).unwrap();
    assert_eq!(write_marker(&log, 0, 0, TransactionNumber::default()), Ok(false));
    let late = log.append(now_at(0), sent(0, 0), AppendOrigin::Verified(early), LeaderEpoch(0));
    assert_eq!(outcome(late), Err(ErrorCode::NotEnoughReplicas));
    assert_eq!(send(&log, 0, 0), (true, Ok(1)));
    assert!(log.has_open_transaction(ProducerId(1), ProducerEpoch(0)));
    assert_eq!(send(&log, 0, 1), (false, Ok(2)));
    assert_eq!(write_marker(&log, 0, 0, TransactionNumber::default()), Ok(true));
    assert!(!log.has_open_transaction(ProducerId(1), ProducerEpoch(0)));
    // Duplicates and batches that will be rejected need no verification.
    assert_eq!(send(&log, 0, 1), (false, Ok(2)));
    assert_eq!(send(&log, 0, 7), (false, Err(ErrorCode::OutOfOrderSequenceNumber)));
    // Another leader may have ended the transaction in between.
    let earlier = log.needs_verification(&header(0, 2), LeaderEpoch(0)).unwrap();
    let later = log.append(now_at(0), sent(0, 2), AppendOrigin::Verified(earlier), LeaderEpoch(2));
    assert_eq!(outcome(later), Err(ErrorCode::NotEnoughReplicas));
    // An unknown producer may start at any sequence, unless its sequence restarts with each transaction.
    let of_other = || {
        let options = BatchOptions { base_sequence: 3, is_transactional: true, ..of(2) };
        batch_with(options, BASE_MS, &[b"v"])
    };
    let guard = log.needs_verification(&BatchHeader::parse(&of_other()).unwrap(), LeaderEpoch(2)).unwrap();
    let at_zero = AppendOrigin::Verified(guard.require_zero_sequence());
    let appended = log.append(now_at(0), of_other(), at_zero, LeaderEpoch(2));
    assert_eq!(outcome(appended), Err(ErrorCode::OutOfOrderSequenceNumber));
    let appended = log.append(now_at(0), of_other(), AppendOrigin::Verified(guard), LeaderEpoch(2));
    assert_eq!(outcome(appended), Ok(4));
}

#[test]
fn a_marker_that_raises_the_epoch_keeps_the_guard_of_the_next_transaction() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    let guard = |epoch| log.needs_verification(&BatchHeader::parse(&sent(epoch, 0)).unwrap(), LeaderEpoch(0));
    let append = |epoch, guard: Option<_>| {
        outcome(log.append(now_at(0), sent(epoch, 0), AppendOrigin::Verified(guard.unwrap()), LeaderEpoch(0)))
    };
    let raising = |number| TransactionNumber { number, raises_epoch: true };
    let (late, next) = (guard(0), guard(1));
    assert_eq!(write_marker(&log, 1, 0, raising(1)), Ok(true));
    assert_eq!(append(0, late), Err(ErrorCode::InvalidProducerEpoch));
    assert_eq!(append(1, next), Ok(1));
    assert_eq!(write_marker(&log, 2, 0, raising(2)), Ok(true));
    // A marker that is not written raises nothing.
    let late = guard(2);
    assert_eq!(write_marker(&log, 3, 0, raising(3)), Ok(false));
    assert_eq!(append(2, late), Err(ErrorCode::NotEnoughReplicas));
    // Nor does one with the highest epoch, which its transaction may have had too.
    let late = guard(i16::MAX);
    assert_eq!(write_marker(&log, i16::MAX, 1, raising(4)), Ok(true));
    assert_eq!(append(i16::MAX, late), Err(ErrorCode::NotEnoughReplicas));
}

/// A marker lost in an unclean election must not block consumers forever, and a live transaction must not be aborted by
/// mistake.
#[test]
fn a_hanging_transaction_is_aborted_unless_its_producer_continues() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    let abort = || {
        let marker =
            control_batch(BatchOptions { producer_epoch: ProducerEpoch(0), ..of(1) }, BASE_MS, false);
        log.append(now_at(0), marker, AppendOrigin::HangingTransactionAbort, LeaderEpoch(0)).unwrap()
    };
    assert_eq!(log.open_transactions(), []);
    assert_eq!(send(&log, 0, 0), (true, Ok(0)));
    assert_eq!(log.open_transactions()[0].current_txn_start_offset, Some(Offset(0)));
    assert!(abort().is_duplicate, "the transaction is not marked as possibly hanging");
    assert!(!log.mark_possibly_hanging(ProducerId(1), Offset(7)));
    assert!(log.mark_possibly_hanging(ProducerId(1), Offset(0)));
    assert_eq!(log.first_unstable_offset(), Some(Offset(0)));
    assert_eq!(send(&log, 0, 1), (true, Ok(1)), "its coordinator knows it");
    assert!(abort().is_duplicate);
    assert!(log.mark_possibly_hanging(ProducerId(1), Offset(0)));
    assert!(!abort().is_duplicate);
    log.set_high_watermark(log.log_end_offset());
    assert_eq!(log.first_unstable_offset(), None);
}

#[test]
fn abort_survives_a_crash_after_a_checkpoint_could_not_write_its_index() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    put(&log, within(1, b"key"));
    node.manager.maintain(now_at(100_000));
    end(&log, 1, false);
    node.disk.inject(FaultRule::once(Operation::Write, ".txnindex", Fault::NoSpace));
    node.manager.maintain(now_at(105_000));
    drop(log);
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!(all_aborted(&node.log()), [(1, 0, 1)]);
}
