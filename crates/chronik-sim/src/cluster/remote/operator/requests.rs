//! The operator's requests.

use chronik_metadata::ConfigResource;
use chronik_protocol::messages::ProduceRequest;
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_remote::flush::{FlushRequest, FlushResult, RECLAIM_CONFIG, REQUEST_CONFIG, RESULT_CONFIG};
use chronik_types::TimestampMs;

use crate::cluster::direct::{Slot, VERSION};
use crate::cluster::effects::position;
use crate::cluster::node::START_MS;
use crate::cluster::world::World;

/// How long the uploads of a flush may take.
const FLUSH_MS: u64 = 500;
/// The time limit for a reclaim, which waits longest if the bucket has no checkpoint.
const RECLAIM_MS_MAX: u64 = 45_000;

impl World {
    /// Sends a record to the leader of a topic's first partition.
    pub(super) fn produce(&mut self, name: &str, value: &[u8]) -> Option<Slot> {
        let leader = self.newest_image()?.topic(name)?.partitions().next()?.1.leader?;
        let (mut batch, time) =
            (BatchBuilder::new(BatchOptions::default()), START_MS.saturating_add_unsigned(self.now_ms));
        batch.append(TimestampMs(time), Some(b"operator"), Some(value), &[]).ok()?;
        let partition_data =
            vec![PartitionProduceData { index: 0, records: Some(batch.finish().ok()?.freeze()) }];
        let topic_data =
            vec![TopicProduceData { name: name.to_owned(), partition_data, ..Default::default() }];
        let request = ProduceRequest { acks: 1, timeout_ms: 1_000, topic_data, ..Default::default() };
        Some(self.submit(Some(position(leader)), VERSION, &request))
    }

    /// Runs `chronik remote flush`. Returns whether it has written a checkpoint.
    pub(super) fn flush(&mut self) -> bool {
        let request = FlushRequest { id: self.now_ms, wait_ms: FLUSH_MS };
        self.set_dynamic_config(None, REQUEST_CONFIG, request.to_string())
            && self.await_result(request.id, 6 * FLUSH_MS).is_some_and(|it| it.checkpoint.is_some())
    }

    /// Runs `chronik remote reclaim`.
    pub(super) fn reclaim(&mut self) {
        let id = self.now_ms;
        if self.set_dynamic_config(None, RECLAIM_CONFIG, id.to_string())
            && self.await_result(id, RECLAIM_MS_MAX).is_some_and(|it| it.causes.is_empty())
        {
            self.counts.operator.reclaims += 1;
        }
    }

    fn await_result(&mut self, id: u64, within_ms: u64) -> Option<FlushResult> {
        let find = |world: &Self| {
            let image = world.newest_image()?;
            FlushResult::parse(image.config(&ConfigResource::BrokerDefault, RESULT_CONFIG)?)
                .filter(|it| it.id == id)
        };
        self.run_while(within_ms, |world| find(world).is_none().then(String::new));
        let result = find(self);
        self.trace.record(format_args!("{} OPERATOR receives {result:?}", self.now_ms));
        result
    }
}
