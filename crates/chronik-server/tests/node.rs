//! Tests the wiring of a whole node, with its threads and a real directory, but without Kafka connections.

mod single_sign_on;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use chronik_broker::{Connection, ConnectionId, Reply, ResponsePart};
use chronik_net::{Clock, Service};
use chronik_protocol::frame;
use chronik_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{
    CreateTopicsRequest, CreateTopicsResponse, Message, ProduceRequest, ProduceResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_server::config::{self, Command};
use chronik_server::metrics::Telemetry;
use chronik_server::node;
use chronik_server::process::{Context, Node};

/// The timeout for a response.
const TIMEOUT: Duration = Duration::from_mins(1);

fn open(data_dir: &Path) -> Result<Node, String> {
    open_with_url(data_dir, "")
}

fn open_with_url(data_dir: &Path, remote_storage_url: &str) -> Result<Node, String> {
    let environment = vec![
        (OsString::from("CHRONIK_DATA_DIR"), data_dir.as_os_str().to_owned()),
        (OsString::from("CHRONIK_REMOTE_STORAGE_URL"), remote_storage_url.into()),
    ];
    let loaded = config::load([OsString::from("chronik-server")], environment, |_| Ok(Vec::new()));
    let Ok(Command::Run(config)) = loaded else { panic!("the settings are right") };
    start(*config, Telemetry::new(Clock::start(), 1))
}

fn start(config: config::Config, telemetry: Arc<Telemetry>) -> Result<Node, String> {
    let context = Context {
        config,
        kafka_port: 9092,
        clock: Clock::start(),
        open_files_max: None,
        on_panic: Arc::new(|name, text| panic!("{name}: {text}")),
        on_failure: Arc::new(|| panic!("nothing fails here")),
        telemetry,
        cluster: None,
        loggers: None,
        listeners: Arc::default(),
    };
    let mut node = node::open(context).map_err(|error| error.to_string())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let ready = std::mem::replace(&mut node.ready, Box::pin(std::future::pending()));
    runtime.block_on(ready).map_err(|error| error.to_string())?;
    Ok(node)
}

fn eventually(what: &str, condition: impl Fn() -> bool) {
    let clock = Clock::start();
    while !condition() {
        assert!(u128::from(clock.monotonic().0) < TIMEOUT.as_millis(), "timed out waiting until {what}");
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

fn close(node: Node) {
    for worker in node.workers {
        worker.stop();
    }
    (node.shut_down)(Clock::start().now()).expect("a clean shutdown");
}

fn call<Q: Message, A: Message>(service: &Arc<dyn Service>, request: &Q, version: i16) -> A {
    let address = SocketAddr::from(([127, 0, 0, 1], 9092));
    let connection = Arc::new(Connection::new(ConnectionId(1), address, address));
    let framed = frame::encode_request(7, Some("test"), request, version).expect("the request is right");
    let (sender, responses) = mpsc::channel();
    let responder = Box::new(move |reply| sender.send(reply).expect("the test waits"));
    service.handle(Clock::start().now(), &connection, BytesMut::from(framed.slice(4..).as_ref()), responder);
    let Reply::Response(response) = responses.recv_timeout(TIMEOUT).expect("a response") else {
        panic!("no response")
    };
    let mut bytes = BytesMut::new();
    for part in response.parts {
        let ResponsePart::Bytes(part) = part else { panic!("no file is asked for") };
        bytes.extend_from_slice(&part);
    }
    frame::decode_response(&bytes.freeze().slice(4..), version).expect("a response").1
}

fn create(service: &Arc<dyn Service>, name: &str, configs: &[(&str, &str)]) -> i16 {
    let configs = configs
        .iter()
        .map(|(name, value)| CreatableTopicConfig {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
        })
        .collect();
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        configs,
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    call::<_, CreateTopicsResponse>(service, &request, 5).topics[0].error_code
}

/// Produces one batch, and returns the error code and the offset.
fn produce(service: &Arc<dyn Service>, topic: &str, records: Bytes) -> (i16, i64) {
    let partition = PartitionProduceData { index: 0, records: Some(records) };
    let topic =
        TopicProduceData { name: topic.to_owned(), partition_data: vec![partition], ..Default::default() };
    let request =
        ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data: vec![topic], ..Default::default() };
    let response: ProduceResponse = call(service, &request, 9);
    let partition = &response.responses[0].partition_responses[0];
    (partition.error_code, partition.base_offset)
}

fn batch(bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(Clock::start().now().wall, None, Some(&vec![b'x'; bytes]), &[]).expect("a record fits");
    builder.finish().expect("a batch").freeze()
}

#[test]
fn a_second_node_on_the_same_directory_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = open(dir.path()).expect("an empty directory");
    let rejection = open(dir.path()).err().expect("the directory is taken");
    assert!(rejection.contains("CHRONIK_DATA_DIR") && rejection.contains("process"), "{rejection}");
    close(first);
    close(open(dir.path()).expect("the directory is free again"));
}

#[test]
fn background_syncs_do_not_block_acknowledgements() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = open(dir.path()).expect("an empty directory");
    let service = Arc::clone(&node.service);
    // Log maintenance queues syncs for this topic's closed segments and for records older than `flush.ms`.
    assert_eq!(create(&service, "rolled", &[("segment.bytes", "1048576"), ("flush.ms", "1")]), 0);
    assert_eq!(create(&service, "synced", &[("flush.messages", "1")]), 0);
    for round in 0..12 {
        assert_eq!(produce(&service, "rolled", batch(400_000)), (0, round));
        assert_eq!(produce(&service, "synced", batch(100)), (0, round));
        std::thread::park_timeout(Duration::from_millis(20));
    }
    close(node);
}

#[test]
fn topics_and_records_survive_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = open(dir.path()).expect("an empty directory");
    assert_eq!(create(&node.service, "kept", &[]), 0);
    assert_eq!(produce(&node.service, "kept", batch(100)), (0, 0));
    close(node);
    let node = open(dir.path()).expect("a directory of its own");
    assert_eq!(create(&node.service, "kept", &[]), 36, "TOPIC_ALREADY_EXISTS");
    assert_eq!(produce(&node.service, "kept", batch(100)), (0, 1));
    close(node);
}

#[test]
fn a_node_with_a_tiered_topic_needs_its_url_but_not_its_bucket() {
    let dir = tempfile::tempdir().expect("a directory");
    let (data_dir, bucket) = (dir.path().join("data"), dir.path().join("bucket"));
    let open_with = |bucket: &Path| open_with_url(&data_dir, &format!("file://{}", bucket.display()));
    close(open(&data_dir).expect("an empty directory"));
    let node = open_with(&bucket).expect("the probe creates the bucket");
    let tiered = [("remote.storage.enable", "true")];
    eventually("the topic exists", || create(&node.service, "tiered", &tiered) == 0);
    eventually("the cluster owns the bucket", || bucket.join("owner").exists());
    close(node);

    let rejection = open(&data_dir).err().expect("the URL is missing");
    assert!(
        rejection.contains("topic 'tiered'") && rejection.contains("CHRONIK_REMOTE_STORAGE_URL"),
        "{rejection}"
    );
    let file = tempfile::NamedTempFile::new().expect("a file");
    let rejection = open_with(file.path()).err().expect("a new location is probed");
    assert!(rejection.contains("cannot create file://"), "{rejection}");

    #[expect(clippy::disallowed_methods, reason = "simulates a file system that is not mounted")]
    std::fs::rename(&bucket, dir.path().join("away")).expect("the bucket exists");
    close(open_with(&bucket).expect("a known location is not probed"));
    assert!(!bucket.exists());
}
