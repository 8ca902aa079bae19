//! Connects to other nodes by host name, without letting a slow name server prevent that (ADR 97).
//!
//! Each connection starts a lookup in the background, unless one is running. If that is not back at once, the result of
//! the previous one is used. Only a name's first lookup is waited for, and it continues if its caller gives up.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a connection waits for a lookup before it uses the previous result.
const FRESH_WAIT: Duration = Duration::from_millis(100);
/// How long it waits for a first lookup. By default, the system tries each of three name servers twice, for 5 s.
const FIRST_WAIT: Duration = Duration::from_secs(35);
/// A lookup that takes this long is logged, once until a fast one follows.
const SLOW: Duration = Duration::from_secs(1);
/// The most names that are remembered. Each has at most one thread.
const NAMES_MAX: usize = 4_096;

static SYSTEM: LazyLock<Resolver> =
    LazyLock::new(|| Resolver::new(|host| Ok((host, 0).to_socket_addrs()?.map(|it| it.ip()).collect())));

/// Connects to the first address of `host` that accepts. `limit` applies to each address, and not to the lookup.
pub(crate) async fn connect(host: &str, port: u16, limit: Duration) -> io::Result<TcpStream> {
    SYSTEM.connect(host, port, limit).await
}

/// Waits until [`connect`] can begin at once. Call it before a timeout whose expiry leads to a decision.
pub(crate) async fn prepare(host: &str) {
    if !SYSTEM.names.lock().get(host).is_some_and(|name| name.borrow().has_result()) {
        drop(SYSTEM.resolve(host).await);
    }
}

type Lookup = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;

struct Resolver {
    lookup: Arc<Lookup>,
    names: Mutex<BTreeMap<String, watch::Sender<Name>>>,
}

#[derive(Default)]
struct Name {
    /// The result of the last lookup that succeeded.
    addresses: Vec<IpAddr>,
    /// Why the last lookup failed.
    error: Option<String>,
    running_since: Option<Instant>,
    is_slow: bool,
}

impl Resolver {
    fn new(lookup: impl Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync + 'static) -> Self {
        Self { lookup: Arc::new(lookup), names: Mutex::default() }
    }

    async fn connect(&self, host: &str, port: u16, limit: Duration) -> io::Result<TcpStream> {
        let mut failure = None::<io::Error>;
        for address in self.resolve(host).await? {
            let error = match timeout(limit, TcpStream::connect((address, port))).await {
                Ok(Ok(socket)) => return Ok(socket),
                Ok(Err(error)) => error,
                Err(_) => io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("no connection within {} ms", limit.as_millis()),
                ),
            };
            // A refusal shows that a process has exited, unless another address may still lead to it.
            failure = failure.filter(|it| it.kind() == io::ErrorKind::TimedOut).or(Some(error));
        }
        Err(failure.unwrap_or_else(|| io::ErrorKind::NotFound.into()))
    }

    async fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let (mut name, until) = self.start_lookup(host)?;
        // After a timeout, the previous result applies.
        drop(timeout_at(until, name.wait_for(|name| name.running_since.is_none())).await);
        let name = name.borrow();
        if name.addresses.is_empty() {
            let cause = name.error.as_deref().unwrap_or("the name server does not respond");
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("cannot resolve {host}: {cause}")));
        }
        Ok(name.addresses.clone())
    }

    /// Starts a lookup unless one is running. Returns until when to wait for it.
    fn start_lookup(&self, host: &str) -> io::Result<(watch::Receiver<Name>, Instant)> {
        let mut names = self.names.lock();
        if NAMES_MAX <= names.len() && !names.contains_key(host) {
            names.retain(|_, name| name.borrow().running_since.is_some());
            if NAMES_MAX <= names.len() {
                return Err(io::Error::other(format!(
                    "cannot resolve {host}: {NAMES_MAX} lookups are running"
                )));
            }
        }
        let name = names.entry(host.to_owned()).or_default();
        let running_since = name.borrow().running_since;
        let began = running_since.unwrap_or_else(Instant::now);
        if running_since.is_none() {
            name.send_modify(|name| name.running_since = Some(began));
            let (lookup, host, sender) = (Arc::clone(&self.lookup), host.to_owned(), name.clone());
            // The runtime would wait for a blocking task at its shutdown.
            let thread = std::thread::Builder::new().name("resolver".to_owned());
            let started = thread.spawn(move || {
                let result = lookup(&host);
                sender.send_modify(|name| name.finish(&host, result, began.elapsed()));
            });
            started.inspect_err(|_| name.send_modify(|name| name.running_since = None))?;
        }
        let wait = if name.borrow().has_result() { FRESH_WAIT } else { FIRST_WAIT };
        Ok((name.subscribe(), began + wait))
    }
}

impl Name {
    fn has_result(&self) -> bool {
        !self.addresses.is_empty() || self.error.is_some()
    }

    fn finish(&mut self, host: &str, result: io::Result<Vec<IpAddr>>, took: Duration) {
        if !std::mem::replace(&mut self.is_slow, SLOW <= took) && self.is_slow {
            tracing::warn!(
                "Looking up the host name {host} took {} ms; check the name servers. Connections use its last known address \
                 meanwhile",
                took.as_millis()
            );
        }
        self.running_since = None;
        match result {
            Ok(addresses) if !addresses.is_empty() => (self.addresses, self.error) = (addresses, None),
            Ok(_) => self.error = Some("it has no address".to_owned()),
            Err(error) => self.error = Some(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::mpsc;

    use super::*;

    const OLD: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const NEW: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

    /// A resolver whose lookups each wait for the next result that the test sends.
    fn resolver() -> (Resolver, mpsc::Sender<io::Result<Vec<IpAddr>>>) {
        let (sender, results) = mpsc::channel();
        let results = Mutex::new(results);
        (Resolver::new(move |_| results.lock().recv().map_err(io::Error::other)?), sender)
    }

    async fn finish_lookup(resolver: &Resolver) {
        let mut name = resolver.names.lock()["node"].subscribe();
        name.wait_for(|name| name.running_since.is_none()).await.expect("the name stays");
    }

    #[tokio::test]
    async fn lookup_outlasts_its_caller_and_the_last_address_is_used_meanwhile() {
        let (resolver, results) = resolver();
        assert!(
            timeout(2 * FRESH_WAIT, resolver.resolve("node")).await.is_err(),
            "the first lookup is awaited"
        );
        results.send(Ok(vec![OLD])).expect("the lookup runs");
        finish_lookup(&resolver).await;
        for result in [Err(io::Error::other("no name server")), Ok(vec![NEW])] {
            assert_eq!(resolver.resolve("node").await.expect("an address"), [OLD]);
            results.send(result).expect("the lookup runs");
            finish_lookup(&resolver).await;
        }
        assert_eq!(resolver.resolve("node").await.expect("an address"), [NEW]);
    }

    #[tokio::test]
    async fn unknown_name_delays_only_its_first_connection() {
        let (resolver, results) = resolver();
        results.send(Err(io::Error::other("unknown name"))).expect("the resolver lives");
        for _ in 0..2 {
            let error = resolver.resolve("node").await.expect_err("no address");
            assert_eq!(error.to_string(), "cannot resolve node: unknown name");
        }
    }

    #[tokio::test]
    async fn later_address_is_tried_if_the_first_refuses() {
        let listener = tokio::net::TcpListener::bind((OLD, 0)).await.expect("a port");
        let (resolver, results) = resolver();
        results.send(Ok(vec![NEW, OLD])).expect("the resolver lives");
        let address = listener.local_addr().expect("an address");
        let socket = resolver.connect("node", address.port(), FIRST_WAIT).await.expect("a connection");
        assert_eq!(socket.peer_addr().expect("an address"), address);
    }
}
