//! SASL authentication, and the management of SCRAM credentials.

use std::sync::Arc;

use bytes::Bytes;
use chronik_config::Settings;
use chronik_metadata::{CommandBatch, SetFormatVersion};
use chronik_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use chronik_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, ApiVersionsRequest,
    ApiVersionsResponse, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, Message,
    MetadataRequest, MetadataResponse, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse,
};
use chronik_security::{AuthenticationFailure, Mechanism, Principal, ScramClient, ScramMechanism};
use chronik_types::{ErrorCode, TimestampMs};
use parking_lot::Mutex;

use super::{Fixture, LOCAL, Pending, code, connection};
use crate::config::{BrokerConfig, SecurityConfig};
use crate::connection::{Access, Connection};
use crate::reply::{Reply, ResponsePart};

const SHA_256: Mechanism = Mechanism::Scram(ScramMechanism::Sha256);
const SHA_512: Mechanism = Mechanism::Scram(ScramMechanism::Sha512);

/// A broker that requires authentication, with the configured user `admin`.
pub(super) fn secured(reauth_ms_max: u64) -> Fixture {
    let security = SecurityConfig { admin_password: Some("pencil".into()), ..SecurityConfig::default() };
    let mut fixture = Fixture::with_config(BrokerConfig {
        settings: Settings { connections_max_reauth_ms: reauth_ms_max, ..Settings::default() }.into(),
        security,
        ..BrokerConfig::default()
    });
    connect(&mut fixture);
    fixture
}

/// Replaces the fixture's connection with a new, unauthenticated one.
pub(super) fn connect(fixture: &mut Fixture) {
    let access = Access { mechanisms: Mechanism::ALL.into(), ..Access::default() };
    let id = connection(2).id;
    fixture.connection = Arc::new(Connection::new(id, LOCAL, LOCAL).with_access(access));
}

type TokenOutcome = Result<(Principal, TimestampMs), AuthenticationFailure>;

/// Gives the main listener a token validator that responds at once.
fn set_token_check(fixture: &Fixture, check: fn(&str, TimestampMs) -> TokenOutcome) {
    fixture.broker.set_token_check(
        None,
        Arc::new(move |token, now, checked| checked(check(token, now).map_err(Into::into))),
    );
}

pub(super) fn handshake(fixture: &Fixture, version: i16, mechanism: &str) -> ErrorCode {
    let request = SaslHandshakeRequest { mechanism: mechanism.to_owned() };
    let response: SaslHandshakeResponse = take_last_response(&fixture.send(version, &request), version);
    code(response.error_code)
}

pub(super) fn authenticate(fixture: &Fixture, bytes: &[u8]) -> SaslAuthenticateResponse {
    let pending = fixture.send(2, &SaslAuthenticateRequest { auth_bytes: Bytes::copy_from_slice(bytes) });
    if pending.lock().is_none() {
        fixture.advance(100);
    }
    take_last_response(&pending, 2)
}

/// Takes the response, whether or not the connection closes after it.
fn take_last_response<R: Message>(pending: &Pending, version: i16) -> R {
    let mut reply = pending.lock();
    if let Some(Reply::Last(response, _)) = &mut *reply {
        let response = std::mem::take(response);
        *reply = Some(Reply::Response(response));
    }
    drop(reply);
    super::take_response(pending, version)
}

fn authenticate_scram(
    fixture: &Fixture,
    mechanism: ScramMechanism,
    user: &str,
    password: &str,
) -> Result<i64, String> {
    assert_eq!(handshake(fixture, 1, mechanism.name()), ErrorCode::None);
    let (client, first) = ScramClient::begin(mechanism, user, password.into(), "nonce");
    let response = authenticate(fixture, &first);
    assert_eq!(response.error_code, 0, "{response:?}");
    let (proof, second) = client.prove(&response.auth_bytes).unwrap();
    let end = authenticate(fixture, &second);
    if end.error_code != 0 {
        assert_eq!(code(end.error_code), ErrorCode::SaslAuthenticationFailed);
        return Err(end.error_message.unwrap_or_default());
    }
    proof.check(&end.auth_bytes).unwrap();
    Ok(end.session_lifetime_ms)
}

/// Whether a `Metadata` request is served. If not, it closes the connection.
pub(super) fn is_served(fixture: &Fixture) -> bool {
    let pending = fixture.send(12, &MetadataRequest::default());
    if matches!(&*pending.lock(), Some(Reply::Close(_))) {
        return false;
    }
    let _: MetadataResponse = super::take_response(&pending, 12);
    true
}

#[test]
fn only_api_versions_and_sasl_requests_are_served_before_authentication() {
    let mut fixture = secured(0);
    assert!(!is_served(&fixture));
    let _: ApiVersionsResponse = fixture.call(0, &ApiVersionsRequest::default());
    assert!(authenticate_scram(&fixture, ScramMechanism::Sha512, "admin", "pen").is_err());
    connect(&mut fixture);
    assert_eq!(authenticate_scram(&fixture, ScramMechanism::Sha512, "admin", "pencil"), Ok(0));
    assert!(is_served(&fixture));
    assert_eq!(*fixture.connection.principal(), Principal::built_in_admin());
    assert_eq!(
        handshake(&fixture, 1, "PLAIN"),
        ErrorCode::IllegalSaslState,
        "a session that never expires cannot re-authenticate"
    );
    let counts = fixture.broker.authentication_counts();
    assert_eq!((counts[&(SHA_512, true)], counts[&(SHA_512, false)]), (1, 1));
}

#[test]
fn a_wrong_password_and_an_unknown_user_get_the_same_message() {
    let mut fixture = secured(0);
    let mut messages = Vec::new();
    for (user, password) in [("admin", "pen"), ("unknown", "pencil")] {
        messages.push(authenticate_scram(&fixture, ScramMechanism::Sha256, user, password).unwrap_err());
        connect(&mut fixture);
    }
    let expected = "Authentication failed during authentication due to invalid credentials with SASL mechanism SCRAM-SHA-256";
    assert_eq!(messages, [expected, expected]);
}

#[test]
fn plain_tokens_without_request_headers_are_accepted_after_handshake_v0() {
    let mut fixture = secured(0);
    assert_eq!(handshake(&fixture, 0, "PLAIN"), ErrorCode::None);
    assert!(fixture.connection.expects_token());
    let pending = fixture.send_frame(&Bytes::from_static(b"\0admin\0pencil"));
    let reply = pending.lock().take();
    let Some(Reply::Response(response)) = reply else { panic!("{reply:?}") };
    assert!(matches!(&response.parts[..], [ResponsePart::Bytes(bytes)] if bytes[..] == [0; 4]));
    assert!(is_served(&fixture));

    connect(&mut fixture);
    assert_eq!(handshake(&fixture, 0, "PLAIN"), ErrorCode::None);
    let pending = fixture.send_frame(&Bytes::from_static(b"\0a\0b"));
    assert!(pending.lock().is_none(), "a failed authentication is delayed");
    fixture.advance(100);
    assert!(matches!(&*pending.lock(), Some(Reply::Close(_))));
}

#[test]
fn unsupported_mechanisms_and_illegal_states_get_kafkas_error_codes() {
    let mut fixture = secured(0);
    assert_eq!(code(authenticate(&fixture, b"x").error_code), ErrorCode::IllegalSaslState);
    assert_eq!(handshake(&fixture, 1, "NTLM"), ErrorCode::UnsupportedSaslMechanism);
    fixture.connection = connection(3);
    assert_eq!(
        handshake(&fixture, 1, "PLAIN"),
        ErrorCode::IllegalSaslState,
        "this listener does not use SASL"
    );
}

#[test]
fn a_session_expires_unless_its_user_reauthenticates() {
    let fixture = secured(10_000);
    assert_eq!(authenticate_scram(&fixture, ScramMechanism::Sha256, "admin", "pencil"), Ok(10_000));
    fixture.advance(9_000);
    assert!(is_served(&fixture));
    assert_eq!(authenticate_scram(&fixture, ScramMechanism::Sha256, "admin", "pencil"), Ok(10_000));
    assert_eq!(
        handshake(&fixture, 1, SHA_256.name()),
        ErrorCode::IllegalSaslState,
        "at most one re-authentication a second"
    );
    fixture.advance(9_999);
    assert!(is_served(&fixture));
    fixture.advance(1);
    assert!(!is_served(&fixture));
    assert_eq!(handshake(&fixture, 1, "PLAIN"), ErrorCode::None);
    let refused = authenticate(&fixture, b"\0admin\0pencil");
    assert!(refused.error_message.unwrap_or_default().contains("not supported for re-authentication"));
}

#[test]
fn bearer_tokens_are_validated_and_their_expiry_ends_the_session() {
    let mut fixture = secured(0);
    set_token_check(&fixture, |token, now| match token {
        "good" => Ok((Principal::user("svc"), TimestampMs(now.get() + 5_000))),
        _ => Err(AuthenticationFailure::new("invalid signature")),
    });
    assert_eq!(handshake(&fixture, 1, "OAUTHBEARER"), ErrorCode::None);
    let response = authenticate(&fixture, b"n,,\x01auth=Bearer bad\x01\x01");
    assert_eq!((&response.auth_bytes[..], response.error_code), (&br#"{"status":"invalid_token"}"#[..], 0));
    assert_eq!(code(authenticate(&fixture, b"\x01").error_code), ErrorCode::SaslAuthenticationFailed);
    connect(&mut fixture);
    assert_eq!(handshake(&fixture, 1, "OAUTHBEARER"), ErrorCode::None);
    let response = authenticate(&fixture, b"n,,\x01auth=Bearer good\x01\x01");
    assert_eq!((response.error_code, response.session_lifetime_ms), (0, 5_000));
    fixture.advance(5_000);
    assert!(
        !is_served(&fixture),
        "the session expires with its token, although connections.max.reauth.ms is 0"
    );
}

#[test]
fn scram_credentials_are_created_described_and_deleted() {
    let mut fixture = secured(0);
    let upsertion = |name: &str, iterations| {
        let salted = [7; 32];
        ScramCredentialUpsertion {
            name: name.to_owned(),
            mechanism: 1,
            iterations,
            salt: Bytes::from_static(b"salt"),
            salted_password: Bytes::copy_from_slice(&salted),
        }
    };
    let deletion = |name: &str| ScramCredentialDeletion { name: name.to_owned(), mechanism: 1 };
    fixture.connection = connection(3);
    let alter = |fixture: &Fixture, deletions: Vec<_>, upsertions: Vec<_>| -> Vec<(String, ErrorCode)> {
        let request = AlterUserScramCredentialsRequest { deletions, upsertions };
        let response: AlterUserScramCredentialsResponse = fixture.call(0, &request);
        response.results.into_iter().map(|result| (result.user, code(result.error_code))).collect()
    };
    let one = |name: &str, error| vec![(name.to_owned(), error)];
    assert_eq!(
        alter(&fixture, vec![], vec![upsertion("al", 4096)]),
        one("al", ErrorCode::UnsupportedVersion)
    );
    let raise = CommandBatch::new(vec![SetFormatVersion::new(4).into()]);
    fixture.broker.cluster.metadata.propose(raise, Box::new(|outcome| assert!(outcome.is_ok())));

    assert_eq!(alter(&fixture, vec![], vec![upsertion("al", 4096)]), one("al", ErrorCode::None));
    for (name, iterations) in [("al", 4095), ("al", 16_385), ("", 4096), ("admin", 4096)] {
        let refused = alter(&fixture, vec![], vec![upsertion(name, iterations)]);
        assert_eq!(refused, one(name, ErrorCode::UnacceptableCredential));
    }
    let twice = alter(&fixture, vec![deletion("al")], vec![upsertion("al", 4096), upsertion("bo", 4096)]);
    assert_eq!(twice, [one("al", ErrorCode::DuplicateResource), one("bo", ErrorCode::None)].concat());
    let described: DescribeUserScramCredentialsResponse =
        fixture.call(0, &DescribeUserScramCredentialsRequest { users: None });
    let users: Vec<&str> = described.results.iter().map(|result| result.user.as_str()).collect();
    assert_eq!(users, ["al", "bo"]);
    assert_eq!(described.results[0].credential_infos[0].iterations, 4096);
    assert_eq!(alter(&fixture, vec![deletion("al")], vec![]), one("al", ErrorCode::None));
    assert_eq!(alter(&fixture, vec![deletion("al")], vec![]), one("al", ErrorCode::ResourceNotFound));
}

#[test]
fn a_stored_user_authenticates_with_scram_and_plain() {
    let mut fixture = secured(0);
    let credential =
        chronik_security::ScramCredential::from_password(ScramMechanism::Sha256, "tea", b"salt", 4096);
    let set = chronik_metadata::SetScramCredential::new("al", ScramMechanism::Sha256, &credential);
    let batch = CommandBatch::new(vec![SetFormatVersion::new(4).into(), set.into()]);
    fixture.broker.cluster.metadata.propose(batch, Box::new(|outcome| assert!(outcome.is_ok())));
    assert_eq!(authenticate_scram(&fixture, ScramMechanism::Sha256, "al", "tea"), Ok(0));
    // The second attempt uses the cached result.
    for (password, is_right) in [("tea", true), ("tea", true), ("coffee", false)] {
        connect(&mut fixture);
        assert_eq!(handshake(&fixture, 1, "PLAIN"), ErrorCode::None);
        let response = authenticate(&fixture, format!("\0al\0{password}").as_bytes());
        assert_eq!(response.error_code == 0, is_right);
        assert_eq!(is_served(&fixture), is_right);
    }
}

#[test]
fn requests_pipelined_behind_an_authentication_wait_for_it() {
    let fixture = secured(0);
    let produce = 0_i16.to_be_bytes();
    assert!(crate::waits_for_earlier(&fixture.connection, &produce));
    assert!(authenticate_scram(&fixture, ScramMechanism::Sha256, "admin", "pencil").is_ok());
    assert!(!crate::waits_for_earlier(&fixture.connection, &produce));
}

#[test]
fn a_bearer_token_is_accepted_only_with_its_own_authorization_id() {
    let mut fixture = secured(0);
    let check = |_: &str, now: TimestampMs| Ok((Principal::user("svc"), TimestampMs(now.get() + 5_000)));
    set_token_check(&fixture, check);
    for user in ["svc", "admin"] {
        connect(&mut fixture);
        assert_eq!(handshake(&fixture, 1, "OAUTHBEARER"), ErrorCode::None);
        authenticate(&fixture, format!("n,a={user},\x01auth=Bearer good\x01\x01").as_bytes());
        assert_eq!(is_served(&fixture), user == "svc");
    }
    authenticate(&fixture, b"\x01");
    assert_eq!(fixture.broker.authentication_counts()[&(Mechanism::OAuthBearer, false)], 1);
}

#[test]
fn salts_reveal_nothing_about_configured_users_or_their_passwords() {
    let salt = |password: Option<&str>| {
        let security =
            SecurityConfig { admin_password: password.map(Into::into), ..SecurityConfig::default() };
        let mut fixture = Fixture::with_config(BrokerConfig { security, ..BrokerConfig::default() });
        connect(&mut fixture);
        assert_eq!(handshake(&fixture, 1, SHA_256.name()), ErrorCode::None);
        let response = authenticate(&fixture, b"n,,n=admin,r=x").auth_bytes;
        String::from_utf8_lossy(&response).split_once(",s=").unwrap().1.to_owned()
    };
    assert_eq!(salt(Some("pencil")), salt(Some("pen")));
    assert_eq!(salt(Some("pencil")), salt(None));
}

/// Password hashes that wait for the test to run them.
type Hashes = Arc<Mutex<Vec<Box<dyn FnOnce() + Send>>>>;

/// A broker with the stored user `al`, whose password is `tea`.
fn with_held_hashes() -> (Fixture, Hashes) {
    let fixture = secured(0);
    let credential =
        chronik_security::ScramCredential::from_password(ScramMechanism::Sha256, "tea", b"salt", 4096);
    let set = chronik_metadata::SetScramCredential::new("al", ScramMechanism::Sha256, &credential);
    let batch = CommandBatch::new(vec![SetFormatVersion::new(4).into(), set.into()]);
    fixture.broker.cluster.metadata.propose(batch, Box::new(|outcome| assert!(outcome.is_ok())));
    let hashes = Hashes::default();
    let queue = Arc::clone(&hashes);
    fixture.threads.divert_pool_jobs(Box::new(move |hash| {
        queue.lock().push(hash);
        true
    }));
    (fixture, hashes)
}

/// Runs the waiting hashes and returns their number.
fn run_hashes(hashes: &Hashes) -> usize {
    let taken = std::mem::take(&mut *hashes.lock());
    taken.into_iter().map(|hash| hash()).count()
}

fn send_plain(fixture: &mut Fixture, user: &str, password: &str) -> Pending {
    connect(fixture);
    assert_eq!(handshake(fixture, 1, "PLAIN"), ErrorCode::None);
    let auth_bytes = format!("\0{user}\0{password}").into_bytes().into();
    fixture.send(2, &SaslAuthenticateRequest { auth_bytes })
}

#[test]
fn concurrent_plain_authentications_share_a_hash_only_if_their_credentials_are_equal() {
    let (mut fixture, hashes) = with_held_hashes();
    let right: Vec<_> = (0..1_000).map(|_| send_plain(&mut fixture, "al", "tea")).collect();
    let wrong = [send_plain(&mut fixture, "al", "coffee"), send_plain(&mut fixture, "bo", "tea")];
    assert_eq!(run_hashes(&hashes), 3);
    fixture.advance(100);
    let error = |pending| code(take_last_response::<SaslAuthenticateResponse>(pending, 2).error_code);
    assert!(right.iter().all(|pending| error(pending) == ErrorCode::None));
    assert!(wrong.iter().all(|pending| error(pending) == ErrorCode::SaslAuthenticationFailed));
}

#[test]
fn a_full_password_queue_disconnects_without_an_error_and_skips_clients_that_have_left() {
    let (mut fixture, hashes) = with_held_hashes();
    let padding = "x".repeat(60_000);
    let mut disconnected_count = 0;
    for number in 0..200 {
        let pending = send_plain(&mut fixture, "al", &format!("{number}{padding}"));
        disconnected_count += usize::from(matches!(&*pending.lock(), Some(Reply::Close(_))));
        fixture.broker.connection_closed(&fixture.connection);
    }
    assert!(0 < disconnected_count);
    assert_eq!(run_hashes(&hashes) + disconnected_count, 200);
    assert!(fixture.broker.authentication_counts().is_empty(), "no password was checked");
    send_plain(&mut fixture, "al", &padding);
    assert_eq!(run_hashes(&hashes), 1, "the queue has capacity again");
}

#[test]
fn a_token_that_cannot_be_checked_yet_disconnects_without_an_error() {
    let fixture = secured(0);
    set_token_check(&fixture, |_, _| Err(AuthenticationFailure::temporary("no keys")));
    assert_eq!(handshake(&fixture, 1, "OAUTHBEARER"), ErrorCode::None);
    let auth_bytes = Bytes::from_static(b"n,,\x01auth=Bearer good\x01\x01");
    let pending = fixture.send(2, &SaslAuthenticateRequest { auth_bytes });
    assert!(matches!(&*pending.lock(), Some(Reply::Close(_))));
}
