//! Accepts and serves the registry's connections.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use chronik_broker::{Login, LoginOutcome};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tower_service::Service as _;

use super::routes::Peer;
use crate::config::REGISTRY_LISTENER;
use crate::http::authentication::Client;
use crate::http::connections::{Connections, Slot};
use crate::http::login::audit;
use crate::http::policy::Policy;
use crate::http::transport::Transports;
use crate::http::{ACCEPT_PAUSE_MS, HEADER_BYTES_MAX, HEADERS_MAX, HttpPort};
use crate::metrics::Telemetry;
use crate::threads::{OnPanic, Worker};

/// How long requests in flight may take to complete at shutdown.
const DRAIN_MS_MAX: u64 = 3_000;

/// Changes when the node shuts down. The shutdown waits until all of them are dropped.
type Stopping = watch::Receiver<()>;

/// The parts that all connections share.
pub(super) struct Server {
    pub(super) connections: Arc<Connections>,
    pub(super) router: Router,
    pub(super) transports: Transports,
    pub(super) policy: Policy,
    pub(super) telemetry: Arc<Telemetry>,
}

impl Server {
    /// Serves a port on a new thread. Stopping the worker closes the port, and completes the requests in flight.
    pub(super) fn start(
        self,
        HttpPort { runtime, sockets }: HttpPort,
        on_panic: OnPanic,
    ) -> io::Result<Worker> {
        let stop = Arc::new(Notify::new());
        let (server, stopped) = (Arc::new(self), Arc::clone(&stop));
        let body = move || {
            runtime.block_on(async move {
                if let Some(tls) = server.transports.tls.clone() {
                    tokio::spawn(tls.follow(*server.telemetry.clock()));
                }
                let stopping = watch::Sender::new(());
                let start = |socket| tokio::spawn(Arc::clone(&server).accept(socket, stopping.subscribe()));
                let accepting: Vec<_> = sockets.into_iter().map(start).collect();
                stopped.notified().await;
                for task in accepting {
                    task.abort();
                }
                stopping.send_replace(());
                if timeout(Duration::from_millis(DRAIN_MS_MAX), stopping.closed()).await.is_err() {
                    tracing::info!(
                        "Closed schema registry requests that did not finish in {DRAIN_MS_MAX} ms"
                    );
                }
            });
            runtime.shutdown_background();
            Ok(())
        };
        Worker::run("registry-http", body, move || stop.notify_one(), on_panic)
    }

    async fn accept(self: Arc<Self>, socket: TcpListener, stopping: Stopping) {
        loop {
            match socket.accept().await {
                Ok((stream, peer)) => {
                    let slot = Arc::new(self.connections.admit().await);
                    let (server, stopping) = (Arc::clone(&self), stopping.clone());
                    tokio::spawn(async move {
                        let outcome = tokio::select! {
                            biased;
                            outcome = server.serve(stream, peer, &slot, stopping) => outcome,
                            () = slot.expired() => Err(io::ErrorKind::TimedOut.into()),
                        };
                        if let Err(error) = outcome {
                            tracing::debug!("Closed the schema registry connection from {peer}: {error}");
                        }
                    });
                }
                Err(error) => {
                    tracing::debug!("Accepting on the schema registry's port failed: {error}");
                    sleep(Duration::from_millis(ACCEPT_PAUSE_MS)).await;
                }
            }
        }
    }

    async fn serve(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        slot: &Arc<Slot>,
        mut stopping: Stopping,
    ) -> io::Result<()> {
        let accepted = tokio::select! {
            accepted = Box::pin(self.transports.accept(stream, address)) => accepted,
            _ = stopping.changed() => return Ok(()),
        };
        let (stream, caller) = accepted.inspect_err(|error| {
            if chronik_tls::rejects_certificate(error) {
                let outcome = LoginOutcome::Failed { user: None, cause: &chronik_tls::explain(error) };
                audit(&self.telemetry, REGISTRY_LISTENER, Login::CERTIFICATE, address.ip(), outcome);
            }
        })?;
        let client = Client::new(caller, self.policy.accepted(&stream, caller));
        let (peer, router) =
            (Mutex::new(Arc::new(Peer { client, slot: Arc::clone(slot) })), self.router.clone());
        let service = service_fn(move |mut request: hyper::Request<Incoming>| {
            // A proxy sends the requests of several clients over one connection.
            let (caller, mut peer) = (self.transports.proxies.caller(caller, request.headers()), peer.lock());
            if caller.address != peer.client.caller.address {
                *peer = Arc::new(Peer { client: peer.client.for_caller(caller), slot: Arc::clone(slot) });
            }
            request.extensions_mut().insert(Arc::clone(&peer));
            router.clone().call(request)
        });
        // The slot has the timeouts. Queued writes keep a response's reservation until it has been sent.
        let connection = http1::Builder::new()
            .header_read_timeout(None)
            .half_close(true)
            .writev(true)
            .max_headers(HEADERS_MAX)
            .max_header_size(HEADER_BYTES_MAX)
            .max_buf_size(HEADER_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service);
        let mut connection = pin!(connection);
        tokio::select! {
            biased;
            ended = &mut connection => return ended.map_err(io::Error::other),
            _ = stopping.changed() => {}
        }
        connection.as_mut().graceful_shutdown();
        connection.await.map_err(io::Error::other)
    }
}
