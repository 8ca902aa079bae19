//! Collects the disk usage of all brokers, including the controller's own.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_controller::balance::{Disk, DiskReport, NodeReports};
use chronik_metadata::MetadataImage;
use chronik_types::{MonotonicMs, NodeId};
use parking_lot::Mutex;

use super::Controller;

/// The time between two requests to a broker, in milliseconds.
const REQUEST_INTERVAL_MS: u64 = 30_000;
/// How long planning waits for a response, in milliseconds. Without one, the broker's disk usage is unknown.
const RESPONSE_WAIT_MS: u64 = 2_000;
/// The maximum age of a report that can trigger moves off a full disk, in milliseconds. It tolerates one missed
/// response.
const RECENT_MS: u64 = 3 * REQUEST_INTERVAL_MS;

/// The latest disk reports.
#[derive(Debug, Default)]
pub(super) struct Disks(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    reports: Arc<BTreeMap<NodeId, DiskReport>>,
    /// When each broker was last sent a request, and whether that request has completed.
    requested: BTreeMap<NodeId, (MonotonicMs, bool)>,
    /// When each report was requested.
    reported_at: BTreeMap<NodeId, MonotonicMs>,
    has_changes: bool,
}

impl Disks {
    /// Clears all state after this node stops being the controller.
    pub(super) fn forget(&self) {
        *self.0.lock() = State::default();
    }

    /// Returns until when planning waits for brokers that have never reported.
    pub(super) fn awaited_until(&self, now: MonotonicMs) -> Option<MonotonicMs> {
        let state = self.0.lock();
        let unreported = state.requested.iter().filter(|(node, _)| !state.reports.contains_key(node));
        let awaited = unreported.filter(|(_, (_, has_responded))| !has_responded);
        awaited.map(|(_, (at, _))| at.plus_ms(RESPONSE_WAIT_MS)).filter(|until| now < *until).max()
    }

    /// Returns a broker's disk usage, if its report is recent.
    pub(super) fn recent(&self, now: MonotonicMs, node: NodeId) -> Option<Disk> {
        let state = self.0.lock();
        let is_recent = now.since_ms(*state.reported_at.get(&node)?) <= RECENT_MS;
        state.reports.get(&node).filter(|_| is_recent).map(|report| report.disk)
    }

    /// Returns the disk reports for planning.
    pub(super) fn reports(&self, image: &MetadataImage) -> NodeReports {
        let reports = {
            let mut state = self.0.lock();
            state.has_changes = false;
            Arc::clone(&state.reports)
        };
        NodeReports::default().with_disks(image, &reports)
    }

    /// Returns the disk reports if any has arrived since they were last read.
    pub(super) fn new_reports(&self, image: &MetadataImage) -> Option<NodeReports> {
        self.has_changes().then(|| self.reports(image))
    }

    /// Returns whether a report has arrived since the reports were last read.
    pub(super) fn has_changes(&self) -> bool {
        self.0.lock().has_changes
    }

    /// Marks and returns the brokers that are due for a request, and the time of the next request.
    fn due(&self, now: MonotonicMs, image: &MetadataImage) -> (Vec<NodeId>, Option<MonotonicMs>) {
        let mut state = self.0.lock();
        state.requested.retain(|node, _| image.broker(*node).is_some());
        if state.reports.keys().any(|node| image.broker(*node).is_none()) {
            // Another machine may join under the id of a removed node.
            Arc::make_mut(&mut state.reports).retain(|node, _| image.broker(*node).is_some());
            state.reported_at.retain(|node, _| image.broker(*node).is_some());
        }
        let mut due = Vec::new();
        for broker in image.active_brokers() {
            let is_due = state.requested.get(&broker.id).is_none_or(|(at, has_responded)| {
                // Only one request per broker is in flight. The next waits until the previous one completes or fails.
                *has_responded && at.plus_ms(REQUEST_INTERVAL_MS) <= now
            });
            if is_due {
                state.requested.insert(broker.id, (now, false));
                due.push(broker.id);
            }
        }
        let next = state
            .requested
            .values()
            .map(|(at, _)| at.plus_ms(REQUEST_INTERVAL_MS))
            .filter(|at| now < *at)
            .min();
        (due, next)
    }

    fn record(&self, node: NodeId, report: Option<DiskReport>) {
        let mut state = self.0.lock();
        // The response may arrive after this node has stopped being the controller.
        let Some((requested_at, has_responded)) = state.requested.get_mut(&node) else { return };
        *has_responded = true;
        let requested_at = *requested_at;
        if let Some(report) = report {
            state.reported_at.insert(node, requested_at);
            Arc::make_mut(&mut state.reports).insert(node, report);
            state.has_changes = true;
        }
    }
}

impl Controller {
    /// Requests the disk reports that are due. Returns when to run again.
    pub(super) fn request_disk_reports(
        self: &Arc<Self>,
        now: MonotonicMs,
        image: &MetadataImage,
    ) -> Option<MonotonicMs> {
        let (due, next) = self.balance.disks.due(now, image);
        for node in due {
            let controller = Arc::clone(self);
            let done = move |report| controller.balance.disks.record(node, report);
            self.fetchers.request_disk_report(node, Box::new(done));
        }
        next
    }
}
