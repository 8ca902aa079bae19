//! Which records become rows, and in which files.

use std::sync::Arc;

use chronik_metadata::RemoteContents;
use chronik_protocol::records::{BatchHeader, BatchOptions, Compression, empty_batch};
use chronik_remote::restore::LEADER_EPOCH_MARGIN;
use chronik_remote::{Aborted, ObjectBuilder};
use chronik_table::append::append;
use chronik_table::data::read_rows;
use chronik_table::rows::initial_columns;
use chronik_table::{
    Attempt, Context, Gap, Host, Layout, Mode, Partitioning, Progress, TableError, TableFile, Typing, Value,
};
use chronik_types::{LeaderEpoch, Offset, ProducerId};

use crate::world::{APPEND, Fault, NewRecord, UPSERT, World, batch, run};

const DAY_MS: i64 = 86_400_000;
const RECORD: NewRecord<'_> = (DAY_MS, Some("key"), Some("value"));

struct Table {
    world: Arc<World>,
    context: Context,
    progress: Progress,
    files: Vec<TableFile>,
}

impl Table {
    fn new(partition_count: usize, layout: Layout) -> (Arc<World>, Self) {
        let world = World::new(partition_count, layout);
        let progress = Progress::start(&world.topic());
        let mut table =
            Self { context: world.context(), world: Arc::clone(&world), progress, files: Vec::new() };
        assert_eq!(table.append().unwrap_or_default(), []);
        (world, table)
    }

    /// The partitions and offsets of the new rows.
    fn append(&mut self) -> Result<Vec<(i32, i64)>, TableError> {
        let (topic, mut attempt) = (self.world.topic(), Attempt::new(1, self.world.random()));
        run(self.progress.verify(&self.context, &topic))?;
        let columns = initial_columns(topic.config.layout.mode, Typing::Declared, None);
        let appended = run(append(&self.context, &mut attempt, &topic, columns, self.progress.clone()))?;
        self.progress = appended.progress;
        self.files = appended.change.added.into_iter().map(|entry| entry.file).collect();
        let mut rows = Vec::new();
        for file in &self.files {
            let bytes = self.world.bucket.objects()[&self.context.place.key(&file.name)].clone();
            for row in read_rows(&file.name, bytes).unwrap().1 {
                let [Value::Int(partition), Value::Long(offset), ..] = row[..] else { panic!("{row:?}") };
                rows.push((partition, offset));
            }
        }
        rows.sort_unstable();
        Ok(rows)
    }
}

#[test]
fn only_checkpointed_records_become_rows() {
    let (world, mut table) = Table::new(2, APPEND);
    world.produce(0, &[RECORD]);
    let second = BatchOptions { base_offset: Offset(1), ..world.next_batch(1) };
    world.upload(1, &[batch(world.next_batch(1), &[RECORD]), batch(second, &[RECORD])], Vec::new());
    world.change_head(1, |head| head.checkpointed_end_offset = 1);
    assert_eq!(table.append().unwrap(), [(0, 0), (1, 0)]);
    assert_eq!((table.files.len(), table.progress.lag(&world.topic())), (1, 0));
    world.change_head(1, |head| head.checkpointed_end_offset = 2);
    assert_eq!(table.append().unwrap(), [(1, 1)]);
}

#[test]
fn aborted_records_and_markers_have_no_rows() {
    let (world, mut table) = Table::new(1, APPEND);
    let steps = [(7, false), (7, true), (7, false), (8, false), (7, true), (7, false)];
    let batches = (0..).zip(steps).map(|(offset, (producer, is_control))| {
        let (base_offset, producer_id) = (Offset(offset), ProducerId(producer));
        batch(
            BatchOptions {
                base_offset,
                producer_id,
                is_control,
                is_transactional: true,
                ..world.next_batch(0)
            },
            &[RECORD],
        )
    });
    world.upload(
        0,
        &batches.collect::<Vec<_>>(),
        vec![Aborted { marker_offset: 4, producer_id: 7, first_offset: 2 }],
    );
    assert_eq!(table.append().unwrap(), [(0, 0), (0, 3), (0, 5)]);
}

#[test]
fn offsets_that_retention_has_passed_are_a_gap_unless_the_table_is_new() {
    let (world, mut table) = Table::new(2, APPEND);
    for partition in 0..2 {
        world.produce(partition, &[RECORD; 3]);
        world.change_head(partition, |head| head.start_offset = 2);
        assert_eq!(table.append().unwrap(), [(partition.try_into().unwrap(), 2)]);
        world.advance(60_000);
    }
    assert_eq!(table.progress.gaps, [Gap { partition: 1, start_offset: 0, end_offset: 2 }]);
    assert_eq!((table.progress.skipped_count, table.progress.positions[0].first_offset), (2, 2));
}

#[test]
fn restore_that_lowers_the_log_start_offset_closes_the_gap() {
    let (world, mut table) = Table::new(1, APPEND);
    world.produce(0, &[RECORD]);
    table.append().unwrap();
    world.change_head(0, |head| head.start_offset = 9);
    assert_eq!((table.append().unwrap(), table.progress.skipped_count), (vec![], 8));
    world.topic.lock().generation += 1;
    world.change_head(0, |head| head.start_offset = 0);
    world.produce(0, &[RECORD]);
    assert_eq!((table.append().unwrap(), table.progress.skipped_count), (vec![(0, 1)], 0));
}

#[test]
fn restore_pauses_the_table_only_if_it_loses_records_that_have_rows() {
    for restored_end in [1, 2] {
        let (world, mut table) = Table::new(1, APPEND);
        world.produce(0, &[RECORD]);
        world.produce(0, &[RECORD]);
        table.append().unwrap();
        world.topic.lock().generation += 1;
        world.change_head(0, |head| head.contents.as_mut().unwrap().end_offset = restored_end);
        assert_eq!(
            run(table.progress.clone().verify(&table.context, &world.topic())).is_ok(),
            restored_end == 2
        );
        let options = BatchOptions {
            partition_leader_epoch: LeaderEpoch(LEADER_EPOCH_MARGIN - 1),
            ..world.next_batch(0)
        };
        world.upload(0, &[batch(options, &[RECORD; 2])], Vec::new());
        assert_eq!(table.append().ok(), (restored_end == 2).then(|| vec![(0, 2), (0, 3)]));
    }
}

#[test]
fn new_upload_pauses_the_table_only_if_it_replaces_records_that_have_rows() {
    // The offset and the leader epoch of each batch.
    for (batches, continues) in [
        (&[(0, 0), (1, 0), (2, 0), (3, 1)][..], true),
        (&[(0, 0), (3, 1)], true),
        (&[(0, 0), (1, 0), (2, 1), (3, 1)], false),
        (&[(0, 0), (1, 1)], false),
        (&[(0, 1), (3, 1)], false),
    ] {
        let (world, mut table) = Table::new(1, APPEND);
        world.produce(0, &[RECORD; 3]);
        table.append().unwrap();
        world.change_head(0, |head| {
            (head.contents, head.checkpointed_end_offset, head.version, head.cleared_version) =
                (None, 0, 3, 3);
        });
        assert_eq!(table.append().unwrap(), []);
        for &(offset, epoch) in batches {
            let (base_offset, partition_leader_epoch) = (Offset(offset), LeaderEpoch(epoch));
            let options = BatchOptions { base_offset, partition_leader_epoch, ..BatchOptions::default() };
            world.upload(0, &[batch(options, &[RECORD])], Vec::new());
        }
        let rows = table.append().map_err(|error| matches!(error, TableError::Paused(_)));
        assert_eq!(rows, if continues { Ok(vec![(0, 3)]) } else { Err(true) }, "{batches:?}");
    }
}

#[test]
fn skipped_lost_objects_are_a_gap_but_compacted_batches_are_not() {
    let (world, mut table) = Table::new(1, APPEND);
    let compacted = empty_batch(&BatchHeader::parse(&batch(world.next_batch(0), &[RECORD; 2])).unwrap());
    let (_, lost) = ObjectBuilder::without_records(2..5, &RemoteContents::default(), LeaderEpoch(0));
    world.upload(0, &[compacted.to_vec(), lost], Vec::new());
    world.produce(0, &[RECORD]);
    assert_eq!(table.append().unwrap(), [(0, 5)]);
    assert_eq!(table.progress.gaps, [Gap { partition: 0, start_offset: 2, end_offset: 5 }]);
}

#[test]
fn unreadable_partition_does_not_delay_the_others() {
    let (world, mut table) = Table::new(2, APPEND);
    world.produce(0, &[RECORD]);
    world.produce(1, &[RECORD]);
    world.set_faults(|_, key| key.contains("/0/").then_some(Fault::Refuse));
    assert_eq!(table.append().unwrap(), [(1, 0)]);
    assert!(matches!(table.append(), Err(TableError::Remote(_))));
}

#[test]
fn unavailable_registry_makes_no_invalid_rows() {
    let (world, mut table) = Table::new(1, Layout { mode: Mode::Schema, ..APPEND });
    world.produce(0, &[RECORD]);
    assert!(matches!(table.append(), Err(TableError::Registry(_))));
}

#[test]
fn malformed_batch_is_a_gap() {
    let (world, mut table) = Table::new(1, APPEND);
    let mut malformed = batch(world.next_batch(0), &[RECORD; 2]);
    *malformed.last_mut().unwrap() = 0x7e;
    world.upload(0, &[malformed], Vec::new());
    world.produce(0, &[RECORD]);
    assert_eq!(table.append().unwrap(), [(0, 0), (0, 2)]);
    assert_eq!(table.progress.gaps, [Gap { partition: 0, start_offset: 1, end_offset: 2 }]);
}

#[test]
fn rows_are_grouped_by_the_period_of_their_timestamp() {
    for (partitioning, expected) in
        [(Partitioning::Day, [None, Some(0), Some(1)]), (Partitioning::Hour, [None, Some(23), Some(24)])]
    {
        let (world, mut table) = Table::new(1, Layout { partitioning, ..APPEND });
        world.produce(0, &[DAY_MS, DAY_MS - 1, -1, DAY_MS + 1].map(|timestamp| (timestamp, None, None)));
        assert_eq!(table.append().unwrap().len(), 4);
        assert_eq!(table.files.iter().map(|file| file.partition).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn shuffled_backlog_above_the_memory_takes_several_commits_within_one_batch() {
    let (world, mut table) = Table::new(1, APPEND);
    table.context.memory_bytes = 128 << 10;
    let records: Vec<_> =
        (0..300).map(|index| (index * 1_999 % 3_650 * DAY_MS, None, Some("value"))).collect();
    world.upload(
        0,
        &[batch(BatchOptions { compression: Compression::Zstd, ..world.next_batch(0) }, &records)],
        Vec::new(),
    );
    let mut rows = Vec::new();
    while 0 < table.progress.lag(&world.topic()) {
        rows.extend(table.append().unwrap());
        assert!(table.files.len() < 150, "{}", table.files.len());
    }
    assert_eq!(rows, (0..300).map(|offset| (0, offset)).collect::<Vec<_>>());
}

#[test]
fn upsert_table_reports_compaction_only_after_a_long_lag() {
    for (lag_ms, next_offset, is_reported) in [(10, 5, false), (2_000, 2, false), (2_000, 5, true)] {
        let (world, mut table) = Table::new(1, UPSERT);
        world.topic.lock().config.tombstone_retention_ms = Some(1_000);
        world.produce(0, &[RECORD, (DAY_MS, Some("erased"), None)]);
        assert_eq!(table.append().unwrap(), [(0, 0)]);
        world.advance(lag_ms);
        world.upload(
            0,
            &[batch(BatchOptions { base_offset: Offset(next_offset), ..world.next_batch(0) }, &[RECORD])],
            Vec::new(),
        );
        assert_eq!(table.append().unwrap(), [(0, next_offset)]);
        assert_eq!((table.progress.may_lack_tombstones, table.progress.skipped_count), (is_reported, 0));
    }
}
