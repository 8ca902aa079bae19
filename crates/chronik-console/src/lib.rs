//! The console: pages for a browser over a live picture of a cluster.
//!
//! It knows no sockets and no HTTP library. Whoever has a port hands in what was asked ([`Request`]) and sends back the
//! [`Answer`]; a page that stays open is [watched](Console::watch), and hears of each new picture. The picture is taken by
//! one thread, over Kafka's protocol, and only while somebody looks: so any node shows all, and Apache Kafka is shown too.

mod answer;
mod browse;
mod changes;
mod collector;
mod cursor;
mod files;
mod filter;
mod guard;
mod history;
mod pages;
mod picture;
mod query;
mod readers;
mod records;
mod reports;
mod schedule;
mod shown;

use std::sync::Arc;

use bytes::Bytes;
use chronik_admin::{Connected, Event};
use chronik_client::{Bootstrap, Security};
use chronik_types::TimestampMs;

pub use answer::Answer;
pub use guard::{Guard, Origin};

use collector::{Collector, News, Watcher};
use query::Query;
use readers::Readers;
use reports::Reports;
use schedule::Interest;

/// A comment in a stream of events. Browsers pass over it, and a stream whose page is closed ends by it.
const NO_NEWS: &[u8] = b":\n\n";

/// The process around a console.
pub trait Surroundings: Send + Sync {
    /// What time it is.
    fn now(&self) -> TimestampMs;

    /// Why the cluster cannot be asked yet, in a sentence; `None` where it can.
    fn obstacle(&self) -> Option<String> {
        None
    }

    /// A number that changes with the metadata of the node; `None` where there is no node.
    fn metadata_version(&self) -> Option<u64> {
        None
    }

    /// What the node has told of the cluster lately; `None` where there is no node.
    fn events(&self) -> Option<Vec<Event>> {
        None
    }

    /// Who is connected to the node; `None` where there is none.
    fn clients(&self) -> Option<Vec<Connected>> {
        None
    }

    /// The time in which 99 of 100 produce requests to this node were answered lately, in milliseconds.
    fn produce_p99_ms(&self) -> Option<f64> {
        None
    }
}

/// Where a console finds its cluster.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The nodes that are asked first.
    pub bootstrap: Bootstrap,
    /// The node that the console belongs to; `None` where it runs apart.
    pub node: Option<i32>,
}

/// What may be seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Everything but keys, values and headers of records.
    Metadata,
    /// Everything.
    Read,
    /// Everything, and a visitor with the key or with a log-in may change it.
    Write,
}

/// What was asked of the console.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The path, with its slash.
    pub path: &'a str,
    /// What stands behind the question mark.
    pub query: &'a str,
}

/// Takes what a watcher is to hear, and says whether it still listens. It never waits: a slow browser misses frames.
pub type Sink = Box<dyn Fn(Bytes) -> bool + Send>;

/// A console over one cluster.
pub struct Console {
    collector: Arc<Collector>,
    access: Access,
    readers: Arc<Readers>,
    /// The principal of the visitor whose console this is, and the collector of the console that it was made from.
    visitor: Option<(String, Arc<Collector>)>,
}

impl std::fmt::Debug for Console {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Console").field("access", &self.access).finish_non_exhaustive()
    }
}

impl Console {
    /// The path under which everything lies that tells of the cluster.
    pub const API: &'static str = "/api/v1/";

    /// Over the cluster of `entry`. Nothing is asked before somebody looks.
    pub fn new(entry: Entry, access: Access, surroundings: Arc<dyn Surroundings>) -> Self {
        Self {
            collector: Collector::new(entry, surroundings),
            access,
            readers: Arc::default(),
            visitor: None,
        }
    }

    /// The console of a visitor who has logged in, with a picture and plots of its own. It connects by `security`, so the brokers decide
    /// what it shows and changes. Events and clients are gathered by this console, and cut down to the visitor's rights.
    #[must_use]
    pub fn for_visitor(&self, principal: String, security: Security) -> Self {
        Self {
            collector: self.collector.with_security(security),
            access: self.access,
            readers: Arc::clone(&self.readers),
            visitor: Some((principal, Arc::clone(&self.collector))),
        }
    }

    /// Whether a request asks for the events or the clients of this node alone, as other nodes and the command line do.
    pub fn is_report(request: Request<'_>) -> bool {
        matches!(request.path.strip_prefix(Self::API), Some("events" | "clients"))
            && Query::parse(request.query).get("own").is_some()
    }

    fn reports(&self) -> Reports<'_> {
        match &self.visitor {
            Some((principal, node)) => Reports { node, visitor: Some((principal, &self.collector)) },
            None => Reports { node: &self.collector, visitor: None },
        }
    }

    /// Text of a query, in which `%2F` stands for `/`.
    pub fn decode(text: &str) -> String {
        query::decode(text)
    }

    /// Answers a request. It waits for nodes, some seconds at most.
    pub fn answer(&self, request: Request<'_>) -> Answer {
        let Some(path) = request.path.strip_prefix(Self::API) else { return files::answer(request.path) };
        let query = Query::parse(request.query);
        let segments: Vec<String> = path.split('/').map(query::decode).collect();
        let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
        let unavailable = |reason: String| Answer::refusal(503, &reason);
        match segments.as_slice() {
            ["topics", topic, "records", rest @ ..] => match self.access {
                Access::Read | Access::Write => match self.readers.enter() {
                    Some(_reading) => records::answer(&self.collector, topic, rest, &query),
                    None => {
                        Answer::refusal(503, "Too many read records here at once; try again in a moment.")
                    }
                },
                Access::Metadata => {
                    Answer::refusal(403, "This console shows no records: CHRONIK_CONSOLE is 'metadata'.")
                }
            },
            ["clients"] => self.reports().clients(&query).unwrap_or_else(unavailable),
            ["events"] => self.reports().events(&query).unwrap_or_else(unavailable),
            ["topics", topic, "configs"] => pages::topic_configs(&self.collector, topic),
            segments => match self.collector.picture(Interest::of(segments)) {
                Ok(picture) => pages::answer(&picture, segments, &query),
                Err(reason) => unavailable(reason),
            },
        }
    }

    /// Whether there is anything that somebody with the key may do.
    pub fn takes_changes(&self) -> bool {
        self.access == Access::Write
    }

    /// Makes a change. Whoever calls this has seen to it that the one who asks may.
    pub fn change(&self, path: &str, body: &[u8]) -> Answer {
        let path = path.strip_prefix(Self::API).unwrap_or_default();
        let segments: Vec<String> = path.split('/').map(query::decode).collect();
        let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
        let answer = changes::answer(&self.collector, &segments, body);
        if answer.status == 200 {
            self.collector.note_change();
        }
        answer
    }

    /// Tells `sink` what a page needs, now and after each new picture, for as long as it listens. `want` is the path of the
    /// page's data behind [`Console::API`], with its query.
    pub fn watch(&self, want: &str, sink: Sink) {
        let (path, query) = want.split_once('?').unwrap_or((want, ""));
        let segments: Vec<String> = path.split('/').map(query::decode).collect();
        let query = Query::parse(query);
        let interest = Interest::of(&segments.iter().map(String::as_str).collect::<Vec<_>>());
        let hear = move |news: News<'_>| {
            let Some(picture) = news else { return sink(Bytes::from_static(NO_NEWS)) };
            let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
            let answer = match picture {
                Ok(picture) => pages::answer(picture, &segments, &query),
                Err(reason) => Answer::refusal(503, reason),
            };
            sink(answer.as_event())
        };
        self.collector.watch(Watcher { interest, hear: Box::new(hear) });
    }
}
