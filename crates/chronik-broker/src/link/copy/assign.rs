//! Assigns partitions to their leaders at the source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_link::copy::Assignment;
use chronik_link::{LinkError, StopReason, epochs};
use chronik_metadata::{BeginLeaderEpoch, COMMANDS_PER_BATCH_MAX, Command, MetadataImage, MirrorImage};
use chronik_types::{ErrorCode, MonotonicMs, TopicId};

use crate::link::source::View;
use crate::link::{Links, Session};

/// How long a topic must be missing at the source to count as deleted. A broker's metadata may be outdated.
const MISSING_MS_MAX: u64 = 5_000;

/// Why a mirror cannot continue with the source in a view, if that is so.
pub(in crate::link) fn mismatch(session: &Session, view: &View, mirror: &MirrorImage) -> Option<StopReason> {
    let (found, expected) = (&view.cluster_id, &session.link.source_cluster_id);
    if found != expected {
        return Some(StopReason::OtherCluster { found: found.clone(), expected: expected.clone() });
    }
    let (found, expected) = (view.topics.get(&*mirror.topic)?.id, mirror.source_topic_id.get());
    (found != expected && ![found, expected].contains(&TopicId::ZERO))
        .then_some(StopReason::Recreated { found, expected })
}

/// The commands that take this broker's partitions to leader epochs above the source's (ADR 58).
fn plan_epochs(session: &Session, view: &View, image: &MetadataImage) -> Vec<Command> {
    let state = session.copier.lock();
    let commands = state.parts.keys().filter_map(|key| {
        let topic = image.topic_by_id(key.topic_id)?;
        image.read_only_mirror(topic).filter(|mirror| mismatch(session, view, mirror).is_none())?;
        let (_, source_epoch) = view.leader(&topic.name, key.index.get())?;
        let leader_epoch = epochs::raised(topic.partition(key.index)?.leader_epoch.get(), source_epoch)?;
        Some(BeginLeaderEpoch { partition: (*key).into(), leader_epoch }.into())
    });
    commands.take(COMMANDS_PER_BATCH_MAX).collect()
}

impl Links {
    /// Reads the source's metadata, and assigns each partition to its leader there.
    pub(super) async fn assign(
        self: &Arc<Self>,
        session: &Arc<Session>,
        missing_since: &mut BTreeMap<Arc<str>, MonotonicMs>,
    ) {
        let topics: BTreeSet<_> =
            session.copier.lock().parts.values().map(|it| it.partition.topic.to_string()).collect();
        if topics.is_empty() {
            session.copier.lock().has_unassigned = false;
            return;
        }
        let view = session.source.view(Some(topics.into_iter().collect())).await;
        let raises = view.as_ref().map_or_default(|view| plan_epochs(session, view, &self.image()));
        let is_raising = !raises.is_empty();
        if is_raising && self.cluster.propose(raises).await.is_ok() {
            // The partitions are assigned in their new epochs.
            session.copier.lock().has_unassigned = true;
            return;
        }
        let (image, now, mut state) = (self.image(), self.now().monotonic, session.copier.lock());
        let missing_before = std::mem::take(missing_since);
        let keys: Vec<_> =
            state.parts.iter().map(|(key, part)| (*key, Arc::clone(&part.partition.topic))).collect();
        // Copying does not depend on the new epochs, which are proposed again.
        state.has_unassigned = is_raising;
        for (key, name) in keys {
            let view = match &view {
                Ok(view) => view,
                Err(_) if state.parts[&key].copy.address().is_some() => continue,
                Err(cause) => {
                    state.unassign(key, Some(cause.clone()));
                    continue;
                }
            };
            let error_code = view.topics.get(&name).map(|topic| topic.error_code).filter(|code| *code != 0);
            let mirror = image.mirror_named(&name).filter(|mirror| mirror.topic_id.get() == key.topic_id);
            let mut stop = mirror.and_then(|mirror| mismatch(session, view, mirror));
            if error_code == Some(ErrorCode::UnknownTopicOrPartition.code()) {
                let since = missing_before.get(&name).copied().unwrap_or(now);
                missing_since.insert(Arc::clone(&name), since);
                stop = stop.or((MISSING_MS_MAX <= now.since_ms(since)).then_some(StopReason::Deleted));
            }
            let leader =
                view.leader(&name, key.index.get()).zip(view.topics.get(&name)).filter(|_| stop.is_none());
            let Some(((address, leader_epoch), topic)) = leader else {
                state.unassign(
                    key,
                    Some(LinkError::Code(error_code.unwrap_or(ErrorCode::LeaderNotAvailable.code()))),
                );
                state.stops.extend(stop.map(|reason| (name, reason)));
                continue;
            };
            let assignment = Assignment { address: address.clone(), leader_epoch, topic_id: topic.id };
            if !state.parts[&key].copy.needs(&assignment) {
                continue;
            }
            state.mark_changed(key);
            state.parts.entry(key).and_modify(|part| part.copy.assign(assignment));
            if !state.fetchers.contains_key(address) {
                state.fetchers.insert(address.clone(), BTreeSet::new());
                self.executor.spawn(Arc::clone(self).fetch_from(Arc::clone(session), address.clone()));
            }
            state.mark_changed(key);
        }
    }
}
