//! Chooses the deleted topics that the metadata forgets.

use std::cmp::Reverse;

use chronik_metadata::{Command, DeletedTopic, ExpireDeletedTopic, MetadataImage};

/// The maximum number of deleted topics that are kept.
const TOPICS_MAX: usize = 10_000;
/// Their maximum size in a snapshot.
const BYTES_MAX: usize = 32 << 20;
/// The maximum number of topics in one proposal.
const COMMANDS_MAX: usize = 20_000;

fn has_records_to_return(deleted: &DeletedTopic) -> bool {
    deleted.undeleted_as.is_none() && deleted.partitions.iter().any(|it| !it.offsets().is_empty())
}

/// Expires the topics whose time is over. Beyond the limits, also those without records, and then the oldest.
pub(super) fn plan(image: &MetadataImage, now_ms: i64) -> Vec<Command> {
    let settled = image.deleted_topics().filter(|it| !it.is_restoring_groups());
    let (mut expired, mut kept): (Vec<_>, Vec<_>) = settled.partition(|it| it.expires_at_ms <= now_ms);
    kept.sort_by_cached_key(|it| Reverse((has_records_to_return(it), it.generation, it.index)));
    let mut size_bytes = 0;
    let fitting = kept.iter().take(TOPICS_MAX).take_while(|it| {
        size_bytes += it.size_bytes();
        size_bytes <= BYTES_MAX
    });
    let excess = kept.split_off(fitting.count());
    if let Some(newest) = excess.first().filter(|it| has_records_to_return(it)) {
        tracing::warn!(
            "{} topics, such as '{}', can no longer be undeleted, because too many were deleted after them",
            excess.len(),
            newest.name
        );
    }
    expired.extend(excess);
    expired
        .iter()
        .take(COMMANDS_MAX)
        .map(|it| ExpireDeletedTopic { deleted_id: it.topic_id }.into())
        .collect()
}

#[cfg(test)]
mod tests {
    use chronik_metadata::{CommandBatch, DeletedPartition, RemoteContents, RemoteHead, RestoreDeletedTopic};
    use chronik_types::{LogIndex, Term, TopicId};

    use super::*;

    #[test]
    fn beyond_the_limit_empty_topics_expire_first_and_then_the_oldest() {
        let id = |index: u64| TopicId(index.into()).into();
        let deleted = |index| {
            let contents = (index != 7).then(|| RemoteContents { end_offset: 1, ..Default::default() });
            let head = Some(RemoteHead { contents, ..Default::default() });
            let partitions = vec![DeletedPartition { head, ..Default::default() }];
            let topic = DeletedTopic {
                topic_id: id(index),
                index,
                partitions,
                expires_at_ms: 5,
                ..Default::default()
            };
            RestoreDeletedTopic { deleted: Some(Box::new(topic)) }.into()
        };
        let batch = CommandBatch::new((1..).take(TOPICS_MAX + 2).map(deleted).collect());
        let image = MetadataImage::default().apply(LogIndex(1), Term(1), &batch).unwrap().image;
        assert_eq!(
            plan(&image, 4),
            [1, 7].map(|index| Command::from(ExpireDeletedTopic { deleted_id: id(index) }))
        );
        assert_eq!(plan(&image, 5).len(), TOPICS_MAX + 2);
    }
}
