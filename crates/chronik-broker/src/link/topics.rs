//! Creates the mirrors of a source's topics, and follows their partitions and configs.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_controller::{NewTopic, Placer, TopicDefaults, is_internal_topic, plan_topic};
use chronik_link::{LinkError, TopicProblem};
use chronik_metadata::{
    Command, ConfigResource, LinkImage, MetadataImage, MirrorImage, MirrorState, SetConfig, SetLink,
    SetMirror, TopicImage,
};
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_protocol::messages::describe_configs_response::DescribeConfigsResult;
use chronik_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};

use super::copy::mismatch;
use super::source::{SourceTopic, View, describe_error};
use super::{Changed, Links, Session, bounded};
use crate::cluster::callback;
use crate::config::{BrokerValues, ConfigSource, TopicConfigDef, TopicOverrides, effective, resource_type};

/// The maximum number of topics in one `DescribeConfigs`.
const DESCRIBED_TOPICS_MAX: usize = 500;
/// A batch of commands is proposed once it has this many.
const BATCH_COMMANDS: usize = 5_000;
/// The configs that are also copied if the topic only inherits them. A different default here would delete or reject
/// records.
const INHERITED_CONFIGS: [&str; 6] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "retention.bytes",
    "retention.ms",
];
/// The topics of Kafka's brokers that they do not report as internal.
const SYSTEM_TOPICS: [&str; 2] = ["__cluster_metadata", "__remote_log_metadata"];

/// Which topics' configs a refresh reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    NewTopics,
    AllTopics,
}

/// The changes that make the mirrors match the source.
#[derive(Default)]
pub(crate) struct TopicPlan {
    /// The commands of each topic.
    commands: Vec<Vec<Command>>,
    pub(crate) changed: Changed,
}

/// The configs to copy from a topic's description, and the names of those that cannot be copied.
fn configs_to_copy(
    described: &DescribeConfigsResult,
    values: &BrokerValues,
) -> (TopicOverrides, Vec<String>) {
    let (mut copied, mut skipped, none) = (TopicOverrides::new(), Vec::new(), TopicOverrides::new());
    for config in &described.configs {
        let (name, is_own) = (config.name.as_str(), config.config_source == ConfigSource::DynamicTopic as i8);
        if name.ends_with(".throttled.replicas") || !is_own && !INHERITED_CONFIGS.contains(&name) {
            continue;
        }
        let is_tiering = name.starts_with("remote.") || name.starts_with("local.retention.");
        let def = TopicConfigDef::find(name).filter(|_| !is_tiering);
        match def.zip(config.value.as_ref()).and_then(|(def, value)| Some((def, def.normalize(value).ok()?)))
        {
            Some((def, value)) if !is_own && effective(def, &none, values).0 == value => {}
            Some((_, value)) => drop(copied.insert(name.to_owned(), value)),
            None => skipped.push(name.to_owned()),
        }
    }
    (copied, skipped)
}

impl Links {
    /// Plans the changes for the source's current topics.
    pub(crate) async fn plan_topics(
        &self,
        session: &Session,
        view: &View,
        scope: Scope,
    ) -> Result<TopicPlan, LinkError> {
        let (image, link) = (self.image(), &session.link);
        let is_wanted = |(name, topic): &(&Arc<str>, &SourceTopic)| {
            let is_own = image
                .mirror_named(name)
                .map(|mirror| mirror.link == link.name && mirror.state().is_copying());
            let is_system = topic.is_internal || is_internal_topic(name) || SYSTEM_TOPICS.contains(&&***name);
            !topic.leaders.is_empty()
                && (is_own == Some(true) || !is_system && session.topic_filter.is_match(name))
        };
        let wanted: Vec<_> = view.topics.iter().filter(is_wanted).collect();
        let needs_configs = |name: &&Arc<str>| match image.mirror_named(name) {
            Some(mirror) => {
                scope == Scope::AllTopics && mirror.link == link.name && mirror.state().is_copying()
            }
            None => image.topic(name).is_none(),
        };
        let names: Vec<_> = wanted.iter().map(|(name, _)| *name).filter(needs_configs).collect();
        let (mut described, values) = (BTreeMap::new(), self.cluster.configs.values());
        for chunk in names.chunks(DESCRIBED_TOPICS_MAX) {
            let resource = |name: &&Arc<str>| DescribeConfigsResource {
                resource_type: resource_type::TOPIC,
                resource_name: name.to_string(),
                configuration_keys: None,
            };
            let request = DescribeConfigsRequest {
                resources: chunk.iter().map(resource).collect(),
                ..Default::default()
            };
            let response: DescribeConfigsResponse =
                session.source.call(&view.origin, (1, 4), &request).await?;
            for result in response.results {
                let configs = if result.error_code == 0 {
                    Ok(configs_to_copy(&result, &values))
                } else {
                    Err(result.error_code)
                };
                described.insert(result.resource_name, configs);
            }
        }
        let (image, mut plan) = (self.image(), TopicPlan::default());
        let mut placer = Placer::new(&image);
        for (name, source) in wanted {
            let mut warn = |text: String| plan.changed.warnings.push(format!("Topic '{name}' {text}"));
            let configs = match described.remove(&**name) {
                Some(Err(code)) => {
                    warn(format!("has configs that cannot be read: {}", describe_error(code)));
                    None
                }
                Some(Ok((configs, skipped))) => {
                    if !skipped.is_empty() {
                        warn(format!("has configs that are not copied: {}", skipped.join(", ")));
                    }
                    Some(configs)
                }
                None => None,
            };
            let planned = match (image.mirror_named(name), image.topic(name)) {
                (Some(mirror), topic) if mirror.link == link.name => {
                    match topic.filter(|it| it.id == mirror.topic_id.get()) {
                        Some(topic)
                            if mirror.state().is_copying() && mismatch(session, view, mirror).is_none() =>
                        {
                            follow(&mut placer, (mirror, topic), source, configs)
                        }
                        None if mirror.state() != MirrorState::Promoted => Err(TopicProblem::Deleted),
                        Some(_) | None => continue,
                    }
                }
                (Some(_), _) | (None, Some(_)) => Err(TopicProblem::Exists),
                (None, None) => {
                    let Some(configs) = configs else {
                        plan.changed.uncopied =
                            Some(format!("Topic '{name}' has configs that cannot be read"));
                        continue;
                    };
                    let planned = self.plan_mirror(&image, &mut placer, link, (name, source), configs);
                    if let Err(cause) = &planned {
                        plan.changed.uncopied = Some(format!("Topic '{name}' {cause}"));
                    }
                    planned.inspect(|_| plan.changed.topics.push(name.to_string()))
                }
            };
            match planned {
                Ok(commands) => plan.commands.extend(Some(commands).filter(|commands| !commands.is_empty())),
                Err(cause) => plan.changed.warnings.push(format!("Topic '{name}' {cause}")),
            }
        }
        plan.changed.warnings = bounded(plan.changed.warnings);
        Ok(plan)
    }

    /// The commands that create a topic as a mirror.
    fn plan_mirror(
        &self,
        image: &MetadataImage,
        placer: &mut Placer,
        link: &LinkImage,
        (name, source): (&str, &SourceTopic),
        configs: TopicOverrides,
    ) -> Result<Vec<Command>, TopicProblem> {
        let wanted = NewTopic {
            name: name.to_owned(),
            partition_count: i32::try_from(source.leaders.len()).unwrap_or(i32::MAX),
            replication_factor: -1,
            configs: configs.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect(),
            ..NewTopic::default()
        };
        let (config, values) = (&self.cluster.config, self.cluster.configs.values());
        let defaults = TopicDefaults {
            partition_count: 1,
            replication_factor: config.default_replication_factor,
            values,
        };
        // Never the source's id: after a failback, that of a deleted topic whose objects and logs may remain (META-5).
        let new_id = || self.cluster.random.uuid();
        let mut planned = plan_topic(image, placer, &wanted, &defaults, new_id)
            .map_err(|error| TopicProblem::Creation(error.message))?;
        let mirror = MirrorImage {
            topic: name.to_owned(),
            link: link.name.clone(),
            topic_id: planned.topic_id.into(),
            source_topic_id: source.id.into(),
            copied_configs: configs,
            ..MirrorImage::default()
        };
        planned.commands.push(SetMirror { mirror, removes: false }.into());
        Ok(planned.commands)
    }

    /// Makes the mirrors match the source. Returns the topics that were created.
    pub(crate) async fn refresh_topics(&self, session: &Session, scope: Scope) -> Result<Changed, LinkError> {
        let view = session.source.view(None).await?;
        if view.cluster_id != session.link.source_cluster_id {
            return Err(LinkError::OtherCluster(view.cluster_id));
        }
        let mut attempts_left = 3;
        let changed = loop {
            let TopicPlan { commands, changed } = self.plan_topics(session, &view, scope).await?;
            match self.propose_topics(commands).await {
                Ok(()) => break changed,
                // Another broker may have made the same changes.
                Err(_) if 0 < attempts_left => attempts_left -= 1,
                Err(cause) => return Err(LinkError::Topics(cause.into())),
            }
        };
        if !changed.topics.is_empty() {
            tracing::info!(
                "Link '{}' has started to mirror {} topics",
                session.link.name,
                changed.topics.len()
            );
        }
        if scope == Scope::AllTopics {
            let set_warnings = |image: &MetadataImage| {
                let link =
                    image.link(&session.link.name).filter(|link| link.revision == session.link.revision);
                let command =
                    link.filter(|link| link.topic_warnings != changed.warnings).map(|link| SetLink {
                        link: LinkImage {
                            topic_warnings: changed.warnings.clone(),
                            ..LinkImage::clone(link)
                        },
                        expected_revision: link.revision,
                        producer_id_floor: 0,
                    });
                Ok(command.into_iter().map(Command::from).collect())
            };
            self.change(set_warnings).await?;
        }
        Ok(changed)
    }

    async fn propose_topics(&self, topics: Vec<Vec<Command>>) -> Result<(), LinkError> {
        let mut batches: Vec<Vec<Command>> = Vec::new();
        for commands in topics {
            match batches.last_mut().filter(|batch| batch.len() < BATCH_COMMANDS) {
                Some(batch) => batch.extend(commands),
                None => batches.push(commands),
            }
        }
        for batch in batches {
            let (done, applied) = callback();
            self.controller.propose_new_partitions(batch, done);
            applied.await.ok_or(LinkError::Stopping)??;
        }
        Ok(())
    }
}

/// The commands that give a mirror the source's new partitions, and its changes of configs.
fn follow(
    placer: &mut Placer,
    (mirror, topic): (&MirrorImage, &TopicImage),
    source: &SourceTopic,
    configs: Option<TopicOverrides>,
) -> Result<Vec<Command>, TopicProblem> {
    let (mut commands, first) = (Vec::new(), topic.next_partition().get());
    if let Ok(count @ 1..) = i32::try_from(source.leaders.len()).map(|count| count - first) {
        let replicas =
            placer.place_additional(topic, count).map_err(|it| TopicProblem::Growth(it.message))?;
        commands = placer.assignment_commands(
            topic.id,
            first,
            &replicas,
            topic.partitions().next().and_then(|it| it.1.wanted),
        );
    }
    let (resource, before) = (ConfigResource::Topic(Arc::clone(&topic.name)), &mirror.copied_configs);
    let copied_configs = configs.unwrap_or_else(|| before.clone());
    let removed = before.keys().filter(|name| !copied_configs.contains_key(*name));
    let set =
        copied_configs.iter().filter(|(name, value)| before.get(*name) != Some(value)).map(|(name, _)| name);
    commands.extend(
        removed
            .chain(set)
            .map(|name| SetConfig::new(&resource, name, copied_configs.get(name).cloned()).into()),
    );
    if !commands.is_empty() {
        // This also rejects the batch if the mirror was promoted meanwhile.
        commands.push(
            SetMirror { mirror: MirrorImage { copied_configs, ..mirror.clone() }, removes: false }.into(),
        );
    }
    Ok(commands)
}
