//! Copies the configs of groups, before their offsets (ADR 59).

use std::collections::BTreeMap;

use chronik_link::findings::{Finding, Findings};
use chronik_link::offsets::OffsetFailure;
use chronik_link::{Address, LinkError};
use chronik_metadata::{Command, LINK_OPTIONS_FORMAT, MetadataImage, MirrorState, SetCopiedGroup};
use chronik_types::ErrorCode;

use super::read::Group;
use super::{Copied, GROUPS_MAX};
use crate::config::group_configs::DEAD_LETTER_TOPIC;
use crate::config::mirrored::{SourceConfig, follow_group};
use crate::config::{CONFIGURED_GROUPS_MAX, GroupCapacity, PlannedConfigs};
use crate::link::configs::{Described, has_configs};
use crate::link::{Links, Session, bounded};

const DENIED: i16 = ErrorCode::GroupAuthorizationFailed.code();

/// The type of each group, by id.
type Types<'a> = BTreeMap<&'a str, &'a str>;

impl Links {
    /// Copies the configs of those groups that have offsets in mirrors, or none at all.
    pub(super) async fn copy_group_configs(
        &self,
        (session, address): (&Session, &Address),
        (groups, types): (&[Group], &Types<'_>),
        is_promotion: bool,
    ) -> Copied {
        let (image, link, denied) = (self.image(), &session.link.name, &session.offset_copy.denied_configs);
        let is_mirror = |name: &str| {
            image.mirror_named(name).is_some_and(|it| it.link == *link && it.state() != MirrorState::Promoted)
        };
        let (mut copied, mut ids) = (Copied::default(), Vec::new());
        for group in groups {
            if group.offsets.is_empty() || group.offsets.iter().any(|it| is_mirror(&it.name)) {
                copied.configured.insert(group.id.clone());
                // The source logs each denial, and a classic group does not need its configs.
                let is_needed = is_promotion || types.get(&*group.id).is_some_and(|it| has_configs(it));
                if !group.id.is_empty() && (is_needed || !denied.lock().contains(&group.id)) {
                    ids.push(&*group.id);
                }
            }
        }
        let result = match session.source.group_configs(address, &ids).await {
            Ok(described) => {
                denied
                    .lock()
                    .extend(described.iter().filter(|it| *it.1 == Err(DENIED)).map(|it| it.0.clone()));
                self.change(|image| Ok(self.plan_groups(image, link, (&described, types), &mut copied.notes)))
                    .await
            }
            Err(cause) => Err(cause),
        };
        copied
            .failures
            .extend(result.err().map(|cause| OffsetFailure::Source(LinkError::GroupConfigs(cause.into()))));
        copied
    }

    /// Sets `notes` to the warnings that the metadata cannot hold.
    fn plan_groups(
        &self,
        image: &MetadataImage,
        link: &str,
        (described, types): (&Described, &Types<'_>),
        notes: &mut Vec<String>,
    ) -> Vec<Command> {
        let (mut commands, mut capacity, mut unstored) =
            (Vec::new(), GroupCapacity::of(image), Findings::default());
        let has_space = LINK_OPTIONS_FORMAT <= image.format_version()
            && image.copied_group_count() < CONFIGURED_GROUPS_MAX;
        for (id, configs) in described {
            let Some(group_type) = types.get(&**id) else { continue };
            let before = image.copied_group(link, id).cloned().unwrap_or_else(|| removal(link, id));
            let mut entry = SetCopiedGroup { warnings: Vec::new(), ..before.clone() };
            match configs {
                Ok(configs) => {
                    commands.extend(self.plan_group(image, &mut capacity, (group_type, configs), &mut entry));
                }
                Err(_) if !has_configs(group_type) => {}
                Err(DENIED) => entry.warnings.push(Finding::GroupConfigsDenied.to_string()),
                Err(code) => {
                    entry.warnings.push(Finding::UnreadableConfigs(LinkError::Code(*code)).to_string());
                }
            }
            if before.is_empty() && !has_space {
                unstored.group(id, entry.warnings.into_iter().map(Finding::Config));
            } else if entry != before {
                commands.push(entry.into());
            }
        }
        *notes = unstored.warnings();
        commands
    }

    /// Returns the changes of a group's configs, and updates its entry.
    fn plan_group(
        &self,
        image: &MetadataImage,
        capacity: &mut GroupCapacity<'_>,
        (group_type, source): (&str, &[SourceConfig]),
        entry: &mut SetCopiedGroup,
    ) -> Vec<Command> {
        let followed =
            follow_group((&self.cluster.configs, image), (&entry.group, group_type), source, &entry.configs);
        if let Err(error) = capacity.reserve(&PlannedConfigs::Changes(followed.commands.clone())) {
            entry.warnings.push(error.message);
            return Vec::new();
        }
        entry.warnings = bounded(followed.differences.iter().map(ToString::to_string).collect());
        entry.configs = followed.copied;
        followed.commands.into_iter().map(Command::from).collect()
    }

    /// After a complete copy, removes the entries of this broker's groups that have moved or are gone. Their configs
    /// stay.
    pub(super) async fn forget_other_groups(&self, session: &Session, copied: &Copied) {
        session.offset_copy.denied_configs.lock().retain(|id| copied.configured.contains(id));
        let plan = |image: &MetadataImage| {
            let others = image.copied_groups(&session.link.name).filter(|it| {
                !copied.configured.contains(&it.group) && self.groups.coordinates(&it.group) == Some(true)
            });
            Ok(others.take(GROUPS_MAX).map(|it| removal(&it.link, &it.group).into()).collect())
        };
        // The next copy repeats this if it fails.
        self.change(plan).await.ok();
    }

    /// The warnings about the configs of a link's groups, also for a promotion of some sorted topics.
    pub(in crate::link) fn group_config_warnings(
        &self,
        link: &str,
        promoted: Option<&[String]>,
    ) -> Vec<String> {
        let (image, mut findings) = (self.image(), Findings::default());
        for SetCopiedGroup { group, warnings, .. } in image.copied_groups(link) {
            findings.group(group, warnings.iter().cloned().map(Finding::Config));
            let name = image.group_configs(group).and_then(|it| DEAD_LETTER_TOPIC.value_in::<String>(it));
            let Some(name) = name.filter(|it| !it.is_empty()) else { continue };
            let prefix = self.cluster.dead_letter_prefix();
            let is_left = promoted.is_some_and(|topics| topics.binary_search(&name).is_err());
            let finding = match image.topic(&name) {
                _ if !name.starts_with(&prefix) => Finding::DeadLetterPrefix { topic: name, prefix },
                None if !self.cluster.creates_dead_letter_queues() => Finding::NoDeadLetterTopic(name),
                Some(topic) if is_left && image.read_only_mirror(topic).is_some() => {
                    Finding::ReadOnlyDeadLetterTopic(name)
                }
                Some(_) | None => continue,
            };
            findings.group(group, [finding]);
        }
        bounded(findings.warnings())
    }
}

fn removal(link: &str, group: &str) -> SetCopiedGroup {
    SetCopiedGroup { link: link.to_owned(), group: group.to_owned(), ..SetCopiedGroup::default() }
}
