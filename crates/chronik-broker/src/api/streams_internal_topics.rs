//! Creates the repartition topics and changelog topics of a streams group, on behalf of one of its members.
//!
//! The member's ACLs and controller mutation quota apply. Its heartbeat does not wait for the result: the coordinator
//! shows a failure in later responses, and a later heartbeat tries again.

use std::sync::Arc;

use chronik_controller::{ApiError, NewTopic, PARTITIONS_PER_REQUEST_MAX, Placer};
use chronik_coordinator::InternalTopic;
use chronik_metadata::{Command, CommandError, MetadataImage, ProposeError};
use chronik_security::{Operation, Resource};
use chronik_types::ErrorCode;
use parking_lot::Mutex;

use crate::audit::{Logger, Requester};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::groups::streams::MissingTopics;
use crate::quotas::Mutations;

use super::metadata::may_create_topic;

/// Starts creating a group's missing topics, unless an attempt is in flight. Fails, with a sentence for the member's
/// status, unless the member may create all of them.
pub(super) fn create_missing(
    broker: &Arc<Broker>,
    context: &RequestContext,
    group_id: String,
) -> Result<(), String> {
    let now = broker.cluster.clock.now();
    let missing = broker.groups.missing_internal_topics(now, group_id);
    let permissions = broker.access_control.permissions(context);
    if let Some(topic) = missing.topics.iter().find(|topic| !may_create_topic(&permissions, &topic.name)) {
        permissions.deny(Operation::Create, Resource::topic(&topic.name));
        return Err(format!(
            "The member is not authorized to CREATE the topic {}. Add that ACL, or create the topics.",
            topic.name
        ));
    }
    drop(permissions);
    if missing.begin_creation() {
        let (mutations, requester) = (broker.quotas.unmuted_mutations(context), context.requester());
        let attempt = Attempt { broker: Arc::clone(broker), missing, error: Mutex::default() };
        broker.cluster.with_fresh_image(move |image| {
            let image =
                image.map_err(|error| format!("Cannot create them: {}", ApiError::from(&error).message));
            match image.and_then(|image| attempt.plan(&image, &mutations)) {
                Ok(proposals) => Arc::new(attempt).propose(proposals, &requester),
                Err(error) => attempt.fail(error),
            }
        });
    }
    Ok(())
}

/// The commands that create one topic.
struct Proposal {
    name: String,
    partition_count: usize,
    replication_factor: usize,
    commands: Vec<Command>,
}

/// One attempt for one group. It ends when it is dropped, after its last proposal.
struct Attempt {
    broker: Arc<Broker>,
    missing: MissingTopics,
    /// The first failure.
    error: Mutex<Option<String>>,
}

impl Attempt {
    /// Plans as many of the topics as one `CreateTopics` request could create. The next attempt continues.
    fn plan(&self, image: &MetadataImage, mutations: &Mutations) -> Result<Vec<Proposal>, String> {
        let (mut placer, mut proposals, mut partition_count) = (Placer::new(image), Vec::new(), 0_i32);
        for topic in self.missing.topics.iter().filter(|topic| image.topic(&topic.name).is_none()) {
            partition_count = partition_count.saturating_add(topic.partition_count);
            if PARTITIONS_PER_REQUEST_MAX < partition_count && !proposals.is_empty() {
                break;
            }
            let planned = (self.broker.controller.plan_topic(image, &mut placer, &to_new_topic(topic)))
                .map_err(|error| failure(&topic.name, &error))?;
            proposals.push(Proposal {
                name: topic.name.clone(),
                partition_count: planned.replicas.len(),
                replication_factor: planned.replication_factor(),
                commands: planned.commands,
            });
        }
        if let Some(first) = proposals.first() {
            let total = proposals.iter().map(|proposal| proposal.partition_count).sum();
            mutations.take(total).map_err(|error| failure(&first.name, &error))?;
        }
        Ok(proposals)
    }

    fn propose(self: Arc<Self>, proposals: Vec<Proposal>, requester: &Requester) {
        for Proposal { name, partition_count, replication_factor, commands } in proposals {
            let (attempt, requester) = (Arc::clone(&self), requester.clone());
            let done = Box::new(move |outcome: Result<_, ProposeError>| {
                let error = outcome.as_ref().err().map_or(ErrorCode::None, ProposeError::error_code);
                attempt.broker.cluster.report_auto_creation(Some(&requester), &name, error);
                match outcome {
                    Ok(_) => Logger::Topics.log(&format!(
                        "Created topic '{name}' with {partition_count} partitions and replication factor \
                     {replication_factor} for {requester}, a member of streams group {:?}",
                        attempt.missing.group_id
                    )),
                    Err(ProposeError::Refused { error: CommandError::TopicExists { .. }, .. }) => {}
                    Err(error) => attempt.fail(failure(&name, &ApiError::from(&error))),
                }
            });
            self.broker.controller.propose_new_partitions(commands, done);
        }
    }

    fn fail(&self, error: String) {
        self.error.lock().get_or_insert(error);
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let result = self.error.get_mut().take().map_or(Ok(()), Err);
        self.missing.end_creation(&self.broker.cluster, result);
    }
}

fn failure(name: &str, error: &ApiError) -> String {
    format!("Cannot create the topic {name}: {}", error.message)
}

fn to_new_topic(topic: &InternalTopic) -> NewTopic {
    NewTopic {
        name: topic.name.clone(),
        partition_count: topic.partition_count,
        replication_factor: topic.replication_factor,
        configs: topic.configs.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect(),
        ..NewTopic::default()
    }
}
