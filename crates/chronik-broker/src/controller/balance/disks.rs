//! Collects the disk usage of all brokers, including the controller's own.
//!
//! Listing the replicas' sizes visits every partition, so they are requested only while the balancer may move some.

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
    needs_sizes: bool,
    /// The reports with replica sizes. Empty unless `needs_sizes` is set.
    reports: Arc<BTreeMap<NodeId, DiskReport>>,
    /// The last request to each broker.
    requested: BTreeMap<NodeId, Request>,
    /// Each broker's last reported usage, and when it was requested.
    usage: BTreeMap<NodeId, (Disk, MonotonicMs)>,
    has_changes: bool,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    at: MonotonicMs,
    with_sizes: bool,
    is_complete: bool,
}

impl Disks {
    /// Clears all state after this node stops being the controller.
    pub(super) fn forget(&self) {
        *self.0.lock() = State::default();
    }

    /// Returns until when planning waits for brokers that have not reported their replica sizes.
    pub(super) fn awaited_until(&self, now: MonotonicMs) -> Option<MonotonicMs> {
        let state = self.0.lock();
        let unreported =
            state.requested.iter().filter(|(node, _)| state.needs_sizes && !state.reports.contains_key(node));
        let awaited = unreported.filter(|(_, request)| !(request.is_complete && request.with_sizes));
        awaited.map(|(_, request)| request.at.plus_ms(RESPONSE_WAIT_MS)).filter(|until| now < *until).max()
    }

    /// Returns a broker's disk usage, if its report is recent.
    pub(super) fn recent(&self, now: MonotonicMs, node: NodeId) -> Option<Disk> {
        let (disk, at) = *self.0.lock().usage.get(&node)?;
        (now.since_ms(at) <= RECENT_MS).then_some(disk)
    }

    /// Returns the disk reports for planning.
    pub(super) fn reports(&self, image: &MetadataImage) -> NodeReports {
        let reports = {
            let mut state = self.0.lock();
            state.has_changes = false;
            Arc::clone(&state.reports)
        };
        let mut reports = NodeReports::default().with_disks(image, &reports);
        for (node, (disk, _)) in &self.0.lock().usage {
            reports.disks.entry(*node).or_insert(*disk);
        }
        reports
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
    fn due(
        &self,
        now: MonotonicMs,
        image: &MetadataImage,
        with_sizes: bool,
    ) -> (Vec<NodeId>, Option<MonotonicMs>) {
        let mut state = self.0.lock();
        if std::mem::replace(&mut state.needs_sizes, with_sizes) && !with_sizes {
            // The sizes would be stale by the next plan.
            state.reports = Arc::default();
            for request in state.requested.values_mut() {
                request.with_sizes = false;
            }
        }
        state.requested.retain(|node, _| image.broker(*node).is_some());
        if state.usage.keys().any(|node| image.broker(*node).is_none()) {
            // Another machine may join under the id of a removed node.
            Arc::make_mut(&mut state.reports).retain(|node, _| image.broker(*node).is_some());
            state.usage.retain(|node, _| image.broker(*node).is_some());
        }
        let mut due = Vec::new();
        for broker in image.active_brokers() {
            let is_due = state.requested.get(&broker.id).is_none_or(|last| {
                // Only one request per broker is in flight. The next waits until the previous one completes or fails.
                last.is_complete
                    && (last.at.plus_ms(REQUEST_INTERVAL_MS) <= now || with_sizes && !last.with_sizes)
            });
            if is_due {
                state.requested.insert(broker.id, Request { at: now, with_sizes, is_complete: false });
                due.push(broker.id);
            }
        }
        let next = state
            .requested
            .values()
            .map(|request| request.at.plus_ms(REQUEST_INTERVAL_MS))
            .filter(|at| now < *at)
            .min();
        (due, next)
    }

    fn record(&self, node: NodeId, has_sizes: bool, report: Option<DiskReport>) {
        let mut state = self.0.lock();
        // The response may arrive after this node has stopped being the controller.
        let Some(request) = state.requested.get_mut(&node) else { return };
        request.is_complete = true;
        // The response may belong to a request from an earlier term.
        request.with_sizes &= has_sizes;
        let Request { at, with_sizes, .. } = *request;
        let Some(report) = report else { return };
        state.usage.insert(node, (report.disk, at));
        if with_sizes {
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
        with_sizes: bool,
    ) -> Option<MonotonicMs> {
        let (due, next) = self.balance.disks.due(now, image, with_sizes);
        for node in due {
            let controller = Arc::clone(self);
            let done = move |report| controller.balance.disks.record(node, with_sizes, report);
            self.fetchers.request_disk_report(node, with_sizes, Box::new(done));
        }
        next
    }
}
