//! Writes the new records of a topic to Parquet files, as a `read_committed` consumer would get them.
//!
//! A large backlog is converted in several lanes. Each runs one job at a time, and has its own files and memory. A partition is
//! in at most one lane at a time, so its records stay in order.

mod conversion;
mod open_files;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::Arc;

use chronik_metadata::{PartitionKey, TABLE_FIELDS_FORMAT};
use chronik_remote::{RemoteError, RemoteRequest};
use chronik_types::PartitionIndex;
use futures_util::TryFutureExt as _;
use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;

use self::conversion::{Batches, Conversion};
use crate::rows::{Converter, Rewrite};
use crate::upsert::Keys;
use crate::{
    Attempt, Change, Columns, Content, Context, Entry, Loan, Mode, Position, Progress, TableError, Topic,
    Typing,
};

/// The maximum number of partitions that a lane reads at once.
const READS_MAX: usize = 8;
/// What a record adds to the size of a backlog, because compression hides how long it takes.
const RECORD_BYTES: u64 = 128;
/// The maximum size of one read, unless a batch is larger.
const READ_BYTES_MAX: usize = 1 << 20;
/// A partition without uploads has no head that gives its log start offset. It gets one within two commit intervals
/// and this time.
const FIRST_UPLOAD_MS: u64 = 5_000;

/// The result of [`append`].
pub struct Appended {
    /// The new files. There can be none although the progress has changed.
    pub change: Change,
    /// The columns, with those of new schemas.
    pub columns: Columns,
    /// The new progress. A backlog remains if it has a lag.
    pub progress: Progress,
    /// The keys of the records, for an upsert table.
    pub keys: Option<Keys>,
    /// The memory of further lanes, which those keys still use.
    pub loans: Vec<Loan>,
}

/// What the lanes of a commit share. Only the executor's thread locks it.
struct Work<'a> {
    attempt: &'a mut Attempt,
    positions: Vec<Position>,
    had_rows: Vec<bool>,
    /// The partitions with a lag that no lane has taken. The oldest records come first: retention reaches them first, and they
    /// share their table partitions.
    queue: BTreeSet<(i64, Reverse<u64>, usize)>,
    /// The number of partitions that a lane takes at once.
    read_count: usize,
    /// Whether a lane has reached a limit, which ends the commit.
    is_full: bool,
    added: Vec<Entry>,
    failure: Option<RemoteError>,
}

/// Converts checkpointed records, up to the limits of one commit. An unreadable partition is an error only if no other
/// one has advanced.
pub async fn append(
    context: &Context,
    attempt: &mut Attempt,
    topic: &Topic,
    mut columns: Columns,
    mut progress: Progress,
) -> Result<Appended, TableError> {
    let (mode, now_ms, lag) = (topic.config.layout.mode, context.host.now().wall.get(), progress.lag(topic));
    // The heads are older than these schemas, so an id that they lack was never registered.
    let schemas = match mode {
        Mode::Schema => Some(context.host.schemas().await.map_err(TableError::Registry)?),
        Mode::Bytes | Mode::Text => None,
    };
    let backlog_bytes = progress.lag_bytes(topic).saturating_add(lag.saturating_mul(RECORD_BYTES));
    let mut positions = std::mem::take(&mut progress.positions);
    positions.resize(topic.heads.len().max(positions.len()), Position::default());
    let had_rows: Vec<_> = positions.iter().map(|position| 0 < position.read_offset).collect();
    let first_upload_ms = topic.config.commit_interval_ms.saturating_mul(2).saturating_add(FIRST_UPLOAD_MS);
    let is_new = now_ms.abs_diff(progress.began_ms) < first_upload_ms;
    let mut queue = BTreeSet::new();
    for (index, (position, head)) in positions.iter_mut().zip(&topic.heads).enumerate() {
        if is_new && position.next_offset == 0 {
            (position.first_offset, position.next_offset) = (head.start_offset, head.start_offset);
        }
        if let lag @ 1.. = position.lag(head) {
            // The head has passed the position, so `verify` has compared all that it can.
            position.cleared_version = head.cleared_version;
            queue.insert((i64::MIN, Reverse(lag), index));
        }
    }
    if topic.allows_new_properties() {
        progress.recent.get_or_insert_default();
    }
    columns.tracks_fields |= (mode, columns.typing) == (Mode::Schema, Typing::Declared)
        && TABLE_FIELDS_FORMAT <= topic.data_format;
    let presences = std::mem::take(&mut progress.presences);
    let converter = Converter::new(mode, (columns, presences), schemas, context.memory_bytes / 8)?;
    let wanted_count = usize::try_from(backlog_bytes / context.thread_backlog_bytes).unwrap_or(usize::MAX);
    let loans: Vec<_> = (1..wanted_count.min(queue.len()).min(context.thread_count))
        .map_while(|_| context.host.borrow_memory())
        .collect();
    let read_count = (queue.len() / (1 + loans.len())).clamp(1, READS_MAX);
    let work = Work {
        attempt,
        positions,
        had_rows,
        queue,
        read_count,
        is_full: false,
        added: Vec::new(),
        failure: None,
    };
    let (work, progress) = (Mutex::new(work), Arc::new(Mutex::new(progress)));
    let lanes = [None].into_iter().chain(loans.into_iter().map(Some)).map(|loan| {
        let conversion = Conversion::new(
            converter.share(),
            Arc::clone(&progress),
            topic.config,
            context.memory_bytes,
            now_ms,
        );
        // A lane that ends early returns its memory, unless its keys need it.
        run_lane(context, topic, &work, Box::new(conversion))
            .map_ok(|keys| (loan.filter(|_| keys.is_some()), keys))
    });
    let (loans, keys): (Vec<_>, Vec<_>) = try_join_all(lanes).await?.into_iter().unzip();
    let (loans, keys) =
        (loans.into_iter().flatten().collect(), keys.into_iter().flatten().reduce(Keys::merge));
    let (Work { positions, added, failure, .. }, (columns, presences)) =
        (work.into_inner(), converter.latest());
    let mut progress = Progress { positions, presences, ..std::mem::take(&mut progress.lock()) };
    match progress.lag(topic) {
        0 => progress.caught_up_ms = now_ms,
        left if left == lag && Rewrite::of(&columns).is_none_or(|it| !it.blocks_appends()) => {
            let replaced = || TableError::Held("the topic's records are being uploaded again".to_owned());
            return Err(failure.map_or_else(replaced, TableError::from));
        }
        _ => {}
    }
    Ok(Appended { change: Change { added, removed: Vec::new() }, columns, progress, keys, loans })
}

impl Work<'_> {
    /// The next partitions of a lane, each with its position.
    fn take(&mut self) -> Vec<(usize, Position)> {
        let count = if self.is_full { 0 } else { self.read_count };
        (0..count)
            .map_while(|_| self.queue.pop_first())
            .map(|(.., index)| (index, self.positions[index]))
            .collect()
    }

    /// Takes a partition back from a lane.
    fn put_back(&mut self, topic: &Topic, index: usize, batches: &Batches) {
        let before = std::mem::replace(&mut self.positions[index], batches.position);
        if let lag @ 1.. = batches.position.lag(&topic.heads[index])
            && before != batches.position
        {
            self.queue.insert((batches.timestamp_ms, Reverse(lag), index));
        }
    }
}

/// Converts partitions until none is left for this lane or the commit is full, and writes its files.
async fn run_lane(
    context: &Context,
    topic: &Topic,
    work: &Mutex<Work<'_>>,
    mut conversion: Box<Conversion>,
) -> Result<Option<Keys>, TableError> {
    loop {
        let taken = work.lock().take();
        if taken.is_empty() {
            break;
        }
        context.host.may_write().map_err(TableError::Held)?;
        let reads =
            join_all(taken.iter().map(|&(index, position)| read(context, topic, index, position))).await;
        for ((index, _), read) in taken.into_iter().zip(reads) {
            let Ok(mut batches) = read.map_err(|error| work.lock().failure = Some(error)) else { continue };
            batches.had_rows = work.lock().had_rows[index];
            let start_offset = batches.head.start_offset;
            conversion.skip(&mut batches, start_offset);
            while !batches.bytes.is_empty() && !work.lock().is_full {
                let job = move || conversion.convert(&mut batches).map(|()| (conversion, batches));
                (conversion, batches) = context.executor.offload(job).await?;
                work.lock().is_full |= conversion.is_full();
                put_finished(context, work, &mut conversion).await?;
            }
            work.lock().put_back(topic, index, &batches);
        }
    }
    while conversion.files.has_open() {
        context.host.may_write().map_err(TableError::Held)?;
        let job = move || conversion.files.finish_some().map(|()| conversion);
        conversion = context.executor.offload(job).await?;
        put_finished(context, work, &mut conversion).await?;
    }
    Ok(conversion.keys)
}

/// Reads the next batches of a partition. There are none if the bucket no longer has the position, or it is not verified.
async fn read(
    context: &Context,
    topic: &Topic,
    index: usize,
    position: Position,
) -> Result<Batches, RemoteError> {
    let partition = i32::try_from(index).unwrap_or(i32::MAX);
    let (key, head) =
        (PartitionKey { topic_id: topic.id, index: PartitionIndex(partition) }, context.host.head(partition));
    let end_offset = head.checkpointed_end_offset.min(topic.heads[index].checkpointed_end_offset);
    let request = RemoteRequest {
        offset: position.next_offset.max(head.start_offset),
        max_bytes: READ_BYTES_MAX.min(context.memory_bytes / 8 / READS_MAX),
        at_least_one_batch: true,
        prefetch_end_offset: end_offset,
    };
    let mut batches = Batches { partition, position, head, end_offset, ..Batches::default() };
    if request.offset < end_offset
        && batches.head.cleared_version == position.cleared_version
        && let Some(read) =
            poll_fn(|task| context.reader.poll_read(key, &batches.head, request, task.waker())).await?
    {
        (batches.bytes, batches.aborted) = (read.batches.concat().into(), read.aborted);
    }
    Ok(batches)
}

async fn put_finished(
    context: &Context,
    work: &Mutex<Work<'_>>,
    conversion: &mut Conversion,
) -> Result<(), TableError> {
    let puts = conversion.files.take_finished().into_iter().map(|((schema_id, partition), file)| {
        work.lock().attempt.put(&context.place, file, (Content::Data, schema_id, partition))
    });
    let entries = try_join_all(puts).await?;
    work.lock().added.extend(entries);
    Ok(())
}
