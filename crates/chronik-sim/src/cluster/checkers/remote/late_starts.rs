//! Replicas that begin their logs after uploaded records, and so cannot recognize the retries of those.

use std::collections::BTreeMap;

use crate::cluster::checkers::{Checkers, PartitionKey, Value};
use crate::cluster::double_faults::DoubleFault;
use crate::cluster::effects::Incarnation;
use crate::cluster::node::Node;

#[derive(Default)]
pub(super) struct LateStarts {
    /// The end offset of each tiered log at the last periodic check.
    ends: BTreeMap<(Incarnation, PartitionKey), i64>,
    /// The highest offset at which a process has begun a log without the earlier records.
    highest: BTreeMap<PartitionKey, i64>,
}

impl Checkers {
    pub(in crate::cluster) fn observe_late_starts(&mut self, nodes: &[Node]) {
        let LateStarts { ends, highest } = &mut self.remote.late_starts;
        for process in nodes.iter().filter_map(Node::serving) {
            for log in process.logs.logs().into_iter().filter(|log| log.config().is_tiered) {
                let key =
                    PartitionKey { topic: log.topic_id(), partition: log.topic_partition().partition.get() };
                let former_end = ends.insert((process.incarnation, key), log.log_end_offset().get());
                let start = log.log_start_offset().get();
                if former_end.unwrap_or(0) < start {
                    highest.entry(key).and_modify(|it| *it = start.max(*it)).or_insert(start);
                }
            }
        }
    }

    /// Whether a value was uploaded at an offset before such a start.
    pub(in crate::cluster) fn is_skipped_value(&mut self, key: PartitionKey, value: Value) -> bool {
        let found = self.remote.uploads.get(&key).zip(self.remote.late_starts.highest.get(&key));
        let mut skipped = found.into_iter().flat_map(|(uploads, start)| uploads.records.range(..start));
        let is_skipped = skipped.any(|(_, it)| it.value.as_deref().and_then(Value::decode) == Some(value));
        if is_skipped {
            self.double_faults.recognize(DoubleFault::RetryOfSkippedBatch);
        }
        is_skipped
    }
}
