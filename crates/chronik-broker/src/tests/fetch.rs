//! `Fetch`: duplicate and unknown partitions, fairness, session cleanup and response memory.

use std::sync::{Arc, mpsc};

use chronik_log::{AppendOrigin, SyncClass, SyncExecutor, SyncJob};
use chronik_metadata::{AssignPartition, CreateTopic, SetPartitionLeader, UpdateIsr};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_protocol::records::{BatchBuilder, BatchIter, BatchOptions};
use chronik_types::{ErrorCode, NodeId, PartitionIndex, ProducerEpoch, ProducerId, TopicId};
use parking_lot::Mutex;

use super::leadership::apply;
use super::{Fixture, NODE, Pending, code, take_response};
use crate::clock::Clock as _;
use crate::config::BrokerConfig;
use crate::connection::{ConnectionTask, DeferredJob};
use crate::reply::{Reply, ResponsePart};

fn partition(index: i32, fetch_offset: i64) -> FetchPartition {
    FetchPartition {
        partition: index,
        current_leader_epoch: -1,
        fetch_offset,
        last_fetched_epoch: -1,
        log_start_offset: -1,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    }
}

/// A full fetch that opens a session and identifies topics by name.
fn request(max_wait_ms: i32, topics: &[(&str, &[(i32, i64)])]) -> FetchRequest {
    FetchRequest {
        replica_id: -1,
        max_wait_ms,
        min_bytes: 1,
        max_bytes: 1 << 20,
        session_epoch: 0,
        topics: topics
            .iter()
            .map(|(topic, partitions)| FetchTopic {
                topic: (*topic).to_owned(),
                partitions: partitions.iter().map(|&(index, offset)| partition(index, offset)).collect(),
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    }
}

fn fixture() -> Fixture {
    let fixture = Fixture::new();
    for topic in ["a", "b"] {
        fixture.create_topic(topic, 2, &[]);
    }
    fixture
}

/// For each partition in the response: its topic, index and error, and whether it has records.
fn results(response: &FetchResponse) -> Vec<(&str, i32, ErrorCode, bool)> {
    let topics = response.responses.iter();
    topics
        .flat_map(|topic| {
            topic.partitions.iter().map(|found| {
                let has_records = found.records.as_ref().is_some_and(|records| !records.is_empty());
                (&*topic.topic, found.partition_index, code(found.error_code), has_records)
            })
        })
        .collect()
}

#[test]
fn a_duplicate_partition_appears_once_in_the_response() {
    let fixture = fixture();
    fixture.append("a", 0, &[1], BatchOptions::default());
    let topics: [(&str, &[(i32, i64)]); 3] = [("a", &[(0, 0)]), ("b", &[(1, 0)]), ("a", &[(0, 1), (1, 0)])];
    let response: FetchResponse = fixture.call(11, &request(0, &topics));
    // The first occurrence sets the position in the response, and the last one sets the offset.
    let none = ErrorCode::None;
    assert_eq!(results(&response), [("a", 0, none, false), ("b", 1, none, false), ("a", 1, none, false)]);
    let again = [("a", &[(0, 1), (0, 5), (0, 0)][..])];
    let response: FetchResponse = fixture.call(11, &request(0, &again));
    assert_eq!(results(&response), [("a", 0, none, true)]);
}

/// Creates a topic with out-of-sync replicas on broker 2.
fn create_replicated(fixture: &Fixture, name: &str, id: TopicId, partition_count: i32) {
    let mut commands = vec![CreateTopic::new(name, id, partition_count, 2).into()];
    for index in (0..partition_count).map(PartitionIndex) {
        commands.push(AssignPartition::new(id, index, &[NODE, NodeId(2)]).into());
        commands.push(SetPartitionLeader::new(id, index, Some(NODE)).into());
        commands.push(UpdateIsr::new(id, index, &[NODE], None).into());
    }
    apply(fixture, commands);
}

/// A follower lags in twenty partitions, and a response holds ten of them. A partition that has just been added to the
/// session must not queue behind all twenty, because a producer may be waiting for it.
#[test]
fn a_partition_new_to_a_followers_session_is_in_the_next_response() {
    let fixture = Fixture::new();
    fixture.add_broker(2, false);
    create_replicated(&fixture, "lagging", TopicId(1), 20);
    create_replicated(&fixture, "new", TopicId(2), 1);
    for index in 0..20 {
        fixture.append("lagging", index, &[1], BatchOptions::default());
    }
    fixture.append("new", 0, &[1], BatchOptions::default());
    let batch_bytes = i32::try_from(fixture.partition("new", 0).log().size_bytes()).unwrap();
    let fetch = |session_id: i32, session_epoch: i32, topics: &[(&str, &[(i32, i64)])]| -> FetchResponse {
        let request = FetchRequest {
            replica_id: 2,
            max_bytes: 10 * batch_bytes,
            session_id,
            session_epoch,
            ..request(0, topics)
        };
        fixture.call(11, &request)
    };
    let served = |response: &FetchResponse| -> Vec<(String, i32)> {
        let results = results(response).into_iter().filter(|result| result.3);
        results.map(|(topic, index, ..)| (topic.to_owned(), index)).collect()
    };
    let lagging: Vec<(i32, i64)> = (0..20).map(|index| (index, 0)).collect();
    let first = fetch(0, 0, &[("lagging", &lagging)]);
    assert_eq!(served(&first), (0..10).map(|index| ("lagging".to_owned(), index)).collect::<Vec<_>>());
    let next = served(&fetch(first.session_id, 1, &[("new", &[(0, 0)])]));
    assert!(next.contains(&("new".to_owned(), 0)), "{next:?}");
    assert_eq!(next.len(), 10, "the lagging partitions still progress");
    let after = served(&fetch(first.session_id, 2, &[]));
    assert!(!after.contains(&("new".to_owned(), 0)), "the new partition has priority only once: {after:?}");
}

#[test]
fn a_client_that_disconnects_before_its_first_response_leaves_no_session() {
    let fixture = fixture();
    let session_of = |pending: &Pending| -> i32 {
        let response: FetchResponse = take_response(pending, 11);
        response.session_id
    };
    let pending = fixture.send(11, &request(1_000, &[("a", &[(0, 0)])]));
    assert!(pending.lock().is_none() && fixture.broker.fetch_sessions.is_empty());
    fixture.broker.connection_closed(&fixture.connection);
    fixture.advance(1_000);
    assert!(fixture.broker.fetch_sessions.is_empty());
    let fixture = fixture.restart();
    let pending = fixture.send(11, &request(1_000, &[("a", &[(0, 0)])]));
    fixture.advance(1_000);
    let session_id = session_of(&pending);
    assert!(session_id != 0 && !fixture.broker.fetch_sessions.is_empty());
    let next = FetchRequest { session_id, session_epoch: 1, topics: Vec::new(), ..request(0, &[]) };
    let response: FetchResponse = fixture.call(11, &next);
    assert_eq!((response.error_code, response.session_id, results(&response).len()), (0, session_id, 0));
}

#[test]
fn an_unknown_topic_lets_a_fetch_wait_but_not_leader_completes_it_immediately() {
    let fixture = fixture();
    fixture.add_broker(2, false);
    fixture.create_topic("spread", 2, &[]);
    let image = fixture.image();
    let topic = image.topic("spread").unwrap();
    let elsewhere = topic.partitions().find(|(_, found)| !found.replicas.contains(&NODE)).unwrap().0;
    let missing = fixture.send(11, &request(1_000, &[("a", &[(0, 0)]), ("none", &[(0, 0)])]));
    assert!(missing.lock().is_none());
    let at_once: FetchResponse =
        fixture.call(11, &request(1_000, &[("a", &[(0, 0)]), ("spread", &[(elsewhere.get(), 0)])]));
    let codes: Vec<_> = results(&at_once).iter().map(|result| result.2).collect();
    assert_eq!(codes, [ErrorCode::None, ErrorCode::NotLeaderOrFollower]);
    fixture.advance(1_000);
    let missing: FetchResponse = take_response(&missing, 11);
    let codes: Vec<_> = results(&missing).iter().map(|result| result.2).collect();
    assert_eq!(codes, [ErrorCode::None, ErrorCode::UnknownTopicOrPartition]);
}

#[test]
fn a_woken_fetch_reads_on_the_task_of_its_connection() {
    struct Task(mpsc::Sender<DeferredJob>);
    impl ConnectionTask for Task {
        fn defer(&self, job: DeferredJob) {
            self.0.send(job).unwrap();
        }
    }
    let (fixture, (task, jobs)) = (fixture(), mpsc::channel());
    fixture.connection.set_task(Arc::new(Task(task)));
    let pending = fixture.send(11, &request(500, &[("a", &[(0, 0)])]));
    fixture.append("a", 0, &[1], BatchOptions::default());
    assert!(pending.lock().is_none());
    jobs.try_recv().unwrap()();
    assert_eq!(results(&take_response(&pending, 11)), [("a", 0, ErrorCode::None, true)]);
}

#[test]
fn records_come_from_files_while_unsent_responses_hold_the_record_memory() {
    // Enough for one batch.
    let fixture =
        Fixture::with_config(BrokerConfig { response_record_bytes_max: 300, ..BrokerConfig::default() });
    fixture.create_topic("a", 1, &[]);
    fixture.append("a", 0, &[1], BatchOptions::default());
    let fetch = || fixture.send(11, &FetchRequest { session_epoch: -1, ..request(0, &[("a", &[(0, 0)])]) });
    let is_from_file = |pending: &Pending| {
        let Some(Reply::Response(unsent)) = &*pending.lock() else { panic!("no response") };
        unsent.parts.iter().any(|part| matches!(part, ResponsePart::File { .. }))
    };
    let (first, second) = (fetch(), fetch());
    assert_eq!((is_from_file(&first), is_from_file(&second)), (false, true));
    assert_eq!(take_response::<FetchResponse>(&first, 11), take_response::<FetchResponse>(&second, 11));
    assert!(!is_from_file(&fetch()), "the first response has released its memory");
}

/// Records the topic of each read-ahead job, and drops the job.
#[derive(Default)]
struct ReadAheadTopics(Mutex<Vec<String>>);

impl SyncExecutor for ReadAheadTopics {
    fn execute(&self, class: SyncClass, topic: &Arc<str>, _job: SyncJob) -> bool {
        self.0.lock().extend((class == SyncClass::ReadAhead).then(|| topic.to_string()));
        false
    }
}

#[test]
fn the_first_miss_starts_the_reads_of_the_other_partitions_that_have_records() {
    let fixture = fixture();
    for (topic, index) in [("a", 0), ("a", 1), ("b", 0), ("b", 1)] {
        fixture.append(topic, index, &[1], BatchOptions::default());
    }
    // The tail rings are now empty, and every read of a simulated disk is a miss.
    let (fixture, jobs) = (fixture.restart(), Arc::<ReadAheadTopics>::default());
    fixture.threads.divert_disk_jobs(Arc::clone(&jobs) as Arc<dyn SyncExecutor>);
    let _: FetchResponse =
        fixture.call(11, &request(0, &[("a", &[(0, 0), (1, 0)]), ("b", &[(0, 0), (1, 1)])]));
    // The first region, the two other partitions, and then their regions.
    assert_eq!(*jobs.0.lock(), ["a", "a", "b", "a", "b"]);
}

/// Creates the compacted topic `c` with one batch for each word, and compacts it. Each letter is a key, and a producer
/// writes the batch if the word is `k`, so its last five batches stay. Each `p` is from a producer of its own.
fn compacted(words: &str) -> Fixture {
    let fixture = Fixture::new();
    let configs =
        [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1"), ("delete.retention.ms", "1")];
    fixture.create_topic("c", 1, &configs);
    let mut sequences = 0..;
    for (number, word) in (2..).zip(words.split(' ')) {
        let mut options = BatchOptions::default();
        if word == "k" {
            (options.producer_id, options.producer_epoch) = (ProducerId(1), ProducerEpoch(0));
            options.base_sequence = sequences.next().unwrap();
        } else if word == "p" {
            (options.producer_id, options.producer_epoch) = (ProducerId(number), ProducerEpoch(0));
            options.base_sequence = 0;
        }
        let (mut builder, now) = (BatchBuilder::new(options), fixture.clock.now());
        for key in word.bytes() {
            // An upper-case letter is a tombstone.
            let value = key.is_ascii_lowercase().then_some(&b"v"[..]);
            builder.append(now.wall, Some(&[key.to_ascii_lowercase()]), value, &[]).unwrap();
        }
        let done = Box::new(|_, appended: Result<_, _>| assert!(appended.is_ok()));
        fixture.partition("c", 0).append(now, builder.finish().unwrap(), AppendOrigin::Client, done);
    }
    for _ in 0..2 {
        fixture.advance(10);
        fixture.clean_logs();
    }
    fixture
}

/// The base offset and record count of each batch of the first partition.
fn batches(response: &FetchResponse) -> Vec<(i64, i32)> {
    let records = response.responses[0].partitions[0].records.clone().unwrap_or_default();
    BatchIter::new(&records)
        .map(|it| it.unwrap().header)
        .map(|it| (it.base_offset.get(), it.record_count))
        .collect()
}

#[test]
fn only_older_versions_get_no_empty_batches() {
    let fixture = compacted("k k ak k k b k");
    let fetch = |version, offset, max_bytes| {
        batches(&fixture.call(version, &FetchRequest { max_bytes, ..request(500, &[("c", &[(0, offset)])]) }))
    };
    assert_eq!(fetch(12, 0, 9_999), [(0, 0), (1, 0), (2, 1), (4, 0), (5, 0), (6, 1), (7, 1)]);
    assert_eq!(fetch(11, 0, 9_999), [(2, 1), (6, 1), (7, 1)]);
    let committed = FetchRequest { isolation_level: 1, ..request(500, &[("c", &[(0, 0)])]) };
    assert_eq!(batches(&fixture.call(12, &committed)), fetch(11, 0, 9_999));
    // The batch at 2 ends at 3, but has no record there.
    assert_eq!([0, 2, 3, 4].map(|offset| fetch(11, offset, 1)), [[(2, 1)], [(2, 1)], [(6, 1)], [(6, 1)]]);
}

#[test]
fn an_empty_batch_at_the_end_is_sent_after_the_wait_or_beside_other_records() {
    let fixture = compacted("a k k K");
    fixture.create_topic("other", 1, &[]);
    let wanted = request(500, &[("c", &[(0, 1)]), ("other", &[(0, 0)])]);
    let pending = fixture.send(10, &wanted);
    fixture.advance(500);
    assert!(pending.lock().is_none());
    fixture.advance(20);
    assert_eq!(batches(&take_response(&pending, 10)), [(3, 0)]);

    let early = fixture.call(10, &request(500, &[("c", &[(0, 1)]), ("other", &[(0, 99)])]));
    assert_eq!(batches(&early), [], "an error has ended the wait");

    fixture.append("other", 0, &[1], BatchOptions::default());
    let response = fixture.call(10, &FetchRequest { max_bytes: 1, ..wanted });
    assert_eq!((batches(&response), results(&response)[1].3), (vec![(3, 0)], true));
}

#[test]
fn a_consumer_passes_more_empty_batches_than_one_read_skips() {
    let fixture = compacted("p ".repeat(140_000).trim_end());
    let pending = fixture.send(11, &FetchRequest { max_bytes: 1, ..request(500, &[("c", &[(0, 0)])]) });
    fixture.advance(520);
    let [(offset, 0)] = batches(&take_response(&pending, 11))[..] else { panic!("no empty batch was sent") };
    assert_eq!(batches(&fixture.call(11, &request(500, &[("c", &[(0, offset + 1)])]))), [(139_999, 1)]);
}
