//! The forms in which 0.4.0's tools send Chronik's own operations.

use chronik_protocol::messages as m;
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_security::{Operation, Resource};
use chronik_types::ErrorCode;

use super::authorization::{allow, connect_as, connect_with, secured};
use super::{Fixture, code};
use crate::config::Authorization;
use crate::connection::Access;

/// Describes a resource type, and returns each result as `name=value` pairs.
pub(super) fn describe(
    fixture: &Fixture,
    resource_type: i8,
    keys: &[&str],
) -> Result<Vec<String>, ErrorCode> {
    let configuration_keys = Some(keys.iter().map(ToString::to_string).collect());
    let resources = vec![DescribeConfigsResource { resource_type, configuration_keys, ..Default::default() }];
    let response: m::DescribeConfigsResponse =
        fixture.call(4, &m::DescribeConfigsRequest { resources, ..Default::default() });
    let results = response.results.into_iter().map(|result| {
        let pairs =
            result.configs.into_iter().map(|it| format!("{}={}", it.name, it.value.unwrap_or_default()));
        if result.error_code == 0 {
            Ok(pairs.collect::<Vec<_>>().join(" "))
        } else {
            Err(code(result.error_code))
        }
    });
    results.collect()
}

#[test]
fn released_list_of_builds_requires_describe_on_the_cluster() {
    let mut fixture = secured(Authorization::Enforced);
    connect_as(&mut fixture, "user");
    assert_eq!(describe(&fixture, 110, &[]), Err(ErrorCode::ClusterAuthorizationFailed));
    allow(&fixture, "user", Operation::Describe, Resource::CLUSTER);
    assert_eq!(describe(&fixture, 110, &[]).unwrap().len(), 1);
}

#[test]
fn controller_listener_offers_only_the_released_forms() {
    let mut fixture = Fixture::new();
    connect_with(&mut fixture, Access { is_controller_listener: true, ..Access::default() });
    let request =
        m::ApiVersionsRequest { client_software_name: "a".into(), client_software_version: "1".into() };
    let response: m::ApiVersionsResponse = fixture.call(3, &request);
    assert!(response.finalized_features.iter().all(|it| it.name != "chronik.admin.version"));
    assert_eq!(describe(&fixture, 110, &[]).unwrap().len(), 1);
}
