//! What is offered is answered, in every version, and nothing else is.

use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request};
use chronik_protocol::messages::CreateTopicsRequest;

use super::Fixture;
use crate::api::{API_SPECS, APIS};
use crate::reply::Reply;
use crate::{Operation, Quota, RequiredAcl, Resource};

/// The first version of Produce that is more than an offer (KAFKA-18659).
const PRODUCE_FROM: i16 = 3;

#[test]
fn every_offered_version_is_answered() {
    let fixture = Fixture::new();
    for row in APIS {
        // The first versions of Produce are no more than an offer (KAFKA-18659).
        let from = if row.spec.api_key == ApiKey::Produce { PRODUCE_FROM } else { row.spec.min_version };
        for version in from..=row.spec.max_version {
            (row.send_sample)(&fixture, version);
        }
    }
}

#[test]
fn what_is_not_offered_closes_the_connection() {
    let fixture = Fixture::new();
    for key in ApiKey::ALL {
        let Some(versions) = key.versions() else { continue };
        for version in versions.min_version..=versions.max_version {
            let is_offered = API_SPECS.iter().any(|offer| {
                offer.api_key == *key && (offer.min_version..=offer.max_version).contains(&version)
            });
            if is_offered {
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
fn a_body_that_ends_early_closes_the_connection() {
    let fixture = Fixture::new();
    let request = CreateTopicsRequest::default();
    let frame = encode_request(77, Some("tests"), &request, 7).unwrap();
    let short = frame.slice(FRAME_LENGTH_BYTES..frame.len() - 1);
    let reply = fixture.send_frame(&short).lock().take();
    assert!(matches!(reply, Some(Reply::Close(_))), "{reply:?}");
}

#[test]
fn who_reads_what_was_written_waits_for_it() {
    let fixture = Fixture::new();
    let waits = |api_key: ApiKey| crate::waits_for_earlier(&fixture.connection, &api_key.key().to_be_bytes());
    assert!(waits(ApiKey::OffsetFetch) && waits(ApiKey::ListOffsets) && waits(ApiKey::Metadata));
    assert!(!waits(ApiKey::Produce) && !waits(ApiKey::Fetch) && !waits(ApiKey::OffsetCommit));
    assert!(
        crate::waits_for_earlier(&fixture.connection, &[0]),
        "and what is no request is refused in its turn"
    );
}

#[test]
fn each_api_says_what_kafka_asks_for_and_what_it_counts() {
    let offer = |api_key: ApiKey| API_SPECS.into_iter().find(|offer| offer.api_key == api_key).unwrap();
    let write = RequiredAcl { operation: Operation::Write, resource: Resource::Topic };
    assert_eq!(
        (offer(ApiKey::Produce).required_acl, offer(ApiKey::Produce).quota),
        (Some(write), Quota::Produce)
    );
    let open: Vec<ApiKey> = API_SPECS
        .into_iter()
        .filter(|offer| offer.required_acl.is_none())
        .map(|offer| offer.api_key)
        .collect();
    let always =
        [ApiKey::SaslHandshake, ApiKey::ApiVersions, ApiKey::SaslAuthenticate, ApiKey::DescribeCluster];
    assert_eq!(open, always, "nobody has to have a right for these");
    let mutations = API_SPECS.into_iter().filter(|offer| matches!(offer.quota, Quota::Mutation { .. }));
    let mutations: Vec<ApiKey> = mutations.map(|offer| offer.api_key).collect();
    assert_eq!(mutations, [ApiKey::CreateTopics, ApiKey::DeleteTopics, ApiKey::CreatePartitions]);
}
