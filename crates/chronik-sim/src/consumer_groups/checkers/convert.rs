//! CONVERT: a conversion between the group types loses no offset and leaves no request waiting.

use chronik_coordinator::GroupCoordinator;
use chronik_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use chronik_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;

use crate::consumer_groups::plan::GROUP;
use crate::consumer_groups::request::Body;
use crate::consumer_groups::summary;
use crate::consumer_groups::world::World;

impl World {
    /// The group's offsets, as an admin client fetches them.
    pub(super) fn fetch_offsets(&self, coordinator: &GroupCoordinator) -> OffsetFetchResponseGroup {
        let request = OffsetFetchRequestGroup {
            group_id: GROUP.to_owned(),
            member_id: None,
            member_epoch: -1,
            topics: None,
        };
        coordinator.offset_fetch(9, &request, false, &self.image)
    }

    /// Checks that each existing partition has its last acknowledged offset, or a later one.
    pub(in crate::consumer_groups) fn check_offsets(
        &self,
        coordinator: &GroupCoordinator,
    ) -> Result<(), String> {
        let fetched = self.fetch_offsets(coordinator);
        for (partition, offset) in
            self.acknowledged.iter().filter(|(partition, _)| self.image.contains(**partition))
        {
            let topics = fetched.topics.iter().filter(|topic| topic.name == partition.topic());
            let found = topics
                .flat_map(|topic| &topic.partitions)
                .find(|found| found.partition_index == partition.index);
            let found = found.map_or(-1, |found| found.committed_offset);
            if found < *offset {
                return Err(format!(
                    "CONVERT: {partition:?} has offset {found}, but {offset} was acknowledged"
                ));
            }
        }
        Ok(())
    }

    /// Checks, with no write pending, that no `JoinGroup` or `SyncGroup` has waited since before a conversion.
    pub(super) fn check_no_request_outlives_conversion(&self) -> Result<(), String> {
        let mut waiting =
            self.open.values().filter(|open| matches!(open.request.body, Body::Join(_) | Body::Sync(_)));
        match waiting.find(|open| open.conversions < self.observed.conversions) {
            Some(open) => {
                Err(format!("CONVERT: {} still waits after a conversion", summary::request(&open.request)))
            }
            None => Ok(()),
        }
    }
}
