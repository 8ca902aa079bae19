//! Creates the mirrors of a source's topics, and follows their partitions and configs.

use std::sync::Arc;

use chronik_controller::{NewTopic, Placer, TopicDefaults, TopicOperation, allows, plan_topic};
use chronik_link::LinkError;
use chronik_link::findings::{Finding, Findings};
use chronik_metadata::{
    Command, LinkImage, MetadataImage, MirrorImage, MirrorState, SetLink, SetMirror, TopicImage,
};
use chronik_types::ErrorCode;

use super::copy::mismatch;
use super::source::{SourceTopic, View};
use super::{Changed, Links, Session, bounded};
use crate::cluster::callback;
use crate::config::TopicOverrides;
use crate::config::mirrored::{Followed, TopicRules};

/// A batch of commands is proposed once it has this many.
const BATCH_COMMANDS: usize = 5_000;
/// A topic of Kafka's brokers that they do not report as internal.
const REMOTE_METADATA_TOPIC: &str = "__remote_log_metadata";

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
    /// The source of the warnings in `changed`.
    pub(crate) findings: Findings,
}

impl Session {
    fn selects(&self, image: &MetadataImage, name: &str, topic: &SourceTopic) -> bool {
        let is_system =
            topic.is_internal || name == REMOTE_METADATA_TOPIC || !allows(image, name, TopicOperation::Link);
        !is_system && self.topic_filter.is_match(name) && !self.excluded_filter.is_match(name)
    }

    /// The source's topics that are to be copied.
    pub(crate) fn wanted_topics(&self, image: &MetadataImage, view: &View) -> Vec<String> {
        let is_wanted = |(name, topic): &(&Arc<str>, &SourceTopic)| {
            let own = image.mirror_named(name).filter(|mirror| mirror.link == self.link.name);
            !topic.leaders.is_empty()
                && match own {
                    Some(mirror) if image.topic_by_id(mirror.topic_id.get()).is_some() => {
                        mirror.state() != MirrorState::Promoted
                    }
                    Some(_) | None => self.selects(image, name, topic),
                }
        };
        view.topics.iter().filter(is_wanted).map(|(name, _)| name.to_string()).collect()
    }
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
        let wanted = session.wanted_topics(&image, view);
        let needs_configs = |name: &&str| match image.mirror_named(name) {
            Some(mirror) => scope == Scope::AllTopics && mirror.link == link.name,
            None => image.topic(name).is_none(),
        };
        let names: Vec<_> = wanted.iter().map(String::as_str).filter(needs_configs).collect();
        let mut described = session.source.topic_configs(&view.origin, &names).await?;
        let (image, mut plan) = (self.image(), TopicPlan::default());
        let mut placer = Placer::new(&image);
        let new_replica_count = placer.clamp_factor(self.cluster.config.replication_factor.into());
        let rules = TopicRules {
            configs: &self.cluster.configs,
            image: &image,
            link_configs: &link.topic_configs,
            new_replica_count,
        };
        let schemas = self.cluster.config.schema_registry_topic.as_str();
        let has_schemas = match (image.mirror_named(schemas), image.topic(schemas)) {
            (Some(mirror), Some(topic)) => mirror.link == link.name && mirror.topic_id.get() == topic.id,
            (None, None) => wanted.iter().any(|name| name == schemas),
            (Some(_), None) | (None, Some(_)) => false,
        };
        let schemas = (schemas, has_schemas);
        let unreadable = |code| Finding::UnreadableConfigs(LinkError::Code(code));
        for (name, source) in &view.topics {
            if wanted.binary_search_by(|it| (**it).cmp(name)).is_err() {
                plan.findings
                    .topic(name, Finding::of_omitted(name).filter(|_| image.mirror_named(name).is_none()));
                continue;
            }
            let (configs, mut found) = (described.remove(&**name), Vec::new());
            let planned = match (image.mirror_named(name), image.topic(name)) {
                (Some(mirror), _) if mirror.link == link.name && mirror.state() == MirrorState::Promoted => {
                    continue;
                }
                (Some(mirror), Some(topic))
                    if mirror.link == link.name && topic.id == mirror.topic_id.get() =>
                {
                    let configs = configs.and_then(|it| it.map_err(|code| found.push(unreadable(code))).ok());
                    let followed = configs
                        .map(|it| rules.follow_with_schemas(schemas, name, &it, &mirror.copied_configs));
                    let replica_count =
                        topic.partitions().map(|(_, it)| it.target().len()).min().unwrap_or(0);
                    found.extend(differences(source, replica_count, followed.as_ref()));
                    found.extend(session.excluded_filter.is_match(name).then_some(Finding::StillMirrored));
                    if mirror.state().is_copying() && mismatch(session, view, mirror).is_none() {
                        follow(&mut placer, (mirror, topic), source, followed)
                    } else {
                        Ok(Vec::new())
                    }
                }
                (Some(mirror), _) if mirror.link == link.name => Err(Finding::Deleted),
                (Some(_), _) | (None, Some(_)) => Err(Finding::Exists),
                (None, None) => {
                    let configs = configs.unwrap_or(Err(ErrorCode::UnknownTopicOrPartition.code()));
                    let planned = configs.map_err(unreadable).and_then(|configs| {
                        let followed =
                            rules.follow_with_schemas(schemas, name, &configs, &TopicOverrides::new());
                        found.extend(differences(source, new_replica_count, Some(&followed)));
                        self.plan_mirror(&image, &mut placer, link, (name, source), followed.copied)
                    });
                    match &planned {
                        Ok(_) => plan.changed.topics.push(name.to_string()),
                        Err(cause) => plan.changed.uncopied = Some(format!("Topic '{name}': {cause}")),
                    }
                    planned
                }
            };
            match planned {
                Ok(commands) => plan.commands.extend(Some(commands).filter(|commands| !commands.is_empty())),
                Err(cause) => found.push(cause),
            }
            plan.findings.topic(name, found);
        }
        plan.changed.warnings = bounded(plan.findings.warnings());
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
    ) -> Result<Vec<Command>, Finding> {
        let wanted = NewTopic {
            name: name.to_owned(),
            partition_count: i32::try_from(source.leaders.len()).unwrap_or(i32::MAX),
            replication_factor: -1,
            configs: configs.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect(),
            ..NewTopic::default()
        };
        let (config, values) = (&self.cluster.config, self.cluster.configs.values());
        let defaults =
            TopicDefaults { partition_count: 1, replication_factor: config.replication_factor, values };
        // Never the source's id: after a failback, that of a deleted topic whose objects and logs may remain (META-5).
        let new_id = || self.cluster.random.uuid();
        let mut planned = plan_topic(image, placer, &wanted, &defaults, new_id)
            .map_err(|error| Finding::Creation(error.message))?;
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
            let TopicPlan { commands, changed, .. } = self.plan_topics(session, &view, scope).await?;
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

/// How a mirror with `here` replicas and these configs differs from its source.
fn differences(source: &SourceTopic, here: usize, configs: Option<&Followed>) -> Vec<Finding> {
    let there = source.replica_count;
    let configs =
        configs.into_iter().flat_map(|it| &it.differences).map(|it| Finding::Config(it.to_string()));
    configs.chain((here < there).then_some(Finding::FewerReplicas { here, there })).collect()
}

/// The commands that give a mirror the source's new partitions, and its changes of configs.
fn follow(
    placer: &mut Placer,
    (mirror, topic): (&MirrorImage, &TopicImage),
    source: &SourceTopic,
    configs: Option<Followed>,
) -> Result<Vec<Command>, Finding> {
    let (mut commands, first) = (Vec::new(), topic.next_partition().get());
    if let Ok(count @ 1..) = i32::try_from(source.leaders.len()).map(|count| count - first) {
        let replicas = placer.place_additional(topic, count).map_err(|it| Finding::Growth(it.message))?;
        commands = placer.assignment_commands(
            topic.id,
            first,
            &replicas,
            topic.partitions().next().and_then(|it| it.1.wanted),
        );
    }
    let (changes, copied_configs) =
        configs.map_or_else(|| (Vec::new(), mirror.copied_configs.clone()), |it| (it.commands, it.copied));
    commands.extend(changes.into_iter().map(Command::from));
    if !commands.is_empty() || copied_configs != mirror.copied_configs {
        // This also rejects the batch if the mirror was promoted meanwhile.
        commands.push(
            SetMirror { mirror: MirrorImage { copied_configs, ..mirror.clone() }, removes: false }.into(),
        );
    }
    Ok(commands)
}
