//! Plans new topics, and creates missing topics automatically.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{
    ApiError, NewTopic, OFFSETS_TOPIC, Placer, PlannedTopic, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC,
    TopicDefaults, plan_topic,
};
use chronik_metadata::{
    CommandError, FINALIZE_ADVICE, MetadataImage, ProposeError, SCHEMA_REGISTRY_FORMAT,
    SCHEMA_REGISTRY_MANAGED, TABLE_TYPES_FORMAT,
};
use chronik_types::ErrorCode;
use chronik_types::log_event::PROGRESS;
use parking_lot::Mutex;

use super::Controller;
use crate::audit::Requester;
use crate::config::{TABLE_MODE, needs_registry};

/// The configs that the schema registry gives the topic that it creates or adopts.
pub(crate) const MANAGED_SCHEMA_TOPIC_CONFIGS: [(&str, &str); 5] = [
    (SCHEMA_REGISTRY_MANAGED, "true"),
    ("cleanup.policy", "compact"),
    ("flush.messages", "1"),
    ("unclean.leader.election.enable", "false"),
    // One change is one batch, such as the deletion of all versions of a subject.
    ("max.message.bytes", "8388608"),
];

/// The kind of request that triggers the automatic creation of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreationTrigger {
    /// A produce request. It does not recreate a recently deleted topic (ADR 4).
    Produce,
    /// A request for which Kafka creates topics too.
    Lookup,
}

/// The progress of one request's automatic topic creations.
struct Progress {
    remaining: usize,
    failures: Vec<(String, ErrorCode)>,
    done: Option<AutoCreated>,
}

type AutoCreated = Box<dyn FnOnce(Vec<(String, ErrorCode)>) + Send>;

impl Controller {
    /// Validates and places a new topic under the topic policy, without proposing it.
    pub(crate) fn plan_topic(
        &self,
        image: &MetadataImage,
        placer: &mut Placer,
        wanted: &NewTopic,
    ) -> Result<PlannedTopic, ApiError> {
        let planned = self.plan_exempt_topic(image, placer, wanted)?;
        crate::config::check_unmanaged(&planned.configs)?;
        self.check_registry(image, &planned.configs)?;
        let policy = self.cluster.configs.topic_policy(image, &wanted.name);
        let values = self.cluster.configs.values().for_new_topic(image, planned.replication_factor());
        policy.check_new(&wanted.name, &planned.configs, &values)?;
        policy.check_partitions(&wanted.name, planned.replicas.len())?;
        policy.check_replicas(&wanted.name, planned.replication_factor())?;
        Ok(planned)
    }

    /// Validates and places a topic to which the topic policy does not apply.
    fn plan_exempt_topic(
        &self,
        image: &MetadataImage,
        placer: &mut Placer,
        wanted: &NewTopic,
    ) -> Result<PlannedTopic, ApiError> {
        plan_topic(image, placer, wanted, &self.topic_defaults(image)?, || self.cluster.random.uuid())
    }

    /// The defaults for new topics. Fails while no topic can be created.
    pub(crate) fn topic_defaults(&self, image: &MetadataImage) -> Result<TopicDefaults, ApiError> {
        if chronik_remote::restore::is_pending(image) {
            let message = "The cluster is being restored from its bucket. Try again when that has ended.";
            return Err(ApiError::new(ErrorCode::LeaderNotAvailable, message));
        }
        Ok(TopicDefaults {
            partition_count: self.cluster.config.num_partitions,
            replication_factor: self.cluster.config.replication_factor,
            values: self.cluster.configs.values(),
        })
    }

    /// Rejects the configs that need schemas in a cluster without a schema registry.
    pub(crate) fn check_registry<'a>(
        &self,
        image: &MetadataImage,
        configs: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) -> Result<(), ApiError> {
        let settings = &self.cluster.config;
        let exists = settings.schema_registry_port.is_some()
            || image.topic(&settings.schema_registry_topic).is_some()
            || image.managed_schema_topic().is_some();
        let refused = configs.into_iter().find(|(name, value)| !exists && needs_registry(image, name, value));
        let Some((name, _)) = refused else { return Ok(()) };
        let alternatives = if name == TABLE_MODE {
            format!(
                " {TABLE_MODE}=text needs no registry, and gives one string column. JSON with embedded schemas needs \
                 none from metadata format {TABLE_TYPES_FORMAT} on. {FINALIZE_ADVICE}."
            )
        } else {
            String::new()
        };
        let message = format!(
            "Cannot set {name}, because this node has no schema registry, and the cluster has no schemas. Set \
             schema.registry.port, or register a schema on a node that has it.{alternatives}"
        );
        Err(ApiError::new(ErrorCode::InvalidConfig, message))
    }

    /// Whether a new topic of this name belongs to the schema registry, whichever request causes its creation.
    fn is_schema_topic(&self, image: &MetadataImage, name: &str) -> bool {
        let settings = &self.cluster.config;
        settings.schema_registry_port.is_some()
            && settings.schema_registry_topic == name
            && SCHEMA_REGISTRY_FORMAT <= image.format_version()
            && image.managed_schema_topic().is_none()
    }

    /// Returns the definition of an auto-created topic: the broker's defaults, or the settings of an internal topic.
    fn auto_topic(&self, image: &MetadataImage, placer: &Placer, name: &str) -> NewTopic {
        let wanted = NewTopic {
            name: name.to_owned(),
            partition_count: -1,
            replication_factor: -1,
            ..Default::default()
        };
        let config = &self.cluster.config;
        // `plan_topic` adds the cleanup configs that the coordinators require.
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
                    // A stale transaction state could commit an aborted transaction.
                    ("unclean.leader.election.enable", "false".to_owned()),
                ],
            ),
            SHARE_STATE_TOPIC => (
                config.share_coordinator_state_topic_num_partitions,
                config.share_coordinator_state_topic_replication_factor,
                config.share_coordinator_state_topic_segment_bytes,
                vec![
                    ("compression.type", "producer".to_owned()),
                    ("min.insync.replicas", config.share_coordinator_state_topic_min_isr.to_string()),
                    ("unclean.leader.election.enable", "false".to_owned()),
                ],
            ),
            _ if self.is_schema_topic(image, name) => (
                1,
                config.offsets_topic_replication_factor,
                config.offsets_topic_segment_bytes,
                MANAGED_SCHEMA_TOPIC_CONFIGS.map(|(name, value)| (name, value.to_owned())).into(),
            ),
            _ => return wanted,
        };
        let configs = own.into_iter().chain([("segment.bytes", segment_bytes.to_string())]);
        NewTopic {
            partition_count,
            replication_factor: i16::try_from(placer.clamp_factor(replication_factor.into()))
                .unwrap_or(i16::MAX),
            wanted_replicas: replication_factor,
            configs: configs.map(|(name, value)| (name.to_owned(), Some(value))).collect(),
            ..wanted
        }
    }

    /// Creates an internal topic if it is missing, and then calls `then`. If the creation fails, `then` finds the topic
    /// missing.
    pub(crate) fn with_internal_topic(self: &Arc<Self>, name: &str, then: impl FnOnce() + Send + 'static) {
        if self.cluster.metadata.image().topic(name).is_some() {
            then();
            return;
        }
        let names = std::iter::once(name.to_owned()).collect();
        self.auto_create_topics(names, CreationTrigger::Lookup, None, Box::new(move |_| then()));
    }

    /// Creates missing topics with the broker's defaults, and calls `done` with the failures. A topic that another
    /// request creates concurrently is not a failure.
    pub(crate) fn auto_create_topics(
        self: &Arc<Self>,
        mut names: BTreeSet<String>,
        trigger: CreationTrigger,
        requester: Option<Requester>,
        done: AutoCreated,
    ) {
        let controller = Arc::clone(self);
        self.cluster.with_fresh_image(move |image| match image {
            Ok(image) => {
                if trigger == CreationTrigger::Produce {
                    // The fresh image may show a deletion that this node had not applied when the request arrived.
                    let now = controller.cluster.clock.now().monotonic;
                    names.retain(|name| !controller.partitions.deleted_topics.may_include(&image, name, now));
                }
                controller.auto_create_in(&image, names, requester.as_ref(), done);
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
        requester: Option<&Requester>,
        done: AutoCreated,
    ) {
        // Another request may have created a topic first.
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
            let wanted = self.auto_topic(image, &placer, &name);
            let is_schema_topic = self.is_schema_topic(image, &name);
            let plan = if is_schema_topic { Self::plan_exempt_topic } else { Self::plan_topic };
            let planned = match plan(self, image, &mut placer, &wanted) {
                Ok(planned) => planned,
                Err(error) => {
                    if is_schema_topic {
                        tracing::warn!("Cannot create the schema registry's topic {name}: {}", error.message);
                    }
                    self.cluster.report_auto_creation(requester, &name, error.code);
                    let failure = (error.code != ErrorCode::TopicAlreadyExists).then_some((name, error.code));
                    finish_one(&progress, failure);
                    continue;
                }
            };
            let (partition_count, replication_factor) =
                (planned.replicas.len(), planned.replication_factor());
            let progress = Arc::clone(&progress);
            let (cluster, requester) = (Arc::downgrade(&self.cluster), requester.cloned());
            self.propose_new_partitions(
                planned.commands,
                Box::new(move |outcome| {
                    if let Some(cluster) = cluster.upgrade() {
                        let error = outcome.as_ref().err().map_or(ErrorCode::None, ProposeError::error_code);
                        cluster.report_auto_creation(requester.as_ref(), &name, error);
                    }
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
