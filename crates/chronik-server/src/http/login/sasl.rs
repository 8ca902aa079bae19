//! Checks an HTTP client's password or token by running SASL against the broker. So the same credentials are valid as
//! on a listener, and a failure is delayed, counted and logged like any other.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::BytesMut;
use chronik_broker::{Access, Broker, Connection, ConnectionId, Reply};
use chronik_net::Clock;
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request};
use chronik_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use chronik_security::{Mechanism, PlainLogin, TokenError};
use tokio::sync::oneshot;

/// The broker could not check the credentials, which may be right.
pub(in crate::http) struct CheckFailed;

/// The broker has rejected the credentials. For a token, this has the reason.
pub(in crate::http) struct Invalid(pub(in crate::http) Option<TokenError>);

/// What a client presents.
#[derive(Clone, Copy)]
pub(in crate::http) enum Presented<'a> {
    Password(&'a PlainLogin),
    Token(&'a str),
}

/// Authenticates on a listener. Returns the closed connection, which has the principal and the session's lifetime, or
/// why the credentials are invalid.
pub(in crate::http) async fn check(
    broker: &Arc<Broker>,
    clock: &Clock,
    listener: Option<Arc<str>>,
    presented: Presented<'_>,
    from: IpAddr,
) -> Result<Result<Arc<Connection>, Invalid>, CheckFailed> {
    let (mechanism, message) = match presented {
        Presented::Password(login) => {
            (Mechanism::Plain, format!("\0{}\0{}", login.user, login.password.expose()))
        }
        Presented::Token(token) => (Mechanism::OAuthBearer, format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}")),
    };
    let peer = SocketAddr::new(from, 0);
    let access = Access { mechanisms: [mechanism].into(), is_encrypted: true, ..Access::default() };
    let connection =
        Arc::new(Connection::new(ConnectionId::HTTP, peer, peer).by_listener(listener).with_access(access));
    let frames = [
        encode_request(0, None, &SaslHandshakeRequest { mechanism: mechanism.name().to_owned() }, 1),
        encode_request(1, None, &SaslAuthenticateRequest { auth_bytes: message.into_bytes().into() }, 1),
    ];
    let mut is_checked = true;
    for frame in frames {
        let frame = frame.map_err(|_| CheckFailed)?;
        let (sender, response) = oneshot::channel();
        let request = BytesMut::from(frame.get(FRAME_LENGTH_BYTES..).ok_or(CheckFailed)?);
        // The result is read from the connection afterwards.
        broker.handle(clock.now(), &connection, request, Box::new(move |reply| drop(sender.send(reply))));
        is_checked &= matches!(response.await, Ok(Reply::Response(_) | Reply::Last(..)));
    }
    broker.connection_closed(&connection);
    let is_authenticated = connection.is_authenticated(clock.monotonic());
    let invalid = Invalid(connection.token_error());
    if is_checked { Ok(is_authenticated.then_some(connection).ok_or(invalid)) } else { Err(CheckFailed) }
}
