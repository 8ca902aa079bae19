//! Finalized feature levels, and `UpdateFeatures` (KIP-584).

use chronik_config::{RebalanceProtocols, Settings};
use chronik_coordinator::GroupType;
use chronik_metadata::{CommandBatch, MetadataLog as _, SetFormatVersion};
use chronik_protocol::messages::update_features_request::FeatureUpdateKey;
use chronik_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use chronik_types::ErrorCode;

use super::{Fixture, code};
use crate::BrokerConfig;

const NAME: &str = "transaction.version";

fn features(fixture: &Fixture, version: i16) -> ApiVersionsResponse {
    let request =
        ApiVersionsRequest { client_software_name: "a".to_owned(), client_software_version: "1".to_owned() };
    fixture.call(version, &request)
}

/// The finalized features epoch, and the finalized level.
fn finalized(fixture: &Fixture) -> (i64, Option<i16>) {
    let response = features(fixture, 4);
    let supported = &response.supported_features[0];
    assert_eq!((&*supported.name, supported.min_version, supported.max_version), (NAME, 0, 2));
    let level = response.finalized_features.iter().find(|found| found.name == NAME).map(|found| {
        assert_eq!(found.min_version_level, found.max_version_level);
        found.max_version_level
    });
    (response.finalized_features_epoch, level)
}

fn raise_format(fixture: &Fixture, format: u32) {
    let raise = CommandBatch::new(vec![SetFormatVersion::new(format).into()]);
    fixture.metadata.propose(raise, Box::new(|outcome| assert!(outcome.is_ok())));
}

fn update(fixture: &Fixture, version: i16, level: i16, upgrade_type: i8) -> ErrorCode {
    update_named(fixture, NAME, version, level, upgrade_type)
}

fn update_named(fixture: &Fixture, name: &str, version: i16, level: i16, upgrade_type: i8) -> ErrorCode {
    let update = FeatureUpdateKey {
        feature: name.to_owned(),
        max_version_level: level,
        upgrade_type,
        ..Default::default()
    };
    let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
    let response: UpdateFeaturesResponse = fixture.call(version, &request);
    assert_eq!(response.results.len(), usize::from(version == 1 && response.error_code == 0));
    code(response.error_code)
}

#[test]
fn a_feature_can_be_set_only_to_a_level_that_all_brokers_support() {
    const INVALID: ErrorCode = ErrorCode::InvalidUpdateVersion;
    let fixture = Fixture::new();
    assert_eq!(finalized(&fixture), (0, None));
    assert_eq!(update(&fixture, 2, 1, 1), INVALID, "nodes with an older metadata format may be running");
    raise_format(&fixture, 3);
    let (first, level) = finalized(&fixture);
    assert_eq!((level, first > 0), (Some(2), true));
    for (version, level, upgrade_type, expected) in [
        (2, 1, 1, INVALID),
        (2, 3, 1, INVALID),
        (2, -1, 2, INVALID),
        (2, 1, 9, INVALID),
        (1, 1, 2, ErrorCode::None),
    ] {
        assert_eq!(update(&fixture, version, level, upgrade_type), expected, "{level} by {upgrade_type}");
    }
    let (second, level) = finalized(&fixture);
    assert_eq!((level, first < second), (Some(1), true));
    assert_eq!(update(&fixture, 2, 0, 3), ErrorCode::None);
    assert_eq!(finalized(&fixture).1, None);
}

#[test]
fn group_version_is_finalized_from_format_5_and_can_be_downgraded() {
    const GROUP: &str = "group.version";
    const INVALID: ErrorCode = ErrorCode::InvalidUpdateVersion;
    let fixture = Fixture::new();
    let level = |version: i16| {
        let response = features(&fixture, version);
        let supported = response.supported_features.iter().find(|found| found.name == GROUP);
        let range = supported.map(|found| (found.min_version, found.max_version));
        assert_eq!(range, (4 <= version).then_some((0, 1)));
        let finalized = response.finalized_features.iter().find(|found| found.name == GROUP);
        finalized.map(|found| found.max_version_level)
    };
    raise_format(&fixture, 4);
    assert_eq!(level(4), None);
    assert_eq!([0, 1].map(|level| update_named(&fixture, GROUP, 2, level, 2)), [INVALID; 2]);
    let (epoch, _) = finalized(&fixture);
    raise_format(&fixture, 5);
    assert_eq!([level(3), level(4)], [Some(1); 2]);
    assert!(epoch < finalized(&fixture).0);
    assert_eq!([0, 2].map(|level| update_named(&fixture, GROUP, 2, level, 1)), [INVALID; 2]);
    assert_eq!(update_named(&fixture, GROUP, 2, 0, 2), ErrorCode::None);
    assert_eq!((level(4), finalized(&fixture).1), (None, Some(2)));
    assert_eq!(update_named(&fixture, GROUP, 2, 1, 1), ErrorCode::None);
    assert_eq!(level(4), Some(1));
}

/// Whether share groups and streams groups are enabled.
fn enabled(fixture: &Fixture) -> [bool; 2] {
    [GroupType::Share, GroupType::Streams]
        .map(|group_type| fixture.broker.groups.check_protocol(group_type).is_ok())
}

#[test]
fn share_groups_and_streams_groups_are_enabled_by_format_6_and_disabled_by_their_features() {
    const NAMES: [&str; 2] = ["share.version", "streams.version"];
    let fixture = Fixture::new();
    let levels = || {
        let finalized = features(&fixture, 4).finalized_features;
        NAMES.map(|name| {
            finalized.iter().find(|found| found.name == name).map(|found| found.max_version_level)
        })
    };
    raise_format(&fixture, 5);
    assert_eq!((levels(), enabled(&fixture)), ([None; 2], [false; 2]));
    assert_eq!(NAMES.map(|name| update_named(&fixture, name, 2, 1, 1)), [ErrorCode::InvalidUpdateVersion; 2]);
    raise_format(&fixture, 6);
    assert_eq!((levels(), enabled(&fixture)), ([Some(2), Some(1)], [true; 2]));
    for (name, level, expected) in
        [(NAMES[0], 1, [true, true]), (NAMES[0], 0, [false, true]), (NAMES[1], 0, [false; 2])]
    {
        assert_eq!(update_named(&fixture, name, 2, level, 2), ErrorCode::None);
        assert_eq!(enabled(&fixture), expected, "{name} {level}");
    }
}

#[test]
fn the_list_of_protocols_disables_streams_groups_but_not_share_groups() {
    let fixture = Fixture::with_config(BrokerConfig {
        settings: Settings {
            group_coordinator_rebalance_protocols: RebalanceProtocols { consumer: false, streams: false },
            ..Settings::default()
        }
        .into(),
        ..BrokerConfig::default()
    });
    raise_format(&fixture, 6);
    assert_eq!(enabled(&fixture), [true, false]);
}

#[test]
fn fixed_features_are_finalized_and_cannot_be_changed() {
    let fixture = Fixture::new();
    let fixed = [("eligible.leader.replicas.version", 1), ("kraft.version", 1)];
    let response = features(&fixture, 4);
    let levels = response.finalized_features.iter().map(|found| (&*found.name, found.max_version_level));
    assert_eq!(
        levels.collect::<Vec<_>>(),
        [
            ("metadata.version", 30),
            fixed[0],
            fixed[1],
            ("chronik.admin.version", 1),
            ("chronik.set.aside.version", 1),
            ("chronik.standing.version", 1),
            ("chronik.session.version", 1),
            ("chronik.health.version", 1),
            ("chronik.format.version", 1)
        ]
    );
    for (name, level) in fixed {
        assert_eq!(update_named(&fixture, name, 2, level, 1), ErrorCode::None);
        assert_eq!(update_named(&fixture, name, 2, level - 1, 3), ErrorCode::InvalidUpdateVersion);
        assert_eq!(update_named(&fixture, name, 2, level + 1, 1), ErrorCode::InvalidUpdateVersion);
    }
    assert_eq!(update_named(&fixture, "unknown.version", 2, 0, 2), ErrorCode::InvalidUpdateVersion);
    assert_eq!(update_named(&fixture, "unknown.version", 2, 1, 1), ErrorCode::InvalidUpdateVersion);
}

#[test]
fn metadata_version_is_a_label_that_needs_format_10() {
    let fixture = Fixture::new();
    let set = |level, upgrade_type| update_named(&fixture, "metadata.version", 2, level, upgrade_type);
    raise_format(&fixture, 9);
    assert_eq!([set(30, 1), set(33, 1)], [ErrorCode::None, ErrorCode::InvalidUpdateVersion]);
    raise_format(&fixture, 10);
    assert_eq!([set(31, 1), set(30, 2), set(33, 1)], [ErrorCode::None; 3]);
    assert_eq!([set(34, 1), set(6, 3), set(0, 3)], [ErrorCode::InvalidUpdateVersion; 3]);
    assert_eq!([set(32, 2), set(7, 2), set(7, 3)], [ErrorCode::InvalidUpdateVersion; 3], "as in Kafka");
    let finalized = features(&fixture, 4).finalized_features;
    assert!(finalized.iter().any(|it| it.name == "metadata.version" && it.max_version_level == 33));
    assert_eq!(enabled(&fixture), [true; 2], "the label disables nothing");
}

#[test]
fn version_3_omits_supported_ranges_that_start_at_zero() {
    let response = features(&Fixture::new(), 3);
    let lowest: Vec<i16> = response.supported_features.iter().map(|found| found.min_version).collect();
    assert_eq!(lowest, [7, 1, 1, 1, 1, 1, 1, 1, 1]);
}
