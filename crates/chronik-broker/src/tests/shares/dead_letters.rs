//! Dead letters that their topic refuses (SHARE-4).

use std::sync::Arc;

use chronik_log::{LogConfig, ReadData, ReadRequest};
use chronik_metadata::{
    AssignPartition, CreateTopic, LinkImage, MirrorImage, MirrorState, SetLink, SetMirror, UpdateIsr,
};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request};
use chronik_protocol::records::{BatchBuilder, RecordIter};
use chronik_types::{NodeId, Offset, TimestampMs};

use super::*;
use crate::peer::CLIENT_ID;
use crate::tests::produce;

const QUEUE: &str = "dlq.t";
const NAME: &str = "errors.deadletterqueue.topic.name";
const OPT_IN: (&str, &str) = ("errors.deadletterqueue.group.enable", "true");

/// The group `g`, which copies its dead letters to [`QUEUE`].
struct Group {
    fixture: Fixture,
    topic_id: TopicId,
}

impl Group {
    fn without_queue() -> Self {
        let (fixture, topic_id) = broker_with(BrokerConfig::default(), 0);
        configure(&fixture, NAME, QUEUE);
        configure(&fixture, "errors.deadletterqueue.copy.record.enable", "true");
        Self { fixture, topic_id }
    }

    fn new(configs: &[(&str, &str)]) -> Self {
        let group = Self::without_queue();
        group.fixture.create_topic(QUEUE, 1, &[&[OPT_IN], configs].concat());
        group
    }

    fn configure_queue(&self, name: &str, value: &str) {
        let resource = ConfigResource::Topic(QUEUE.into());
        change(&self.fixture, vec![SetConfig::new(&resource, name, Some(value.to_owned())).into()]);
    }

    /// Gives the queue's log a rule that the metadata does not show, like a leader with other broker defaults.
    fn configure_log(&self, edit: impl FnOnce(&mut LogConfig)) {
        let partition = self.fixture.partition(QUEUE, 0);
        let mut config = LogConfig::clone(&partition.log().config());
        edit(&mut config);
        partition.log().update_config(Arc::new(config));
    }

    /// Produces records without keys and with values of these sizes. A member rejects all that it gets, and leaves.
    fn reject(&self, sizes: &[usize]) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for size in sizes {
            builder.append(TimestampMs(1), None, Some(&vec![7; *size]), &[]).unwrap();
        }
        let _: m::ProduceResponse =
            self.fixture.call(9, &produce::request(1, &[("t", 0, &builder.finish().unwrap())]));
        let (first, last) = self.open_session()[0];
        delivered(&self.fixture.call(2, &fetch(self.topic_id, "a", -1, &[(first, last, REJECT)])));
    }

    fn open_session(&self) -> Vec<(i64, i64)> {
        delivered(&self.fixture.call(2, &fetch(self.topic_id, "a", 0, &[]))).0
    }

    /// The key and the size of the value of each dead letter.
    fn letters(&self) -> (Vec<Option<Vec<u8>>>, Vec<Option<usize>>) {
        let (partition, mut letters) = (self.fixture.partition(QUEUE, 0), Vec::new());
        let (mut start_offset, upper_bound_offset) = (Offset(0), partition.high_watermark());
        while start_offset < upper_bound_offset {
            let request =
                ReadRequest { start_offset, max_bytes: 1, at_least_one_batch: true, upper_bound_offset };
            let read = partition.log().read(request).unwrap();
            let ReadData::Memory(batches) = read.data else { panic!("recent batches are in memory") };
            let mut records = RecordIter::new(&batches[0], 1 << 20).unwrap();
            while let Some(record) = records.next_record().unwrap() {
                letters.push((record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::len)));
            }
            start_offset = read.next_offset;
        }
        letters.into_iter().unzip()
    }

    /// After ten seconds: the stored start offset, and the waiting, written and failed dead letters.
    fn progress(&self) -> (i64, i64, u64, u64) {
        pass(&self.fixture, 10_000);
        let (stats, stored) =
            (self.fixture.broker.shares.stats(), self.fixture.broker.share_states.summaries());
        (
            stored[0].1.start_offset,
            stats.waiting_dead_letters,
            stats.written_dead_letters,
            stats.failed_dead_letters,
        )
    }

    #[track_caller]
    fn assert_waits_until(&self, repair: impl FnOnce()) {
        self.reject(&[5, 6]);
        assert_eq!(self.progress(), (0, 2, 0, 0));
        repair();
        assert_eq!((self.progress(), self.letters().1), ((2, 0, 2, 0), vec![Some(5), Some(6)]));
    }
}

#[test]
fn a_size_limit_splits_the_batch_and_truncates_only_a_record_that_cannot_fit() {
    let limits: [fn(&Group); 3] = [
        |group| group.configure_queue("max.message.bytes", "2000"),
        |group| group.configure_log(|config| config.max_message_bytes = 2_000),
        |group| group.configure_log(|config| config.segment_bytes = 2_000),
    ];
    for limit in limits {
        let group = Group::new(&[]);
        limit(&group);
        group.reject(&[1_000, 1_000, 3_000, 1_700]);
        assert_eq!(group.progress(), (4, 0, 4, 0));
        assert_eq!(group.letters().1, [Some(1_000), Some(1_000), None, Some(1_700)]);
        assert_eq!(group.fixture.broker.shares.stats().truncated_dead_letters, 1);
    }
}

#[test]
fn a_compacted_queue_gets_unique_keys_and_no_tombstones() {
    for configs in [&[("cleanup.policy", "compact")][..], &[]] {
        let group = Group::new(configs);
        group.configure_log(|config| config.cleanup_policy.compact = true);
        configure(&group.fixture, "errors.deadletterqueue.copy.record.enable", "false");
        group.reject(&[5, 5]);
        let keys = [0, 1].map(|offset| Some(format!("g:{}:0:{offset}", group.topic_id).into_bytes()));
        assert_eq!(group.letters(), (keys.to_vec(), vec![Some(0); 2]));
    }
}

#[test]
fn timestamp_limits_refuse_no_dead_letter_whatever_the_clock_of_its_sender() {
    let limits = [("message.timestamp.before.max.ms", "0"), ("message.timestamp.after.max.ms", "0")];
    let group = Group::new(&limits);
    group.fixture.create_topic("other", 1, &limits);
    group.reject(&[5]);
    assert_eq!(group.progress(), (1, 0, 1, 0));
    let send = |client_id, topic, batch: &[u8]| {
        let frame =
            encode_request(77, Some(client_id), &produce::request(-1, &[(topic, 0, batch)]), 9).unwrap();
        let response: m::ProduceResponse =
            take_response(&group.fixture.send_frame(&frame.slice(FRAME_LENGTH_BYTES..)), 9);
        code(response.responses[0].partition_responses[0].error_code)
    };
    for mut batch in [1, i64::MAX / 2].map(produce::keyed) {
        assert_eq!(send(CLIENT_ID, QUEUE, &batch), ErrorCode::None);
        assert_eq!(
            [send("app", QUEUE, &batch), send(CLIENT_ID, "other", &batch)],
            [ErrorCode::InvalidTimestamp; 2]
        );
        batch[75] ^= 1;
        assert_eq!(send(CLIENT_ID, QUEUE, &batch), ErrorCode::CorruptMessage);
    }
}

#[test]
fn dead_letters_wait_for_a_missing_topic_also_across_a_leader_change() {
    let group = Group::without_queue();
    group.assert_waits_until(|| {
        reelect(&group.fixture, group.topic_id);
        assert_eq!(group.open_session(), []);
        group.fixture.create_topic(QUEUE, 1, &[OPT_IN]);
    });
}

#[test]
fn dead_letters_wait_until_a_config_is_corrected() {
    for (name, wrong, right) in [(OPT_IN.0, "false", "true"), ("max.message.bytes", "100", "9000")] {
        let group = Group::new(&[]);
        group.configure_queue(name, wrong);
        group.assert_waits_until(|| group.configure_queue(name, right));
    }
    for wrong in ["unprefixed", "dlq.not valid"] {
        let group = Group::new(&[]);
        group.fixture.create_topic("unprefixed", 1, &[OPT_IN]);
        configure(&group.fixture, NAME, wrong);
        group.assert_waits_until(|| configure(&group.fixture, NAME, QUEUE));
    }
}

#[test]
fn dead_letters_wait_for_the_promotion_of_a_mirror() {
    let group = Group::new(&[]);
    let link = LinkImage { name: "old".to_owned(), ..Default::default() };
    change(&group.fixture, vec![SetLink { link, ..Default::default() }.into()]);
    let set_state = |version, state: MirrorState| {
        let topic_id = group.fixture.image().topic(QUEUE).unwrap().id.into();
        let (topic, link, state) = (QUEUE.to_owned(), "old".to_owned(), state as i32);
        let mirror = MirrorImage { topic, link, version, topic_id, state, ..Default::default() };
        change(&group.fixture, vec![SetMirror { mirror, ..Default::default() }.into()]);
    };
    set_state(0, MirrorState::Mirroring);
    group.assert_waits_until(|| set_state(1, MirrorState::Promoted));
}

/// A group whose queue needs two replicas. Its follower never fetches.
fn with_replicated_queue(isr: &[NodeId]) -> Group {
    let (group, id, index) = (Group::without_queue(), TopicId(77), PartitionIndex(0));
    group.fixture.add_broker(2, false);
    let commands = vec![
        CreateTopic::new(QUEUE, id, 1, 2).into(),
        AssignPartition::new(id, index, &[NODE, NodeId(2)]).into(),
        SetPartitionLeader::new(id, index, Some(NODE)).into(),
        UpdateIsr::new(id, index, isr, None).into(),
    ];
    change(&group.fixture, commands);
    group.configure_queue(OPT_IN.0, "true");
    group.configure_queue("min.insync.replicas", "2");
    group
}

#[test]
fn dead_letters_that_are_never_committed_count_as_waiting() {
    let group = with_replicated_queue(&[NODE, NodeId(2)]);
    group.reject(&[5]);
    assert_eq!(group.progress(), (0, 1, 0, 0));
}

#[test]
fn dead_letters_wait_for_enough_replicas() {
    let group = with_replicated_queue(&[NODE]);
    group.assert_waits_until(|| group.configure_queue("min.insync.replicas", "1"));
}

#[test]
fn the_window_bounds_the_waiting_dead_letters_and_removing_the_queue_discards_them() {
    let group = Group::without_queue();
    group.reject(&[1; 2_001]);
    assert_eq!((group.progress(), group.open_session()), ((0, 2_000, 0, 0), vec![]));
    configure(&group.fixture, NAME, "");
    assert_eq!((group.progress(), group.open_session()), ((2_000, 0, 0, 2_000), vec![(2_000, 2_000)]));
}

#[test]
fn a_reset_of_the_group_ends_the_retries() {
    let group = Group::without_queue();
    group.reject(&[5]);
    change_state(
        &group.fixture,
        group.topic_id,
        StateRequest::Initialize { state_epoch: 2, start_offset: 0 },
    );
    assert_eq!((group.progress(), group.open_session()), ((0, 0, 0, 0), vec![(0, 0)]));
}
