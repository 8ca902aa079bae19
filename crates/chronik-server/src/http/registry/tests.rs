//! Tests the registry's port over real sockets. The test plays the broker.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use chronik_net::Clock;
use chronik_registry::{Request, Response};
use hyper::header::HeaderValue;
use serde_json::{Value, json};

use super::routes::Done;
use super::*;
use crate::config::{self, Command};
use crate::http::authentication::{Client, Rejection};
use crate::http::login::LoginError;
use crate::http::policy::{Accepted, ListenerPolicy};
use crate::http::transport::Caller;

const TIMEOUT: Duration = Duration::from_mins(1);
/// The test responds to requests for this path itself.
const HELD: &str = "/held";

struct Port {
    address: SocketAddr,
    held: Receiver<Done>,
    stats: Arc<RegistryPortStats>,
    worker: Worker,
}

fn load(variables: &[(&str, &str)]) -> Config {
    let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
    let loaded =
        config::load(["chronik-server".into()], variables, |_| Err(std::io::ErrorKind::NotFound.into()));
    let Command::Run(config) = loaded.unwrap() else { panic!("there is no command") };
    *config
}

fn authentication(variables: &[(&str, &str)]) -> Authentication {
    Authentication::new(REGISTRY_LISTENER, &load(variables), &[], &Telemetry::new(Clock::start(), 1)).unwrap()
}

fn serve(connections_max: usize, policy: Policy) -> Port {
    let port = crate::http::open("127.0.0.1", 0).unwrap();
    let (clock, stats, (sender, held)) = (Clock::start(), Arc::<RegistryPortStats>::default(), channel());
    let api = Api {
        authentication: authentication(&[]),
        guard: chronik_console::OriginGuard::default(),
        stats: Arc::clone(&stats),
        handle: Box::new(move |Request { method, target, body }, caller, done| {
            if target == HELD {
                return sender.send(done).unwrap();
            }
            let echo = json!([method, target, body.len(), caller.principal.to_string()]);
            done(Response { status: 200, body: echo.to_string().into() });
        }),
    };
    let server = Server {
        connections: Connections::new(
            clock,
            connections_max,
            GRACE_MS,
            REQUEST_BYTES_MAX,
            Arc::clone(&stats),
        ),
        router: api.into_router(),
        transports: Transports::default(),
        policy,
        telemetry: Telemetry::new(clock, 1),
    };
    let address = port.addresses()[0];
    let worker = server.start(port, Arc::new(|name, text| panic!("{name}: {text}"))).unwrap();
    Port { address, held, stats, worker }
}

fn open_port(connections_max: usize) -> Port {
    serve(connections_max, Policy { anonymous: Anonymous::Always, listeners: Vec::new() })
}

struct Connection(BufReader<TcpStream>);

impl Port {
    fn connect(&self) -> Connection {
        let stream = TcpStream::connect(self.address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Connection(BufReader::new(stream))
    }

    /// Sends a request, and returns its connection once the broker has it.
    fn hold(&self, body: &[u8]) -> (Connection, Done) {
        let mut connection = self.connect();
        connection.send(&format!("POST {HELD}"), &format!("Content-Length: {}\r\n", body.len()), body);
        (connection, self.held.recv_timeout(TIMEOUT).unwrap())
    }
}

impl Connection {
    fn send(&mut self, line: &str, headers: &str, body: &[u8]) {
        let head = format!("{line} HTTP/1.1\r\n{headers}\r\n");
        self.0.get_mut().write_all(&[head.as_bytes(), body].concat()).unwrap();
    }

    /// The status line and the headers, in lower case.
    fn head(&mut self) -> String {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(self.0.read_line(&mut head).unwrap(), 0, "closed after {head:?}");
        }
        head.to_ascii_lowercase()
    }

    fn response(&mut self) -> (String, Value) {
        let head = self.head();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        let mut body = vec![0; length.parse().unwrap()];
        self.0.read_exact(&mut body).unwrap();
        (head, serde_json::from_slice(&body).unwrap())
    }

    fn get(&mut self, headers: &str) -> (String, Value) {
        self.send("GET /subjects", headers, b"");
        self.response()
    }

    fn post(&mut self, headers: &str, length: usize) -> Value {
        self.send("POST /a", &format!("{headers}Content-Length: {length}\r\n"), &vec![b' '; length]);
        self.response().1
    }

    fn is_closed(&mut self) -> bool {
        let ended = self.0.read_to_end(&mut Vec::new());
        ended.is_ok() || ended.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset)
    }
}

fn done() -> Response {
    Response { status: 200, body: "1".into() }
}

#[expect(clippy::disallowed_methods, reason = "the test waits for real sockets")]
fn until(mut is_met: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_met() {
        assert!(start.elapsed() < TIMEOUT);
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn one_connection_carries_many_requests_unchanged() {
    let port = open_port(4);
    let mut client = port.connect();
    client.send("DELETE /subjects/a%2Fb//?permanent=true&x=%ff", "", b"");
    client.send("HEAD /subjects", "", b"");
    client.send(
        "PUT http://registry/config",
        "Transfer-Encoding: chunked\r\n",
        b"1\r\n{\r\n1\r\n}\r\n0\r\n\r\n",
    );
    let (head, echo) = client.response();
    assert_eq!(echo, json!(["DELETE", "/subjects/a%2Fb//?permanent=true&x=%ff", 0, "User:ANONYMOUS"]));
    assert!(head.contains("content-type: application/vnd.schemaregistry.v1+json"), "{head}");
    assert!(client.head().starts_with("http/1.1 200"));
    assert_eq!(client.response().1, json!(["PUT", "/config", 2, "User:ANONYMOUS"]));
    assert_eq!(client.get("Authorization: Basic YTpi\r\n").1[3], "User:ANONYMOUS");
}

#[test]
fn an_oversized_or_mistyped_body_gets_a_json_error_and_the_connection_stays_usable() {
    let port = open_port(4);
    let mut client = port.connect();
    assert_eq!(client.post("", REQUEST_BYTES_MAX)[2], REQUEST_BYTES_MAX);
    assert_eq!(client.post("", REQUEST_BYTES_MAX + 1)["error_code"], 413);
    assert_eq!(client.post("Content-Type: text/plain\r\n", 100_000)["error_code"], 415);
    let chunks = format!("100000\r\n{}\r\n", " ".repeat(1 << 20)).repeat(5) + "0\r\n\r\n";
    client.send("POST /a", "Transfer-Encoding: chunked\r\n", chunks.as_bytes());
    assert_eq!(client.response().1["error_code"], 413);
    client.send("POST /a", "Transfer-Encoding: chunked\r\n", b"no size\r\n");
    assert_eq!(client.response().1["error_code"], 400);
}

#[test]
fn a_client_that_expects_100_continue_is_invited_only_if_its_request_is_acceptable() {
    let port = open_port(4);
    let mut client = port.connect();
    client.send("POST /a", "Expect: 100-continue\r\nContent-Length: 2\r\n", b"");
    assert!(client.head().starts_with("http/1.1 100"));
    client.0.get_mut().write_all(b"{}").unwrap();
    assert_eq!(client.response().1[2], 2);
    client.send("POST /a", "Expect: 100-continue\r\nContent-Length: 99999999999\r\n", b"");
    assert_eq!(client.response().1["error_code"], 413);
    assert!(client.is_closed());
}

#[test]
fn idle_and_slow_clients_at_the_limit_give_way_but_a_request_in_the_broker_does_not() {
    let port = open_port(5);
    let (mut working, respond) = port.hold(b"");
    let mut slow: Vec<Connection> = (0..4).map(|_| port.connect()).collect();
    slow[1].0.get_mut().write_all(b"GET /sub").unwrap();
    slow[2].send("POST /a", "Content-Length: 9\r\n", b"{");
    slow[3].get("");
    // Each newcomer keeps its slot, so all four must be evicted.
    let _newcomers: Vec<_> = (0..4).map(|_| port.hold(b"")).collect();
    assert!(slow.iter_mut().all(Connection::is_closed));
    assert_eq!(
        (port.stats.evictions.load(Ordering::Relaxed), port.stats.connections.load(Ordering::Relaxed)),
        (4, 5)
    );
    respond(done());
    assert_eq!(working.response().1, 1);
}

#[test]
fn a_busy_client_at_the_limit_is_told_to_reconnect_when_another_waits() {
    let port = open_port(1);
    let mut busy = port.connect();
    busy.get("");
    let mut waiting = port.connect();
    until(|| busy.get("").0.contains("connection: close"));
    assert_eq!(waiting.get("").1[0], "GET");
}

#[test]
fn large_bodies_are_rejected_while_the_memory_is_in_use_and_small_ones_are_not() {
    let port = open_port(8);
    let large = vec![b' '; REQUEST_BYTES_MAX / 2];
    let held =
        [port.hold(&large), port.hold(&large), port.hold(&large[..20_000]), port.hold(&large[..20_000])];
    let mut client = port.connect();
    assert_eq!(client.post("", 100_000)["error_code"], 503);
    assert_eq!(client.post("", 1_000)[2], 1_000);
    for (mut connection, respond) in held {
        respond(done());
        connection.response();
    }
    assert_eq!(client.post("", 100_000)[2], 100_000);
}

#[test]
fn a_client_that_does_not_read_its_response_loses_its_memory_to_others() {
    let port = open_port(4);
    let (mut stalled, respond) = port.hold(b"");
    respond(Response { status: 200, body: vec![b' '; 16 * REQUEST_BYTES_MAX].into() });
    assert!(stalled.head().starts_with("http/1.1 200"));
    let mut client = port.connect();
    until(|| client.post("", 100_000)[2] == 100_000);
    assert_eq!(port.stats.evictions.load(Ordering::Relaxed), 1);
}

#[test]
fn a_request_that_the_broker_drops_gets_a_json_error() {
    let port = open_port(4);
    let (mut client, respond) = port.hold(b"");
    drop(respond);
    assert_eq!(client.response().1["error_code"], 500);
}

#[test]
fn a_shutdown_closes_idle_connections_and_completes_requests_in_flight() {
    let port = open_port(4);
    let (mut silent, mut idle) = (port.connect(), port.connect());
    idle.get("");
    let (mut working, respond) = port.hold(b"");
    let stopping = std::thread::spawn(move || port.worker.stop());
    assert!(idle.is_closed() && silent.is_closed());
    respond(done());
    assert_eq!(working.response().1, 1);
    stopping.join().unwrap();
}

#[test]
fn pages_of_other_sites_are_rejected_but_programs_may_use_any_host_name() {
    let port = open_port(4);
    let mut client = port.connect();
    let browser = "User-Agent: Mozilla/5.0\r\nAccept-Language: en\r\n";
    for headers in [
        "Host: localhost:8081\r\nOrigin: http://other.example\r\nContent-Type: application/json\r\nX-Requested-With: a\r\n",
        "Host: localhost:8081\r\nSec-Fetch-Site: cross-site\r\n",
        "Host: localhost:8081\r\nOrigin: null\r\n",
        "Host: rebound.example:8081\r\nOrigin: http://rebound.example:8081\r\n",
        &format!("Host: rebound.example:8081\r\n{browser}"),
    ] {
        assert_eq!(client.get(headers).1["error_code"], 40301, "{headers}");
    }
    for headers in [
        "Host: schema-registry:8081\r\n",
        "Host: schema-registry:8081\r\nUser-Agent: node\r\nAccept-Language: *\r\nSec-Fetch-Mode: cors\r\n",
        &format!("Host: localhost:8081\r\nSec-Fetch-Site: none\r\n{browser}"),
    ] {
        assert_eq!(client.get(headers).1[0], "GET", "{headers}");
    }
}

#[test]
fn every_path_and_method_rejects_an_anonymous_client_of_a_secured_cluster() {
    let listener =
        ListenerPolicy { accepts_passwords: true, accepts_tokens: true, ..ListenerPolicy::default() };
    let port = serve(4, Policy { anonymous: Anonymous::Never, listeners: vec![listener] });
    let mut client = port.connect();
    for line in
        ["GET /", "GET /schemas/ids/1", "POST /subjects/a", "DELETE /config", "OPTIONS *", "GET /health/live"]
    {
        client.send(line, "Authorization: Digest a\r\n", b"");
        let (head, error) = client.response();
        assert!(
            head.contains("www-authenticate: basic") && head.contains("www-authenticate: bearer"),
            "{head}"
        );
        assert_eq!(error["error_code"], 401, "{line}");
    }
    assert_eq!(client.post("", 1 << 20)["error_code"], 401);
    assert_eq!(port.stats.authentication_failures.load(Ordering::Relaxed), 7);
}

#[test]
fn one_listener_that_requires_credentials_ends_anonymous_access_unless_the_operator_allows_it() {
    let anonymous = |variables: &[(&str, &str)]| {
        let config = load(variables);
        Anonymous::of(&config, &config.listener_settings().unwrap())
    };
    let password = ("CHRONIK_ADMIN_PASSWORD", "a-long-password");
    let mixed = [
        ("KAFKA_NODE_ID", "1"),
        ("KAFKA_LISTENERS", "PLAINTEXT://:9092,SASL_PLAINTEXT://:9094"),
        ("KAFKA_SASL_ENABLED_MECHANISMS", "SCRAM-SHA-512"),
    ];
    assert_eq!(anonymous(&[]), Anonymous::Always);
    assert_eq!(anonymous(&[password]), Anonymous::Never);
    assert_eq!(anonymous(&[password, ("CHRONIK_SECURITY", "transition")]), Anonymous::Always);
    assert_eq!(anonymous(&mixed), Anonymous::Never);
    let allowed = [&mixed[..], &[("CHRONIK_SCHEMA_REGISTRY_ALLOW_ANONYMOUS", "true")]].concat();
    assert_eq!(anonymous(&allowed), Anonymous::Always);
}

#[tokio::test]
async fn credentials_need_tls_or_loopback_unless_the_operator_allows_clear_text() {
    let (console, clear_text) = ("CHRONIK_CONSOLE", "CHRONIK_SCHEMA_REGISTRY_ALLOW_CLEAR_TEXT");
    for (address, is_encrypted, variables, is_allowed) in [
        ("192.0.2.7", false, &[][..], false),
        ("192.0.2.7", false, &[(clear_text, "true")], true),
        ("192.0.2.7", false, &[(console, "off")], false),
        ("192.0.2.7", false, &[(console, "read")], true),
        ("192.0.2.7", false, &[(console, "read"), (clear_text, "false")], false),
        ("192.0.2.7", true, &[], true),
        ("::1", false, &[], true),
    ] {
        let peer = address.parse().unwrap();
        let caller = Caller { address: peer, peer, port: 8081, is_encrypted, is_node: false };
        let accepted = Accepted {
            anonymous: Anonymous::OverTls,
            passwords: true,
            token_listeners: vec![None],
            certificate: None,
        };
        let (client, authentication) = (Client::new(caller, accepted), authentication(variables));
        for header in ["Basic YTpi", "Bearer a.b.c"].map(HeaderValue::from_static) {
            // The check itself fails, because there is no broker.
            let expected = if is_allowed { LoginError::NotServing.into() } else { Rejection::ClearText };
            let principal = authentication.principal(&client, Some(&header)).await;
            assert_eq!(principal, Err(expected), "{caller:?} {variables:?}");
        }
        let rejection = authentication.principal(&client, None).await.err();
        assert_eq!(rejection, (!is_allowed).then_some(Rejection::NeedsTls), "{caller:?} {variables:?}");
    }
}

#[test]
fn listeners_with_a_groups_claim_check_a_token_first() {
    let properties = "listeners=A://:9092,B://:9094\nlistener.security.protocol.map=A:SASL_PLAINTEXT,B:SASL_PLAINTEXT\n\
        sasl.enabled.mechanisms=OAUTHBEARER\nsasl.oauthbearer.jwks.endpoint.url=file:/keys\n\
        sasl.oauthbearer.expected.audience=a\nsasl.oauthbearer.expected.issuer=i\n\
        listener.name.b.oauthbearer.sasl.oauthbearer.groups.claim.name=g";
    let loaded = config::load(["chronik-server".into(), "--properties=p".into()], [], |path| {
        if path.ends_with("p") { Ok(properties.into()) } else { Err(std::io::ErrorKind::NotFound.into()) }
    });
    let Command::Run(config) = loaded.unwrap() else { panic!("there is no command") };
    let listeners = config.listener_settings().unwrap();
    let (policy, _) = Policy::of(&config, &listeners, &[]).unwrap();
    assert_eq!(policy.listeners[0].name, listeners[1].name);
}
