//! ACLs for the groups in a client's token.

use std::sync::Arc;

use chronik_metadata::{ACCESS_FORMAT, AddAcl, SetFormatVersion};
use chronik_protocol::frame::encode_request;
use chronik_protocol::messages::{DescribeQuorumRequest, FetchRequest, FetchResponse, ProduceResponse};
use chronik_security::{Groups, Operation, Permission, Principal, Requester, Resource, TokenError};
use chronik_types::{ErrorCode, TimestampMs};

use super::authentication::{authenticate, connect, handshake, is_served};
use super::authorization::{acl, allow, change, fetch, fetched, produce, secured};
use super::{Fixture, LOCAL, code, take_response};
use crate::authorization::decode_caller;
use crate::config::Authorization;

const ORDERS: Resource<'static> = Resource::topic("orders");
const TOKEN_MS: u32 = 5_000;

/// A broker on which `staff` may use `orders`, and `guests` may not. A token is the list of the groups of `al`.
fn broker(format: u32) -> Fixture {
    let mut fixture = secured(Authorization::Enforced);
    change(&fixture, vec![SetFormatVersion::new(format).into()]);
    for (group, permission) in [("Group:staff", Permission::Allow), ("Group:guests", Permission::Deny)] {
        let mut acl = acl("", Operation::All, ORDERS);
        (acl.entry.principal, acl.entry.permission) = (group.into(), permission);
        change(&fixture, vec![AddAcl::new(&acl).into()]);
    }
    fixture.broker.set_token_check(
        None,
        Arc::new(|token, now, checked| {
            let member = Principal::user("al").with_groups(Groups::new(token.split(',')));
            checked(Ok((member, TimestampMs(now.get() + i64::from(TOKEN_MS)))));
        }),
    );
    connect(&mut fixture);
    fixture
}

fn present(fixture: &Fixture, token: &str) {
    fixture.advance(1_000);
    assert_eq!(handshake(fixture, 1, "OAUTHBEARER"), ErrorCode::None);
    let response = authenticate(fixture, format!("n,,\x01auth=Bearer {token}\x01\x01").as_bytes());
    assert_eq!((response.error_code, response.session_lifetime_ms), (0, TOKEN_MS.into()));
}

fn may_write(fixture: &Fixture) -> bool {
    let response: ProduceResponse = fixture.call(9, &produce(1));
    code(response.responses[0].partition_responses[0].error_code) != ErrorCode::TopicAuthorizationFailed
}

#[test]
fn permissions_follow_the_groups_of_the_newest_token() {
    let fixture = broker(ACCESS_FORMAT);
    for (token, is_allowed) in [("staff", true), ("staff,guests", false), ("x,staff", true), ("Staff", false)]
    {
        present(&fixture, token);
        assert_eq!(may_write(&fixture), is_allowed, "{token}");
    }
}

#[test]
fn fetch_session_ends_only_if_the_groups_change() {
    let fixture = broker(ACCESS_FORMAT);
    let call = |token, id, epoch| -> FetchResponse {
        present(&fixture, token);
        fixture.call(12, &fetch(id, epoch))
    };
    let id = call("staff", 0, 0).session_id;
    assert_eq!(fetched(&call("staff", id, 1)).0, ErrorCode::None);
    assert_eq!(fetched(&call("other", id, 2)).0, ErrorCode::FetchSessionIdNotFound);
    assert_eq!(fetched(&call("other", 0, 0)).0, ErrorCode::TopicAuthorizationFailed);
}

#[test]
fn parked_fetch_and_session_end_with_the_token() {
    let fixture = broker(ACCESS_FORMAT);
    present(&fixture, "staff");
    let pending = fixture.send(12, &FetchRequest { max_wait_ms: 3_600_000, ..fetch(0, -1) });
    assert!(pending.lock().is_none());
    fixture.advance(TOKEN_MS.into());
    assert_eq!(fetched(&take_response(&pending, 12)), (ErrorCode::None, false));
    assert!(!is_served(&fixture));
}

#[test]
fn finalization_applies_the_groups_of_open_sessions() {
    let fixture = broker(ACCESS_FORMAT - 1);
    present(&fixture, "staff,guests");
    let caller = fixture.broker.access_control.encode_caller(&fixture.connection.principal(), LOCAL.ip());
    assert_eq!(caller, format!("{} User:al", LOCAL.ip()));
    allow(&fixture, "al", Operation::Write, ORDERS);
    assert!(may_write(&fixture));
    change(&fixture, vec![SetFormatVersion::new(ACCESS_FORMAT).into()]);
    assert!(!may_write(&fixture));
}

#[test]
fn forwarding_keeps_the_largest_claim_and_tells_admin_from_the_built_in_user() {
    let fixture = broker(ACCESS_FORMAT);
    let names: Vec<String> = (0..2_500).map(|number| number.to_string()).collect();
    let member = Principal::user("admin").with_groups(Groups::new(names.iter().map(String::as_str)));
    for principal in [member, Principal::user("admin"), Principal::built_in_admin()] {
        let caller = fixture.broker.access_control.encode_caller(&principal, LOCAL.ip());
        encode_request(0, Some(&caller), &DescribeQuorumRequest::default(), 1).unwrap();
        assert_eq!(decode_caller(&caller), Some(Requester::new(principal, LOCAL.ip())));
    }
}

#[test]
fn connection_keeps_the_cause_of_a_rejected_token() {
    let about_groups = TokenError::Claims { user: None, cause: String::new(), is_about_groups: true };
    for error in [about_groups, TokenError::UnknownKey] {
        let (fixture, expected) = (broker(ACCESS_FORMAT), Some(error.clone()));
        fixture.broker.set_token_check(None, Arc::new(move |_, _, checked| checked(Err(error.clone()))));
        assert_eq!(handshake(&fixture, 1, "OAUTHBEARER"), ErrorCode::None);
        authenticate(&fixture, b"n,,\x01auth=Bearer a\x01\x01");
        assert_eq!(fixture.connection.token_error(), expected);
    }
}
