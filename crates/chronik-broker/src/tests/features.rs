//! Finalized feature levels, and `UpdateFeatures` (KIP-584).

use chronik_metadata::{CommandBatch, MetadataLog as _, SetFormatVersion};
use chronik_protocol::messages::update_features_request::FeatureUpdateKey;
use chronik_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use chronik_types::ErrorCode;

use super::{Fixture, code};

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

#[test]
fn fixed_features_are_finalized_and_cannot_be_changed() {
    let fixture = Fixture::new();
    let fixed = [("eligible.leader.replicas.version", 1), ("metadata.version", 30)];
    let response = features(&fixture, 4);
    let levels = response.finalized_features.iter().map(|found| (&*found.name, found.max_version_level));
    assert_eq!(levels.collect::<Vec<_>>(), fixed);
    for (name, level) in fixed {
        assert_eq!(update_named(&fixture, name, 2, level, 1), ErrorCode::None);
        assert_eq!(update_named(&fixture, name, 2, level - 1, 3), ErrorCode::InvalidUpdateVersion);
        assert_eq!(update_named(&fixture, name, 2, level + 1, 1), ErrorCode::InvalidUpdateVersion);
    }
    assert_eq!(update_named(&fixture, "unknown.version", 2, 0, 2), ErrorCode::None);
    assert_eq!(update_named(&fixture, "unknown.version", 2, 1, 1), ErrorCode::InvalidUpdateVersion);
}

#[test]
fn version_3_omits_supported_ranges_that_start_at_zero() {
    let response = features(&Fixture::new(), 3);
    let lowest: Vec<i16> = response.supported_features.iter().map(|found| found.min_version).collect();
    assert_eq!(lowest, [1, 30]);
}
