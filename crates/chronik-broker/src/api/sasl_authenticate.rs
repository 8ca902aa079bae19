//! `SaslAuthenticate` (key 36, versions 0–2): carries SASL tokens for authentication (KIP-152) and re-authentication
//! (KIP-368).
//!
//! Clients that predate this API send raw tokens with only a 4-byte length prefix. The broker responds in the same
//! form, and on failure closes the connection without a response.

use std::sync::Arc;

use bytes::{BufMut as _, BytesMut};
use chronik_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use chronik_security::Mechanism;
use chronik_types::{ErrorCode, Now};

use crate::api::entry::Api;
use crate::authentication::AuthOutcome;
use crate::broker::Broker;
use crate::connection::Connection;
use crate::context::RequestContext;
use crate::reply::{Reply, Responder, Response};
use crate::waiting::Waiting;

/// The handler of this API.
pub(super) struct SaslAuthenticate;

/// The close reason after a failed authentication.
const AUTHENTICATION_FAILED: &str =
    "authentication failed; check the client's credentials and sasl.mechanism";

impl Api for SaslAuthenticate {
    type Request = SaslAuthenticateRequest;
    type Response = SaslAuthenticateResponse;

    const VERSIONS: (i16, i16) = (0, 2);

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: SaslAuthenticateRequest) {
        let (connection, now) = (Arc::clone(&context.connection), context.now);
        if !connection.with_sasl_state(|sasl| sasl.expects_message()) {
            let why = if connection.awaits_authentication() {
                "SaslAuthenticate request received before SaslHandshake"
            } else {
                "SaslAuthenticate request received after successful authentication"
            };
            context.reply(&SaslAuthenticateResponse {
                error_code: ErrorCode::IllegalSaslState.code(),
                error_message: Some(why.to_owned()),
                ..Default::default()
            });
            return;
        }
        let cluster = Arc::clone(&broker.cluster);
        let respond = move |outcome| {
            let (auth_bytes, session_lifetime_ms) = match outcome {
                AuthOutcome::Challenge(bytes) => (bytes, 0),
                AuthOutcome::Success { token, lifetime_ms } => (token, lifetime_ms),
                AuthOutcome::Disconnect(reason) => return context.close_because(reason),
                AuthOutcome::Rejected(text) => {
                    // Delay the failure to slow down password guessing.
                    let response = SaslAuthenticateResponse {
                        error_code: ErrorCode::SaslAuthenticationFailed.code(),
                        error_message: Some(text),
                        ..Default::default()
                    };
                    let connection = Arc::clone(&context.connection);
                    let delay_ms = cluster.config.connection_failed_authentication_delay_ms;
                    let finish = |(context, response): (RequestContext, SaslAuthenticateResponse), _now| {
                        context.reply_and_close(&response, AUTHENTICATION_FAILED.to_owned());
                    };
                    Waiting::new(&cluster, Some(&connection), |_| (context, response), finish)
                        .park(now.monotonic.plus_ms(delay_ms));
                    return;
                }
            };
            context.reply(&SaslAuthenticateResponse {
                auth_bytes: auth_bytes.into(),
                session_lifetime_ms: i64::try_from(session_lifetime_ms).unwrap_or(i64::MAX),
                ..Default::default()
            });
        };
        broker.authenticator.evaluate(now, &connection, &request.auth_bytes, Box::new(respond));
    }
}

/// Handles a raw SASL token, which has no request header.
pub(super) fn handle_raw_token(
    broker: &Arc<Broker>,
    now: Now,
    connection: &Arc<Connection>,
    message: &[u8],
    responder: Responder,
) {
    let client = Arc::clone(connection);
    let cluster = Arc::clone(&broker.cluster);
    let respond = move |outcome| {
        let bytes = match outcome {
            AuthOutcome::Challenge(bytes) => bytes,
            AuthOutcome::Success { token, .. } => {
                client.expect_token(false);
                // GSSAPI ends with the client's token. The client would take another frame for its first response.
                let mechanism = client.with_sasl_state(|sasl| sasl.session.as_ref().map(|it| it.mechanism));
                if mechanism == Some(Mechanism::Gssapi) {
                    return responder(Reply::Nothing);
                }
                token
            }
            AuthOutcome::Disconnect(reason) => return responder(Reply::Close(reason)),
            AuthOutcome::Rejected(_) => {
                let delay_ms = cluster.config.connection_failed_authentication_delay_ms;
                let finish =
                    |responder: Responder, _now| responder(Reply::Close(AUTHENTICATION_FAILED.to_owned()));
                Waiting::new(&cluster, Some(&client), |_| responder, finish)
                    .park(now.monotonic.plus_ms(delay_ms));
                return;
            }
        };
        let mut frame = BytesMut::with_capacity(bytes.len().saturating_add(size_of::<u32>()));
        frame.put_u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        frame.put_slice(&bytes);
        responder(Reply::Response(Response::from(frame.freeze())));
    };
    broker.authenticator.evaluate(now, connection, message, Box::new(respond));
}
