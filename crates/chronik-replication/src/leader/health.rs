//! How long a leader waits for its followers, and the early removal of those that it need not wait for (ADR 96).

use chronik_types::{MonotonicMs, NodeId, Offset};

use super::{IsrCause, IsrProposal, Leader, Progress};

/// A leader's view of one follower's health.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FollowerHealth {
    pub(super) is_degraded: bool,
    /// Whether its removal was proposed for its silence, and it has not fetched since.
    is_silent: bool,
    /// The end and the time of the append that is being timed.
    awaited: Option<(Offset, MonotonicMs)>,
    /// The last completed measurement, until it is taken.
    delay_ms: Option<u64>,
}

impl FollowerHealth {
    pub(super) fn on_append(&mut self, now: MonotonicMs, log_end_offset: Offset) {
        self.awaited.get_or_insert((log_end_offset, now));
    }

    pub(super) fn on_fetch(&mut self, now: MonotonicMs, fetch_offset: Offset) {
        self.is_silent = false;
        if let Some((_, appended_at)) = self.awaited.take_if(|(end, _)| *end <= fetch_offset) {
            self.delay_ms = Some(now.since_ms(appended_at));
        }
    }
}

impl Progress {
    /// The time since its last request, or since the leader epoch began. Requests that did not visit the partition
    /// count only after [`Leader::on_idle_fetch`].
    fn silent_ms(&self, now: MonotonicMs) -> u64 {
        now.since_ms(self.caught_up_at.map_or(self.fetched_at, |at| at.max(self.fetched_at)))
    }
}

impl Leader {
    /// LEAD-2: no early removal leaves fewer members.
    fn early_removal_floor(&self) -> usize {
        self.min_insync().max(2)
    }

    /// Whether the members that have not been silent for `window_ms` are just enough for writes. Another leader could then
    /// not remove this node from the ISR.
    pub fn has_no_spare_member(&self, now: MonotonicMs, window_ms: u64) -> bool {
        let members = self.followers.iter().filter(|(node, _)| self.isr.contains(node));
        let stopped_count = members.filter(|(_, it)| window_ms < it.silent_ms(now)).count();
        self.isr.len() - stopped_count == self.early_removal_floor()
    }

    /// Whether a replica outside the ISR stays there, and is not waited for.
    pub(super) fn keeps_out(&self, progress: &Progress) -> bool {
        progress.health.is_silent
            || progress.health.is_degraded && self.early_removal_floor() <= self.isr.len()
    }

    pub(super) fn has_spare_degraded_member(&self) -> bool {
        self.early_removal_floor() < self.isr.len()
            && self.followers.iter().any(|(node, it)| it.health.is_degraded && self.isr.contains(node))
    }

    /// Proposes to remove the members that have lacked records without a request for `silence_ms_max`, and the degraded
    /// ones. If a remaining member does not keep up, the fault may be the leader's, and none is removed.
    pub fn remove_impaired(&mut self, now: MonotonicMs, silence_ms_max: u64) -> Option<IsrProposal> {
        let spare_count = self.isr.len().saturating_sub(self.early_removal_floor());
        if self.pending.is_some() || self.is_recovering || spare_count == 0 {
            return None;
        }
        let members = || self.followers.iter().filter(|(node, _)| self.isr.contains(node));
        let is_silent = |it: &Progress| {
            it.log_end_offset != Some(self.log_end_offset) && silence_ms_max <= it.silent_ms(now)
        };
        let silent: Vec<NodeId> = members().filter(|(_, it)| is_silent(it)).map(|(node, _)| *node).collect();
        let degraded =
            members().filter(|(_, it)| it.health.is_degraded && !is_silent(it)).map(|(node, _)| *node);
        let removed: Vec<NodeId> = silent.iter().copied().chain(degraded).take(spare_count).collect();
        let mut remaining = members().filter(|(node, _)| !removed.contains(node));
        let is_behind = |it: &Progress| {
            it.log_end_offset != Some(self.log_end_offset)
                && it.caught_up_at.is_none_or(|at| silence_ms_max / 2 < now.since_ms(at))
        };
        if removed.is_empty() || remaining.any(|(_, it)| is_behind(it)) {
            return None;
        }
        for (node, progress) in &mut self.followers {
            progress.health.is_silent |= silent.contains(node);
        }
        let isr = self.isr.iter().copied().filter(|node| !removed.contains(node)).collect();
        Some(self.propose(isr, IsrCause::Impaired(removed)))
    }

    /// Passes on how long each in-sync or degraded follower has recently taken to fetch past an append, in milliseconds.
    /// An append that still waits counts too.
    pub fn take_delays(&mut self, now: MonotonicMs, mut record: impl FnMut(NodeId, u64)) {
        for (node, Progress { health, .. }) in &mut self.followers {
            let waiting_ms = health.awaited.map(|(_, appended_at)| now.since_ms(appended_at));
            if let Some(delay_ms) = health.delay_ms.take().max(waiting_ms)
                && (health.is_degraded || self.isr.contains(node))
            {
                record(*node, delay_ms);
            }
        }
    }

    /// The replicas that have not fetched in this leader epoch within `window_ms`, in assignment order.
    pub fn stopped_replicas(&self, now: MonotonicMs, window_ms: u64) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().copied().filter(move |node| {
            self.followers
                .get(node)
                .is_some_and(|it| it.log_end_offset.is_none() || window_ms < it.silent_ms(now))
        })
    }
}
