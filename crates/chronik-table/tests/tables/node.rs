//! A node that drives a writer, and reads its table as a query does.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use chronik_remote::Store;
use chronik_table::data::read_rows;
use chronik_table::format::{Manifest, Metadata, Snapshot, name_of, parse_entries, parse_manifest_list};
use chronik_table::{
    Content, Host, Layout, Place, Publication, Step, TableError, TableFile, Value, Writer, versions,
};

use crate::world::{World, run};

pub(crate) const HINT: &str = "metadata/version-hint.text";
pub(crate) const DAY_MS: u64 = 86_400_000;

pub(crate) struct Node {
    pub(crate) world: Arc<World>,
    pub(crate) writer: Writer,
    pub(crate) publication: Publication,
    /// Without faults.
    pub(crate) place: Place,
}

impl Node {
    pub(crate) fn start(world: &Arc<World>) -> Self {
        let context = world.context();
        let place = Place { store: Store::new(world.bucket.clone()), ..context.place.clone() };
        Self {
            world: Arc::clone(world),
            writer: Writer::new(context),
            publication: Publication::default(),
            place,
        }
    }

    /// Creates a table, and commits this many rows one by one.
    pub(crate) fn with_rows(layout: Layout, count: usize) -> Self {
        let mut node = Self::start(&World::new(1, layout));
        node.step().unwrap();
        node.commit_rows(count);
        node
    }

    pub(crate) fn restart(&mut self) {
        self.writer = Writer::new(self.world.context());
    }

    pub(crate) fn step(&mut self) -> Result<Step, TableError> {
        run(self.writer.step(&self.world.topic(), self.publication))
    }

    pub(crate) fn rebuild(&mut self) -> Result<(), TableError> {
        run(self.writer.rebuild(&self.world.topic(), self.publication))
    }

    /// Produces a record after a commit interval. Its key is its offset.
    pub(crate) fn produce(&self) {
        self.world.advance(1_000);
        let key = self.world.head(0).end_offset().to_string();
        self.world.produce(0, &[(self.world.now().wall.get(), Some(&key), Some("value"))]);
    }

    pub(crate) fn commit_rows(&mut self, count: usize) {
        for _ in 0..count {
            self.produce();
            self.step().unwrap();
        }
    }

    /// Makes the steps that the writer requests within this time.
    pub(crate) fn run_for(&mut self, ms: u64) {
        let end = self.world.now().monotonic.plus_ms(ms);
        for _ in 0..10_000 {
            let step = self.step().unwrap();
            let has_lag = self.writer.summary().unwrap().progress.lag(&self.world.topic()) > 0;
            let next = if has_lag { step.append_at.min(step.maintain_at) } else { step.maintain_at };
            self.world.advance(next.min(end).since_ms(self.world.now().monotonic));
            if end < next {
                return;
            }
        }
        panic!("the writer never rests");
    }

    pub(crate) fn get(&self, name: &str) -> Bytes {
        run(self.place.store.get(&self.place.key(name), None)).unwrap()
    }

    pub(crate) fn put(&self, name: &str, bytes: impl Into<Bytes>) {
        self.world.bucket.objects().insert(self.place.key(name), bytes.into());
    }

    pub(crate) fn remove(&self, name: &str) {
        self.world.bucket.objects().remove(&self.place.key(name)).unwrap();
    }

    pub(crate) fn names(&self, directory: &str) -> BTreeSet<String> {
        let listed = run(self.place.store.list(&self.place.key(directory))).unwrap();
        listed.iter().map(|it| name_of(&it.key).to_owned()).collect()
    }

    pub(crate) fn metadata(&self) -> Metadata {
        run(versions::newest(&self.place)).unwrap().unwrap().metadata().unwrap()
    }

    pub(crate) fn current(&self) -> Snapshot {
        self.metadata().snapshots.pop().unwrap()
    }

    pub(crate) fn manifests(&self, snapshot: &Snapshot) -> Vec<Manifest> {
        parse_manifest_list("list", &self.get(name_of(&snapshot.manifest_list))).unwrap()
    }

    pub(crate) fn files(&self, snapshot: &Snapshot) -> Vec<TableFile> {
        let entries = |it: Manifest| parse_entries(&it.name, &self.get(&it.name)).unwrap();
        self.manifests(snapshot).into_iter().flat_map(entries).map(|it| it.file).collect()
    }

    /// The sorted offsets of a snapshot's rows.
    pub(crate) fn offsets(&self, snapshot: &Snapshot) -> Vec<i64> {
        let rows = |file: &TableFile| read_rows(&file.name, self.get(&file.name)).unwrap().1;
        let (data, delete_files): (Vec<_>, Vec<_>) =
            self.files(snapshot).into_iter().partition(|it| it.content == Content::Data);
        let (deleted, mut offsets) = (delete_files.iter().flat_map(rows).collect::<Vec<_>>(), Vec::new());
        for file in data {
            for (position, row) in (0..).zip(rows(&file)) {
                let Value::Long(offset) = row[1] else { panic!("{row:?}") };
                if !deleted.contains(&vec![
                    Value::Bytes(self.place.url(&file.name).into_bytes().into()),
                    Value::Long(position),
                ]) {
                    offsets.push(offset);
                }
            }
        }
        offsets.sort_unstable();
        offsets
    }

    fn needed(&self, snapshot: &Snapshot) -> BTreeSet<String> {
        let manifests = self.manifests(snapshot).into_iter().map(|it| it.name);
        let files = self.files(snapshot).into_iter().map(|it| it.name);
        manifests.chain(files).chain([name_of(&snapshot.manifest_list).to_owned()]).collect()
    }

    /// TABLE-2.
    pub(crate) fn assert_readable(&self) {
        let names = self.names("");
        assert!(self.metadata().snapshots.iter().all(|it| self.needed(it).is_subset(&names)));
    }

    /// TABLE-1 and TABLE-5, after the snapshots have had time to expire.
    pub(crate) fn assert_settles(&mut self) {
        self.run_for(40_000);
        let (current, summary) = (self.current(), self.writer.summary().unwrap());
        let expected: Vec<_> = (0..self.world.head(0).end_offset()).collect();
        assert_eq!(self.offsets(&current), expected);
        assert_eq!((summary.row_count, summary.snapshot_count), (expected.len() as u64, 1));
        assert_eq!(summary.size_bytes, self.files(&current).iter().map(|it| it.size_bytes).sum::<u64>());
        assert_eq!(&self.names("data/") | &self.names("manifests/"), self.needed(&current));
        assert_eq!(self.get(HINT), summary.version.to_string());
    }
}
