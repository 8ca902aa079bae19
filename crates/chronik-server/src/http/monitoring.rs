//! The routes for health checks, metrics and the cluster's state.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use chronik_disk::DiskState;
use hyper::StatusCode;
use hyper::header::{ACCEPT, HeaderMap};
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::response::{TEXT, respond, respond_json};
use super::routes::{Routes, get};
use crate::health::{Phase, Readiness};
use crate::metrics::{OPENMETRICS, PLAIN, Telemetry};

/// How long one iteration of the metadata thread may take before the node counts as dead. An iteration waits for fsync,
/// which may take seconds on a slow disk.
const ITERATION_MS_MAX: u64 = 10_000;
/// How often to poll for that iteration.
const ITERATION_CHECK_MS: u64 = 5;

/// How often a request that may wait for the disk checks whether that has stalled.
const STALL_CHECK_MS: u64 = 100;

/// The requests that may wait for the disk at once, each on a thread. Further ones queue.
static DISK_WAITERS: Semaphore = Semaphore::const_new(4);
/// The scrapes of `/metrics/clients` that run at once. Each decodes the pushes of all clients.
static CLIENT_SCRAPES: Semaphore = Semaphore::const_new(1);

pub(super) fn routes(telemetry: &Arc<Telemetry>) -> Routes {
    let routes = [
        ("/cluster", get(cluster)),
        ("/health/in-sync", get(in_sync)),
        ("/health/live", get(live)),
        ("/health/ready", get(ready)),
        ("/metrics", get(metrics)),
        ("/metrics/clients", get(client_metrics)),
    ];
    Routes::new(telemetry, routes)
}

/// Runs `work` on another thread, because it takes locks that are held during disk operations, and this thread must
/// keep serving the health routes. Returns `None` if the disk has stalled, or stalls before `work` completes.
async fn unless_stalled<T: Send + 'static>(
    telemetry: &Arc<Telemetry>,
    work: impl FnOnce(&Arc<Telemetry>) -> T + Send + 'static,
) -> Option<T> {
    let stalled = async {
        while telemetry.disk_state() != DiskState::Stalled {
            tokio::time::sleep(Duration::from_millis(STALL_CHECK_MS)).await;
        }
    };
    let working = async {
        let (permit, telemetry) = (DISK_WAITERS.acquire().await.ok()?, Arc::clone(telemetry));
        let thread = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work(&telemetry)
        });
        thread.await.ok()
    };
    tokio::select! {
        biased;
        () = stalled => None,
        outcome = working => outcome,
    }
}

/// The liveness check: whether the metadata thread makes progress. A process that has not started that thread yet is
/// live. So is a node whose disk has stalled: a restart would not help, and it recovers by itself.
async fn live(State(telemetry): State<Arc<Telemetry>>) -> Response {
    let health = &telemetry.health;
    let requested_at = telemetry.clock().monotonic();
    if health.phase() != Phase::Stopping && health.wake_metadata_thread() {
        while !health.has_metadata_run_since(requested_at) && telemetry.disk_state() != DiskState::Stalled {
            if ITERATION_MS_MAX <= telemetry.clock().monotonic().since_ms(requested_at) {
                let message = format!("the metadata thread has made no progress for {ITERATION_MS_MAX} ms");
                let body = json!({ "status": "dead", "reason": "metadata_thread", "message": message });
                return respond_json(StatusCode::SERVICE_UNAVAILABLE, &body);
            }
            tokio::time::sleep(Duration::from_millis(ITERATION_CHECK_MS)).await;
        }
    }
    respond_json(StatusCode::OK, &json!({ "status": "live" }))
}

async fn cluster(State(telemetry): State<Arc<Telemetry>>) -> Response {
    let describe = |telemetry: &Arc<Telemetry>| telemetry.node().map(super::cluster::describe);
    let reason = match unless_stalled(&telemetry, describe).await {
        Some(Some(described)) => return respond_json(StatusCode::OK, &described),
        Some(None) => "starting",
        None => "disk_stalled",
    };
    respond_json(StatusCode::SERVICE_UNAVAILABLE, &json!({ "reason": reason }))
}

async fn ready(State(telemetry): State<Arc<Telemetry>>) -> Response {
    respond_readiness(&telemetry.health.readiness(telemetry.node()))
}

async fn in_sync(State(telemetry): State<Arc<Telemetry>>) -> Response {
    respond_readiness(&telemetry.health.in_sync(telemetry.node()).await)
}

fn respond_readiness(readiness: &Readiness) -> Response {
    let status = if readiness.is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    respond_json(status, &readiness.body)
}

async fn metrics(State(telemetry): State<Arc<Telemetry>>, headers: HeaderMap) -> Response {
    let as_openmetrics = headers.get_all(ACCEPT).iter().any(|accepted| {
        accepted.to_str().is_ok_and(|accepted| accepted.contains("application/openmetrics-text"))
    });
    let complete = unless_stalled(&telemetry, move |telemetry| {
        Handle::current().block_on(telemetry.refresh_remote_bounds());
        telemetry.expose(as_openmetrics)
    });
    match complete.await.unwrap_or_else(|| telemetry.expose_process(as_openmetrics)) {
        Ok(text) => respond(StatusCode::OK, if as_openmetrics { OPENMETRICS } else { PLAIN }, text),
        Err(error) => {
            tracing::error!("Cannot encode the metrics: {error}");
            respond(StatusCode::INTERNAL_SERVER_ERROR, TEXT, "The metrics could not be written.\n".to_owned())
        }
    }
}

async fn client_metrics(State(telemetry): State<Arc<Telemetry>>) -> Response {
    let turn = CLIENT_SCRAPES.acquire().await;
    let expose = move || {
        let _turn = turn;
        telemetry.node().map_or_default(|node| node.broker.telemetry.expose())
    };
    respond(StatusCode::OK, PLAIN, tokio::task::spawn_blocking(expose).await.unwrap_or_default())
}
