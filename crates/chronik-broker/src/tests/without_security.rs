//! The ACL, quota and credential APIs on a broker without security settings.

use chronik_protocol::messages::create_acls_request::AclCreation;
use chronik_protocol::messages::delete_acls_request::DeleteAclsFilter;
use chronik_protocol::messages::describe_client_quotas_request::ComponentData;
use chronik_protocol::messages::describe_user_scram_credentials_request::UserName;
use chronik_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse, DescribeClientQuotasRequest, DescribeClientQuotasResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use chronik_types::ErrorCode;

use super::{Fixture, code};

#[test]
fn acl_requests_get_security_disabled() {
    let fixture = Fixture::new();
    for version in 1..=3 {
        let described: DescribeAclsResponse = fixture.call(version, &DescribeAclsRequest::default());
        assert_eq!(code(described.error_code), ErrorCode::SecurityDisabled);
        let message = described.error_message.unwrap_or_default();
        assert_eq!(message, "No Authorizer is configured on the broker");
        let two = CreateAclsRequest { creations: vec![AclCreation::default(); 2] };
        let created: CreateAclsResponse = fixture.call(version, &two);
        let codes: Vec<ErrorCode> = created.results.iter().map(|result| code(result.error_code)).collect();
        assert_eq!(codes, [ErrorCode::SecurityDisabled; 2]);
        let one = DeleteAclsRequest { filters: vec![DeleteAclsFilter::default()] };
        let deleted: DeleteAclsResponse = fixture.call(version, &one);
        assert_eq!(code(deleted.filter_results[0].error_code), ErrorCode::SecurityDisabled);
        assert_eq!(deleted.filter_results[0].error_message.as_deref(), Some("No Authorizer is configured."));
    }
}

#[test]
fn describe_client_quotas_validates_its_filters_and_returns_no_entries() {
    let fixture = Fixture::new();
    let filter = |entity_type: &str, match_type: i8, name: Option<&str>| ComponentData {
        entity_type: entity_type.to_owned(),
        match_type,
        r#match: name.map(str::to_owned),
    };
    let describe = |components: Vec<ComponentData>| {
        let request = DescribeClientQuotasRequest { components, strict: false };
        let response: DescribeClientQuotasResponse = fixture.call(1, &request);
        assert_eq!(response.entries.is_some(), response.error_code == 0);
        assert!(response.entries.unwrap_or_default().is_empty());
        code(response.error_code)
    };
    assert_eq!(describe(vec![]), ErrorCode::None);
    assert_eq!(describe(vec![filter("user", 0, Some("a")), filter("client-id", 2, None)]), ErrorCode::None);
    assert_eq!(describe(vec![filter("ip", 1, None)]), ErrorCode::None);
    for components in [
        vec![filter("", 2, None)],
        vec![filter("user", 2, None), filter("user", 1, None)],
        vec![filter("user", 0, None)],
        vec![filter("user", 1, Some("a"))],
        vec![filter("user", 2, Some("a"))],
        vec![filter("user", 3, None)],
        vec![filter("ip", 2, None), filter("user", 2, None)],
    ] {
        assert_eq!(describe(components.clone()), ErrorCode::InvalidRequest, "{components:?}");
    }
    assert_eq!(describe(vec![filter("planet", 2, None)]), ErrorCode::UnsupportedVersion);
}

#[test]
fn describe_user_scram_credentials_returns_no_users() {
    let fixture = Fixture::new();
    let describe = |names: Option<&[&str]>| -> Vec<(String, ErrorCode)> {
        let user = |name: &&str| UserName { name: (*name).to_owned() };
        let users = names.map(|names| names.iter().map(user).collect());
        let response: DescribeUserScramCredentialsResponse =
            fixture.call(0, &DescribeUserScramCredentialsRequest { users });
        assert_eq!(response.error_code, 0);
        response.results.into_iter().map(|result| (result.user, code(result.error_code))).collect()
    };
    assert_eq!(describe(None), []);
    assert_eq!(describe(Some(&[])), []);
    let expected = [("a", ErrorCode::ResourceNotFound), ("b", ErrorCode::DuplicateResource)];
    assert_eq!(describe(Some(&["b", "a", "b"])), expected.map(|(name, error)| (name.to_owned(), error)));
}
