//! Deletes `t0` under load, and undeletes it under another name. The clients continue with a new `t0`.

use std::sync::Arc;

use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_protocol::messages::delete_topics_request::DeleteTopicState;
use chronik_protocol::messages::{CreateTopicsRequest, DeleteTopicsRequest, OffsetCommitResponse};
use chronik_remote::undelete::UNDELETE_CONFIG;
use chronik_types::TopicId;

use super::UNDELETED_TOPIC;
use crate::cluster::checkers::Rule;
use crate::cluster::clients::Client;
use crate::cluster::direct::{Offsets, Slot, VERSION, commit, read};
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::world::World;

const TOPIC: &str = "t0";
/// A group that commits once before the deletion.
const GROUP: &str = "saved";
/// The time limit after the faults. A deletion waits up to a minute for its uploads.
const FINISH_MS_MAX: u64 = 75_000;

/// The next request. Each is repeated until it has had its effect.
#[derive(Default)]
pub(super) enum Step {
    #[default]
    Begin,
    Commit(TopicId, Offsets, Slot),
    Delete(TopicId, Slot),
    Undelete(TopicId),
    Done,
}

impl World {
    pub(super) fn advance_undelete(&mut self) {
        let Some(image) = self.checkers.newest_image() else { return };
        let is_pending = |slot: &Slot| 1 < Arc::strong_count(slot);
        self.operator.undelete = match std::mem::take(&mut self.operator.undelete) {
            Step::Begin => match image.topic(TOPIC) {
                Some(topic) => {
                    let mut offsets = self.random_offsets();
                    offsets.retain(|(name, _), _| name == TOPIC);
                    Step::Commit(topic.id, offsets, Slot::default())
                }
                None if self.is_healed => Step::Done,
                None => Step::Begin,
            },
            // The admin client has deleted it first.
            Step::Commit(id, ..)
                if image.topic_by_id(id).is_none() || image.pending_deletion(id).is_some() =>
            {
                Step::Delete(id, Slot::default())
            }
            Step::Commit(id, offsets, slot) if is_committed(&slot) => {
                self.checkers.deletion_requested(TOPIC);
                self.checkers.expect_undeletion(id, &offsets);
                Step::Delete(id, Slot::default())
            }
            Step::Commit(id, offsets, slot) if !is_pending(&slot) || self.rng.chance(5) => {
                let coordinator = self.coordinator();
                let slot = self.submit(coordinator, VERSION, &commit(GROUP, &offsets));
                Step::Commit(id, offsets, slot)
            }
            Step::Delete(id, _) if image.topic_by_id(id).is_none() => {
                if let Some(Client::Admin(admin)) = self.clients.first_mut() {
                    admin.recreate(TOPIC);
                }
                Step::Undelete(id)
            }
            Step::Delete(topic_id, slot) if !is_pending(&slot) || self.rng.chance(5) => {
                self.trace.record(format_args!("{} OPERATOR deletes {topic_id}", self.now_ms));
                let topics = vec![DeleteTopicState { name: None, topic_id }];
                let request = DeleteTopicsRequest { topics, timeout_ms: 2_000, ..Default::default() };
                Step::Delete(topic_id, self.submit(None, 6, &request))
            }
            Step::Undelete(id) => self.request_undeletion(&image, id),
            step => step,
        };
    }

    /// The requests race with each other, and with the expiry.
    fn request_undeletion(&mut self, image: &MetadataImage, id: TopicId) -> Step {
        if image.topic(UNDELETED_TOPIC).is_some() {
            self.trace.record(format_args!(
                "{} OPERATOR has undeleted {:?}",
                self.now_ms,
                image.deleted_topic(id)
            ));
            self.counts.operator.undeletes += 1;
            for client in &mut self.clients {
                if let Client::Scanner(scanner) = client {
                    scanner.add_topic(UNDELETED_TOPIC);
                }
            }
            return Step::Done;
        } else if image.deleted_topic(id).is_none() {
            return Step::Done;
        } else if self.rng.chance(40) {
            let topic = CreatableTopic {
                name: UNDELETED_TOPIC.to_owned(),
                num_partitions: -1,
                replication_factor: -1,
                configs: vec![CreatableTopicConfig {
                    name: UNDELETE_CONFIG.to_owned(),
                    value: Some(id.to_string()),
                }],
                ..Default::default()
            };
            self.submit(
                None,
                7,
                &CreateTopicsRequest { topics: vec![topic], timeout_ms: 2_000, ..Default::default() },
            );
        }
        Step::Undelete(id)
    }

    /// Waits for the undeletion. Returns whether it was still in progress.
    pub(super) fn finish_undelete(&mut self) -> bool {
        let is_unfinished = |world: &Self| !matches!(world.operator.undelete, Step::Done);
        self.operator_plan().undelete_after_ms.is_some()
            && is_unfinished(self)
            && self.wait_until(FINISH_MS_MAX, "after the faults ended", |world| {
                is_unfinished(world).then(|| format!("{TOPIC} is neither undeleted nor expired"))
            })
    }

    /// Checks the group's offsets in the undeleted topic.
    pub(in crate::cluster) fn check_undeleted_offsets(&mut self) {
        if self.operator_plan().undelete_after_ms.is_none() || !self.checkers.is_ok() {
            return;
        }
        match self.committed_offsets(GROUP) {
            Ok(_) if self.bug == Some(PlantedBug::ForgetRestoredGroups) => {
                self.checkers.undeleted_offsets(&Offsets::new());
            }
            Ok(offsets) => self.checkers.undeleted_offsets(&offsets),
            Err(cause) => self.checkers.report(Rule::Undeletes, format!("group {GROUP}: {cause}")),
        }
        self.wait_until(FINISH_MS_MAX, "after the faults ended", |world| {
            let image = world.leader()?.handle.image();
            image.pending_undeletions().next().map(|it| format!("{:?} are not restored", it.groups))
        });
    }
}

fn is_committed(slot: &Slot) -> bool {
    read::<OffsetCommitResponse>(slot, VERSION)
        .is_some_and(|it| it.topics.iter().flat_map(|topic| &topic.partitions).all(|it| it.error_code == 0))
}
