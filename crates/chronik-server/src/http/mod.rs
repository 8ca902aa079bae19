//! The HTTP port: health checks, metrics, the console and the Iceberg catalog.
//!
//! It runs on its own thread, so that it responds however busy the network threads are, and so that encoding many
//! metric series delays no Kafka client. Each connection carries one request. The number of connections, the header
//! size and the duration of a request are all bounded, and at the limit an idle connection makes way. An open console page uses a separately limited connection for
//! its event stream.
//!
//! The schema registry has a port of its own, on the same stack: see [`registry`].

mod access;
mod anonymous;
mod api;
mod authentication;
mod body;
mod catalog;
mod cluster;
mod connections;
mod console;
mod identity;
mod key;
mod login;
mod monitoring;
mod pages;
mod policy;
mod registry;
mod remote_report;
mod response;
mod routes;
mod shared_state;
mod single_sign_on;
mod site;
mod transport;
mod trusted_proxies;
mod write_keys;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::response::Response;
use chronik_net::{BindError, Clock, SocketOptions};
use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tower_service::Service as _;

use self::body::IsStream;
use self::connections::{Connections, Slot};
use self::routes::Routes;
use crate::os::open_files::HTTP_CONNECTIONS_MAX;
use crate::threads::{OnPanic, Worker};

pub use key::Key;
pub(crate) use login::NodeSessions;
pub(crate) use registry::RegistryPort;
pub use site::{ConsoleSettings, Site, serve_console};
pub use transport::console_keys;

/// The maximum size of the request line and headers, on all HTTP ports. A token with the largest groups claim has about
/// 24 KiB, and browsers also send the cookies of the domain's other sites.
pub const HEADER_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of headers.
pub const HEADERS_MAX: usize = 64;
/// The timeout for a request's headers and, separately, for the first byte and the TLS handshake.
pub const HEADER_MS_MAX: u64 = 5_000;
/// The timeout for a whole request, up to the last byte of the response.
pub const EXCHANGE_MS_MAX: u64 = 30_000;
/// The maximum number of event streams. Further console pages update only when reloaded.
pub const STREAMS_MAX: usize = 32;
/// The lifetime of an event stream, after which the page reconnects. This reclaims abandoned streams.
pub const STREAM_MS_MAX: u64 = 600_000;
/// The ports that are tried in order, on the loopback address, if none is configured.
pub const DEFAULT_PORTS: std::ops::RangeInclusive<u16> = 9644..=9653;
/// How long a connection may take to send its request before it can be closed for another.
const GRACE_MS: u64 = 250;
/// The pause after a failed accept.
const ACCEPT_PAUSE_MS: u64 = 100;
/// The variable that sets the port.
const HTTP_PORT: &str = "CHRONIK_HTTP_PORT";

/// The HTTP port, bound but not yet served.
#[derive(Debug)]
pub struct HttpPort {
    runtime: Runtime,
    sockets: Vec<TcpListener>,
}

/// Binds the port. With port 0, the system chooses one.
pub fn open(host: &str, port: u16) -> Result<HttpPort, Box<dyn std::error::Error>> {
    open_for(HTTP_PORT, host, port)
}

/// Binds the port that a variable sets.
fn open_for(
    port_variable: &'static str,
    host: &str,
    port: u16,
) -> Result<HttpPort, Box<dyn std::error::Error>> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let options = SocketOptions { port_variable, ..SocketOptions::default() };
    let sockets = runtime
        .block_on(crate::os::supervisor::bind(host, port, options))
        .map_err(|error: BindError| Box::new(error))?;
    Ok(HttpPort { runtime, sockets })
}

/// Binds the first free default port. Returns `None` if all are in use; the node then starts without HTTP.
pub fn open_default() -> Option<HttpPort> {
    let opened = DEFAULT_PORTS.into_iter().find_map(|port| open("127.0.0.1", port).ok());
    if opened.is_none() {
        let (first, last) = (DEFAULT_PORTS.start(), DEFAULT_PORTS.end());
        tracing::info!(
            "The console and metrics are disabled because ports {first} to {last} are in use; set {HTTP_PORT} to a \
             free port"
        );
    }
    opened
}

impl HttpPort {
    /// The bound addresses.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.sockets.iter().filter_map(|socket| socket.local_addr().ok()).collect()
    }

    /// The URL for a browser on this machine.
    pub fn url(&self) -> Option<String> {
        let address = self.addresses().into_iter().next()?;
        let is_here = address.ip().is_loopback() || address.ip().is_unspecified();
        let host = if is_here { format!("localhost:{}", address.port()) } else { address.to_string() };
        Some(format!("http://{host}"))
    }

    /// Serves requests on a new thread until the worker is stopped.
    pub fn serve(self, site: Site, on_panic: OnPanic) -> io::Result<Worker> {
        let Self { runtime, sockets } = self;
        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop);
        let site = Arc::new(site);
        let router = Routes::of(&site).into_router(&site);
        let body = move || {
            runtime.block_on(async move {
                let streams = Arc::new(Semaphore::new(STREAMS_MAX));
                let connections =
                    Connections::new(Clock::start(), HTTP_CONNECTIONS_MAX, GRACE_MS, 0, Arc::default());
                if let Some((tls, telemetry)) = site.transports.tls.clone().zip(site.telemetry.as_ref()) {
                    tokio::spawn(tls.follow(*telemetry.clock()));
                }
                if let Some(state) = site.state.clone() {
                    tokio::spawn(state.publish());
                }
                for socket in sockets {
                    tokio::spawn(accept(
                        socket,
                        Arc::clone(&site),
                        router.clone(),
                        Arc::clone(&connections),
                        Arc::clone(&streams),
                    ));
                }
                stopped.notified().await;
            });
            runtime.shutdown_background();
            Ok(())
        };
        Worker::run("http", body, move || stop.notify_one(), on_panic)
    }
}

async fn accept(
    socket: TcpListener,
    site: Arc<Site>,
    router: Router,
    connections: Arc<Connections>,
    streams: Arc<Semaphore>,
) {
    loop {
        match socket.accept().await {
            Ok((stream, peer)) => {
                let slot = connections.admit().await;
                let evicted = slot.evicted();
                let permits =
                    Permits { held: Mutex::new(Permit::Request(slot)), streams: Arc::clone(&streams) };
                let exchanging = Box::pin(exchange(stream, peer, Arc::clone(&site), router.clone(), permits));
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        () = exchanging => {}
                        () = evicted => tracing::debug!("Closed the idle HTTP connection from {peer} for another"),
                    }
                });
            }
            Err(error) => {
                tracing::debug!("Accepting on the HTTP port failed: {error}");
                tokio::time::sleep(Duration::from_millis(ACCEPT_PAUSE_MS)).await;
            }
        }
    }
}

/// A connection's share of the connection limits.
struct Permits {
    held: Mutex<Permit>,
    streams: Arc<Semaphore>,
}

/// The limit toward which a connection counts. It changes when the response is an event stream.
enum Permit {
    Request(Slot),
    Stream { _permit: OwnedSemaphorePermit },
}

async fn exchange(stream: TcpStream, peer: SocketAddr, site: Arc<Site>, router: Router, permits: Permits) {
    let permits = Arc::new(permits);
    let accepting =
        tokio::time::timeout(Duration::from_millis(HEADER_MS_MAX), site.transports.accept(stream, peer));
    let (stream, caller) = match accepting.await.unwrap_or_else(|late| Err(late.into())) {
        Ok(accepted) => accepted,
        Err(error) => return tracing::debug!("A connection from {peer} to the HTTP port failed: {error}"),
    };
    let shared = Arc::clone(&permits);
    let client = site.catalog.as_ref().map(|catalog| catalog.client(&stream, caller));
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        let caller = site.transports.proxies.caller(caller, request.headers());
        request.extensions_mut().insert(caller);
        if let Some(client) = &client {
            request.extensions_mut().insert(Arc::new(client.for_caller(caller)));
        }
        if let Permit::Request(slot) = &*shared.held.lock() {
            slot.wait_for_broker();
        }
        let (responding, permits) = (router.clone().call(request), Arc::clone(&shared));
        async move {
            let response = responding.await?;
            if response.extensions().get::<IsStream>().is_some() {
                let Ok(permit) = Arc::clone(&permits.streams).try_acquire_owned() else {
                    return Ok::<_, Infallible>(too_many_streams());
                };
                *permits.held.lock() = Permit::Stream { _permit: permit };
            }
            Ok(response)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(Duration::from_millis(HEADER_MS_MAX))
        .keep_alive(false)
        .max_headers(HEADERS_MAX)
        .max_header_size(HEADER_BYTES_MAX)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let mut ended = tokio::time::timeout(Duration::from_millis(EXCHANGE_MS_MAX), &mut connection).await;
    let is_stream = || matches!(*permits.held.lock(), Permit::Stream { .. });
    if ended.is_err() && is_stream() {
        let rest_ms = STREAM_MS_MAX - EXCHANGE_MS_MAX;
        ended = tokio::time::timeout(Duration::from_millis(rest_ms), &mut connection).await;
    }
    match ended {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!("A request from {peer} on the HTTP port failed: {error}"),
        Err(_) => {
            tracing::debug!("A request from {peer} on the HTTP port took more than {EXCHANGE_MS_MAX} ms");
        }
    }
}

/// The response when the limit on event streams is reached.
fn too_many_streams() -> Response {
    let reason = "Too many console pages are open; reload this one to see changes.";
    response::respond_json(StatusCode::SERVICE_UNAVAILABLE, &json!({ "error": reason }))
}

#[cfg(test)]
mod tests;
