//! Links, which copy the topics and group offsets of a source cluster with identical offsets (ADR 52).
//!
//! | Who | Does | Module |
//! |---|---|---|
//! | the leader of a mirror's partition | fetches its records as a consumer | `copy` |
//! | the coordinator of a group | copies its configs and offsets | `offsets` |
//! | the controller | follows topics, partitions and configs; ends unfinished promotions; looks for late records | `topics`, `upkeep` |
//! | the broker that receives a request | collects the state of all brokers; drives a promotion | `report`, `promotion` |
//!
//! All of it runs as futures on one thread, which a broker without links never wakes. Records are appended on a pool of
//! threads. The rules are in [`chronik_link`].

mod configs;
mod copy;
mod deny;
mod offsets;
mod preflight;
mod promotion;
mod report;
mod resume;
mod source;
mod topics;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use chronik_executor::{Executor, Pool};
use chronik_link::{LinkError, StopReason};
use chronik_metadata::{
    Command, Delta, LinkImage, MetadataImage, MirrorImage, MirrorState, PartitionKey, ProposeError,
    SetMirror, TopicImage,
};
use chronik_regex::WholePattern;
use chronik_types::{MonotonicMs, Now};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::controller::Controller;
use crate::groups::Groups;
use crate::partitions::Partitions;
use crate::peer::PeerChannel;
use crate::peer::requests::{Peers, SerialChannel};
use crate::remote::Remote;
use crate::replication::Windows;
use crate::share_state::ShareStates;
use crate::source_client::SourceConnector;

pub(crate) use chronik_link::describe_error;
use copy::Copier;
pub(crate) use deny::is_promotion_acl;
pub(crate) use promotion::Promotion;
pub(crate) use source::{Source, View};
pub(crate) use topics::Scope;

/// How often a change of mirrors is planned again after a concurrent one.
const PLANS_MAX: usize = 10;
/// The maximum size of a compiled filter.
const REGEX_BYTES_MAX: usize = 4 << 20;
/// The maximum number of warnings in one list.
const WARNINGS_MAX: usize = 50;

/// The result of a change of a link.
#[derive(Default)]
pub(crate) struct Changed {
    pub(crate) topics: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// The warning about a topic that should have become a mirror, if there is one.
    pub(crate) uncopied: Option<String>,
}

/// One link, as far as this broker leads its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkStats {
    /// Its name.
    pub name: String,
    /// The bytes that this broker has copied since it started, or since the link was last altered.
    pub copied_bytes: u64,
    /// The partitions that cannot be copied now.
    pub problem_count: usize,
    /// The failures in this broker's last copy of group offsets.
    pub offset_failure_count: usize,
    /// For each topic, the records that the source had at the last fetch, and that are not committed here.
    pub lag_records: Vec<(Arc<str>, u64)>,
}

/// The links of this broker.
pub struct Links {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) executor: Arc<Executor>,
    /// The number of `AlterLink` and `DescribeLinks` requests in progress.
    pub(crate) request_count: AtomicUsize,
    partitions: Arc<Partitions>,
    remote: Arc<Remote>,
    groups: Arc<Groups>,
    share_states: Arc<ShareStates>,
    controller: Arc<Controller>,
    windows: Arc<Windows>,
    /// The partitions with a response that is being applied. Each has one job, which bounds the queue of the pool.
    appending: Mutex<BTreeSet<PartitionKey>>,
    reports: Arc<SerialChannel>,
    refreshes: Arc<SerialChannel>,
    connector: OnceLock<Arc<dyn SourceConnector>>,
    /// One for each link in the image.
    sessions: Mutex<BTreeMap<String, Arc<Session>>>,
    /// The number of metadata changes that have concerned mirrors' partitions.
    partition_change_count: AtomicU64,
}

/// One revision of a link, on this broker.
pub(crate) struct Session {
    pub(crate) link: Arc<LinkImage>,
    pub(crate) source: Source,
    topic_filter: WholePattern,
    excluded_filter: WholePattern,
    group_filter: WholePattern,
    copier: Mutex<Copier>,
    /// Whether the link was altered or deleted, so that the session's tasks end.
    is_over: AtomicBool,
    offset_copy: offsets::State,
}

impl Session {
    fn wants_groups(&self) -> bool {
        !matches!(&*self.link.groups_regex, "" | "^$")
    }
}

/// Compiles a filter that matches whole names.
fn filter(flag: &'static str, regex: &str) -> Result<WholePattern, LinkError> {
    WholePattern::stored(regex, REGEX_BYTES_MAX)
        .map_err(|cause| LinkError::InvalidFilter { flag, cause: cause.to_string() })
}

/// Shortens a list of warnings to its limit.
pub(crate) fn bounded(mut warnings: Vec<String>) -> Vec<String> {
    if WARNINGS_MAX < warnings.len() {
        let count = warnings.len() - WARNINGS_MAX;
        warnings.truncate(WARNINGS_MAX);
        warnings.push(format!("{count} more warnings are not shown"));
    }
    warnings
}

/// A link's mirrors whose topics exist.
pub(crate) fn mirrors<'a>(
    image: &'a MetadataImage,
    link: &'a str,
) -> impl Iterator<Item = (&'a Arc<MirrorImage>, &'a Arc<TopicImage>)> {
    image.mirrors_of(link).filter_map(|mirror| Some((mirror, image.topic_by_id(mirror.topic_id.get())?)))
}

impl Links {
    pub(crate) fn new(
        partitions: &Arc<Partitions>,
        remote: &Arc<Remote>,
        (groups, share_states): (&Arc<Groups>, &Arc<ShareStates>),
        controller: &Arc<Controller>,
        peers: &Arc<Peers>,
        windows: &Arc<Windows>,
        pool: Pool,
    ) -> Arc<Self> {
        Arc::new(Self {
            cluster: Arc::clone(&partitions.cluster),
            executor: Executor::with_pool(pool),
            request_count: AtomicUsize::new(0),
            partitions: Arc::clone(partitions),
            remote: Arc::clone(remote),
            groups: Arc::clone(groups),
            share_states: Arc::clone(share_states),
            controller: Arc::clone(controller),
            windows: Arc::clone(windows),
            appending: Mutex::default(),
            reports: SerialChannel::new(peers, PeerChannel::LinkReports),
            refreshes: SerialChannel::new(peers, PeerChannel::LinkRefresh),
            connector: OnceLock::new(),
            sessions: Mutex::default(),
            partition_change_count: AtomicU64::new(0),
        })
    }

    /// Sets how sources are reached. Only the first call has an effect.
    pub fn set_connector(&self, connector: Arc<dyn SourceConnector>) {
        self.connector.get_or_init(|| connector);
        self.wake_if_in_use(&self.image());
    }

    /// Schedules [`run`](Self::run) if an entry has changed a link or a mirror, or if one exists at startup.
    pub(crate) fn wake_if_in_use(&self, image: &MetadataImage) {
        let is_in_use = image.links().next().is_some() || image.links_changed_at() == image.applied_index();
        if is_in_use && 0 < image.links_changed_at().get() {
            self.executor.wake();
        }
    }

    /// Records changes of mirrors' partitions. Called on the apply thread, after the partitions have their new roles.
    pub(crate) fn apply(&self, image: &MetadataImage, delta: &Delta) {
        if delta.partitions_changed.iter().any(|change| image.mirror_named(&change.topic).is_some()) {
            self.partition_change_count.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Starts and ends sessions to match the image, and runs their tasks. Returns when to run again.
    pub(crate) fn run(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let image = self.image();
        self.sessions.lock().retain(|name, session| {
            let is_current = image.link(name).is_some_and(|link| link.revision == session.link.revision);
            session.is_over.store(!is_current, Ordering::Release);
            is_current
        });
        for link in image.links() {
            self.session(&link.name).ok();
        }
        self.executor.run().then_some(now.monotonic)
    }

    /// Ends all tasks, which refer to the broker's components.
    pub(crate) fn close(&self) {
        self.executor.cancel_all();
        self.sessions.lock().clear();
    }

    /// The session of an existing link. The first call starts its tasks.
    pub(crate) fn session(self: &Arc<Self>, name: &str) -> Result<Arc<Session>, LinkError> {
        let image = self.image();
        let link = image.link(name).ok_or_else(|| LinkError::UnknownLink(name.to_owned()))?;
        let mut sessions = self.sessions.lock();
        if let Some(session) = sessions.get(name).filter(|session| session.link.revision == link.revision) {
            return Ok(Arc::clone(session));
        }
        let session = self.open(Arc::clone(link))?;
        if let Some(replaced) = sessions.insert(name.to_owned(), Arc::clone(&session)) {
            replaced.is_over.store(true, Ordering::Release);
        }
        drop(sessions);
        self.executor.spawn(Arc::clone(self).copy_records(Arc::clone(&session)));
        self.executor.spawn(Arc::clone(self).keep_copying_offsets(Arc::clone(&session)));
        self.executor.spawn(Arc::clone(self).keep_up(Arc::clone(&session)));
        Ok(session)
    }

    /// Creates a session without tasks, which also validates a link.
    pub(crate) fn open(&self, link: Arc<LinkImage>) -> Result<Arc<Session>, LinkError> {
        let connector = self.connector.get().ok_or(LinkError::Starting)?;
        Ok(Arc::new(Session {
            topic_filter: filter("--topics", &link.topics_regex)?,
            excluded_filter: filter("--exclude-topics", &link.excluded_topics_regex)?,
            group_filter: filter("--groups", &link.groups_regex)?,
            source: Source::new(connector.open(&link.settings.values).map_err(LinkError::Settings)?, &link)?,
            copier: Mutex::default(),
            is_over: AtomicBool::new(false),
            offset_copy: offsets::State::default(),
            link,
        }))
    }

    /// The figures of all links.
    pub fn stats(&self) -> Vec<LinkStats> {
        let sessions: Vec<_> = self.sessions.lock().values().cloned().collect();
        sessions
            .iter()
            .map(|it| it.copier.lock().stats(&it.link.name, it.offset_copy.failure_count()))
            .collect()
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.cluster.metadata.image()
    }

    fn now(&self) -> Now {
        self.cluster.clock.now()
    }

    /// Waits, and returns whether the session goes on.
    async fn pause(&self, session: &Session, delay_ms: u64) -> bool {
        self.cluster.sleep_ms(delay_ms).await;
        !session.is_over.load(Ordering::Acquire)
    }

    /// Whether this broker's image is current, and it may act on it.
    fn is_active(&self) -> bool {
        !self.partitions.logs.are_deletions_paused() && self.cluster.has_quorum_lease(self.now().monotonic)
    }

    /// Proposes the commands that `plan` returns for the current image, and plans again after a concurrent change.
    pub(crate) async fn change(
        &self,
        mut plan: impl FnMut(&MetadataImage) -> Result<Vec<Command>, LinkError>,
    ) -> Result<(), LinkError> {
        let mut plan_count = 1;
        loop {
            let commands = plan(&self.image())?;
            if commands.is_empty() {
                return Ok(());
            }
            match self.cluster.propose(commands).await {
                Err(ProposeError::Refused { .. }) if plan_count < PLANS_MAX => plan_count += 1,
                result => return Ok(result?),
            }
        }
    }

    /// Changes the mirrors of a link in one batch. `change` gets a copy of each.
    async fn update_mirrors(
        &self,
        link: &str,
        mut change: impl FnMut(&mut MirrorImage),
    ) -> Result<(), LinkError> {
        self.change(|image| {
            let changed = image.mirrors_of(link).filter_map(|before| {
                let mut mirror = MirrorImage::clone(before);
                change(&mut mirror);
                (mirror != **before).then(|| SetMirror { mirror, removes: false }.into())
            });
            Ok(changed.collect())
        })
        .await
    }

    /// Stops the mirrors of some topics, each for its reason.
    async fn stop(&self, link: &str, reasons: &BTreeMap<Arc<str>, StopReason>) {
        let stop = |mirror: &mut MirrorImage| {
            if let Some(reason) = reasons.get(&*mirror.topic).filter(|_| mirror.state().is_copying()) {
                mirror.set_state(MirrorState::Stopped);
                mirror.reason = reason.to_string();
            }
        };
        if !reasons.is_empty() && self.update_mirrors(link, stop).await.is_ok() {
            for line in bounded(reasons.iter().map(|(topic, reason)| format!("{topic}: {reason}")).collect())
            {
                tracing::warn!("Link '{link}' has stopped copying {line}");
            }
        }
    }
}
