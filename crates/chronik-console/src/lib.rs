//! The web console: static pages and a JSON API over a live view of a cluster.
//!
//! This crate has no listener and no HTTP library. The server passes in a [`Request`] and sends back the
//! [`ConsoleResponse`]. An open page subscribes with [`Console::watch`] and receives every update.
//!
//! One thread refreshes the view, and only while the console is in use. In between, another takes occasional samples
//! for the plots. Both use the Kafka protocol, so any node can show the whole cluster, and the console also works with
//! Apache Kafka.

mod access;
mod access_changes;
mod browse;
mod changes;
mod collector;
mod cursor;
mod decoding;
mod denials;
mod display;
#[cfg(test)]
mod fake_registry;
mod files;
mod groups;
mod guard;
mod history;
mod letters;
mod links;
mod pages;
mod query;
mod readers;
mod records;
mod replay;
mod reports;
mod resend;
mod response;
mod route;
mod sampler;
mod schedule;
mod schemas;
mod search;
mod skip;
mod tables;
mod trend;
mod view;
mod write;

use std::sync::Arc;

use bytes::Bytes;
use chronik_admin::schemas::External;
use chronik_admin::{ClientConnection, Event, RemoteReport, Resource};
use chronik_client::{Bootstrap, Security};
use chronik_types::TimestampMs;

pub use guard::{Origin, OriginGuard};
pub use response::ConsoleResponse;
pub use route::{Effect, RouteMatch};

use collector::{Collector, Update, Watcher};
use query::Query;
use readers::ReadLimiter;
use reports::Reports;
use route::Route;
use schedule::Interest;

/// A server-sent event comment. Browsers ignore it, but writing it detects a closed page.
const KEEP_ALIVE: &[u8] = b":\n\n";

/// The services that the hosting process provides to the console.
pub trait ConsoleHost: Send + Sync {
    /// Returns the current time.
    fn now(&self) -> TimestampMs;

    /// Returns a message if the cluster cannot be queried yet.
    fn unavailable_reason(&self) -> Option<String> {
        None
    }

    /// Returns a number that changes whenever the node's metadata does. `None` for a standalone console.
    fn metadata_version(&self) -> Option<u64> {
        None
    }

    /// Returns the node's recent events. `None` for a standalone console.
    fn events(&self) -> Option<Vec<Event>> {
        None
    }

    /// Returns the node's recent events and progress messages, in the order of its log.
    fn log(&self) -> Vec<Event> {
        Vec::new()
    }

    /// Returns the node's client connections. `None` for a standalone console.
    fn clients(&self) -> Option<Vec<ClientConnection>> {
        None
    }

    /// Returns the node's report on remote storage, with the partitions of `topic`. `None` for a standalone console, and
    /// for a node that does not use remote storage.
    fn remote_report(&self, _topic: Option<&str>) -> Option<RemoteReport> {
        None
    }

    /// Returns the node's recent 99th percentile produce latency in milliseconds.
    fn produce_p99_ms(&self) -> Option<f64> {
        None
    }
}

/// How a console connects to its cluster.
#[derive(Clone, Debug)]
pub struct ClusterTarget {
    /// The bootstrap addresses and credentials.
    pub bootstrap: Bootstrap,
    /// The node that hosts the console. `None` for a standalone console.
    pub node: Option<i32>,
}

/// The console's access level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read access to everything except record keys, values and headers.
    Metadata,
    /// Read access to everything.
    Read,
    /// Read access, and write access for users who have the console key or have logged in.
    Write,
}

/// A request to the console.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The path, including the leading slash.
    pub path: &'a str,
    /// The query string, without the `?`.
    pub query: &'a str,
}

/// Receives the events for an open page, and returns false once the page has disconnected. It must not block: a slow
/// browser misses events.
pub type Sink = Box<dyn Fn(Bytes) -> bool + Send>;

/// The console of one cluster.
pub struct Console {
    collector: Arc<Collector>,
    access: Access,
    readers: Arc<ReadLimiter>,
    /// For a logged-in user's console: the user's principal and the collector of the node's own console.
    user: Option<(String, Arc<Collector>)>,
}

impl std::fmt::Debug for Console {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Console").field("access", &self.access).finish_non_exhaustive()
    }
}

impl Console {
    /// The path prefix of the JSON API.
    pub const API: &'static str = "/api/v1/";

    /// Creates a console. It sends no requests to the cluster until it is first used.
    pub fn new(entry: ClusterTarget, access: Access, host: Arc<dyn ConsoleHost>) -> Self {
        Self::with_registry(entry, None, access, host)
    }

    /// Creates a console that uses an external schema registry, if one is given, instead of the cluster's own.
    pub fn with_registry(
        entry: ClusterTarget,
        registry: Option<Arc<External>>,
        access: Access,
        host: Arc<dyn ConsoleHost>,
    ) -> Self {
        Self { collector: Collector::new(entry, registry, host), access, readers: Arc::default(), user: None }
    }

    /// Starts sampling the plots' values now, instead of when the console is first used.
    pub fn start_sampling(&self) {
        self.collector.start_sampling();
    }

    /// Creates the console of a logged-in user, with its own view and plots. It connects with `security`, so the
    /// brokers' ACLs decide what it can show and change. Events and clients are fetched through this console and
    /// filtered by the user's permissions.
    #[must_use]
    pub fn for_user(&self, principal: String, security: Security) -> Self {
        Self {
            collector: self.collector.with_security(security),
            access: self.access,
            readers: Arc::clone(&self.readers),
            user: Some((principal, Arc::clone(&self.collector))),
        }
    }

    /// Returns whether a request is for this node's own events, clients or uploads, as sent by other nodes and the CLI.
    pub fn is_report(request: Request<'_>) -> bool {
        let route = RouteMatch::find("GET", request.path).map(|found| found.route);
        matches!(route, Some(Route::Events | Route::Clients | Route::RemoteStorage))
            && Query::parse(request.query).get("own").is_some()
    }

    fn reports(&self) -> Reports<'_> {
        match &self.user {
            Some((principal, node)) => Reports { node, user: Some((principal, &self.collector)) },
            None => Reports { node: &self.collector, user: None },
        }
    }

    /// Decodes percent-encoded text.
    pub fn decode(text: &str) -> String {
        query::decode(text)
    }

    /// Handles a read request. It may block for a few seconds while it waits for nodes.
    pub fn handle(&self, request: Request<'_>) -> ConsoleResponse {
        if !request.path.starts_with(Self::API) {
            return files::handle(request.path);
        }
        match RouteMatch::find("GET", request.path) {
            Some(found) => self.dispatch(&found, &Query::parse(request.query), &[]),
            None => ConsoleResponse::not_found(),
        }
    }

    fn dispatch(&self, found: &RouteMatch, query: &Query, body: &[u8]) -> ConsoleResponse {
        if found.effect() == Effect::ReadRecords && self.access == Access::Metadata {
            let reason = "This console does not show records, because CHRONIK_CONSOLE is 'metadata'.";
            return ConsoleResponse::error(403, reason);
        }
        let permit = found.route.needs_permit().then(|| self.readers.acquire());
        if matches!(permit, Some(None)) {
            return ConsoleResponse::error(503, "Too many concurrent requests; try again shortly.");
        }
        let (collector, name) = (&self.collector, found.parameter(0));
        let unavailable = |reason: String| ConsoleResponse::error(503, &reason);
        let answered = match found.route {
            Route::Records => records::page(collector, name, query),
            Route::Record => records::show(collector, found, query),
            Route::Download(part) => records::download_part(collector, found, query, part),
            Route::Decoded(part) => records::download_decoded(collector, found, query, part),
            Route::Page(page) => collector.view(Interest::of(page, name)).map_err(unavailable).map(|view| {
                let response = pages::handle(&view, page, name, query);
                (response.status == 404)
                    .then(|| denials::denial(collector, page, name))
                    .flatten()
                    .unwrap_or(response)
            }),
            Route::TopicConfigs => Ok(pages::configs(collector, Resource::Topic(name.to_owned()))),
            Route::NodeConfigs => match name.parse() {
                Ok(id) => Ok(pages::configs(collector, Resource::Node(id))),
                Err(_) => Err(ConsoleResponse::error(404, &format!("Node {name} does not exist."))),
            },
            Route::ResetPlan => Ok(groups::reset_plan(collector, name, query)),
            Route::Schemas(page) => Ok(schemas::handle(collector, page, query)),
            Route::Tables => {
                Ok(tables::handle(collector, found.object().map(|_| name), self.user.is_some(), query))
            }
            Route::Links => Ok(links::handle(collector)),
            Route::List(list) => Ok(access::handle(collector, list, query)),
            Route::Clients => self.reports().clients(query).map_err(unavailable),
            Route::Events => self.reports().events(query).map_err(unavailable),
            Route::RemoteStorage => Ok(self.reports().remote_storage(query)),
            Route::Write(write) => Ok(write::handle(collector, write, name, body)),
            Route::CheckSchema => Ok(schemas::register::handle(collector, false, body)),
            Route::RegisterSchema => Ok(schemas::register::handle(collector, true, body)),
            Route::Change(change) => Ok(changes::handle(collector, change, name, body)),
        };
        answered.unwrap_or_else(|refusal| refusal)
    }

    /// Returns whether write access is enabled.
    pub fn is_writable(&self) -> bool {
        self.access == Access::Write
    }

    /// Applies a change. The caller must have authorized the request.
    pub fn change(&self, path: &str, body: &[u8]) -> ConsoleResponse {
        let Some(found) = RouteMatch::find("POST", path) else {
            return ConsoleResponse::error(404, "Unknown operation.");
        };
        let response = self.dispatch(&found, &Query::default(), body);
        if response.status == 200 && matches!(found.effect(), Effect::WriteRecords | Effect::Change) {
            self.collector.notify_changed();
        }
        response
    }

    /// Sends a page's data to `sink`, now and after each refresh, until the sink returns false. `data_path` is the
    /// data's path after [`Console::API`], including the query.
    pub fn watch(&self, data_path: &str, sink: Sink) {
        let (path, query) = data_path.split_once('?').unwrap_or((data_path, ""));
        let (found, query) = (RouteMatch::find("GET", &format!("{}{path}", Self::API)), Query::parse(query));
        let name = found.as_ref().map_or_default(|found| found.parameter(0).to_owned());
        let page =
            found.and_then(|found| if let Route::Page(page) = found.route { Some(page) } else { None });
        let interest = page.map_or(Interest::Nodes, |page| Interest::of(page, &name));
        let on_update = move |update: Update<'_>| {
            let Some(view) = update else { return sink(Bytes::from_static(KEEP_ALIVE)) };
            let response = match (view, page) {
                (Ok(view), Some(page)) => pages::handle(view, page, &name, &query),
                (Ok(_), None) => ConsoleResponse::not_found(),
                (Err(reason), _) => ConsoleResponse::error(503, reason),
            };
            sink(response.as_event())
        };
        self.collector.watch(Watcher { interest, on_update: Box::new(on_update) });
    }
}
