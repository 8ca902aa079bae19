//! Every role against every operation.

use chronik_metadata::{
    BeginDeletion, Command, CommandBatch, CreateTopic, FORMAT_VERSION_MAX, LinkImage, MirrorImage,
    MirrorState, SCHEMA_REGISTRY_MANAGED, SetFormatVersion, SetLink, SetMirror,
};
use chronik_types::{LogIndex, Term, TopicId};

use super::*;

/// The columns of [`TABLE`].
const TOPICS: [&str; 13] = [
    "ordinary",
    "__meta",
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__cluster_metadata",
    "deleting",
    "promoting",
    "mirror",
    "registry-mirror",
    "registry",
    "protected",
    "promoted",
];

/// `.` allows. The letters are the error codes in [`letter`].
#[rustfmt::skip]
const TABLE: [(Op<'_>, &str); 25] = [
    (Op::Create,                                               ". . . . . R . . . . . . ."),
    (Op::AutoCreate,                                           ". T T T T R . . . . . . ."),
    (Op::Undelete,                                             ". T T T T R . . . . . . ."),
    (Op::Link,                                                 ". T T T T R . . . . . . ."),
    (Op::UseInTopology,                                        ". T T T T R . . . . . . ."),
    (Op::HoldSchemas,                                          ". T T T T . . . . . . . ."),
    (Op::Produce,                                              ". T T T T . U N V V V . ."),
    (Op::ProduceAsAdmin,                                       ". . . . . . U N V V V . ."),
    (Op::AddToTransaction,                                     ". T T T T . . . . . . . ."),
    (Op::WriteDeadLetters,                                     ". T T T T . U V V V V . ."),
    (Op::DeleteRecords,                                        ". T T T T . U V V V V . ."),
    (Op::AddPartitions,                                        ". . P P P . U V V V V . ."),
    (Op::SetConfig("segment.ms", Some("1")),                   ". . . . . . U . . . . . ."),
    (Op::SetConfig("cleanup.policy", Some("compact")),         ". . . . V . U . . . . . ."),
    (Op::SetConfig("cleanup.policy", Some("delete")),          ". . V V . . U . . V V . ."),
    (Op::SetConfig("cleanup.policy", Some("compact,delete")),  ". . V V V . U . . V V . ."),
    (Op::SetConfig("cleanup.policy", None),                    ". . V V V . U . . V V . ."),
    (Op::SetConfig("retention.ms", Some("1")),                 ". . . . V . U . . . . . ."),
    (Op::SetConfig("retention.bytes", None),                   ". . . . V . U . . . . . ."),
    (Op::ApplyPolicy,                                          ". T T T T . . V V V . . ."),
    (Op::Tier,                                                 ". C C C C . . . . . . . ."),
    (Op::BackUp,                                               ". T . T . . . . . . . . ."),
    (Op::HaveTable,                                            ". T T T T . . . . . . . ."),
    (Op::Delete,                                               ". . . . . . . . . . V V ."),
    (Op::KeepAfterDeletion,                                    ". T T T T . . . . . . . ."),
];

fn letter(result: Result<(), ApiError>) -> &'static str {
    let letters = [
        (ErrorCode::InvalidConfig, "C"),
        (ErrorCode::NotEnoughReplicas, "N"),
        (ErrorCode::InvalidPartitions, "P"),
        (ErrorCode::InvalidRequest, "R"),
        (ErrorCode::InvalidTopicException, "T"),
        (ErrorCode::UnknownTopicOrPartition, "U"),
        (ErrorCode::PolicyViolation, "V"),
    ];
    result.err().map_or(".", |error| letters.iter().find(|(code, _)| *code == error.code).unwrap().1)
}

fn apply(image: &MetadataImage, commands: Vec<Command>) -> MetadataImage {
    let index = LogIndex(image.applied_index().get() + 1);
    image.apply(index, Term(1), &CommandBatch::new(commands)).unwrap().image
}

fn image() -> MetadataImage {
    let mut image = apply(&MetadataImage::default(), vec![SetFormatVersion::new(FORMAT_VERSION_MAX).into()]);
    let link = LinkImage { name: "old".to_owned(), ..LinkImage::default() };
    image = apply(&image, vec![SetLink { link, ..SetLink::default() }.into()]);
    for (id, name) in (100..).map(TopicId).zip(TOPICS) {
        let mut create = CreateTopic::new(name, id, 1, 1);
        let config = match name {
            "registry" | "registry-mirror" => Some(SCHEMA_REGISTRY_MANAGED),
            "protected" => Some(DELETION_PROTECTION),
            _ => None,
        };
        create.configs.extend(config.map(|name| (name.to_owned(), "true".to_owned())));
        let mirror = |version, state: MirrorState| {
            let (topic, link, topic_id, state) = (name.to_owned(), "old".to_owned(), id.into(), state.into());
            let mirror = MirrorImage { topic, link, version, topic_id, state, ..MirrorImage::default() };
            SetMirror { mirror, removes: false }.into()
        };
        let commands = match name {
            "deleting" => vec![BeginDeletion { topic_id: id.into() }.into()],
            "promoting" => vec![mirror(0, MirrorState::Promoting)],
            "mirror" | "registry-mirror" => vec![mirror(0, MirrorState::Mirroring)],
            "promoted" => vec![mirror(0, MirrorState::Mirroring), mirror(1, MirrorState::Promoted)],
            _ => Vec::new(),
        };
        image = apply(&image, std::iter::once(create.into()).chain(commands).collect());
    }
    image
}

#[test]
fn every_role_answers_for_every_operation() {
    let image = image();
    assert_eq!(MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap(), image);
    for role in Role::ALL {
        assert!(TOPICS.iter().any(|name| image.has_role((*name).into(), role)), "{role:?} has no column");
    }
    for (operation, expected) in TABLE {
        let by_name = TOPICS.map(|name| letter(check(&image, name, operation)));
        assert_eq!(by_name.join(" "), expected, "{operation:?}");
        assert_eq!(TOPICS.map(|name| letter(check(&image, image.topic(name).unwrap(), operation))), by_name);
        assert_eq!(TOPICS.map(|name| allows(&image, name, operation)), by_name.map(|letter| letter == "."));
    }
}

#[test]
fn a_missing_topic_has_only_the_roles_of_its_name() {
    let image = MetadataImage::default();
    for (operation, expected) in TABLE {
        for (name, expected) in TOPICS.into_iter().zip(expected.split(' ')) {
            let expected = if name.starts_with("__") { expected } else { "." };
            assert_eq!(letter(check(&image, name, operation)), expected, "{operation:?} on {name}");
        }
    }
}
