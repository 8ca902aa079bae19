//! Finds the rows of a key and the deleted rows of a file, without a request to the bucket.
//!
//! The index has only what the table's files contain, and those never change. So no entry can be outdated: each use names
//! the live files, reads those that are new, and ignores the entries of all others. The outcome of a commit does not
//! matter, and neither does another writer. It is in temporary files, and a writer starts without any (ADR 100).

mod merging;
mod run;

use std::collections::BTreeMap;
use std::hash::Hasher as _;
use std::sync::Arc;

use chronik_schema::{Envelope, Typing};
use futures_util::TryStreamExt;
use siphasher::sip128::{Hasher128 as _, SipHasher13};

pub(crate) use self::run::Hash;
use self::run::{ENTRY_BYTES, Entry, Failure, Run, RunWriter};
use crate::change::{Content, TableFile};
use crate::columns::field_id::{KEY, OFFSET, PARTITION};
use crate::config::Mode;
use crate::context::Context;
use crate::data::{FILE_PATH, FileReader, POSITION, Part};
use crate::deletes::Positions;
use crate::error::TableError;

/// The number of keys that one job looks up.
const JOB_KEYS: usize = 1 << 14;

/// Which keys are the same.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum KeyRule {
    /// Those with the same partition and bytes, as in compaction.
    #[default]
    Bytes,
    /// Also those that differ only in the fields of their embedded schemas.
    Envelopes,
}

impl KeyRule {
    pub(crate) fn of(mode: Mode, typing: Typing) -> Self {
        if (mode, typing) == (Mode::Schema, Typing::Declared) { Self::Envelopes } else { Self::Bytes }
    }

    pub(crate) fn hash(self, partition: i32, key: &[u8]) -> Hash {
        match matches!(self, Self::Envelopes).then(|| Envelope::parse(key)).flatten().map(|it| it.identity())
        {
            Some([name, payload]) => hash(partition, name.len() + 1, &[name.as_bytes(), payload.as_bytes()]),
            None => hash(partition, 0, &[key]),
        }
    }
}

fn name_hash(name: &str) -> Hash {
    hash(-1, 0, &[name.as_bytes()])
}

/// It needs no secret: a producer that could cause a collision may also write a tombstone.
fn hash(partition: i32, kind: usize, parts: &[&[u8]]) -> Hash {
    let mut hasher = SipHasher13::new_with_keys(partition.cast_unsigned().into(), kind as u64);
    for part in parts {
        hasher.write(part);
    }
    let hash = hasher.finish128();
    [hash.h1, hash.h2]
}

/// The index of an upsert table. Its futures can be dropped at any point.
#[derive(Default)]
pub struct Index {
    /// It changes only with a rebuild, which removes all files.
    pub(crate) rule: KeyRule,
    /// The files whose entries are complete, by name.
    files: BTreeMap<String, Indexed>,
    last_id: u32,
    runs: Vec<Arc<Run>>,
}

struct Indexed {
    id: u32,
    /// For a delete file, the number of its positions in each data file.
    targets: BTreeMap<String, u64>,
}

/// The entries of one file, while it is read.
struct Scan {
    file: Indexed,
    entries: Vec<Entry>,
    /// The rows that a later row of the same file supersedes. They get no entry.
    repeated: Positions,
}

impl Scan {
    fn add_rows(&mut self, part: &Part, rule: KeyRule) -> Result<(), TableError> {
        part.scan(|position, [partition, offset, key]| {
            let partition = i32::from_le_bytes(partition?.try_into().ok()?);
            let (offset, position) =
                (i64::from_le_bytes(offset?.try_into().ok()?), position.try_into().ok()?);
            let entry = |key| Entry { hash: rule.hash(partition, key), offset, file: self.file.id, position };
            self.entries.extend(key.map(entry));
            Some(())
        })
    }

    /// `row_counts` has those of the live data files, by URL.
    fn add_positions(
        &mut self,
        part: &Part,
        row_counts: &BTreeMap<String, (String, u64)>,
    ) -> Result<(), TableError> {
        let mut current: Option<(&String, &(String, u64), Hash)> = None;
        part.scan(|_, [url, position]| {
            if current.is_none_or(|it| Some(it.0.as_bytes()) != url) {
                let (url, target) = row_counts.get_key_value(str::from_utf8(url?).ok()?)?;
                self.file.targets.entry(target.0.clone()).or_default();
                current = Some((url, target, name_hash(&target.0)));
            }
            let ((_, (name, row_count), hash), position) =
                (current?, u64::from_le_bytes(position?.try_into().ok()?));
            let position = u32::try_from(position).ok().filter(|_| position < *row_count)?;
            *self.file.targets.get_mut(name)? += 1;
            self.entries.push(Entry { hash, offset: 0, file: self.file.id, position });
            Some(())
        })
    }

    fn take_run(&mut self, context: &Context, salt: u64) -> Result<Arc<Run>, Failure> {
        let mut entries = std::mem::take(&mut self.entries);
        entries.sort_unstable();
        if self.file.targets.is_empty() {
            entries.dedup_by(|later, kept| {
                let is_repeated = later.hash == kept.hash;
                if is_repeated {
                    self.repeated.insert(std::mem::replace(kept, *later).position as usize);
                }
                is_repeated
            });
        }
        let mut writer = RunWriter::new(context, salt, entries.len())?;
        entries.into_iter().try_for_each(|entry| writer.push(entry))?;
        writer.finish()
    }
}

impl Index {
    /// Forgets the files that are not `live`, and reads the selected ones that it lacks. Returns, for each of those, the
    /// rows that it leaves out because a later row of that file has their key.
    pub(crate) async fn update(
        &mut self,
        context: &Context,
        live: &[TableFile],
        select: impl Fn(&TableFile) -> bool,
    ) -> Result<BTreeMap<String, Positions>, TableError> {
        let by_name: BTreeMap<_, _> = live.iter().map(|it| (&it.name, it)).collect();
        self.files.retain(|name, _| by_name.contains_key(name));
        let merged = self.merge_runs(context).await;
        self.check(merged)?;
        let data = live.iter().filter(|it| it.content == Content::Data);
        let row_counts: Arc<BTreeMap<_, _>> =
            Arc::new(data.map(|it| (context.place.url(&it.name), (it.name.clone(), it.row_count))).collect());
        let mut repeated = BTreeMap::new();
        for (content, columns) in
            [(Content::Data, &[PARTITION, OFFSET, KEY][..]), (Content::Deletes, &[FILE_PATH, POSITION])]
        {
            let is_new =
                |it: &&TableFile| it.content == content && select(it) && !self.files.contains_key(&it.name);
            let mut readers =
                FileReader::open_all(context, live.iter().filter(is_new).cloned().collect(), Some(columns));
            while let Some(opened) = readers.try_next().await? {
                let scan = self.read(context, &opened, &row_counts).await?;
                repeated.insert(opened.file.name.clone(), scan.repeated);
                self.files.insert(opened.file.name, scan.file);
                let merged = self.merge_runs(context).await;
                self.check(merged)?;
            }
        }
        Ok(repeated)
    }

    /// Adds the runs of a file.
    async fn read(
        &mut self,
        context: &Context,
        reader: &FileReader,
        row_counts: &Arc<BTreeMap<String, (String, u64)>>,
    ) -> Result<Scan, TableError> {
        let id =
            self.last_id.checked_add(1).ok_or(Failure::Read(std::io::Error::other("it has no more ids")));
        self.last_id = self.check(id)?;
        let file = Indexed { id: self.last_id, targets: BTreeMap::new() };
        let mut scan = Scan { file, entries: Vec::new(), repeated: Positions::default() };
        let mut parts = reader.parts(context);
        loop {
            let part = parts.try_next().await?;
            let (is_last, kind, rule, salt) =
                (part.is_none(), reader.file.content, self.rule, context.host.random());
            let (owned, row_counts) = (context.clone(), Arc::clone(row_counts));
            let job = move || {
                match (part, kind) {
                    (Some(part), Content::Data) => scan.add_rows(&part, rule)?,
                    (Some(part), Content::Deletes) => scan.add_positions(&part, &row_counts)?,
                    (None, _) => {}
                }
                let is_due = is_last || owned.memory_bytes / 8 < scan.entries.len() * ENTRY_BYTES;
                Ok::<_, TableError>((is_due.then(|| scan.take_run(&owned, salt)).transpose(), scan))
            };
            let run;
            (run, scan) = context.executor.offload(job).await?;
            let run = self.check(run)?;
            self.runs.extend(run);
            if is_last {
                return Ok(scan);
            }
        }
    }

    fn check<T>(&mut self, result: Result<T, Failure>) -> Result<T, TableError> {
        result.map_err(|failure| match failure {
            Failure::Read(error) => {
                *self = Self { rule: self.rule, ..Self::default() };
                TableError::Index(format!("cannot read it: {error}; it is being built again"))
            }
            Failure::Write(error) => TableError::Index(format!(
                "cannot write it: {error}; free some space, or repair the node's disk"
            )),
        })
    }

    /// The number of a delete file's positions in each data file.
    pub(crate) fn targets(&self, file: &TableFile) -> impl Iterator<Item = (&String, &u64)> {
        self.files.get(&file.name).into_iter().flat_map(|it| &it.targets)
    }

    /// The positions that have one of the sorted hashes and an offset below that hash's, by the id of their file.
    async fn find(
        &mut self,
        context: &Context,
        wanted: Vec<(Hash, i64)>,
    ) -> Result<BTreeMap<u32, Positions>, TableError> {
        let (wanted, mut found) = (Arc::new(wanted), BTreeMap::<u32, Positions>::new());
        for start in (0..wanted.len()).step_by(JOB_KEYS) {
            let (runs, wanted) = (self.runs.clone(), Arc::clone(&wanted));
            let job = move || {
                let mut visit = |latest, entry: Entry| {
                    if entry.offset < latest {
                        found.entry(entry.file).or_default().insert(entry.position as usize);
                    }
                };
                let wanted = &wanted[start..wanted.len().min(start + JOB_KEYS)];
                runs.iter().try_for_each(|run| run.find(wanted, &mut visit)).map(|()| found)
            };
            let result = context.executor.offload(job).await;
            found = self.check(result)?;
        }
        Ok(found)
    }

    /// The rows whose key has a later offset among the sorted hashes, by the name of their file. Some may be deleted.
    pub(crate) async fn earlier_rows(
        &mut self,
        context: &Context,
        latest: Vec<(Hash, i64)>,
    ) -> Result<BTreeMap<String, Positions>, TableError> {
        let mut found = self.find(context, latest).await?;
        Ok(self.files.iter().filter_map(|(name, it)| Some((name.clone(), found.remove(&it.id)?))).collect())
    }

    /// The rows of a data file that are in the delete files with the selected names.
    pub(crate) async fn deleted_rows(
        &mut self,
        context: &Context,
        name: &str,
        select: impl Fn(&str) -> bool,
    ) -> Result<Positions, TableError> {
        let files = self.files.iter().filter(|(file, it)| it.targets.contains_key(name) && select(file));
        let ids: Vec<_> = files.map(|(_, it)| it.id).collect();
        let wanted = Vec::from_iter(ids.first().map(|_| (name_hash(name), 1)));
        let (found, mut deleted) = (self.find(context, wanted).await?, Positions::default());
        ids.iter().filter_map(|id| found.get(id)).for_each(|positions| deleted.add(positions));
        Ok(deleted)
    }
}
