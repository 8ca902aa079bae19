//! How full the disks of all brokers are. The controller asks them, itself included.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_controller::balance::{Disk, DiskReport, Reports};
use chronik_metadata::MetadataImage;
use chronik_types::{MonotonicMs, NodeId};
use parking_lot::Mutex;

use super::Controller;

/// How often each is asked, in milliseconds.
const ASK_MS: u64 = 30_000;
/// How long a plan waits for an answer, in milliseconds. Who says nothing has an unknown disk.
const AWAITED_MS: u64 = 2_000;
/// An older report is no reason to relieve a disk, in milliseconds. One answer may be missed.
const RECENT_MS: u64 = 3 * ASK_MS;

/// What is known of disks.
#[derive(Debug, Default)]
pub(super) struct Disks(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    told: Arc<BTreeMap<NodeId, DiskReport>>,
    /// When each was asked last, and whether it has answered.
    asked: BTreeMap<NodeId, (MonotonicMs, bool)>,
    /// When each report was asked for.
    told_at: BTreeMap<NodeId, MonotonicMs>,
    has_news: bool,
}

impl Disks {
    /// Another node is the controller.
    pub(super) fn forget(&self) {
        *self.0.lock() = State::default();
    }

    /// Until when a plan waits for brokers that have said nothing yet.
    pub(super) fn awaited_until(&self, now: MonotonicMs) -> Option<MonotonicMs> {
        let state = self.0.lock();
        let unheard = state.asked.iter().filter(|(node, _)| !state.told.contains_key(node));
        let awaited = unheard.filter(|(_, (_, has_answered))| !has_answered);
        awaited.map(|(_, (at, _))| at.plus_ms(AWAITED_MS)).filter(|until| now < *until).max()
    }

    /// A broker's disk, if the broker has reported it lately.
    pub(super) fn recent(&self, now: MonotonicMs, node: NodeId) -> Option<Disk> {
        let state = self.0.lock();
        let is_recent = now.since_ms(*state.told_at.get(&node)?) <= RECENT_MS;
        state.told.get(&node).filter(|_| is_recent).map(|report| report.disk)
    }

    /// What a plan is to know of disks.
    pub(super) fn reports(&self, image: &MetadataImage) -> Reports {
        let told = {
            let mut state = self.0.lock();
            state.has_news = false;
            Arc::clone(&state.told)
        };
        Reports::default().with_disks(image, &told)
    }

    /// The same, where there is news.
    pub(super) fn news(&self, image: &MetadataImage) -> Option<Reports> {
        self.has_news().then(|| self.reports(image))
    }

    /// Whether a broker has reported its disk since reports were last asked for.
    pub(super) fn has_news(&self) -> bool {
        self.0.lock().has_news
    }

    /// Notes who is to be asked now; when the next is.
    fn due(&self, now: MonotonicMs, image: &MetadataImage) -> (Vec<NodeId>, Option<MonotonicMs>) {
        let mut state = self.0.lock();
        state.asked.retain(|node, _| image.broker(*node).is_some());
        if state.told.keys().any(|node| image.broker(*node).is_none()) {
            // Another machine may join under the id of a removed node.
            Arc::make_mut(&mut state.told).retain(|node, _| image.broker(*node).is_some());
            state.told_at.retain(|node, _| image.broker(*node).is_some());
        }
        let mut due = Vec::new();
        for broker in image.active_brokers() {
            let is_due = state.asked.get(&broker.id).is_none_or(|(at, has_answered)| {
                // One question at a time: whoever does not answer is asked again when that is certain.
                *has_answered && at.plus_ms(ASK_MS) <= now
            });
            if is_due {
                state.asked.insert(broker.id, (now, false));
                due.push(broker.id);
            }
        }
        let next = state.asked.values().map(|(at, _)| at.plus_ms(ASK_MS)).filter(|at| now < *at).min();
        (due, next)
    }

    fn note(&self, node: NodeId, report: Option<DiskReport>) {
        let mut state = self.0.lock();
        // It may come when another node is the controller.
        let Some((asked_at, has_answered)) = state.asked.get_mut(&node) else { return };
        *has_answered = true;
        let asked_at = *asked_at;
        if let Some(report) = report {
            state.told_at.insert(node, asked_at);
            Arc::make_mut(&mut state.told).insert(node, report);
            state.has_news = true;
        }
    }
}

impl Controller {
    /// Asks brokers how full their disks are, where it is time; says when it is again.
    pub(super) fn ask_for_disks(
        self: &Arc<Self>,
        now: MonotonicMs,
        image: &MetadataImage,
    ) -> Option<MonotonicMs> {
        let (due, next) = self.balance.disks.due(now, image);
        for node in due {
            let controller = Arc::clone(self);
            let told = move |report| controller.balance.disks.note(node, report);
            self.followers.ask_disk(node, Box::new(told));
        }
        next
    }
}
