//! Runs the admin operations of the CLI and the console against the server binary.
#![expect(clippy::unwrap_used, reason = "a test's helpers fail the test")]

mod console_audit;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{
    EventKind, Layout, OffsetSpec, Resource, create_topics, delete_topics, describe_configs, events,
    offsets_at,
};
use chronik_client::{Address, Bootstrap, Client, Deadline, http_get, parse_addresses};
use chronik_protocol::frame;
use chronik_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use chronik_protocol::messages::{FindCoordinatorRequest, JoinGroupRequest, JoinGroupResponse};
use chronik_types::log_event::RebalanceCause;

/// A standalone node that is killed when the test ends.
struct Node {
    process: Child,
    _directory: tempfile::TempDir,
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

fn deadline() -> Deadline {
    Deadline::after(Duration::from_mins(1))
}

fn start() -> (Node, Client) {
    start_with(&[])
}

fn start_with(variables: &[(&str, &str)]) -> (Node, Client) {
    let directory = tempfile::tempdir().unwrap();
    let process = Command::new(env!("CARGO_BIN_EXE_chronik-server"))
        .env_clear()
        .envs([("CHRONIK_BIND", "127.0.0.1"), ("CHRONIK_KAFKA_PORT", "0"), ("CHRONIK_HTTP_PORT", "0")])
        .env("CHRONIK_DATA_DIR", directory.path())
        .envs(variables.iter().copied())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut node = Node { process, _directory: directory };
    let mut lines = BufReader::new(node.process.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
    let line = lines.find(|line| line.contains("Address ")).unwrap();
    let addresses = parse_addresses(line.split_whitespace().nth(1).unwrap(), 0).unwrap();
    let bootstrap = Bootstrap { addresses, origin: "the test".to_owned(), security: Arc::default() };
    (node, Client::connect(&bootstrap, deadline()).unwrap())
}

#[test]
fn topic_deleted_during_a_lookup_does_not_hide_other_offsets() {
    let (_node, client) = start();
    let names = ["gone", "kept"].map(str::to_owned);
    create_topics(&client, &names, Some(1), None, &[], false, deadline()).unwrap();
    let layout = Layout::fetch(&client, &names, deadline()).unwrap();
    delete_topics(&client, &names[..1], deadline()).unwrap();
    let ends = offsets_at(&client, &layout, layout.ids(), OffsetSpec::End, deadline()).unwrap();
    assert_eq!(ends.keys().map(ToString::to_string).collect::<Vec<_>>(), ["kept-0"]);
}

/// Joins `group` with the given client id, retrying until the coordinator has loaded.
fn join(client: &Client, client_id: &str, group: &str) {
    let find = FindCoordinatorRequest { key: group.to_owned(), ..Default::default() };
    let request = JoinGroupRequest {
        group_id: group.to_owned(),
        session_timeout_ms: 300_000,
        rebalance_timeout_ms: 300_000,
        protocol_type: "test".to_owned(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".to_owned(), ..Default::default() }],
        ..Default::default()
    };
    // Version 3 is the last that admits a member in one round trip.
    let version = 3;
    let mut socket = TcpStream::connect(client.nodes()[0].address.to_string()).unwrap();
    socket.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
    let deadline = deadline();
    loop {
        // The first lookup creates `__consumer_offsets`. A lookup after the deadline fails the test.
        client.any(&find, deadline).unwrap();
        socket.write_all(&frame::encode_request(1, Some(client_id), &request, version).unwrap()).unwrap();
        let mut length = [0; 4];
        socket.read_exact(&mut length).unwrap();
        let mut body = vec![0; u32::from_be_bytes(length) as usize];
        socket.read_exact(&mut body).unwrap();
        let (_, response) = frame::decode_response::<JoinGroupResponse>(&body.into(), version).unwrap();
        if response.error_code == 0 {
            return;
        }
        std::thread::park_timeout(Duration::from_millis(10));
    }
}

#[test]
fn client_id_with_a_semicolon_does_not_change_the_rebalance_cause() {
    let (_node, client) = start();
    join(&client, "app;v2", "billing");

    let node = client.nodes().remove(0);
    let mut configs =
        describe_configs(&client, &[Resource::Node(node.id)], Some(&["http.port"]), deadline()).unwrap();
    let port = configs.remove(0).unwrap().remove(0).value.unwrap().parse().unwrap();
    let address = Address { port, ..node.address };
    let metrics = http_get(&address, "/metrics", client.security(), deadline()).unwrap().body;
    let counted = metrics.lines().filter(|line| line.starts_with("chronik_consumergroup_rebalances_total"));
    let counted: Vec<&str> = counted.filter(|line| !line.ends_with(" 0")).collect();
    assert_eq!(counted, [r#"chronik_consumergroup_rebalances_total{cause="joined"} 1"#]);

    let events = events(&client, deadline()).unwrap().events;
    let event = events.iter().find(|event| event.kind == Some(EventKind::RebalanceStarted)).unwrap();
    assert_eq!((event.about.as_deref(), event.cause), (Some("billing"), Some(RebalanceCause::Joined)));
    assert!(
        event.text.starts_with("preparing to rebalance: member app;v2-"),
        "older CLIs match on this: {event:?}"
    );
}
