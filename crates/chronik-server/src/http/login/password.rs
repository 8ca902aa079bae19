//! Checks a console user's password by running SASL/PLAIN against the broker. So the same users are valid, and a
//! failure is delayed, counted and audited like any other.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::BytesMut;
use chronik_broker::{Access, Broker, Connection, ConnectionId, Reply};
use chronik_net::Clock;
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request};
use chronik_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use chronik_security::{Mechanism, PlainLogin, Principal};
use tokio::sync::oneshot;

use crate::config::CONSOLE_LISTENER;

/// A connection id that no client has.
const CONNECTION: ConnectionId = ConnectionId(u64::MAX - 1);

/// The broker could not check the password, which may be right.
pub(super) struct PasswordCheckFailed;

/// Returns the authenticated principal, or `None` if the user or the password is wrong.
pub(super) async fn check(
    broker: &Arc<Broker>,
    clock: &Clock,
    login: &PlainLogin,
    from: IpAddr,
) -> Result<Option<Principal>, PasswordCheckFailed> {
    let peer = SocketAddr::new(from, 0);
    let access = Access { mechanisms: [Mechanism::Plain].into(), is_encrypted: true, ..Access::default() };
    let connection = Arc::new(
        Connection::new(CONNECTION, peer, peer)
            .by_listener(Some(CONSOLE_LISTENER.into()))
            .with_access(access),
    );
    let mechanism = Mechanism::Plain.name().to_owned();
    let auth_bytes = format!("\0{}\0{}", login.user, login.password.expose()).into_bytes().into();
    let frames = [
        encode_request(0, None, &SaslHandshakeRequest { mechanism }, 1),
        encode_request(1, None, &SaslAuthenticateRequest { auth_bytes }, 1),
    ];
    let mut is_checked = true;
    for frame in frames {
        let frame = frame.map_err(|_| PasswordCheckFailed)?;
        let (sender, response) = oneshot::channel();
        let request = BytesMut::from(frame.get(FRAME_LENGTH_BYTES..).ok_or(PasswordCheckFailed)?);
        // The result is read from the connection afterwards.
        broker.handle(clock.now(), &connection, request, Box::new(move |reply| drop(sender.send(reply))));
        is_checked &= matches!(response.await, Ok(Reply::Response(_) | Reply::Last(..)));
    }
    let principal =
        connection.is_authenticated(clock.monotonic()).then(|| Principal::clone(&connection.principal()));
    broker.connection_closed(&connection);
    if is_checked { Ok(principal) } else { Err(PasswordCheckFailed) }
}
