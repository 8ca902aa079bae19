//! The fetch window of links, and their appends on a pool.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use chronik_config::Settings;
use chronik_metadata::{
    AssignPartition, BeginLeaderEpoch, CreateTopic, FORMAT_VERSION_MAX, GUARANTEE_FORMAT, LinkImage,
    MirrorImage, MirrorState, SetFormatVersion, SetLink, SetMirror, SetPartitionLeader, UpdateIsr,
};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_response};
use chronik_protocol::messages::api_versions_response::ApiVersion;
use chronik_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use chronik_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use chronik_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use chronik_protocol::messages::{
    AlterLinkRequestV1, ApiVersionsResponse, DescribeAclsResponse, DescribeClientQuotasResponse,
    FetchRequest, FetchResponse, ListMirrorsRequest, ListMirrorsResponse, ListOffsetsResponse, Message,
    MetadataResponse,
};
use chronik_protocol::records::patch_append;
use chronik_types::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId};
use parking_lot::Mutex;

use crate::config::BrokerConfig;
use crate::node::Task;
use crate::tests::audit::{audited, take};
use crate::tests::fetchers::decode_fetch;
use crate::tests::initial_sync::record_at;
use crate::tests::leadership::apply;
use crate::tests::manual_pool::ManualPool;
use crate::tests::{Fixture, NODE, released};
use crate::{SourceCallback, SourceChannel, SourceClient, SourceConnector};

const TOPIC: &str = "mirror";
const VERSION: i16 = 12;
/// Stands for one MiB of the default limits.
const UNIT_BYTES: i32 = 16 << 10;
const ROUND_TRIP_MS: u64 = 30;
/// The start and end offset with which the source responds to a lookup.
const SOURCE_OFFSET: i64 = 1_000;

/// A source whose brokers lead the partitions in turn, and hold fetches until a test responds.
#[derive(Default)]
struct MockSource {
    broker_count: i32,
    partition_count: i32,
    first_leader: AtomicI32,
    transfer_ms: AtomicU64,
    fetches: Mutex<Vec<(FetchRequest, SourceCallback)>>,
}

fn respond(done: SourceCallback, response: &impl Message, version: i16) {
    done(Ok(encode_response(0, response, version).unwrap().slice(FRAME_LENGTH_BYTES..)));
}

impl MockSource {
    fn metadata(&self) -> MetadataResponse {
        let broker = |node_id| MetadataResponseBroker {
            node_id,
            host: "source".to_owned(),
            port: node_id + 1,
            ..Default::default()
        };
        let partition = |partition_index| MetadataResponsePartition {
            partition_index,
            leader_id: (self.first_leader.load(Ordering::Relaxed) + partition_index) % self.broker_count,
            ..Default::default()
        };
        let partitions = (0..self.partition_count).map(partition).collect();
        MetadataResponse {
            cluster_id: Some("source".to_owned()),
            brokers: (0..self.broker_count).map(broker).collect(),
            topics: vec![MetadataResponseTopic {
                name: Some(TOPIC.to_owned()),
                partitions,
                ..Default::default()
            }],
            ..Default::default()
        }
    }
}

impl SourceConnector for Arc<MockSource> {
    fn open(&self, _settings: &BTreeMap<String, Vec<u8>>) -> Result<Arc<dyn SourceClient>, String> {
        Ok(Self::clone(self))
    }
}

impl SourceClient for MockSource {
    fn call(&self, _address: &(String, u16), _channel: SourceChannel, frame: Bytes, done: SourceCallback) {
        match i16::from_be_bytes(*frame[FRAME_LENGTH_BYTES..].first_chunk().unwrap()) {
            FetchRequest::API_KEY => self.fetches.lock().push((decode_fetch(&frame), done)),
            MetadataResponse::API_KEY => respond(done, &self.metadata(), VERSION),
            ListOffsetsResponse::API_KEY => {
                let partitions =
                    vec![ListOffsetsPartitionResponse { offset: SOURCE_OFFSET, ..Default::default() }];
                let topics = vec![ListOffsetsTopicResponse { name: TOPIC.to_owned(), partitions }];
                respond(done, &ListOffsetsResponse { topics, ..Default::default() }, 4);
            }
            DescribeAclsResponse::API_KEY => {
                let mut response = DescribeAclsResponse::default();
                response.resources.resize_with(1, Default::default);
                let it = &mut response.resources[0];
                (it.resource_type, it.pattern_type, it.resource_name) = (2, 3, "orders".into());
                it.acls.resize_with(1, Default::default);
                let it = &mut it.acls[0];
                (it.principal, it.host, it.operation, it.permission_type) =
                    ("User:al".into(), "*".into(), 3, 3);
                respond(done, &response, 1);
            }
            DescribeClientQuotasResponse::API_KEY => {
                let mut it =
                    chronik_protocol::messages::describe_client_quotas_response::EntryData::default();
                it.entity.resize_with(1, Default::default);
                it.values.resize_with(1, Default::default);
                (it.entity[0].entity_type, it.entity[0].entity_name) = ("user".into(), Some("al".into()));
                (it.values[0].key, it.values[0].value) = ("producer_byte_rate".into(), 1_024.0);
                respond(
                    done,
                    &DescribeClientQuotasResponse { entries: Some(vec![it]), ..Default::default() },
                    1,
                );
            }
            _ => {
                let supported =
                    |(api_key, version)| ApiVersion { api_key, min_version: version, max_version: version };
                let api_keys = [
                    (FetchRequest::API_KEY, VERSION),
                    (MetadataResponse::API_KEY, VERSION),
                    (ListOffsetsResponse::API_KEY, 4),
                    (DescribeAclsResponse::API_KEY, 1),
                    (DescribeClientQuotasResponse::API_KEY, 1),
                ]
                .map(supported)
                .into();
                respond(done, &ApiVersionsResponse { api_keys, ..Default::default() }, 0);
            }
        }
    }

    fn transfer_ms(&self, _address: &(String, u16), _channel: SourceChannel) -> u64 {
        self.transfer_ms.load(Ordering::Relaxed)
    }
}

/// A broker that leads all partitions of a mirror.
struct Setup {
    fixture: Fixture,
    source: Arc<MockSource>,
    batch: Bytes,
}

impl Setup {
    fn new(broker_count: i32, partition_count: i32) -> Self {
        Self::in_format(FORMAT_VERSION_MAX, broker_count, partition_count)
    }

    fn in_format(format: u32, broker_count: i32, partition_count: i32) -> Self {
        let fixture = Fixture::with_config(BrokerConfig {
            settings: Settings {
                replica_fetch_max_bytes: UNIT_BYTES,
                replica_fetch_response_max_bytes: 10 * UNIT_BYTES,
                ..Settings::default()
            }
            .into(),
            replica_fetch_growth_bytes_max: (64 * UNIT_BYTES).try_into().ok(),
            ..BrokerConfig::default()
        });
        let source = Arc::new(MockSource { broker_count, partition_count, ..MockSource::default() });
        fixture.broker.links.set_connector(Arc::new(Arc::clone(&source)));
        let (name, id) = ("old".to_owned(), TopicId(77));
        let mirror = MirrorImage {
            topic: TOPIC.to_owned(),
            link: name.clone(),
            topic_id: id.into(),
            ..Default::default()
        };
        let (sources, source_cluster_id) = (vec!["source:1".to_owned()], "source".to_owned());
        let link = LinkImage { name, revision: 1, sources, source_cluster_id, ..Default::default() };
        apply(&fixture, vec![SetFormatVersion::new(format).into()]);
        apply(&fixture, vec![SetLink { link, ..Default::default() }.into()]);
        let mut commands = vec![CreateTopic::new(TOPIC, id, partition_count, 1).into()];
        for index in (0..partition_count).map(PartitionIndex) {
            commands.push(AssignPartition::new(id, index, &[NODE]).into());
            commands.push(SetPartitionLeader::new(id, index, Some(NODE)).into());
            commands.push(UpdateIsr::new(id, index, &[NODE], None).into());
        }
        commands.push(SetMirror { mirror, removes: false }.into());
        apply(&fixture, commands);
        let setup = Self { fixture, source, batch: record_at(0, 4_000) };
        setup.pass(1_000);
        setup
    }

    /// Advances the clock in steps, and runs the background tasks after each.
    fn pass(&self, ms: u64) {
        for _ in 0..10 {
            self.fixture.advance(ms / 10);
            for task in [Task::Link, Task::Sync, Task::Apply, Task::Link] {
                self.fixture.run(task);
            }
        }
    }

    /// Fills the responses from the first `backlog_count` partitions, and returns the units in all of them.
    fn round_trip(&self, backlog_count: i32) -> i32 {
        self.fixture.advance(ROUND_TRIP_MS);
        let (batch_bytes, mut total_bytes) = (i32::try_from(self.batch.len()).unwrap(), 0);
        for (request, done) in std::mem::take(&mut *self.source.fetches.lock()) {
            let mut left_bytes = request.max_bytes;
            let wanted = request.topics[0].partitions.iter().filter(|it| it.partition < backlog_count);
            let partitions = wanted.map(|wanted| {
                let (count, mut records) =
                    (wanted.partition_max_bytes.min(left_bytes) / batch_bytes, BytesMut::new());
                left_bytes -= count * batch_bytes;
                for offset in wanted.fetch_offset..wanted.fetch_offset + i64::from(count) {
                    let position = records.len();
                    records.extend_from_slice(&self.batch);
                    patch_append(&mut records[position..], Offset(offset), LeaderEpoch(0));
                }
                let (partition_index, records) = (wanted.partition, Some(records.freeze()));
                PartitionData { partition_index, high_watermark: 1 << 40, records, ..Default::default() }
            });
            let topic = FetchableTopicResponse {
                topic: TOPIC.to_owned(),
                partitions: partitions.collect(),
                ..Default::default()
            };
            total_bytes += request.max_bytes - left_bytes;
            respond(done, &FetchResponse { responses: vec![topic], ..Default::default() }, VERSION);
        }
        self.pass(0);
        (total_bytes + UNIT_BYTES / 2) / UNIT_BYTES
    }

    /// Returns the units in the tenth round trip.
    fn steady_units(&self, backlog_count: i32) -> i32 {
        [(); 10].map(|()| self.round_trip(backlog_count))[9]
    }

    fn with_pool(self) -> (Self, ManualPool) {
        let pool = ManualPool::default();
        self.fixture.threads.divert_pool_jobs(pool.submitter());
        (self, pool)
    }

    fn end(&self, index: i32) -> i64 {
        self.fixture.partition(TOPIC, index).log().log_end_offset().get()
    }
}

#[test]
fn windows_grow_until_they_have_used_the_budget() {
    assert_eq!(Setup::new(1, 1).steady_units(1), 10 + 64);
    assert_eq!(Setup::new(1, 32).steady_units(32), 10 + 64);
    assert_eq!(Setup::new(12, 12).steady_units(1), 2 + 64);
    let of_all_brokers = Setup::new(12, 12).steady_units(12);
    assert!((80..=20 + 64).contains(&of_all_brokers), "{of_all_brokers}");
}

#[test]
fn window_does_not_grow_if_the_bandwidth_is_the_bottleneck() {
    let setup = Setup::new(1, 1);
    setup.source.transfer_ms.store(ROUND_TRIP_MS - 5, Ordering::Relaxed);
    assert_eq!(setup.steady_units(1), 5);
}

#[test]
fn failed_fetcher_returns_its_growth_to_the_budget() {
    let setup = Setup::new(1, 1);
    setup.steady_units(1);
    let (_, done) = setup.source.fetches.lock().pop().unwrap();
    done(Err("the connection is closed".to_owned()));
    setup.pass(3_000);
    assert_eq!((setup.round_trip(1), setup.steady_units(1)), (5, 10 + 64));
}

#[test]
fn partitions_are_appended_in_parallel_and_a_slow_one_delays_only_its_fetcher() {
    let (setup, pool) = Setup::new(2, 4).with_pool();
    setup.round_trip(4);
    let mut jobs = pool.take();
    assert_eq!(jobs.len(), 4);
    for job in jobs.drain(1..) {
        job();
    }
    setup.pass(0);
    assert_eq!([0, 1, 2, 3].map(|index| 0 < setup.end(index)), [false, true, true, true]);
    assert_eq!(setup.source.fetches.lock().len(), 1);
}

#[test]
fn another_fetcher_appends_only_after_the_pending_job() {
    let (setup, pool) = Setup::new(2, 1).with_pool();
    setup.round_trip(1);
    let pending = pool.take().pop().unwrap();
    setup.source.first_leader.store(1, Ordering::Relaxed);
    setup.pass(40_000);
    assert_eq!((setup.round_trip(1), pool.take().len()), (5, 0));
    pending();
    setup.pass(3_000);
    setup.round_trip(1);
    pool.run_all();
    assert_eq!(setup.end(0), 20);
}

#[test]
fn job_that_runs_after_the_promotion_appends_nothing() {
    let (setup, pool) = Setup::new(1, 1).with_pool();
    setup.round_trip(1);
    let partition = setup.fixture.partition(TOPIC, 0);
    let leader_epoch = partition.leader_epoch().get() + 1;
    let mut mirror = MirrorImage::clone(setup.fixture.image().mirror_named(TOPIC).unwrap());
    mirror.set_state(MirrorState::Promoted);
    mirror.promoted_epochs.push(leader_epoch);
    let epoch = BeginLeaderEpoch { partition: partition.key().into(), leader_epoch };
    apply(&setup.fixture, vec![epoch.into(), SetMirror { mirror, removes: false }.into()]);
    pool.take().pop().unwrap()();
    assert_eq!((setup.end(0), partition.is_mirror()), (0, false));
}

#[test]
fn skip_to_the_start_of_the_source_is_committed_if_the_format_allows_it() {
    for format in [GUARANTEE_FORMAT - 1, GUARANTEE_FORMAT] {
        let setup = Setup::in_format(format, 1, 1);
        setup.round_trip(1);
        let (_, done) = setup.source.fetches.lock().pop().unwrap();
        let partitions =
            vec![PartitionData { error_code: ErrorCode::OffsetOutOfRange.code(), ..Default::default() }];
        let topic = FetchableTopicResponse { topic: TOPIC.to_owned(), partitions, ..Default::default() };
        respond(done, &FetchResponse { responses: vec![topic], ..Default::default() }, VERSION);
        setup.pass(0);
        let partition = setup.fixture.partition(TOPIC, 0);
        assert_eq!((partition.log().log_start_offset().get(), setup.end(0)), (SOURCE_OFFSET, SOURCE_OFFSET));
        let is_committed = setup.fixture.image().mirror_resets(partition.key()).is_some();
        assert_eq!(is_committed, format == GUARANTEE_FORMAT);
    }
}

#[test]
fn mirrors_are_listed_in_both_forms() {
    let fixture = Setup::new(1, 1).fixture;
    fixture.create_topic("plain", 1, &[]);
    let mirrors = fixture.call::<_, ListMirrorsResponse>(0, &ListMirrorsRequest {}).mirrors;
    assert_eq!(mirrors.iter().map(|it| (&*it.topic, &*it.link)).collect::<Vec<_>>(), [(TOPIC, "old")]);
    assert_eq!(released::describe(&fixture, 120, &[]).unwrap(), ["mirror=old"]);
}

#[test]
fn copied_acls_and_quotas_have_audit_events_except_in_a_dry_run() {
    let mut setup = Setup::new(1, 1);
    setup.fixture = audited(setup.fixture);
    for (validate_only, wanted) in [(true, &[][..]), (false, &["orders", "user=al"])] {
        let request = AlterLinkRequestV1 {
            name: "old".to_owned(),
            action: 1,
            sources: Some(vec!["source:1".to_owned()]),
            copies_acls: true,
            copies_quotas: true,
            validate_only,
            ..Default::default()
        };
        setup.fixture.send(1, &request);
        setup.pass(1_000);
        let events = take(&setup.fixture);
        let copied = events.iter().filter(|it| it["status_id"] == 1 && it["resources"][0]["type"] != "link");
        let names: Vec<_> = copied.filter_map(|it| it["resources"][0]["name"].as_str()).collect();
        assert_eq!(names, wanted, "{events:?}");
    }
}
