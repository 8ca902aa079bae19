//! Replicas that begin their logs after uploaded records, and so cannot recognize the retries of those.

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_metadata::MetadataLog as _;
use chronik_types::{NodeId, PartitionIndex};

use super::tiered_logs;
use crate::cluster::checkers::{Checkers, PartitionKey, Value};
use crate::cluster::double_faults::DoubleFault;
use crate::cluster::effects::Incarnation;
use crate::cluster::node::Node;

#[derive(Default)]
pub(super) struct LateStarts {
    /// Each tiered log at the last periodic check.
    seen: BTreeMap<(NodeId, PartitionKey), SeenLog>,
    starts: BTreeMap<PartitionKey, Vec<LateStart>>,
}

struct SeenLog {
    incarnation: Incarnation,
    offsets: Range<i64>,
    partition_epoch: i32,
}

/// A node has begun a log at `offset` without the earlier records, in `partition_epoch` or later.
struct LateStart {
    node: NodeId,
    offset: i64,
    partition_epoch: i32,
}

impl Checkers {
    pub(in crate::cluster) fn observe_late_starts(&mut self, nodes: &[Node]) {
        let LateStarts { seen, starts } = &mut self.remote.late_starts;
        for (node, process, key, log) in tiered_logs(nodes) {
            let (image, incarnation) = (process.handle.image(), process.incarnation);
            let state =
                image.topic_by_id(key.topic).and_then(|it| it.partition(PartitionIndex(key.partition)));
            let partition_epoch = state.map_or(0, |it| it.partition_epoch.get());
            let offset = log.log_start_offset().get();
            let offsets = offset..log.log_end_offset().get();
            let former = seen.insert((node.id, key), SeenLog { incarnation, offsets, partition_epoch });
            // Between two processes, the log may have been lost and begun again.
            let known_end = former.as_ref().map_or(0, |it| {
                if it.incarnation == incarnation { it.offsets.end } else { it.offsets.start }
            });
            if known_end < offset {
                let partition_epoch = former.map_or(0, |it| it.partition_epoch);
                starts.entry(key).or_default().push(LateStart { node: node.id, offset, partition_epoch });
            }
        }
    }

    /// Whether a value was uploaded at an offset before the late start of a replica that has led since.
    pub(in crate::cluster) fn is_skipped_value(&mut self, key: PartitionKey, value: Value) -> bool {
        let state_at = |epoch| (key.topic, PartitionIndex(key.partition), epoch);
        let has_led = |start: &&LateStart| {
            let mut states = self.partitions.range(state_at(start.partition_epoch)..=state_at(i32::MAX));
            states.any(|(_, state)| state.leader == Some(start.node))
        };
        let starts = self.remote.late_starts.starts.get(&key).into_iter().flatten();
        let found = self.remote.uploads.get(&key).zip(starts.filter(has_led).map(|it| it.offset).max());
        let mut skipped = found.into_iter().flat_map(|(uploads, start)| uploads.records.range(..start));
        let is_skipped = skipped.any(|(_, it)| it.value.as_deref().and_then(Value::decode) == Some(value));
        if is_skipped {
            self.double_faults.recognize(DoubleFault::RetryOfSkippedBatch);
        }
        is_skipped
    }
}
