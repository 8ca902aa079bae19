//! Tests the HTTP port over a real socket, before the node has opened.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use chronik_net::Clock;

use super::*;
use crate::health::Phase;
use crate::http_client::{HealthCheck, Url};
use crate::metrics::Telemetry;

struct Server {
    telemetry: Arc<Telemetry>,
    address: SocketAddr,
    _worker: Worker,
}

fn server() -> Server {
    let telemetry = Telemetry::new(Clock::start(), 1);
    let port = open("127.0.0.1", 0).expect("a port of its own");
    let address = port.addresses()[0];
    let on_panic: OnPanic = Arc::new(|name, text| panic!("{name}: {text}"));
    let site = Site { telemetry: Some(Arc::clone(&telemetry)), ..Site::default() };
    let worker = port.serve(site, on_panic).expect("a thread");
    Server { telemetry, address, _worker: worker }
}

impl Server {
    /// Sends raw bytes and returns the response, or an empty string if the connection breaks.
    fn raw(&self, bytes: &[u8]) -> String {
        let mut stream = TcpStream::connect(self.address).expect("it listens");
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("a socket");
        let mut response = Vec::new();
        if stream.write_all(bytes).is_err() || stream.read_to_end(&mut response).is_err() {
            return String::new();
        }
        String::from_utf8_lossy(&response).into_owned()
    }

    fn check(&self, path: &str) -> HealthCheck {
        let url: Url = format!("http://{}{path}", self.address).parse().expect("a URL");
        HealthCheck::run(&url).expect("a response")
    }
}

#[test]
fn a_starting_node_is_live_but_not_ready_and_reports_its_progress() {
    let server = server();
    assert!(server.check("/health/live").is_healthy);
    let reason = || {
        let check = server.check("/health/ready");
        assert!(!check.is_healthy);
        let in_sync = server.check("/health/in-sync");
        assert!(!in_sync.is_healthy && in_sync.body.contains("not in sync"), "{}", in_sync.body);
        let body: serde_json::Value = serde_json::from_str(&check.body).expect("JSON");
        (
            body["reason"].as_str().unwrap_or_default().to_owned(),
            body["recovery"]["partitions_recovered"].as_u64(),
        )
    };
    assert_eq!(reason(), ("starting".to_owned(), Some(0)));
    server.telemetry.health.recovering(3);
    server.telemetry.health.recovered_one();
    assert_eq!(reason(), ("recovering".to_owned(), Some(1)));
    server.telemetry.health.enter(Phase::Stopping);
    server.telemetry.health.enter(Phase::Serving);
    assert_eq!(reason().0, "stopping", "the step never goes backwards");
}

#[test]
fn a_responsive_metadata_thread_passes_the_liveness_check() {
    let server = server();
    let (health, clock) = (Arc::clone(&server.telemetry.health), *server.telemetry.clock());
    health.set_metadata_waker(Box::new({
        let health = Arc::clone(&health);
        move || health.record_metadata_iteration(clock.monotonic())
    }));
    assert!(server.check("/health/live").is_healthy);
}

#[test]
fn a_stuck_metadata_thread_fails_the_liveness_check() {
    let server = server();
    server.telemetry.health.set_metadata_waker(Box::new(|| ()));
    let check = server.check("/health/live");
    assert!(!check.is_healthy && check.body.contains("metadata_thread"), "{}", check.body);
}

#[test]
fn process_metrics_are_served_before_the_node_opens() {
    let body = server().check("/metrics").body;
    assert!(body.contains("\nchronik_serving 0\n"), "{body}");
    assert!(!body.contains("# EOF"), "only OpenMetrics ends so");
}

#[test]
fn malformed_requests_are_rejected_and_the_port_keeps_serving() {
    let server = server();
    let long = format!("GET / HTTP/1.1\r\nX: {}\r\n\r\n", "a".repeat(2 * HEADER_BYTES_MAX));
    let many = format!("GET / HTTP/1.1\r\n{}\r\n", "X: a\r\n".repeat(HEADERS_MAX + 1));
    let mut seed = 1_u64;
    let mut garbage = Vec::new();
    for _ in 0..4096 {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        garbage.push(seed.to_be_bytes()[0]);
    }
    garbage.extend_from_slice(b"\r\n\r\n");
    for bytes in
        [long.as_bytes(), many.as_bytes(), &garbage, b"GET / HTTP/9.9\r\n\r\n", b"\r\n\r\n\r\n\r\n \r\n\r\n"]
    {
        assert!(!server.raw(bytes).contains(" 200 "), "{}", String::from_utf8_lossy(bytes));
    }
    let one = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    assert_eq!(server.raw(one.repeat(3).as_bytes()).matches("HTTP/1.1 200").count(), 1);
    assert!(server.check("/").is_healthy);
}

#[test]
fn oldest_silent_connection_makes_way_for_a_request() {
    let server = server();
    let silent: Vec<TcpStream> =
        (0..HTTP_CONNECTIONS_MAX).map(|_| TcpStream::connect(server.address).expect("it listens")).collect();
    assert!(server.check("/").is_healthy);
    // A timeout would have closed them all.
    let is_open = |stream: &TcpStream| {
        stream.set_nonblocking(true).expect("a socket");
        stream.peek(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    };
    assert!(!is_open(&silent[0]) && is_open(&silent[HTTP_CONNECTIONS_MAX - 1]));
}

#[test]
fn a_login_through_nginx_passes_the_origin_check() {
    let server = server();
    // nginx replaces `Host`, and a browser sends no `Sec-Fetch-Site` to a host name over HTTP.
    let is_cross_origin = |version: &str, content_type: &str, header: &str| {
        let response = server.raw(
            format!(
                "POST /api/v1/login HTTP/{version}\r\nHost: 127.0.0.1:9644\r\nConnection: close\r\n\
                 Origin: http://kafka.example\r\nContent-Type: {content_type}\r\n{header}Content-Length: 0\r\n\r\n"
            )
            .as_bytes(),
        );
        assert!(response.starts_with("HTTP/"), "{response}");
        response.contains("Cross-origin requests")
    };
    let json = "application/json";
    assert!(!is_cross_origin("1.0", json, ""));
    assert!(!is_cross_origin("1.1", json, "X-Requested-With: chronik-console\r\n"));
    assert!(!is_cross_origin("1.1", json, "X-Forwarded-Host: kafka.example\r\n"));
    assert!(is_cross_origin("1.1", json, ""));
    assert!(is_cross_origin("1.0", "text/plain", ""), "another site can submit a form");
    assert!(is_cross_origin("1.0", json, "X-Forwarded-Host: other.example\r\n"));
    assert!(is_cross_origin("1.0", json, "Sec-Fetch-Site: cross-site\r\n"));
}
