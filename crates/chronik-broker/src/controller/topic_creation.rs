//! From "I want this topic" to the commands that make it.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{
    NewTopic, OFFSETS_TOPIC, Placer, PlannedTopic, Refusal, TRANSACTIONS_TOPIC, TopicDefaults, plan_topic,
};
use chronik_metadata::{CommandError, MetadataImage, ProposeError};
use chronik_types::ErrorCode;
use chronik_types::log_event::PROGRESS;
use parking_lot::Mutex;

use super::Controller;

/// What named a topic that does not exist, and so asks for its creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreationTrigger {
    /// A producer's records. A topic that was deleted lately is not made again for them (ADR 4).
    Produce,
    /// A request that Kafka creates topics for.
    Lookup,
}

/// Topics that are being made because a client named them.
struct Progress {
    remaining: usize,
    failures: Vec<(String, ErrorCode)>,
    done: Option<AutoCreated>,
}

type AutoCreated = Box<dyn FnOnce(Vec<(String, ErrorCode)>) + Send>;

impl Controller {
    /// Decides everything about a new topic. Proposes nothing.
    pub(crate) fn plan_topic(
        &self,
        image: &MetadataImage,
        placer: &mut Placer,
        wanted: &NewTopic,
    ) -> Result<PlannedTopic, Refusal> {
        let defaults = TopicDefaults {
            partition_count: self.cluster.config.num_partitions,
            replication_factor: self.cluster.config.default_replication_factor,
            values: self.cluster.configs.values(),
        };
        plan_topic(image, placer, wanted, &defaults, || self.cluster.random.uuid())
    }

    /// What a topic is that is made because someone needs it: the broker's defaults, or those of its own topics.
    fn auto_topic(&self, placer: &Placer, name: &str) -> NewTopic {
        let wanted = NewTopic {
            name: name.to_owned(),
            partition_count: -1,
            replication_factor: -1,
            ..Default::default()
        };
        let config = &self.cluster.config;
        let (partition_count, replication_factor, segment_bytes, own) = match name {
            OFFSETS_TOPIC => (
                config.offsets_topic_num_partitions,
                config.offsets_topic_replication_factor,
                config.offsets_topic_segment_bytes,
                vec![("compression.type", "producer".to_owned())],
            ),
            TRANSACTIONS_TOPIC => (
                config.transaction_state_log_num_partitions,
                config.transaction_state_log_replication_factor,
                config.transaction_state_log_segment_bytes,
                vec![
                    ("compression.type", "uncompressed".to_owned()),
                    ("min.insync.replicas", config.transaction_state_log_min_isr.to_string()),
                    // An older state would commit what has been aborted.
                    ("unclean.leader.election.enable", "false".to_owned()),
                ],
            ),
            _ => return wanted,
        };
        // Of each key the last record counts, for ever.
        let configs =
            [("cleanup.policy", "compact".to_owned()), ("segment.bytes", segment_bytes.to_string())];
        let configs = configs.into_iter().chain(own);
        NewTopic {
            partition_count,
            replication_factor: i16::try_from(placer.reachable(replication_factor.into()))
                .unwrap_or(i16::MAX),
            wanted_replicas: replication_factor,
            configs: configs.map(|(name, value)| (name.to_owned(), Some(value))).collect(),
            ..wanted
        }
    }

    /// Goes on with `then` once one of the broker's own topics is there, which it is made for. What failed is seen by its not being
    /// there.
    pub(crate) fn with_internal_topic(self: &Arc<Self>, name: &str, then: impl FnOnce() + Send + 'static) {
        if self.cluster.metadata.image().topic(name).is_some() {
            then();
            return;
        }
        let names = std::iter::once(name.to_owned()).collect();
        self.auto_create_topics(names, CreationTrigger::Lookup, Box::new(move |_| then()));
    }

    /// Makes topics that a client named and that do not exist, with the broker's defaults; `done` hears which could
    /// not be made. A topic that someone else makes meanwhile is no failure.
    pub(crate) fn auto_create_topics(
        self: &Arc<Self>,
        mut names: BTreeSet<String>,
        trigger: CreationTrigger,
        done: AutoCreated,
    ) {
        let controller = Arc::clone(self);
        self.cluster.with_fresh_image(move |image| match image {
            Ok(image) => {
                if trigger == CreationTrigger::Produce {
                    // The topic may have been there when the request was looked at, on another node.
                    let now = controller.cluster.clock.now().monotonic;
                    names.retain(|name| !controller.partitions.deleted_topics.may_include(&image, name, now));
                }
                controller.auto_create_in(&image, names, done);
            }
            Err(error) => {
                tracing::debug!("Cannot auto-create topics: {error}");
                done(names.into_iter().map(|name| (name, ErrorCode::LeaderNotAvailable)).collect());
            }
        });
    }

    fn auto_create_in(
        self: &Arc<Self>,
        image: &MetadataImage,
        mut names: BTreeSet<String>,
        done: AutoCreated,
    ) {
        // Somebody else may have been first.
        names.retain(|name| image.topic(name).is_none());
        if names.is_empty() {
            done(Vec::new());
            return;
        }
        let progress =
            Arc::new(Mutex::new(Progress { remaining: names.len(), failures: Vec::new(), done: Some(done) }));
        let finish_one = move |progress: &Mutex<Progress>, failure: Option<(String, ErrorCode)>| {
            let finished = {
                let mut progress = progress.lock();
                progress.failures.extend(failure);
                progress.remaining = progress.remaining.saturating_sub(1);
                if progress.remaining > 0 {
                    return;
                }
                progress.done.take().map(|done| (done, std::mem::take(&mut progress.failures)))
            };
            if let Some((done, failures)) = finished {
                done(failures);
            }
        };
        let mut placer = Placer::new(image);
        for name in names {
            tracing::info!(name: PROGRESS, "Topic '{name}' not found, attempting auto-creation");
            if self.cluster.is_in_cluster() {
                let peer_count = self.cluster.nodes(image).len();
                tracing::info!(
                    name: PROGRESS,
                    "Auto-creating topic '{name}' in cluster mode with {peer_count} peers"
                );
            }
            let wanted = self.auto_topic(&placer, &name);
            let planned = match self.plan_topic(image, &mut placer, &wanted) {
                Ok(planned) => planned,
                Err(error) => {
                    let failure = (error.code != ErrorCode::TopicAlreadyExists).then_some((name, error.code));
                    finish_one(&progress, failure);
                    continue;
                }
            };
            let (partition_count, replication_factor) =
                (planned.replicas.len(), planned.replication_factor());
            let progress = Arc::clone(&progress);
            self.propose_new_partitions(
                planned.commands,
                Box::new(move |outcome| {
                    let failure = match outcome {
                        Ok(_) => {
                            tracing::info!(
                                "Successfully auto-created topic '{name}' with {partition_count} partitions and \
                                 replication factor {replication_factor}"
                            );
                            None
                        }
                        Err(ProposeError::Refused { error: CommandError::TopicExists { .. }, .. }) => None,
                        Err(error) => {
                            tracing::warn!(topic = name, "cannot create a topic automatically: {error}");
                            Some((name, ErrorCode::UnknownTopicOrPartition))
                        }
                    };
                    finish_one(&progress, failure);
                }),
            );
        }
    }
}
