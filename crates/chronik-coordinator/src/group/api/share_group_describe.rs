//! `ShareGroupDescribe` (77), version 1. A request may name groups of several shards.

use std::sync::Arc;

use chronik_protocol::messages::share_group_describe_response::{
    Assignment, DescribedGroup, Member as DescribedMember, TopicPartitions,
};

use crate::group::coordinator::GroupCoordinator;
use crate::group::modern::{GroupType, ModernGroup as _, Rejection};
use crate::group::response::bounded_message;
use crate::group::share::Member;
use crate::group::share::records::listed;

/// The only assignor of share groups.
const ASSIGNOR_NAME: &str = "simple";

impl GroupCoordinator {
    /// Describes one share group. The broker checks its topics' ACLs, and adds the authorized operations.
    pub fn describe_share_group(&self, group_id: &str) -> DescribedGroup {
        let described = DescribedGroup { group_id: group_id.to_owned(), ..Default::default() };
        let group = self.check_serving().map_err(Rejection::from).and_then(|()| {
            self.modern.share.get(group_id).ok_or_else(|| self.not_found(GroupType::Share, group_id))
        });
        match group {
            Ok(group) => DescribedGroup {
                group_state: group.state_name().to_owned(),
                group_epoch: group.epoch,
                assignment_epoch: group.assignment_epoch,
                assignor_name: ASSIGNOR_NAME.to_owned(),
                members: group
                    .members
                    .iter()
                    .map(|(id, member)| self.describe_share_member(id, member))
                    .collect(),
                ..described
            },
            Err(Rejection(error, message)) => DescribedGroup {
                error_code: error.code(),
                error_message: message.map(bounded_message),
                ..described
            },
        }
    }

    /// Omits deleted topics.
    fn describe_share_member(
        &self,
        id: &Arc<str>,
        Member { metadata, current, .. }: &Member,
    ) -> DescribedMember {
        let topics = listed(&current.assigned).filter_map(|(topic_id, partitions)| {
            let topic_name = self.config.catalog.topic_name(topic_id)?.to_string();
            Some(TopicPartitions { topic_id, topic_name, partitions })
        });
        DescribedMember {
            member_id: id.to_string(),
            rack_id: metadata.rack_id.clone(),
            member_epoch: current.epoch,
            client_id: metadata.client_id.clone(),
            client_host: metadata.client_host.clone(),
            subscribed_topic_names: metadata.topics.iter().map(ToString::to_string).collect(),
            assignment: Assignment { topic_partitions: topics.collect() },
        }
    }
}
