//! Upserts and merges, compared with a model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use chronik_disk::DiskFile;
use chronik_table::data::read_rows;
use chronik_table::merge::merge;
use chronik_table::upsert::{Keys, supersede};
use chronik_table::{
    Attempt, Change, Content, Context, Field, Host as _, Index, TableError, TableFile, Type, Value,
};

use crate::files::{Random, Row, all_types, any_row, bytes, encode, footer, optional, required};
use crate::world::{UPSERT, World, run};

/// A partition, a key, and the value's columns unless it is a tombstone.
type Record = (i32, Option<i32>, Option<Row>);

struct Table {
    world: Arc<World>,
    context: Context,
    index: Index,
    fields: Vec<Field>,
    /// The content, schema id and partition of new files.
    kind: (Content, i32, Option<i32>),
    group_rows: usize,
    live: Vec<TableFile>,
    version: u64,
    /// The expected row at each offset, and the latest offset of each key.
    model: Vec<Option<Row>>,
    latest: BTreeMap<(i32, i32), usize>,
}

impl Table {
    fn new(value_fields: Vec<Field>) -> Self {
        let world = World::new(1, UPSERT);
        let mut fields = vec![
            required(1, "kafka_partition", Type::Int),
            required(2, "kafka_offset", Type::Long),
            optional(4, "kafka_key", Type::Binary),
        ];
        fields.extend(value_fields);
        Self {
            context: world.context(),
            world,
            index: Index::default(),
            fields,
            kind: (Content::Data, 3, None),
            group_rows: 1_000,
            live: Vec::new(),
            version: 0,
            model: Vec::new(),
            latest: BTreeMap::new(),
        }
    }

    fn commit(&mut self, records: impl IntoIterator<Item = Record>) -> Change {
        self.try_commit(records).unwrap()
    }

    /// The model keeps the records of a failed commit.
    fn try_commit(&mut self, records: impl IntoIterator<Item = Record>) -> Result<Change, TableError> {
        let (mut keys, mut rows) = (Keys::default(), Vec::new());
        for (partition, key, values) in records {
            let offset = i64::try_from(self.model.len()).unwrap();
            // The key 0 is empty, which is not the same as none.
            let text = |key: i32| key.to_string().trim_start_matches('0').to_owned();
            if let Some(key) = key {
                keys.insert(partition, text(key).as_bytes(), offset);
                if let Some(former) = self.latest.insert((partition, key), self.model.len()) {
                    self.model[former] = None;
                }
            }
            let first =
                vec![Value::Int(partition), Value::Long(offset), key.map(text).map_or(Value::Null, bytes)];
            let row = values.map(|values| [first, values].concat());
            rows.extend(row.clone());
            self.model.push(row);
        }
        let (mut attempt, mut change) = (Attempt::new(self.version, self.world.random()), Change::default());
        if !rows.is_empty() {
            let file = encode(&self.fields, &rows, self.group_rows);
            change.added.push(run(attempt.put(&self.context.place, file, self.kind)).unwrap());
        }
        run(supersede(&self.context, &mut self.index, &mut attempt, &self.live, keys, &mut change))?;
        Ok(self.apply(change))
    }

    fn apply(&mut self, change: Change) -> Change {
        self.version += 1;
        for file in &change.removed {
            self.live.remove(self.live.iter().position(|it| it == file).unwrap());
            self.world.bucket.objects().remove(&self.context.place.key(&file.name));
        }
        self.live.extend(change.added.iter().map(|entry| entry.file.clone()));
        change
    }

    fn merge(&mut self, purges: bool) -> Result<Option<Change>, TableError> {
        let change = run(merge(
            &self.context,
            &mut self.index,
            &mut Attempt::new(self.version, 7),
            &self.live,
            purges,
            None,
        ))?;
        Ok(change.map(|change| self.apply(change)))
    }

    /// Merges until nothing is due. Returns the number of snapshots.
    fn settle(&mut self, purges: bool) -> usize {
        (0..10).find(|_| self.merge(purges).unwrap().is_none()).unwrap()
    }

    fn files(&self, content: Content) -> impl Iterator<Item = &TableFile> {
        self.live.iter().filter(move |file| file.content == content)
    }

    fn object(&self, file: &TableFile) -> Bytes {
        self.world.bucket.objects()[&self.context.place.key(&file.name)].clone()
    }

    fn verify(&self) {
        let read = |file: &TableFile| {
            let rows = read_rows(&file.name, self.object(file)).unwrap().1;
            assert_eq!(rows.len() as u64, file.row_count);
            rows
        };
        let mut deleted = BTreeSet::new();
        for file in self.files(Content::Deletes) {
            let mut former = None;
            for row in read(file) {
                let [Value::Bytes(url), Value::Long(position)] = &row[..] else { panic!("{row:?}") };
                let entry = (url.to_vec(), *position);
                assert!(former.replace(entry.clone()) < former, "a delete file is not sorted");
                assert!(deleted.insert(entry), "a position is listed twice");
            }
        }
        let mut found = vec![None; self.model.len()];
        for file in self.files(Content::Data) {
            let (url, mut has_rows) = (self.context.place.url(&file.name).into_bytes(), false);
            for (row, _) in
                read(file).into_iter().zip(0..).filter(|(_, at)| !deleted.remove(&(url.clone(), *at)))
            {
                let Value::Long(offset) = row[1] else { panic!("{row:?}") };
                assert_eq!(found[usize::try_from(offset).unwrap()].replace(row), None);
                has_rows = true;
            }
            assert!(has_rows, "a wholly deleted file is live");
        }
        assert!(deleted.is_empty(), "a position refers to no live row");
        assert_eq!(found.iter().zip(&self.model).find(|(found, expected)| found != expected), None);
    }
}

const KEYLESS: Record = (0, None, Some(Vec::new()));

fn put(key: i32) -> Record {
    (0, Some(key), Some(Vec::new()))
}

fn delete(key: i32) -> Record {
    (0, Some(key), None)
}

fn binary() -> Vec<Field> {
    vec![optional(5, "value", Type::Binary)]
}

fn noise(random: &mut Random, length: i32) -> Row {
    vec![bytes((0..length).map(|_| u8::try_from(random.below(256)).unwrap()).collect::<Vec<_>>())]
}

#[test]
fn a_key_is_inserted_updated_and_deleted_within_a_commit_and_across_a_merge() {
    let mut table = Table::new(Vec::new());
    assert!(table.commit([put(1), put(1), delete(1)]).added.is_empty());
    for records in [vec![put(1), delete(1), put(1)], vec![put(1)], vec![delete(1)], vec![put(1)]] {
        table.commit(records);
        table.verify();
        for _ in 0..8 {
            table.commit([KEYLESS]);
        }
        table.settle(false);
        assert_eq!(table.live.len(), 1);
        table.verify();
    }
}

#[test]
fn random_upserts_and_merges_match_the_model() {
    for seed in 0..6 {
        let fields = if seed == 0 { all_types() } else { Vec::new() };
        let (mut table, mut random) = (Table::new(fields.clone()), Random(seed));
        let key_count = 200 >> seed;
        table.group_rows = 12;
        // Without memory, each row group is a run on disk.
        table.context.memory_bytes *= usize::from(seed % 2 == 0);
        for _ in 0..30 {
            table.kind.1 += i32::from(random.below(20) == 0);
            if random.below(10) == 0 {
                table.index = Index::default();
            }
            let change = table.commit((0..random.below(20)).map(|_| {
                let key = (random.below(20) > 0).then(|| random.below(key_count));
                (random.below(2), key, (random.below(5) > 0).then(|| any_row(&fields, &mut random)))
            }));
            assert!(change.added.iter().filter(|it| it.file.content == Content::Deletes).count() <= 1);
            table.verify();
            if random.below(3) == 0 && table.settle(random.below(5) == 0) > 0 {
                table.verify();
            }
        }
    }
}

#[test]
fn a_commit_reads_only_its_own_file_and_the_index_stays_small() {
    let mut table = Table::new(Vec::new());
    table.context.memory_bytes = 1 << 20;
    for round in 0..40 {
        // Every key is written four times, and the key -1 very often.
        table.commit((0..500).map(|key| put((round * 500 + key) * 7 % 5_000)).chain(vec![put(-1); 200]));
        table.settle(false);
    }
    table.commit([put(3)]);
    table.settle(false);
    table.world.requests.lock().clear();
    let added = table.commit([put(4)]).added.remove(0).file;
    let reads: Vec<_> = table.world.requests.lock().iter().filter(|it| it.0 == "get").cloned().collect();
    assert_eq!(reads, [("get", table.context.place.key(&added.name))]);
    let open: Vec<_> = table.world.temporary.lock().iter().filter_map(Weak::upgrade).collect();
    let size_bytes: u64 = open.iter().map(|it| it.len_bytes().unwrap()).sum();
    assert!(open.len() < 10 && size_bytes < 100 * 5_000, "{} files, {size_bytes} bytes", open.len());
    table.verify();
}

#[test]
fn a_damaged_or_unwritable_index_fails_one_commit_and_gives_no_wrong_row() {
    type Damage = fn(&Table, &dyn DiskFile);
    let damages: [Damage; 4] = [
        |_, file| file.write_all_at(&[1], 5_000).unwrap(),
        |_, file| file.truncate(4_096).unwrap(),
        |_, file| {
            let mut block = [0; 4_096];
            file.read_at(&mut block, 0).unwrap();
            file.write_all_at(&block, 4_096).unwrap();
        },
        |table, _| table.world.disk.set_capacity_bytes(Some(0)),
    ];
    for damage in damages {
        let mut table = Table::new(Vec::new());
        table.context.memory_bytes = 1 << 20;
        table.commit((0..1_000).map(put));
        let file = table.world.temporary.lock().iter().find_map(Weak::upgrade).unwrap();
        damage(&table, &*file);
        let (model, latest) = (table.model.clone(), table.latest.clone());
        assert!(matches!(table.try_commit((0..500).map(put)), Err(TableError::Index(_))));
        (table.model, table.latest) = (model, latest);
        table.world.disk.set_capacity_bytes(None);
        table.commit((250..750).map(put));
        table.verify();
    }
}

#[test]
fn a_file_is_rewritten_at_a_quarter_deleted_or_by_a_purge() {
    let mut table = Table::new(Vec::new());
    table.commit((0..100).map(put));
    table.commit((0..24).map(delete));
    assert_eq!(table.settle(false), 0);
    table.commit([delete(24)]);
    assert_eq!((table.settle(false), table.live.len()), (1, 1));
    table.commit([delete(25)]);
    assert_eq!((table.settle(false), table.settle(true), table.live.len()), (0, 1, 1));
    table.verify();
}

#[test]
fn a_delete_file_has_the_reserved_ids_and_whole_paths_as_bounds() {
    let mut table = Table::new(Vec::new());
    let added = table.commit([put(1), put(1)]).added;
    let fields =
        [required(2_147_483_546, "file_path", Type::String), required(2_147_483_545, "pos", Type::Long)];
    assert_eq!(read_rows("f", table.object(&added[1].file)).unwrap().0, fields);
    let url = Some(table.context.place.url(&added[0].file.name).into_bytes());
    assert_eq!((&added[1].metrics[0].lower, &added[1].metrics[0].upper), (&url, &url));
}

#[test]
fn delete_files_stay_few_and_forget_removed_files() {
    let mut table = Table::new(Vec::new());
    table.context.memory_bytes = 0;
    table.commit((0..3_000).map(put));
    table.commit([put(-1), put(-2)]);
    let large = table.commit((-1..2_000).map(delete)).added.remove(0).file;
    for round in 0..20 {
        table.commit((0..30).map(|key| delete(1_990 + round * 20 + key)));
        assert!(table.files(Content::Deletes).count() <= 3 && table.live.contains(&large));
    }
    table.verify();
    let change = table.commit([delete(-2), delete(2_999)]);
    // The rest of the large file takes no other positions.
    assert!(change.removed.contains(&large) && change.added[0].file.row_count == large.row_count - 1);
    table.verify();
}

#[test]
fn a_thousand_small_commits_never_have_more_than_thirty_files() {
    let (mut table, mut random) = (Table::new(binary()), Random(1));
    let (mut appended, mut merged) = (0, 0);
    for _ in 0..1_000 {
        let length = 1 << random.below(15);
        appended += table.commit([(0, None, Some(noise(&mut random, length)))]).added[0].file.size_bytes;
        assert!(table.live.len() <= 30);
        merged +=
            table.merge(false).unwrap().map_or(0, |it| it.added.iter().map(|it| it.file.size_bytes).sum());
    }
    assert!(merged < 5 * appended, "{merged} bytes were merged for {appended}");
    table.verify();
}

#[test]
fn only_eight_files_of_one_schema_and_partition_are_due() {
    let mut table = Table::new(Vec::new());
    for (schema_id, partition) in [(1, None), (1, Some(5)), (2, Some(5))].repeat(7) {
        table.kind = (Content::Data, schema_id, partition);
        table.commit([KEYLESS]);
    }
    table.world.requests.lock().clear();
    assert_eq!((table.settle(true), table.world.requests.lock().len()), (0, 0));
    table.commit([KEYLESS]);
    let file = table.merge(false).unwrap().unwrap().added.remove(0).file;
    assert_eq!((file.row_count, file.schema_id(), file.partition), (8, Some(2), Some(5)));
    assert_eq!(footer(&table.object(&file)).num_row_groups(), 1);
}

#[test]
fn a_backlog_of_files_is_merged_in_bounded_snapshots() {
    let mut table = Table::new(Vec::new());
    for index in 0..600 {
        table.kind.2 = Some(index / 8);
        table.commit([KEYLESS]);
    }
    assert_eq!((table.settle(false), table.live.len()), (2, 75));
    table.verify();
}

#[test]
fn compressible_row_groups_are_copied_or_joined_within_the_memory_and_keep_their_metrics() {
    let mut table = Table::new([binary(), all_types()].concat());
    let mut random = Random(1);
    table.context.memory_bytes = 900_000;
    for length in [30_000, 30_000, 30_000, 30_000, 30_000, 90_000, 90_000, 30_000] {
        let mut row = [vec![bytes(vec![1; length])], any_row(&all_types(), &mut random)].concat();
        row[5] = Value::Double(if length == 90_000 { f64::NAN } else { 1.0 });
        table.commit([(0, None, Some(row))]);
    }
    let entry = table.merge(false).unwrap().unwrap().added.remove(0);
    let (file, rows) = (table.object(&entry.file), table.model.into_iter().flatten().collect::<Vec<_>>());
    let footer = footer(&file);
    assert_eq!([0, 1, 2, 3, 4].map(|index| footer.row_group(index).num_rows()), [3, 2, 1, 1, 1]);
    // A NaN does not equal itself, but its encoding does.
    let expected = encode(&table.fields, &rows, 8);
    assert_eq!(encode(&table.fields, &read_rows("f", file).unwrap().1, 8).bytes, expected.bytes);
    assert_eq!(entry.metrics, expected.metrics);
}

#[test]
fn files_fit_the_memory_also_if_a_larger_one_is_rewritten() {
    let (mut table, mut random) = (Table::new(binary()), Random(1));
    (table.context.memory_bytes, table.group_rows) = (900_000, 1);
    table.commit((0..20).map(|key| (0, Some(key), Some(noise(&mut random, 50_000)))));
    for key in 19..29 {
        table.commit([(0, Some(key), Some(noise(&mut random, 70_000)))]);
    }
    table.settle(true);
    assert!(table.live.iter().all(|file| file.size_bytes < 360_000), "{:?}", table.live);
    table.verify();
}

#[test]
fn a_footer_beyond_the_first_request_is_read() {
    let mut table = Table::new((10..110).map(|id| optional(id, &format!("{id:03000}"), Type::Int)).collect());
    table.commit([1, 1].map(|key| (0, Some(key), Some(vec![Value::Null; 100]))));
    assert_eq!(table.settle(false), 1);
    table.verify();
}

#[test]
fn a_corrupt_value_stops_merges_but_not_the_scan_of_keys() {
    // The first row group would be decoded, the second one copied.
    for length in [20_000, 60_000] {
        let mut table = Table::new(binary());
        table.context.memory_bytes = 0;
        let file = table.commit([(0, None, Some(noise(&mut Random(1), length)))]).added.remove(0).file;
        let (key, mut corrupt) = (table.context.place.key(&file.name), table.object(&file).to_vec());
        corrupt[10_000] ^= 1;
        table.world.bucket.objects().insert(key.clone(), corrupt.into());
        for key in 0..7 {
            table.commit([put(key)]);
        }
        for expected in ["checksum", "does not exist"] {
            let error = table.merge(false).unwrap_err();
            assert!(
                matches!(&error, TableError::Unreadable { name, cause } if *name == file.name && cause.contains(expected)),
                "{error}"
            );
            table.world.bucket.objects().remove(&key);
        }
    }
}
