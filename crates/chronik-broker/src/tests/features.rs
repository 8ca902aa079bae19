//! Finalized feature levels, and `UpdateFeatures` (KIP-584).

use chronik_metadata::{CommandBatch, MetadataLog as _, SetFormatVersion};
use chronik_protocol::messages::update_features_request::FeatureUpdateKey;
use chronik_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use chronik_types::ErrorCode;

use super::{Fixture, code};

const NAME: &str = "transaction.version";

/// The finalized features epoch, and the finalized level.
fn finalized(fixture: &Fixture) -> (i64, Option<i16>) {
    let request =
        ApiVersionsRequest { client_software_name: "a".to_owned(), client_software_version: "1".to_owned() };
    let response: ApiVersionsResponse = fixture.call(3, &request);
    let [supported] = &response.supported_features[..] else { panic!("{response:?}") };
    assert_eq!((&*supported.name, supported.min_version, supported.max_version), (NAME, 0, 2));
    let level = response.finalized_features.first().map(|found| {
        assert_eq!((&*found.name, found.min_version_level), (NAME, found.max_version_level));
        found.max_version_level
    });
    (response.finalized_features_epoch, level)
}

fn update(fixture: &Fixture, version: i16, level: i16, upgrade_type: i8) -> ErrorCode {
    let update = FeatureUpdateKey {
        feature: NAME.to_owned(),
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
    let raise = CommandBatch::new(vec![SetFormatVersion::new(3).into()]);
    fixture.metadata.propose(raise, Box::new(|outcome| assert!(outcome.is_ok())));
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
