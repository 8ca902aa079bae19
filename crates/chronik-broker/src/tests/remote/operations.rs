//! The requests that start a flush or a reclaim, and read its result.

use chronik_protocol::messages as m;
use chronik_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use chronik_remote::flush::{REMOVE_RESULT, START, WITHDRAW};
use chronik_security::{Operation, Resource};
use chronik_types::ErrorCode;

use super::Setup;
use crate::tests::authorization::{allow, connect_as};
use crate::tests::{Fixture, code, released};

/// A node with a bucket, and a client that has only ALTER on the cluster.
fn setup() -> Setup {
    let mut setup = super::undelete::setup(&[]);
    allow(&setup.fixture, "operator", Operation::Alter, Resource::CLUSTER);
    connect_as(&mut setup.fixture, "operator");
    setup
}

fn alter(fixture: &Fixture, is_reclaim: bool, action: i8, id: i64) -> ErrorCode {
    let request =
        m::AlterRemoteOperationRequest { is_reclaim, action, id, wait_ms: 5_000, validate_only: false };
    code(fixture.call::<_, m::AlterRemoteOperationResponse>(0, &request).error_code)
}

fn describe(fixture: &Fixture, is_reclaim: bool) -> m::DescribeRemoteOperationResponse {
    fixture.call(0, &m::DescribeRemoteOperationRequest { is_reclaim })
}

#[test]
fn operation_is_stored_as_in_release_4_and_its_result_stays_until_it_is_removed() {
    for (is_reclaim, id, config, stored) in [
        (false, 7, "remote.flush.request", "7|5000"),
        (true, -1, "remote.reclaim.request", "18446744073709551615"),
    ] {
        let setup = setup();
        let fixture = &setup.fixture;
        for (action, pending_id) in [(START, id), (WITHDRAW, 0), (START, id)] {
            assert_eq!(alter(fixture, is_reclaim, action, id), ErrorCode::None);
            assert_eq!(describe(fixture, is_reclaim).pending_id, pending_id);
        }
        assert_eq!(released::describe(fixture, 4, &[config]), Ok(vec![format!("{config}={stored}")]));
        setup.pass(60_000);
        let state = describe(fixture, is_reclaim);
        assert_eq!((state.has_bucket, state.pending_id, state.finished_id), (true, 0, id));
        assert_eq!((state.checkpoint.is_none(), state.causes), (is_reclaim, vec![]));
        assert_eq!(alter(fixture, is_reclaim, REMOVE_RESULT, id), ErrorCode::None);
        assert_eq!(describe(fixture, is_reclaim).finished_id, 0);
    }
}

#[test]
fn nothing_starts_without_a_bucket_an_id_or_a_known_action() {
    let (with, without) = (setup().fixture, Fixture::new());
    assert!(!describe(&without, false).has_bucket);
    for (fixture, action, id) in [(&without, START, 7), (&with, START, 0), (&with, 3, 7)] {
        assert_eq!(alter(fixture, false, action, id), ErrorCode::InvalidRequest);
        assert_eq!(describe(fixture, false).pending_id, 0);
    }
}

#[test]
fn alter_on_the_cluster_allows_the_released_flush_but_no_other_config() {
    let fixture = setup().fixture;
    let configs = [("remote.flush.request", "7|5000"), ("log.retention.ms", "1000")];
    for (count, error) in [(2, Some(ErrorCode::ClusterAuthorizationFailed)), (1, None)] {
        let changes = configs.map(|(name, value)| AlterableConfig {
            name: name.into(),
            config_operation: 0,
            value: Some(value.into()),
        });
        let resources = vec![AlterConfigsResource {
            resource_type: 4,
            resource_name: String::new(),
            configs: changes[..count].to_vec(),
        }];
        let response: m::IncrementalAlterConfigsResponse =
            fixture.call(1, &m::IncrementalAlterConfigsRequest { resources, validate_only: false });
        assert_eq!(code(response.responses[0].error_code), error.unwrap_or(ErrorCode::None));
        assert_eq!(released::describe(&fixture, 4, &configs.map(|it| it.0)[..count]).err(), error);
    }
    assert_eq!(describe(&fixture, false).pending_id, 7);
}
