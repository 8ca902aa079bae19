//! `ConsumerGroupDescribe` (69), versions 0–1. A request may name groups of several shards.

use std::sync::Arc;

use chronik_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member as DescribedMember, TopicPartitions,
};

use crate::group::assignor;
use crate::group::consumer::member::{Member, by_topic};
use crate::group::coordinator::GroupCoordinator;
use crate::group::modern::{GroupType, ModernGroup as _, Rejection};
use crate::group::response::bounded_message;

impl GroupCoordinator {
    /// Describes one consumer group. The broker checks its topics' ACLs, and adds the authorized operations.
    pub fn describe_consumer_group(&self, group_id: &str) -> DescribedGroup {
        let described = DescribedGroup { group_id: group_id.to_owned(), ..Default::default() };
        let group = self.check_serving().map_err(Rejection::from).and_then(|()| {
            self.modern.consumer.get(group_id).ok_or_else(|| self.not_found(GroupType::Consumer, group_id))
        });
        match group {
            Ok(group) => DescribedGroup {
                group_state: group.state_name().to_owned(),
                group_epoch: group.epoch,
                assignment_epoch: group.assignment_epoch,
                assignor_name: group.assignor(&self.config).name().to_owned(),
                members: group.members().map(|(id, member)| self.describe_member(id, member)).collect(),
                ..described
            },
            Err(Rejection(error, message)) => DescribedGroup {
                error_code: error.code(),
                error_message: message.map(bounded_message),
                ..described
            },
        }
    }

    fn describe_member(
        &self,
        id: &Arc<str>,
        Member { metadata, target, current }: &Member,
    ) -> DescribedMember {
        DescribedMember {
            member_id: id.to_string(),
            instance_id: metadata.instance_id.as_deref().map(str::to_owned),
            rack_id: metadata.rack_id.clone(),
            member_epoch: current.epoch,
            client_id: metadata.client_id.clone(),
            client_host: metadata.client_host.clone(),
            subscribed_topic_names: metadata.topics.iter().map(ToString::to_string).collect(),
            subscribed_topic_regex: Some(metadata.regex.as_deref().unwrap_or_default().to_owned()),
            assignment: self.describe_assignment(&by_topic(current.partitions())),
            target_assignment: self.describe_assignment(target),
            member_type: i8::from(metadata.classic.is_none()),
        }
    }

    /// Omits deleted topics.
    fn describe_assignment(&self, assignment: &assignor::Assignment) -> Assignment {
        let topics = assignment.iter().filter_map(|(topic_id, indexes)| {
            let topic_name = self.config.catalog.topic_name(*topic_id)?.to_string();
            Some(TopicPartitions {
                topic_id: *topic_id,
                topic_name,
                partitions: indexes.iter().copied().collect(),
            })
        });
        Assignment { topic_partitions: topics.collect() }
    }
}
