//! Looks up the end offsets of partitions at their leaders, for the lag of a share group.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use chronik_types::{LeaderEpoch, NodeId, PartitionIndex};
use parking_lot::Mutex;

use super::Shares;
use crate::share_state::messages::{TopicPartition, by_topic};

const LIST_OFFSETS_VERSION: i16 = 7;
/// The replica id of a consumer, which gets the high watermark.
const CONSUMER: i32 = -1;
/// The timestamp that requests the end offset.
const LATEST: i64 = -1;

type EndOffsets = BTreeMap<TopicPartition, i64>;

impl Shares {
    /// Calls `done` with the high watermarks of `partitions`. Those whose leader does not respond are missing.
    pub(crate) fn end_offsets(
        &self,
        partitions: impl Iterator<Item = TopicPartition>,
        done: impl FnOnce(EndOffsets) + Send + 'static,
    ) {
        let cluster = &self.partitions.cluster;
        let image = cluster.metadata.image();
        let mut found = EndOffsets::new();
        let mut remote: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for (topic_id, index) in partitions {
            let Some(topic) = image.topic_by_id(topic_id) else { continue };
            match topic.partition(PartitionIndex(index)).and_then(|partition| cluster.known_leader(partition))
            {
                Some(leader) if leader == cluster.node_id() => {
                    let partition = self.partitions.partition_of(topic, PartitionIndex(index));
                    found.extend(
                        partition.map(|partition| ((topic_id, index), partition.high_watermark().get())),
                    );
                }
                Some(leader) => {
                    let current_leader_epoch = LeaderEpoch::NONE.get();
                    let wanted = ListOffsetsPartition {
                        partition_index: index,
                        current_leader_epoch,
                        timestamp: LATEST,
                    };
                    remote.entry(leader).or_default().push((topic_id, wanted));
                }
                None => {}
            }
        }
        if remote.is_empty() {
            return done(found);
        }
        let progress = Arc::new(Mutex::new(Some((remote.len(), found, done))));
        for (leader, wanted) in remote {
            let topic = |(topic_id, partitions)| {
                Some(ListOffsetsTopic { name: image.topic_by_id(topic_id)?.name.to_string(), partitions })
            };
            let topics = by_topic(wanted).into_iter().filter_map(topic).collect();
            let request = ListOffsetsRequest { replica_id: CONSUMER, topics, ..Default::default() };
            let (progress, image) = (Arc::clone(&progress), Arc::clone(&image));
            self.end_offset_channel.send_twice(
                leader,
                request,
                LIST_OFFSETS_VERSION,
                move |_, response: Option<ListOffsetsResponse>| {
                    let finished =
                        progress.lock().take_if(|(missing_count, found, _)| {
                            for topic in response.into_iter().flat_map(|response| response.topics) {
                                let Some(topic_id) = image.topic(&topic.name).map(|topic| topic.id) else {
                                    continue;
                                };
                                let listed =
                                    topic.partitions.iter().filter(|partition| partition.error_code == 0);
                                found.extend(listed.map(|partition| {
                                    ((topic_id, partition.partition_index), partition.offset)
                                }));
                            }
                            *missing_count -= 1;
                            *missing_count == 0
                        });
                    if let Some((_, found, done)) = finished {
                        done(found);
                    }
                },
            );
        }
    }
}
