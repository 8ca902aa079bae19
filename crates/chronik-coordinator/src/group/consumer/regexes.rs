//! The topics that each subscribed regex matches. The broker resolves a regex outside the shard's lock, with the
//! permissions of the member whose heartbeat has claimed it.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_protocol::messages::ConsumerGroupHeartbeatRequest;
use chronik_types::{ErrorCode, MonotonicMs, Now};

use super::ConsumerGroup;
use super::member::{JOIN_EPOCH, NAME_BYTES};
use crate::group::coordinator::GroupCoordinator;
use crate::group::env::Env;
use crate::group::modern::key::Key;
use crate::group::modern::{RECORD_BYTES_MAX, Rejection, admit_bytes};

/// After a change of topics or ACLs, a regex is resolved again at most this often, as in Kafka.
const REFRESH_MS_MIN: u64 = 10_000;

/// The broker's result for [`GroupCoordinator::claim_regex`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedRegex {
    /// The regex.
    pub regex: String,
    /// The names that it matches and the member may describe.
    pub topics: BTreeSet<String>,
    /// The catalog version at the start of the resolution.
    pub version: u64,
}

/// The stored result for one regex.
#[derive(Clone, Debug)]
pub(super) struct Resolution {
    pub(super) topics: BTreeSet<Arc<str>>,
    pub(super) version: u64,
    pub(super) timestamp: i64,
    names_bytes: usize,
    /// When this coordinator last had it resolved.
    claimed_at: Option<MonotonicMs>,
}

impl Resolution {
    pub(super) fn new(topics: BTreeSet<Arc<str>>, version: u64, timestamp: i64) -> Self {
        let names_bytes = topics.iter().map(|name| name.len() + 2).sum();
        Self { topics, version, timestamp, names_bytes, claimed_at: None }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.names_bytes + NAME_BYTES * self.topics.len()
    }
}

impl GroupCoordinator {
    /// Returns the regex of a heartbeat's member, if the broker must resolve it before it passes the heartbeat on.
    /// `changed_at` is the catalog version of the last change to topic names or ACLs.
    pub fn claim_regex(
        &mut self,
        now: Now,
        request: &ConsumerGroupHeartbeatRequest,
        changed_at: u64,
    ) -> Option<String> {
        if self.check_serving().is_err() || request.member_epoch < JOIN_EPOCH {
            return None;
        }
        let named = request.subscribed_topic_regex.as_deref();
        let Some(group) = self.modern.consumer.get_mut(request.group_id.as_str()) else {
            return named.filter(|regex| !regex.is_empty()).map(str::to_owned);
        };
        let member = group.members.get(request.member_id.as_str());
        let regex = named.or_else(|| member?.metadata.regex.as_deref()).filter(|regex| !regex.is_empty())?;
        if let Some(resolution) = group.resolutions.get_mut(regex) {
            let is_stale = resolution.version < changed_at;
            let interval_ms =
                if is_stale { REFRESH_MS_MIN } else { self.config.group_consumer_regex_refresh_interval_ms };
            if resolution.claimed_at.is_some_and(|at| now.monotonic.since_ms(at) < interval_ms) {
                return None;
            }
            if resolution.claimed_at.replace(now.monotonic).is_none() {
                // A loaded version may come from another cluster.
                resolution.version = 0;
            }
        }
        Some(regex.to_owned())
    }
}

impl ConsumerGroup {
    /// Checks a regex's topics against the limits. A regex that is already in use keeps its previous topics instead of
    /// failing its members.
    pub(super) fn admit_resolution(
        &self,
        env: &Env<'_>,
        ResolvedRegex { regex, topics, version }: ResolvedRegex,
    ) -> Result<Option<(Arc<str>, Resolution)>, Rejection> {
        let resolution =
            Resolution::new(topics.into_iter().map(Arc::from).collect(), version, env.now.wall.get());
        let previous = self.resolutions.get(regex.as_str());
        let admitted = if RECORD_BYTES_MAX < resolution.names_bytes {
            let (count, group) = (resolution.topics.len(), &self.id);
            let message = format!(
                "The regex of group {group} matches {count} topics, whose names exceed {RECORD_BYTES_MAX} bytes. Use a \
                 narrower regex."
            );
            Err(Rejection::new(ErrorCode::PolicyViolation, message))
        } else {
            let growth =
                resolution.memory_bytes().saturating_sub(previous.map_or(0, Resolution::memory_bytes));
            admit_bytes(env, &self.id, growth as u64)
        };
        match admitted {
            Ok(()) => Ok(Some((regex.into(), resolution))),
            Err(Rejection(_, message)) if previous.is_some() => {
                tracing::warn!(group = %self.id, reason = message, "a regex keeps its previous topics");
                Ok(None)
            }
            Err(rejection) => Err(rejection),
        }
    }

    /// Stores the topics of a regex that a member uses. Returns whether they have changed.
    pub(super) fn set_resolution(
        &mut self,
        now: MonotonicMs,
        regex: Arc<str>,
        resolution: Resolution,
    ) -> bool {
        let previous = self.resolutions.get(&regex);
        // A slow resolution may finish after a later one.
        let is_older = previous.is_some_and(|known| resolution.version < known.version);
        if is_older || !self.regexes.0.contains_key(&regex) {
            return false;
        }
        let is_changed = previous.is_none_or(|known| known.topics != resolution.topics);
        if is_changed {
            self.topics_version = None;
            self.unwritten.keys.insert(Key::Regex(Arc::clone(&regex)));
        }
        self.resolutions.insert(regex, Resolution { claimed_at: Some(now), ..resolution });
        is_changed
    }

    /// Deletes the topics of regexes that no member uses any longer.
    pub(super) fn drop_unused_resolutions(&mut self) {
        if self.topics_version.is_none() {
            let unused = self.resolutions.extract_if(.., |regex, _| !self.regexes.0.contains_key(regex));
            self.unwritten.keys.extend(unused.map(|(regex, _)| Key::Regex(regex)));
        }
    }
}
