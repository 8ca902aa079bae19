//! Writes copied offsets to this broker's coordinators.

use chronik_coordinator::{CopiedOffset, Response, StateResult};
use chronik_protocol::messages::AlterShareGroupOffsetsRequest;
use chronik_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use chronik_share::{SharePartitionId, StateRequest};
use chronik_types::ErrorCode;

use crate::cluster::callback;
use crate::link::{Links, Session};

impl Links {
    /// Returns the error code.
    pub(super) async fn commit(&self, id: &str, copies: Vec<CopiedOffset>) -> i16 {
        if copies.is_empty() {
            return 0;
        }
        let (done, response) = callback();
        self.groups
            .run_own(id, done, |coordinator, now, caller| coordinator.copy_offsets(now, caller, id, copies));
        let Some(Response::OffsetCommit(response)) = response.await else {
            return ErrorCode::NotCoordinator.code();
        };
        response
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|it| it.error_code)
            .find(|code| *code != 0)
            .unwrap_or(0)
    }

    /// A share group's start offsets here, in the partitions of these copies.
    async fn start_offsets(&self, id: &str, copies: &[CopiedOffset]) -> Vec<Result<i64, ErrorCode>> {
        if copies.is_empty() {
            return Vec::new();
        }
        let request = |it: &CopiedOffset| {
            let partition = SharePartitionId { group: id.into(), topic_id: it.topic_id, index: it.partition };
            (partition, StateRequest::Summarize)
        };
        let (done, states) = callback::<Vec<StateResult>>();
        self.share_states.call_all(self.now(), copies.iter().map(request).collect(), move |_, all| done(all));
        let states = states.await.unwrap_or_else(|| vec![Err(ErrorCode::NotCoordinator)]);
        states.into_iter().map(|state| state.map(|state| state.start_offset)).collect()
    }

    /// Resets a share group to the start offsets that have changed. Returns the error code.
    pub(super) async fn store_start_offsets(
        &self,
        session: &Session,
        id: &str,
        mut copies: Vec<CopiedOffset>,
    ) -> i16 {
        let (stored, key) = (&session.offset_copy.share_offsets, |it: &CopiedOffset| {
            (id.to_owned(), it.topic_id, it.partition)
        });
        copies.retain(|copy| stored.lock().get(&key(copy)) != Some(&copy.offset));
        // After a restart, it is unknown whether the group has advanced here. If it has, it must not be rewound.
        let (known, unknown): (Vec<_>, Vec<_>) =
            copies.into_iter().partition(|copy| stored.lock().contains_key(&key(copy)));
        copies = known;
        for (current, copy) in self.start_offsets(id, &unknown).await.into_iter().zip(unknown) {
            match current {
                Ok(current) if copy.offset <= current => drop(stored.lock().insert(key(&copy), copy.offset)),
                Ok(_) => copies.push(copy),
                Err(error) => return error.code(),
            }
        }
        copies.sort_by(|one, other| one.topic.cmp(&other.topic));
        if copies.is_empty() {
            return 0;
        }
        let topic = |of_topic: &[CopiedOffset]| AlterShareGroupOffsetsRequestTopic {
            topic_name: of_topic.first().map_or_default(|first| first.topic.to_string()),
            partitions: (of_topic.iter())
                .map(|it| AlterShareGroupOffsetsRequestPartition {
                    partition_index: it.partition,
                    start_offset: it.offset,
                })
                .collect(),
        };
        let topics = copies.chunk_by(|one, other| one.topic == other.topic).map(topic).collect();
        let (request, (done, response)) =
            (AlterShareGroupOffsetsRequest { group_id: id.to_owned(), topics }, callback());
        let topics = self.groups.topics();
        self.groups.run_own(id, done, |coordinator, now, caller| {
            coordinator.alter_share_group_offsets(now, caller, &request, &topics)
        });
        let Some(Response::AlterShareGroupOffsets(response)) = response.await else {
            return ErrorCode::NotCoordinator.code();
        };
        let codes = response.responses.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code);
        let code = codes.chain([response.error_code]).find(|code| *code != 0).unwrap_or(0);
        // A group that is in use here is not reset later to where the source was at that time.
        if code == 0 || code == ErrorCode::NonEmptyGroup.code() {
            stored.lock().extend(copies.iter().map(|copy| (key(copy), copy.offset)));
        }
        code
    }
}
