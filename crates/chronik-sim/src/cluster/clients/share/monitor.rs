//! A client that describes the share group's offsets, as an operator's monitoring does.

use std::collections::BTreeMap;

use chronik_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use chronik_protocol::messages::{DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse};

use crate::cluster::checkers::PartitionKey;
use crate::cluster::clients::Context;
use crate::cluster::network::Response;
use crate::cluster::shares::SHARE_GROUP;

/// The first version with the lag.
const VERSION: i16 = 1;
const INTERVAL_MS: u64 = 150;

#[derive(Default)]
pub(in crate::cluster) struct ShareMonitor {
    coordinator: Option<usize>,
    is_waiting: bool,
    /// The last start offset and lag of each partition.
    offsets: BTreeMap<PartitionKey, (i64, i64)>,
}

impl ShareMonitor {
    /// The partition's start offset and lag, if they were ever described.
    pub(in crate::cluster) fn offsets(&self, key: PartitionKey) -> Option<(i64, i64)> {
        self.offsets.get(&key).copied()
    }

    pub(in crate::cluster::clients) fn wake(&mut self, context: &mut Context<'_>) {
        context.wake_in(INTERVAL_MS);
        if std::mem::replace(&mut self.is_waiting, true) {
            return;
        }
        let Some(node) = self.coordinator else { return context.find_coordinator(SHARE_GROUP, 0) };
        let group = DescribeShareGroupOffsetsRequestGroup { group_id: SHARE_GROUP.to_owned(), topics: None };
        context.call(node, VERSION, &DescribeShareGroupOffsetsRequest { groups: vec![group] }, 0);
    }

    pub(in crate::cluster::clients) fn on_response(
        &mut self,
        context: &mut Context<'_>,
        received: Option<&Response>,
    ) {
        self.is_waiting = false;
        if self.coordinator.is_none() {
            self.coordinator = context.coordinator_found(received);
            return;
        }
        let response = context.read::<DescribeShareGroupOffsetsResponse>(received, VERSION);
        let group = response.and_then(|response| response.groups.into_iter().next());
        let Some(group) = group.filter(|group| group.error_code == 0) else {
            self.coordinator = None;
            return;
        };
        for topic in group.topics {
            for partition in topic.partitions.iter().filter(|partition| partition.error_code == 0) {
                let key = PartitionKey { topic: topic.topic_id, partition: partition.partition_index };
                self.offsets.insert(key, (partition.start_offset, partition.lag));
            }
        }
    }
}
