//! One-line descriptions for traces and findings. They are formatted only if they are displayed.

use std::fmt::{Display, from_fn};

use chronik_coordinator::{Response, Write};
use chronik_protocol::messages::consumer_group_describe_response::DescribedGroup;
use chronik_protocol::messages::{ConsumerGroupCurrentMemberAssignmentKey, Message as _};
use chronik_protocol::wire::Reader;

use super::checkers::described_partitions;
use super::clients::Client;
use super::request::{Body, Request};
use super::topics::{Partition, Partitions};
use crate::harness::error;

pub(super) fn request(request: &Request) -> impl Display {
    from_fn(move |f| {
        write!(f, "request {} of client {}: v{} ", request.id.0, request.client, request.api_version)?;
        match &request.body {
            Body::ConsumerHeartbeat(body) => {
                write!(f, "ConsumerGroupHeartbeat {} epoch {}", body.member_id, body.member_epoch)?;
                if let Some(names) = &body.subscribed_topic_names {
                    write!(f, " names {names:?}")?;
                }
                if let Some(regex) = &body.subscribed_topic_regex {
                    write!(f, " regex {regex:?}")?;
                }
                let Some(topics) = &body.topic_partitions else { return Ok(()) };
                let owned =
                    topics.iter().flat_map(|topic| Partition::each(topic.topic_id, &topic.partitions));
                write!(f, " owns {:?}", owned.collect::<Partitions>())
            }
            Body::Join(body) => write!(f, "JoinGroup {}", body.member_id),
            Body::Sync(body) => write!(f, "SyncGroup {} generation {}", body.member_id, body.generation_id),
            Body::Heartbeat(body) => {
                write!(f, "Heartbeat {} generation {}", body.member_id, body.generation_id)
            }
            Body::Leave(body) => write!(f, "LeaveGroup {}", body.members[0].member_id),
            Body::Commit(body) => {
                write!(f, "OffsetCommit {} epoch {} {:?}", body.member_id, body.epoch, body.partition)
            }
        }
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the clients send no other requests")]
pub(super) fn response(response: &Response) -> impl Display {
    from_fn(move |f| match response {
        Response::ConsumerGroupHeartbeat(body) => {
            write!(f, "{:?} epoch {}", error(body.error_code), body.member_epoch)?;
            let Some(assignment) = &body.assignment else { return Ok(()) };
            let topics = assignment.topic_partitions.iter();
            let assigned = topics.flat_map(|topic| Partition::each(topic.topic_id, &topic.partitions));
            write!(f, " assigns {:?}", assigned.collect::<Partitions>())
        }
        Response::JoinGroup(body) => {
            write!(f, "{:?} {} generation {}", error(body.error_code), body.member_id, body.generation_id)
        }
        Response::SyncGroup(body) => write!(f, "{:?}", error(body.error_code)),
        Response::Heartbeat(body) => write!(f, "{:?}", error(body.error_code)),
        Response::OffsetCommit(body) => write!(f, "{:?}", error(body.topics[0].partitions[0].error_code)),
        other => write!(f, "{other:?}"),
    })
}

/// Lists each record's type and its member id or regex. A minus sign marks a tombstone.
pub(super) fn write(write: &Write) -> impl Display {
    from_fn(move |f| {
        write!(f, "write {}:", write.id.0)?;
        for record in write.records() {
            let mut key = Reader::new(&record.key);
            let record_type = key.i16().unwrap_or(-1);
            write!(f, " {}{record_type}", if record.value.is_none() { "-" } else { "" })?;
            if matches!(record_type, 5 | 7 | 8 | 16)
                && let Ok(key) = ConsumerGroupCurrentMemberAssignmentKey::decode(&mut key, 0)
            {
                write!(f, "({})", key.member_id)?;
            }
        }
        Ok(())
    })
}

pub(super) fn group(group: &DescribedGroup) -> impl Display {
    from_fn(move |f| {
        if group.error_code != 0 {
            return write!(f, "no consumer group");
        }
        write!(f, "{} at epoch {}, target {}", group.group_state, group.group_epoch, group.assignment_epoch)?;
        for member in &group.members {
            let assigned = described_partitions(&member.assignment);
            let target = described_partitions(&member.target_assignment);
            write!(f, "; {} epoch {} has {assigned:?} of {target:?}", member.member_id, member.member_epoch)?;
        }
        Ok(())
    })
}

pub(super) fn owned(client: &Client) -> impl Display {
    from_fn(move |f| write!(f, "{:?}", client.member.ownership.partitions()))
}
