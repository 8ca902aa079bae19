//! `SaslHandshake` (key 17, versions 0–1): selects the SASL mechanism (KIP-43). After a version 0 handshake the client
//! sends raw tokens without request headers.

use std::sync::Arc;

use chronik_protocol::messages::{SaslHandshakeRequest, SaslHandshakeResponse};
use chronik_security::Mechanism;
use chronik_types::ErrorCode;

use crate::api::entry::Api;
use crate::audit::LoginOutcome;
use crate::authentication::Authenticator;
use crate::broker::Broker;
use crate::connection::Step;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct SaslHandshake;

impl Api for SaslHandshake {
    type Request = SaslHandshakeRequest;
    type Response = SaslHandshakeResponse;

    const VERSIONS: (i16, i16) = (0, 1);

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: SaslHandshakeRequest) {
        let connection = Arc::clone(&context.connection);
        if !Authenticator::may_begin(&connection, context.now.monotonic) {
            let error_code = ErrorCode::IllegalSaslState.code();
            context.reply(&SaslHandshakeResponse { error_code, ..Default::default() });
            return;
        }
        let offered = &connection.access.mechanisms;
        let mechanisms: Vec<String> = offered.iter().map(ToString::to_string).collect();
        let wanted = request.mechanism.parse().ok().filter(|wanted: &Mechanism| offered.contains(wanted));
        let refuse = |cause| {
            // An unknown name is the client's text, which may be anything.
            let protocol = request.mechanism.parse().map_or("SASL", Mechanism::name);
            broker.cluster.record_login(&connection, protocol, LoginOutcome::Failed { user: None, cause });
        };
        let Some(mechanism) = wanted else {
            refuse("the listener does not offer this mechanism");
            let error_code = ErrorCode::UnsupportedSaslMechanism.code();
            let remedy = if mechanisms.is_empty() {
                "this listener does not use SASL, so set its security.protocol to PLAINTEXT or SSL".to_owned()
            } else {
                format!("set its sasl.mechanism to {}", mechanisms.join(" or "))
            };
            context.reply_and_close(
                &SaslHandshakeResponse { error_code, mechanisms },
                format!("the client requested a SASL mechanism that is not enabled; {remedy}"),
            );
            return;
        };
        connection.with_sasl_state(|sasl| {
            let before = sasl.session.as_ref().map(|session| session.mechanism);
            sasl.step = match before.filter(|before| *before != mechanism) {
                Some(before) => Step::Refused(format!(
                    "SASL mechanism '{mechanism}' requested by client is not supported for re-authentication of \
                     mechanism '{before}'"
                )),
                None => Step::First(mechanism),
            };
        });
        if connection.with_sasl_state(|sasl| matches!(sasl.step, Step::Refused(_))) {
            refuse("re-authentication cannot change the mechanism");
        }
        connection.expect_token(context.version() == 0);
        context.reply(&SaslHandshakeResponse { mechanisms, ..Default::default() });
    }
}
