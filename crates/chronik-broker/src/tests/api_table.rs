//! The API table: every advertised version is served, and no other is.

use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request};
use chronik_protocol::messages::CreateTopicsRequest;

use super::Fixture;
use crate::api::{API_SPECS, APIS};
use crate::reply::Reply;
use crate::{Operation, Quota, RequiredAcl, Resource};

/// The oldest version of `Produce` that is served. Older ones are only advertised (KAFKA-18659).
const PRODUCE_FROM: i16 = 3;

#[test]
fn every_advertised_version_is_served() {
    let fixture = Fixture::new();
    for entry in APIS {
        // The oldest versions of `Produce` are only advertised (KAFKA-18659).
        let from = if entry.spec.api_key == ApiKey::Produce { PRODUCE_FROM } else { entry.spec.min_version };
        for version in from..=entry.spec.max_version {
            (entry.send_sample)(&fixture, version);
        }
    }
}

#[test]
fn an_unsupported_api_or_version_closes_the_connection() {
    let fixture = Fixture::new();
    for key in ApiKey::ALL {
        let Some(versions) = key.versions() else { continue };
        for version in versions.min_version..=versions.max_version {
            let is_advertised = API_SPECS
                .iter()
                .any(|spec| spec.api_key == *key && (spec.min_version..=spec.max_version).contains(&version));
            if is_advertised {
                continue;
            }
            let mut frame = Vec::from(key.key().to_be_bytes());
            frame.extend_from_slice(&version.to_be_bytes());
            frame.extend_from_slice(&[0, 0, 0, 77, 0xff, 0xff, 0, 0, 0, 0]);
            let reply = fixture.send_frame(&frame.into()).lock().take();
            assert!(matches!(reply, Some(Reply::Close(_))), "{key} version {version}: {reply:?}");
        }
    }
}

#[test]
fn unsupported_version_is_explained_with_the_client_id_and_the_nearest_supported_version() {
    for (key, version, wanted) in [
        (1, 3, "Fetch version 3, but the oldest supported version is 4"),
        (0, 2, "Produce version 2, but the oldest supported version is 3"),
        (1, 99, "Fetch version 99, but the newest supported version is"),
    ] {
        let fixture = Fixture::new();
        let frame: Vec<u8> = vec![0, key, 0, version, 0, 0, 0, 77, 0, 3, b'o', b'l', b'd'];
        let reply = fixture.send_frame(&frame.into()).lock().take();
        assert!(matches!(&reply, Some(Reply::Close(reason)) if reason.contains(wanted)), "{reply:?}");
        assert_eq!(fixture.connection.client_info().unwrap().client_id, "old");
    }
}

#[test]
fn a_truncated_request_body_closes_the_connection() {
    let fixture = Fixture::new();
    let request = CreateTopicsRequest::default();
    let frame = encode_request(77, Some("tests"), &request, 7).unwrap();
    let short = frame.slice(FRAME_LENGTH_BYTES..frame.len() - 1);
    let reply = fixture.send_frame(&short).lock().take();
    assert!(matches!(reply, Some(Reply::Close(_))), "{reply:?}");
}

#[test]
fn requests_that_read_earlier_writes_wait_for_earlier_requests() {
    let fixture = Fixture::new();
    let waits = |api_key: ApiKey| crate::waits_for_earlier(&fixture.connection, &api_key.key().to_be_bytes());
    assert!(waits(ApiKey::OffsetFetch) && waits(ApiKey::ListOffsets) && waits(ApiKey::Metadata));
    assert!(!waits(ApiKey::Produce) && !waits(ApiKey::Fetch) && !waits(ApiKey::OffsetCommit));
    assert!(
        crate::waits_for_earlier(&fixture.connection, &[0]),
        "a malformed request is rejected in order too"
    );
}

#[test]
fn api_specs_declare_the_required_acl_and_the_quota() {
    let spec = |api_key: ApiKey| API_SPECS.into_iter().find(|spec| spec.api_key == api_key).unwrap();
    let write = RequiredAcl { operation: Operation::Write, resource: Resource::Topic };
    assert_eq!(
        (spec(ApiKey::Produce).required_acl, spec(ApiKey::Produce).quota),
        (Some(write), Quota::Produce)
    );
    let open: Vec<ApiKey> =
        API_SPECS.into_iter().filter(|spec| spec.required_acl.is_none()).map(|spec| spec.api_key).collect();
    let always = [
        ApiKey::SaslHandshake,
        ApiKey::ApiVersions,
        ApiKey::SaslAuthenticate,
        // Users need no ACL for their own tokens.
        ApiKey::CreateDelegationToken,
        ApiKey::RenewDelegationToken,
        ApiKey::ExpireDelegationToken,
        ApiKey::DescribeDelegationToken,
        ApiKey::DescribeCluster,
        ApiKey::GetTelemetrySubscriptions,
        ApiKey::PushTelemetry,
    ];
    assert_eq!(open, always, "only these APIs require no ACL");
    let mutations = API_SPECS.into_iter().filter(|spec| matches!(spec.quota, Quota::Mutation { .. }));
    let mutations: Vec<ApiKey> = mutations.map(|spec| spec.api_key).collect();
    assert_eq!(mutations, [ApiKey::CreateTopics, ApiKey::DeleteTopics, ApiKey::CreatePartitions]);
}
