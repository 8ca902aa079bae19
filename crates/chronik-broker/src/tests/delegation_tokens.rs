//! Delegation tokens: their four APIs, and authentication with them.

use bytes::Bytes;
use chronik_metadata::{
    Build, Endpoint, MetadataImage, PARITY_FORMAT, RegisterBroker, RemoveDelegationToken, SetFormatVersion,
    UnfenceBroker,
};
use chronik_protocol::messages::create_delegation_token_request::CreatableRenewers;
use chronik_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse, SaslAuthenticateRequest,
};
use chronik_security::{
    DelegationTokenKey, Groups, Operation, Principal, Resource, ResourceType, ScramClient, ScramMechanism,
};
use chronik_types::{ErrorCode, NodeId};

use super::authentication::{authenticate, connect, handshake, is_served};
use super::authorization::{allow, change, connect_as, connect_with};
use super::{Fixture, code, connection, take_response};
use crate::config::{Authorization, BrokerConfig, SecurityConfig};
use crate::connection::Access;
use crate::node::Task;

type Token = CreateDelegationTokenResponse;

const KEY: &str = "the key";
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: i64 = 86_400_000;

fn set_key(config: &mut BrokerConfig, key: Option<&str>) {
    config.delegation_token_secret_key = key.map(Into::into);
    config.build.token_key = key.map(|key| DelegationTokenKey::new(&key.into()).fingerprint());
}

/// A broker with a connection of `al`.
fn broker(key: Option<&str>, format: u32, authorization: Authorization) -> Fixture {
    let security = SecurityConfig { authorization, ..SecurityConfig::default() };
    let mut config = BrokerConfig { security, ..BrokerConfig::default() };
    set_key(&mut config, key);
    let mut fixture = Fixture::with_config(config);
    change(&fixture, vec![SetFormatVersion::new(format).into()]);
    connect_as(&mut fixture, "al");
    fixture
}

fn enabled() -> Fixture {
    broker(Some(KEY), PARITY_FORMAT, Authorization::Enforced)
}

fn request(owner: Option<&str>, renewers: &[&str]) -> CreateDelegationTokenRequest {
    let renewer = |name: &&str| CreatableRenewers {
        principal_type: "User".to_owned(),
        principal_name: (*name).to_owned(),
    };
    CreateDelegationTokenRequest {
        owner_principal_type: owner.map(|_| "User".to_owned()),
        owner_principal_name: owner.map(str::to_owned),
        renewers: renewers.iter().map(renewer).collect(),
        max_lifetime_ms: -1,
    }
}

fn try_create(fixture: &Fixture, request: &CreateDelegationTokenRequest) -> Result<Token, ErrorCode> {
    let token: Token = fixture.call(3, request);
    assert_eq!(token.hmac.is_empty(), token.error_code != 0);
    if token.error_code == 0 { Ok(token) } else { Err(code(token.error_code)) }
}

fn create(fixture: &Fixture) -> Result<Token, ErrorCode> {
    try_create(fixture, &request(None, &["bo"]))
}

fn renew(fixture: &Fixture, hmac: &Bytes, renew_period_ms: i64) -> Result<i64, ErrorCode> {
    let response: RenewDelegationTokenResponse =
        fixture.call(2, &RenewDelegationTokenRequest { hmac: hmac.clone(), renew_period_ms });
    if response.error_code == 0 { Ok(response.expiry_timestamp_ms) } else { Err(code(response.error_code)) }
}

fn expire(fixture: &Fixture, hmac: &Bytes, expiry_time_period_ms: i64) -> ErrorCode {
    let request = ExpireDelegationTokenRequest { hmac: hmac.clone(), expiry_time_period_ms };
    code(fixture.call::<_, ExpireDelegationTokenResponse>(2, &request).error_code)
}

fn described(fixture: &Fixture) -> Result<Vec<String>, ErrorCode> {
    let response: DescribeDelegationTokenResponse =
        fixture.call(3, &DescribeDelegationTokenRequest { owners: None });
    let ids = response.tokens.into_iter().map(|token| token.token_id).collect();
    if response.error_code == 0 { Ok(ids) } else { Err(code(response.error_code)) }
}

fn begin(fixture: &mut Fixture, id: &str, key: &str) -> (ScramClient, Vec<u8>) {
    connect(fixture);
    assert_eq!(handshake(fixture, 1, "SCRAM-SHA-512"), ErrorCode::None);
    let password = DelegationTokenKey::new(&key.into()).password(id);
    ScramClient::begin_with_token(ScramMechanism::Sha512, id, password, "nonce")
}

/// Authenticates on a new connection, with the password that `key` gives. Returns the session's lifetime.
fn log_in(fixture: &mut Fixture, id: &str, key: &str) -> Result<i64, ErrorCode> {
    let (client, first) = begin(fixture, id, key);
    let (_, second) = client.prove(&authenticate(fixture, &first).auth_bytes).unwrap();
    let end = authenticate(fixture, &second);
    if end.error_code == 0 { Ok(end.session_lifetime_ms) } else { Err(code(end.error_code)) }
}

fn errors_of_all_apis(fixture: &Fixture) -> [ErrorCode; 4] {
    let hmac = Bytes::from_static(b"hmac");
    let errors = [create(fixture).err(), renew(fixture, &hmac, 1).err(), described(fixture).err()];
    let [created, renewed, described] = errors.map(|it| it.unwrap_or(ErrorCode::None));
    [created, renewed, expire(fixture, &hmac, 1), described]
}

#[test]
fn token_authenticates_as_its_owner_until_it_expires() {
    let mut fixture = enabled();
    let token = create(&fixture).unwrap();
    let issued = token.issue_timestamp_ms;
    assert_eq!((token.expiry_timestamp_ms - issued, token.max_timestamp_ms - issued), (DAY_MS, 7 * DAY_MS));
    assert_eq!(log_in(&mut fixture, &token.token_id, KEY), Ok(DAY_MS));
    assert_eq!(*fixture.connection.principal(), Principal::user("al"));
    assert_eq!(errors_of_all_apis(&fixture), [ErrorCode::DelegationTokenRequestNotAllowed; 4]);
    fixture.advance(24 * HOUR_MS + 1);
    assert!(!is_served(&fixture), "the session ends with the token");
    assert_eq!(log_in(&mut fixture, &token.token_id, KEY), Err(ErrorCode::SaslAuthenticationFailed));
}

#[test]
fn wrong_password_and_unknown_token_fail_authentication() {
    let mut fixture = enabled();
    let token = create(&fixture).unwrap();
    for (id, key) in [(token.token_id.as_str(), "another key"), ("unknown", KEY)] {
        assert_eq!(log_in(&mut fixture, id, key), Err(ErrorCode::SaslAuthenticationFailed));
    }
    assert!(log_in(&mut fixture, &token.token_id, KEY).is_ok());
}

#[test]
fn unknown_token_waits_for_the_newest_metadata() {
    let mut fixture = enabled();
    let (_, first) = begin(&mut fixture, "created on another node", KEY);
    fixture.metadata.hold_barriers();
    let pending = fixture.send(2, &SaslAuthenticateRequest { auth_bytes: first.into() });
    assert!(pending.lock().is_none());
    assert_eq!(fixture.metadata.release_barriers(), 1);
    assert!(pending.lock().is_some());
}

#[test]
fn anonymous_clients_and_nodes_without_a_key_get_kafkas_errors() {
    let mut fixture = broker(None, PARITY_FORMAT, Authorization::Enforced);
    assert_eq!(errors_of_all_apis(&fixture), [ErrorCode::DelegationTokenAuthDisabled; 4]);
    assert_eq!(log_in(&mut fixture, "id", KEY), Err(ErrorCode::SaslAuthenticationFailed));
    fixture.connection = connection(3);
    assert_eq!(errors_of_all_apis(&fixture), [ErrorCode::DelegationTokenRequestNotAllowed; 4]);
}

#[test]
fn owner_and_renewers_renew_a_token_up_to_its_maximum_lifetime() {
    let mut fixture = enabled();
    let limited = CreateDelegationTokenRequest { max_lifetime_ms: DAY_MS + 5, ..request(None, &["bo"]) };
    let token = try_create(&fixture, &limited).unwrap();
    assert_eq!(renew(&fixture, &token.hmac, 100), Ok(token.issue_timestamp_ms + 100));
    fixture.advance(50);
    connect_as(&mut fixture, "eve");
    assert_eq!(renew(&fixture, &token.hmac, -1), Err(ErrorCode::DelegationTokenOwnerMismatch));
    assert_eq!(expire(&fixture, &token.hmac, -1), ErrorCode::DelegationTokenOwnerMismatch);
    connect_as(&mut fixture, "bo");
    assert_eq!(renew(&fixture, &token.hmac, i64::MAX), Ok(token.max_timestamp_ms));
    assert_eq!(expire(&fixture, &token.hmac, 700), ErrorCode::None);
    assert_eq!(log_in(&mut fixture, &token.token_id, KEY), Ok(700));
}

/// KAFKA-7742.
#[test]
fn removed_token_is_unknown_by_id_and_by_hmac() {
    let mut fixture = enabled();
    let token = create(&fixture).unwrap();
    // This caches its credential.
    assert!(log_in(&mut fixture, &token.token_id, KEY).is_ok());
    connect_as(&mut fixture, "al");
    assert_eq!(expire(&fixture, &token.hmac, -1), ErrorCode::None);
    assert_eq!(renew(&fixture, &token.hmac, 1), Err(ErrorCode::DelegationTokenNotFound));
    assert_eq!(expire(&fixture, &token.hmac, -1), ErrorCode::DelegationTokenNotFound);
    assert_eq!(described(&fixture), Ok(Vec::new()));
    assert_eq!(log_in(&mut fixture, &token.token_id, KEY), Err(ErrorCode::SaslAuthenticationFailed));
}

/// KAFKA-13771.
#[test]
fn expired_token_can_be_deleted_but_not_renewed() {
    let fixture = enabled();
    let token = create(&fixture).unwrap();
    fixture.advance(25 * HOUR_MS);
    assert_eq!(renew(&fixture, &token.hmac, -1), Err(ErrorCode::DelegationTokenExpired));
    assert_eq!(expire(&fixture, &token.hmac, 1_000), ErrorCode::DelegationTokenExpired);
    assert_eq!(expire(&fixture, &token.hmac, -1), ErrorCode::None);
    assert_eq!(fixture.image().delegation_tokens().len(), 0);
}

#[test]
fn renewal_does_not_undo_a_concurrent_removal() {
    let fixture = enabled();
    let token = create(&fixture).unwrap();
    fixture.metadata.hold();
    change(&fixture, vec![RemoveDelegationToken { id: token.token_id }.into()]);
    let pending = fixture.send(2, &RenewDelegationTokenRequest { hmac: token.hmac, renew_period_ms: -1 });
    assert_eq!(fixture.metadata.release(), 2);
    let response: RenewDelegationTokenResponse = take_response(&pending, 2);
    assert_eq!(code(response.error_code), ErrorCode::DelegationTokenNotFound);
    assert_eq!(fixture.image().delegation_tokens().len(), 0);
}

#[test]
fn limit_refuses_tokens_until_the_controller_removes_expired_ones() {
    let fixture = enabled();
    fixture.broker.authenticator.delegation_tokens.limit.set_max(2);
    create(&fixture).unwrap();
    fixture.advance(2 * HOUR_MS);
    let newer = create(&fixture).unwrap();
    assert_eq!(create(&fixture).err(), Some(ErrorCode::PolicyViolation));
    fixture.advance(23 * HOUR_MS);
    fixture.run(Task::Controller);
    assert_eq!(described(&fixture), Ok(vec![newer.token_id]));
    create(&fixture).unwrap();
}

#[test]
fn tokens_of_other_users_require_acls_even_in_audit_only_mode() {
    for authorization in [Authorization::Enforced, Authorization::AuditOnly] {
        let mut fixture = broker(Some(KEY), PARITY_FORMAT, authorization);
        let (for_carl, carl) =
            (request(Some("carl"), &[]), Resource { resource_type: ResourceType::User, name: "User:carl" });
        assert_eq!(
            try_create(&fixture, &for_carl).err(),
            Some(ErrorCode::DelegationTokenAuthorizationFailed)
        );
        allow(&fixture, "al", Operation::CreateTokens, carl);
        let id = try_create(&fixture, &for_carl).unwrap().token_id;
        allow(&fixture, "dan", Operation::DescribeTokens, carl);
        let by_id = Resource { resource_type: ResourceType::DelegationToken, name: &id };
        allow(&fixture, "fay", Operation::Describe, by_id);
        for (user, count) in [("al", 1), ("carl", 1), ("dan", 1), ("fay", 1), ("eve", 0)] {
            connect_as(&mut fixture, user);
            assert_eq!(described(&fixture).unwrap().len(), count, "{user} {authorization:?}");
        }
        log_in(&mut fixture, &id, KEY).unwrap();
        assert_eq!(*fixture.connection.principal(), Principal::user("carl"));
    }
}

#[test]
fn invalid_renewers_are_refused() {
    let fixture = enabled();
    let mut group = request(None, &["ops"]);
    "Group".clone_into(&mut group.renewers[0].principal_type);
    assert_eq!(try_create(&fixture, &group).err(), Some(ErrorCode::InvalidPrincipalType));
    for renewers in [&["bo"; 33][..], &[&"x".repeat(5_000)]] {
        assert_eq!(try_create(&fixture, &request(None, renewers)).err(), Some(ErrorCode::InvalidRequest));
    }
}

#[test]
fn tokens_are_refused_in_an_earlier_format_or_while_a_broker_has_another_key() {
    let fixture = broker(Some(KEY), PARITY_FORMAT - 1, Authorization::Enforced);
    assert_eq!(create(&fixture).err(), Some(ErrorCode::UnsupportedVersion));
    change(&fixture, vec![SetFormatVersion::new(PARITY_FORMAT).into()]);
    let own = fixture.broker.cluster.config.build.clone();
    let disabled = Some(ErrorCode::DelegationTokenAuthDisabled);
    for (token_key, error) in
        [(None, disabled), (Some("other".to_owned()), disabled), (own.token_key.clone(), None)]
    {
        let mut endpoints = vec![Endpoint {
            listener: "PLAINTEXT".to_owned(),
            host: "b".to_owned(),
            port: 1,
            security_protocol: 0,
        }];
        Build { token_key, ..own.clone() }.mark(&mut endpoints);
        let incarnation = fixture.broker.cluster.random.next_u128();
        let register = RegisterBroker::new(NodeId(2), incarnation, endpoints);
        change(&fixture, vec![register.into(), UnfenceBroker::new(NodeId(2), None).into()]);
        assert_eq!(create(&fixture).err(), error);
    }
}

#[test]
fn new_key_invalidates_the_tokens_of_the_old_one() {
    let fixture = enabled();
    let token = create(&fixture).unwrap();
    let mut fixture = fixture.restart();
    assert!(log_in(&mut fixture, &token.token_id, KEY).is_ok());
    let mut stopped = fixture.shut_down();
    set_key(&mut stopped.config, Some("new"));
    let mut fixture = stopped.start();
    for key in [KEY, "new"] {
        assert_eq!(log_in(&mut fixture, &token.token_id, key), Err(ErrorCode::SaslAuthenticationFailed));
    }
    connect_as(&mut fixture, "al");
    assert_eq!(described(&fixture), Ok(Vec::new()));
    assert_eq!(renew(&fixture, &token.hmac, -1), Err(ErrorCode::DelegationTokenNotFound));
}

#[test]
fn snapshot_keeps_tokens_and_their_kind_of_admin_but_no_password() {
    let mut fixture = enabled();
    let mut tokens = Vec::new();
    for owner in [Principal::user("admin"), Principal::built_in_admin()] {
        connect_with(
            &mut fixture,
            Access { certificate_principal: Some(owner.clone()), ..Access::default() },
        );
        tokens.push((owner, create(&fixture).unwrap()));
    }
    let snapshot = fixture.image().encode_snapshot();
    let decoded = MetadataImage::decode_snapshot(&snapshot).unwrap();
    assert!(decoded.delegation_tokens().eq(fixture.image().delegation_tokens()));
    for (owner, token) in tokens {
        assert_eq!(decoded.delegation_token(&token.token_id).unwrap().owner, owner);
        assert!(!snapshot.windows(token.hmac.len()).any(|bytes| bytes == token.hmac));
    }
}

#[test]
fn session_with_groups_neither_obtains_nor_extends_a_token_but_can_expire_an_earlier_one() {
    let mut fixture = enabled();
    let hmac = create(&fixture).unwrap().hmac;
    let member = Principal::user("al").with_groups(Groups::new(["ops"]));
    connect_with(&mut fixture, Access { certificate_principal: Some(member), ..Access::default() });
    assert_eq!(create(&fixture).unwrap_err(), ErrorCode::DelegationTokenRequestNotAllowed);
    assert_eq!(renew(&fixture, &hmac, -1), Err(ErrorCode::DelegationTokenRequestNotAllowed));
    assert_eq!(expire(&fixture, &hmac, 2 * DAY_MS), ErrorCode::None);
    let listed: DescribeDelegationTokenResponse =
        fixture.call(3, &DescribeDelegationTokenRequest { owners: None });
    let token = &listed.tokens[0];
    assert_eq!((token.hmac.len(), token.expiry_timestamp - token.issue_timestamp), (0, DAY_MS));
    let response: ExpireDelegationTokenResponse =
        fixture.call(2, &ExpireDelegationTokenRequest { hmac, expiry_time_period_ms: -1 });
    assert_eq!(response.error_code, 0);
}
