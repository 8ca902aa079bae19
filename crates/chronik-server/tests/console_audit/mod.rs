//! Every route of the console that changes state has an audit event with its user.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use chronik_admin::{Resource, create_topics, describe_configs};
use chronik_console::{Console, RouteMatch};
use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::{FindCoordinatorRequest, OffsetCommitRequest};
use serde_json::Value;

use super::{deadline, start_with};

const ACL: &str = r#"{"principal":"User:al","host":"*","permission":"ALLOW","operations":["READ"],"resource_type":"topic",
    "resource_name":"a","pattern_type":"LITERAL"}"#;
const SCHEMA: &str = r#"{"subject":"s","type":"AVRO","schema":"\"int\""}"#;
const USER: &str = r#"{"user":"al","password":"hunter2hunter2"}"#;

/// The path, the body and the operation of the event. It is empty if nothing changes, as for reassignments on one node.
const SAMPLES: [(&str, &str, &str); 21] = [
    ("topics", r#"{"topic":"new"}"#, "CreateTopics"),
    ("topics/a/configs", r#"{"name":"retention.ms","value":"99999999"}"#, "IncrementalAlterConfigs"),
    ("topics/a/records", r#"{"value":"hunter2"}"#, "Produce"),
    ("topics/b/records/encoded", r#"{"record":{"value":"hunter2"}}"#, "Produce"),
    ("topics/a/records/replay/plan", r#"{"to":"c"}"#, "Fetch"),
    ("topics/a/records/replay", r#"{"to":"c"}"#, "Produce"),
    ("groups/g/reset", r#"{"to":"end"}"#, "OffsetCommit"),
    ("groups/g/delete", r#"{"name":"g"}"#, "DeleteGroups"),
    ("topics/a/trim", r#"{"name":"a","before":"end"}"#, "DeleteRecords"),
    ("topics/a/replicas", r#"{"count":1}"#, ""),
    ("moves/cancel", "{}", ""),
    ("topics/a/partitions", r#"{"count":2}"#, "CreatePartitions"),
    ("users", USER, "AlterUserScramCredentials"),
    ("topics/a/delete", r#"{"name":"a"}"#, "DeleteTopics"),
    ("users/password", USER, "AlterUserScramCredentials"),
    ("acls", ACL, "CreateAcls"),
    ("users/delete", r#"{"user":"al","name":"al"}"#, "AlterUserScramCredentials"),
    ("acls/delete", ACL, "DeleteAcls"),
    ("quotas", r#"{"entity":{"user":"al"},"values":{"producer_byte_rate":"1000000"}}"#, "AlterClientQuotas"),
    ("schemas/check", SCHEMA, ""),
    ("schemas", SCHEMA, "POST /subjects/{subject}/versions"),
];

#[test]
fn every_write_route_has_a_sample() {
    let sampled = SAMPLES
        .map(|(path, ..)| RouteMatch::find("POST", &format!("{}{path}", Console::API)).unwrap().template());
    for (_, template) in RouteMatch::templates().filter(|(method, _)| *method == "POST") {
        assert!(sampled.contains(&template), "add a sample for {template}");
    }
}

fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = deadline();
    while !condition() {
        assert!(deadline.remaining().is_some(), "timed out waiting for {what}");
        std::thread::park_timeout(Duration::from_millis(10));
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test reads the audit log")]
fn every_sample_has_an_event_with_the_user_and_no_secret() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (_node, client) = start_with(&[
        ("CHRONIK_AUDIT_LOG", file.path().to_str().unwrap()),
        ("CHRONIK_ADMIN_PASSWORD", "pencil"),
        ("CHRONIK_SECURITY", "transition"),
        ("CHRONIK_CONSOLE", "write"),
        ("CHRONIK_SCHEMA_REGISTRY_PORT", "0"),
    ]);
    create_topics(&client, &["a", "b", "c"].map(str::to_owned), Some(1), None, &[], false, deadline())
        .unwrap();
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics = vec![OffsetCommitRequestTopic { name: "a".to_owned(), partitions, ..Default::default() }];
    let commit = OffsetCommitRequest { group_id: "g".to_owned(), topics, ..Default::default() };
    let find = FindCoordinatorRequest { key: "g".to_owned(), ..Default::default() };
    client.node(1, &find, deadline()).unwrap();
    eventually("the group", || {
        client.node(1, &commit, deadline()).unwrap().topics[0].partitions[0].error_code == 0
    });
    let mut configs =
        describe_configs(&client, &[Resource::Node(1)], Some(&["http.port"]), deadline()).unwrap();
    let host = format!("127.0.0.1:{}", configs.remove(0).unwrap().remove(0).value.unwrap());
    let mut seen_count = 0;
    for (path, body, operation) in SAMPLES {
        let (mut stream, mut response) = (TcpStream::connect(&host).unwrap(), String::new());
        stream.set_read_timeout(deadline().remaining()).unwrap();
        let request = format!(
            "POST /api/v1/{path} HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}\r\nConnection: close\r\n\
             Authorization: Basic YWRtaW46cGVuY2ls\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{path}: {response}");
        eventually(path, || {
            let text = std::fs::read_to_string(file.path()).unwrap();
            assert!(!text.contains("hunter2") && !text.contains("pencil"), "{text}");
            let mut events =
                text.lines().skip(seen_count).map(|it| serde_json::from_str::<Value>(it).unwrap_or_default());
            let found = events.position(|it| {
                it["api"]["operation"] == operation
                    && it["actor"]["user"]["name"] == "admin"
                    && it["status_id"] == 1
            });
            seen_count += found.map_or(0, |at| at + 1);
            found.is_some() || operation.is_empty()
        });
    }
}
