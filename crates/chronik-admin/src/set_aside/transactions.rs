//! Finds the committed transactions that a loss has split: the leader has their first records, and their marker is set
//! aside.

use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::OffsetForLeaderEpochRequest;
use chronik_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use chronik_protocol::records::{BatchError, BatchIter};
use chronik_types::{LeaderEpoch, TimestampMs, TopicPartition};

use super::SetAsideFile;
use super::reader::is_commit_marker;
use crate::error::AdminError;
use crate::layout::Layout;
use crate::transactions::{ActiveProducer, find_hanging, leader};

/// Returns the hanging transactions whose commit markers are in these sorted files. `timeout` is per request.
pub fn find_split_commits(
    client: &Client,
    layout: &Layout,
    files: &[SetAsideFile],
    timeout: Duration,
) -> Result<Vec<ActiveProducer>, AdminError> {
    let mut committed = Vec::new();
    for files in files.chunk_by(|one, other| (&one.topic, one.partition) == (&other.topic, other.partition)) {
        let Some(first) = files.iter().map(|file| file.start_offset).min() else { continue };
        let id = files.first().map(|file| TopicPartition::new(file.topic.as_str(), file.partition));
        let Some(id) = id.filter(|id| layout.partition(id).is_some()) else { continue };
        let mut open = find_hanging(
            client,
            layout,
            std::slice::from_ref(&id),
            TimestampMs(i64::MAX),
            Deadline::after(timeout),
        )?;
        open.retain(|it| it.transaction_start_offset < Some(first));
        // A marker after missing batches may belong to a later transaction.
        let runs = files.chunk_by(SetAsideFile::is_followed_by);
        for run in runs.filter(|run| run.first().is_some_and(|file| file.start_offset == first)) {
            let continues_leader = |epoch| Ok(end_of_epoch(client, layout, &id, epoch, timeout)? == first);
            let found = read_run(client, run, &open, continues_leader, timeout)?;
            open.retain(|it| !found.iter().any(|other| other.producer_id == it.producer_id));
            committed.extend(found);
        }
    }
    Ok(committed)
}

/// The offset at which the leader's records of this leader epoch and earlier ones end.
fn end_of_epoch(
    client: &Client,
    layout: &Layout,
    id: &TopicPartition,
    epoch: LeaderEpoch,
    timeout: Duration,
) -> Result<i64, AdminError> {
    let action = "find the end of a leader epoch in";
    let partition = OffsetForLeaderPartition {
        partition: id.partition.get(),
        current_leader_epoch: -1,
        leader_epoch: epoch.get(),
    };
    let topics = vec![OffsetForLeaderTopic { topic: id.topic.to_string(), partitions: vec![partition] }];
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics };
    let response = client.node(leader(layout, id, action)?, &request, Deadline::after(timeout))?;
    match response.topics.first().and_then(|topic| topic.partitions.first()) {
        Some(it) if it.error_code != 0 => {
            Err(AdminError::rejected(format!("cannot {action} {id}"), it.error_code, None))
        }
        found => Ok(found.map_or(-1, |it| it.end_offset)),
    }
}

/// Returns the `open` transactions that consecutive files commit, if their first batch follows the leader's last.
fn read_run(
    client: &Client,
    run: &[SetAsideFile],
    open: &[ActiveProducer],
    continues_leader: impl Fn(LeaderEpoch) -> Result<bool, AdminError>,
    timeout: Duration,
) -> Result<Vec<ActiveProducer>, AdminError> {
    let mut search = Search { open: open.iter().map(|it| (it, false)).collect(), committed: Vec::new() };
    let mut is_checked = false;
    for file in run {
        let mut position = 0;
        while 0 <= position && !search.open.is_empty() {
            let chunk = file.read(client, position, Deadline::after(timeout))?;
            if 0 < chunk.corrupt_bytes {
                return Ok(search.committed);
            }
            if let Some(first) = BatchIter::new(&chunk.batches).flatten().next().filter(|_| !is_checked) {
                if !continues_leader(first.header.partition_leader_epoch)? {
                    return Ok(Vec::new());
                }
                is_checked = true;
            }
            search.add(&chunk.batches).map_err(|error| file.invalid(&error))?;
            position = chunk.next_position;
        }
    }
    Ok(search.committed)
}

/// Follows open transactions to their markers.
struct Search<'a> {
    /// Each with whether a set-aside batch has continued it.
    open: Vec<(&'a ActiveProducer, bool)>,
    committed: Vec<ActiveProducer>,
}

impl Search<'_> {
    fn add(&mut self, batches: &[u8]) -> Result<(), BatchError> {
        for batch in BatchIter::new(batches) {
            let batch = batch?;
            let header = batch.header;
            let at = self.open.iter().position(|(it, _)| it.producer_id == header.producer_id.get());
            let Some((open, is_continued)) = at.map(|at| self.open.swap_remove(at)) else { continue };
            let raise = i32::from(header.producer_epoch.get()) - open.producer_epoch;
            // The leader must have no records of a later transaction, which the marker would commit too.
            if !header.attributes.is_control() {
                let next_sequence = open.last_sequence.map(|last| last.checked_add(1).unwrap_or(0));
                if is_continued || raise == 0 && next_sequence == Some(header.base_sequence) {
                    self.open.push((open, true));
                }
            } else if (is_continued
                || raise == 1
                || raise == 0 && open.last_timestamp <= header.max_timestamp)
                && is_commit_marker(&batch)? == Some(true)
            {
                self.committed.push(open.clone());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use chronik_protocol::records::{BatchBuilder, BatchOptions, ControlType, EndTxnMarker};
    use chronik_types::{ProducerEpoch, ProducerId};

    use super::*;

    /// A batch of producer 7 with one record at this sequence, or with a marker.
    fn batch(epoch: i16, contents: Result<i32, ControlType>) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(epoch),
            base_sequence: contents.unwrap_or(-1),
            is_transactional: true,
            is_control: contents.is_err(),
            ..BatchOptions::default()
        });
        match contents {
            Ok(_) => builder.append(TimestampMs(100), None, Some(b"value"), &[]),
            Err(control_type) => {
                builder.append_marker(TimestampMs(100), EndTxnMarker { control_type, coordinator_epoch: 0 })
            }
        }
        .unwrap();
        builder.finish().unwrap().to_vec()
    }

    #[test]
    fn only_the_marker_that_directly_continues_an_open_transaction_commits_it() {
        let (commit, abort) =
            (|epoch| batch(epoch, Err(ControlType::Commit)), batch(3, Err(ControlType::Abort)));
        for (last_write_ms, batches, is_committed) in [
            (50, vec![batch(3, Ok(5)), batch(3, Ok(6)), commit(3)], true),
            (50, vec![commit(3)], true),
            (150, vec![commit(4)], true),
            (150, vec![commit(3)], false),
            (50, vec![commit(5)], false),
            (50, vec![batch(3, Ok(5))], false),
            (50, vec![batch(3, Ok(4)), commit(3)], false),
            (50, vec![abort, batch(3, Ok(5)), commit(3)], false),
        ] {
            let open = ActiveProducer {
                topic: "orders".to_owned(),
                partition: 0,
                producer_id: 7,
                producer_epoch: 3,
                last_sequence: Some(4),
                last_time: None,
                last_timestamp: TimestampMs(last_write_ms),
                coordinator_epoch: None,
                transaction_start_offset: Some(0),
            };
            let mut search = Search { open: vec![(&open, false)], committed: Vec::new() };
            search.add(&batches.concat()).unwrap();
            assert_eq!(search.committed.len(), usize::from(is_committed), "{batches:?}");
        }
    }
}
