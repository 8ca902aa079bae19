//! Writes the new records of a topic to Parquet files, as a `read_committed` consumer would get them.

mod conversion;
mod open_files;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::future::poll_fn;

use chronik_metadata::PartitionKey;
use chronik_remote::{RemoteError, RemoteRequest};
use chronik_types::PartitionIndex;
use futures_util::future::{join_all, try_join_all};

use self::conversion::{Batches, Conversion};
use crate::rows::Converter;
use crate::upsert::Keys;
use crate::{Attempt, Change, Columns, Content, Context, Entry, Mode, Position, Progress, TableError, Topic};

/// The maximum number of partitions that are read at once.
const READS_MAX: usize = 8;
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
}

/// Converts checkpointed records, up to the limits of one commit. An unreadable partition is an error only if no other
/// one has advanced.
pub async fn append(
    context: &Context,
    attempt: &mut Attempt,
    topic: &Topic,
    columns: Columns,
    mut progress: Progress,
) -> Result<Appended, TableError> {
    let (mode, now_ms, lag) = (topic.config.layout.mode, context.host.now().wall.get(), progress.lag(topic));
    // The heads are older than these schemas, so an id that they lack was never registered.
    let schemas = match mode {
        Mode::Schema => Some(context.host.schemas().await.map_err(TableError::Registry)?),
        Mode::Bytes | Mode::Text => None,
    };
    let mut positions = std::mem::take(&mut progress.positions);
    positions.resize(topic.heads.len().max(positions.len()), Position::default());
    let had_rows: Vec<_> = positions.iter().map(|position| 0 < position.read_offset).collect();
    let first_upload_ms = topic.config.commit_interval_ms.saturating_mul(2).saturating_add(FIRST_UPLOAD_MS);
    let is_new = now_ms.abs_diff(progress.began_ms) < first_upload_ms;
    // The oldest records come first: retention reaches them first, and they share their table partitions.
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
    let converter = Converter::new(mode, columns, schemas)?;
    let mut conversion =
        Box::new(Conversion::new(converter, progress, topic.config, context.memory_bytes, now_ms));
    let (mut added, mut failure) = (Vec::new(), None);
    while !queue.is_empty() && !conversion.is_full() {
        context.host.may_write().map_err(TableError::Held)?;
        let indexes: Vec<_> = (0..READS_MAX).map_while(|_| Some(queue.pop_first()?.2)).collect();
        let reads =
            join_all(indexes.iter().map(|&index| read(context, topic, index, positions[index]))).await;
        for (index, read) in indexes.into_iter().zip(reads) {
            let Ok(mut batches) = read.map_err(|error| failure = Some(error)) else { continue };
            batches.had_rows = had_rows[index];
            conversion.progress.skip(batches.partition, &mut batches.position, batches.head.start_offset);
            while !batches.bytes.is_empty() && !conversion.is_full() {
                let job = move || conversion.convert(&mut batches).map(|()| (conversion, batches));
                (conversion, batches) = context.executor.offload(job).await?;
                put_finished(context, attempt, &mut conversion, &mut added).await?;
            }
            let before = std::mem::replace(&mut positions[index], batches.position);
            if let lag @ 1.. = batches.position.lag(&topic.heads[index])
                && before != batches.position
            {
                queue.insert((batches.timestamp_ms, Reverse(lag), index));
            }
        }
    }
    while conversion.files.has_open() {
        context.host.may_write().map_err(TableError::Held)?;
        let job = move || conversion.files.finish_some().map(|()| conversion);
        conversion = context.executor.offload(job).await?;
        put_finished(context, attempt, &mut conversion, &mut added).await?;
    }
    let Conversion { converter, progress, keys, .. } = *conversion;
    let mut progress = Progress { positions, ..progress };
    match progress.lag(topic) {
        0 => progress.caught_up_ms = now_ms,
        left if left == lag && !converter.is_blocked() => {
            let replaced = || TableError::Held("the topic's records are being uploaded again".to_owned());
            return Err(failure.map_or_else(replaced, TableError::from));
        }
        _ => {}
    }
    Ok(Appended {
        change: Change { added, removed: Vec::new() },
        columns: converter.columns().clone(),
        progress,
        keys,
    })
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
    attempt: &mut Attempt,
    conversion: &mut Conversion,
    added: &mut Vec<Entry>,
) -> Result<(), TableError> {
    let puts = conversion.files.take_finished().into_iter().map(|((schema_id, partition), file)| {
        attempt.put(&context.place, file, (Content::Data, schema_id, partition))
    });
    added.extend(try_join_all(puts).await?);
    Ok(())
}
