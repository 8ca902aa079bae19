//! The node, as a table's writer sees it.

use std::io;
use std::sync::Arc;

use chronik_disk::DiskFile;
use chronik_log::LogManager;
use chronik_metadata::{MetadataImage, PartitionKey, RemoteHead, TABLE_TYPES_FORMAT};
use chronik_registry::State;
use chronik_schema::{Schema, SchemaId};
use chronik_table::{Host, Layout, Loan, Part, Schemas};
use chronik_types::{LeaderEpoch, MonotonicMs, Now, PartitionIndex, TopicId};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::{Located, Tables};
use crate::budget::Budget;
use crate::cluster::{Cluster, callback};
use crate::config::SchemaRules;
use crate::registry::Registry;
use crate::remote::Remote;

/// After a failure of the registry, steps fail at once for this long. Their waits would delay the other tables.
const REGISTRY_BACKOFF_MS: u64 = 2_000;

/// The state for which a writer was created. It may write only while this lasts.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Tenure {
    generation: u64,
    /// The topic, and the leader epoch of its partition 0.
    topic: Option<(TopicId, LeaderEpoch)>,
    /// `None` while the table is off.
    layout: Option<Layout>,
}

impl Tenure {
    fn of(cluster: &Cluster, image: &MetadataImage, id: TopicId) -> Self {
        let table = Located::by_id(image, id);
        Self {
            generation: image.remote_generation(),
            topic: table.topic.zip(table.partition()).map(|(topic, first)| (topic.id, first.leader_epoch)),
            layout: table.config(&cluster.configs.values()).map(|config| config.layout),
        }
    }
}

/// The registry's latest failure, and its time.
pub(super) type RegistryFailure = Arc<Mutex<Option<(MonotonicMs, String)>>>;

pub(super) struct NodeHost {
    registry_failure: RegistryFailure,
    logs: Arc<LogManager>,
    remote: Arc<Remote>,
    registry: Arc<Registry>,
    /// The budgets that a backfill's step needs.
    steps: [Arc<Budget>; 2],
    /// The table.
    pub(super) id: TopicId,
    tenure: Tenure,
}

impl NodeHost {
    pub(super) fn new(tables: &Tables, image: &MetadataImage, id: TopicId) -> Arc<Self> {
        let (remote, registry) = (Arc::clone(&tables.remote), Arc::clone(&tables.registry));
        Arc::new(Self {
            registry_failure: Arc::clone(&tables.registry_failure),
            logs: Arc::clone(&tables.logs),
            remote,
            registry,
            steps: [&tables.slow_steps, &tables.steps].map(Arc::clone),
            id,
            tenure: Tenure::of(&tables.cluster, image, id),
        })
    }

    pub(super) fn is_current(&self, image: &MetadataImage) -> bool {
        Tenure::of(&self.remote.cluster, image, self.id) == self.tenure
    }
}

impl Host for NodeHost {
    fn now(&self) -> Now {
        self.remote.now()
    }

    fn random(&self) -> u64 {
        self.remote.cluster.random.next_u64()
    }

    fn may_write(&self) -> Result<(), String> {
        let cluster = &self.remote.cluster;
        let image = cluster.metadata.image();
        let first = Located::by_id(&image, self.id).partition();
        if let Some(hold) = self.remote.proof.hold() {
            Err(hold.to_string())
        } else if !self.is_current(&image) {
            Err("the table's leader or configs have changed meanwhile".to_owned())
        } else if first.is_some_and(|first| cluster.known_leader(first) != Some(cluster.node_id())) {
            Err(format!(
                "node {} may no longer lead partition 0; check its connection to the controller",
                cluster.node_id()
            ))
        } else {
            Ok(())
        }
    }

    fn head(&self, partition: i32) -> Arc<RemoteHead> {
        let key = |(topic_id, _)| PartitionKey { topic_id, index: PartitionIndex(partition) };
        self.tenure.topic.map_or_default(|topic| self.remote.head(key(topic)))
    }

    fn temporary_file(&self, size_bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.logs.dirs().create_temporary(size_bytes)
    }

    fn borrow_memory(&self) -> Option<Loan> {
        Some(Box::new([self.steps[0].try_acquire(1)?, self.steps[1].try_acquire(1)?]))
    }

    fn schemas(&self) -> BoxFuture<'static, Result<Arc<dyn Schemas>, String>> {
        let (remote, registry, id) = (Arc::clone(&self.remote), Arc::clone(&self.registry), self.id);
        let failure = Arc::clone(&self.registry_failure);
        Box::pin(async move {
            let is_recent =
                |it: &(MonotonicMs, String)| remote.now().monotonic.since_ms(it.0) < REGISTRY_BACKOFF_MS;
            failure.lock().clone().filter(is_recent).map_or(Ok(()), |(_, cause)| Err(cause))?;
            let image = remote.cluster.metadata.image();
            let table = Located::by_id(&image, id);
            let (name, configs) = table.name().zip(table.overrides()).ok_or("the topic is deleted")?;
            let SchemaRules { context, topic_subjects: subjects, .. } = SchemaRules::read(name, configs);
            if !registry.is_enabled(&image)
                && image.topic(&remote.cluster.config.schema_registry_topic).is_none()
            {
                // Before that format, no record has an embedded schema, so every row would be invalid.
                if image.format_version() < TABLE_TYPES_FORMAT {
                    return Err("this node has no schema registry, and the cluster has no schemas; set schema.registry.port, \
                            or register a schema on a node that has it"
                        .to_owned());
                }
                return Ok(Arc::new(NoRegistry) as Arc<dyn Schemas>);
            }
            let (done, state) = callback();
            registry.catch_up(done);
            let state = state.await.ok_or("the node is shutting down")?.map_err(|cause| {
                *failure.lock() = Some((remote.now().monotonic, cause.0.clone()));
                cause.0
            })?;
            Ok(Arc::new(TopicSchemas { registry, state, context, subjects }) as Arc<dyn Schemas>)
        })
    }
}

/// The schemas of a cluster without a registry.
struct NoRegistry;

impl Schemas for NoRegistry {
    fn find(&self, _: Part, _: Option<SchemaId>) -> Result<(i32, Arc<Schema>), String> {
        Err("the cluster has no schema registry; set schema.registry.port, or use iceberg.mode=text"
            .to_owned())
    }
}

struct TopicSchemas {
    registry: Arc<Registry>,
    state: Arc<State>,
    context: String,
    /// For keys and for values.
    subjects: [String; 2],
}

impl Schemas for TopicSchemas {
    fn find(&self, part: Part, wanted: Option<SchemaId>) -> Result<(i32, Arc<Schema>), String> {
        let Self { registry, state, context, subjects } = self;
        let subject = &subjects[usize::from(part == Part::Value)];
        match (registry.cache.parsed_for_record(state, context, subject, wanted), wanted) {
            (Some((id, Ok(schema))), _) => Ok((id, schema)),
            (Some((id, Err(cause))), _) => Err(format!("schema {id} is invalid: {}", cause.0)),
            (None, Some(id)) => Err(format!("schema {id} is unknown in the registry's context '{context}'")),
            (None, None) => Err(format!("the subject '{subject}' has no schema")),
        }
    }
}
