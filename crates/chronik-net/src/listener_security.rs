//! A listener's security settings, and the handshake that precedes the first request.
//!
//! The first byte identifies the protocol: 0x16 starts TLS, and no valid request length starts with it. A peer that
//! uses the wrong protocol gets no response, because a plaintext Java client would read a TLS alert as a response
//! length of 352 MB and run out of memory.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use chronik_broker::Access;
use chronik_security::{Mechanism, Principal};
use chronik_types::NodeId;
use rustls::AlertDescription;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use crate::close_reason::CloseReason;
use crate::creation_rate::CreationRate;
use crate::live::LiveLimits;
use crate::tls::replica_handshake::{self, NODE_FIRST_BYTE};
use crate::tls::{
    LiveTls, NodeAuthentication, NodeKeys, PrincipalRules, Stream, TlsStream, console_handshake,
};

/// How long a node may take to send its first bytes, in milliseconds.
pub(super) const FIRST_BYTES_MS_MAX: u64 = 1_000;

/// The first byte of TLS.
const TLS_HANDSHAKE: u8 = 0x16;
/// The first two bytes of TLS, read as the high half of a request length.
pub(super) const TLS_PREFIX: i64 = 0x1603;

/// The security settings of a listener.
#[derive(Clone, Debug, Default)]
pub struct ListenerSecurity {
    /// The TLS configuration, if TLS is enabled.
    pub tls: Option<Arc<LiveTls>>,
    /// Whether plaintext clients are accepted too, while clients migrate to TLS.
    pub is_tls_optional: bool,
    /// Maps certificate subjects to principals; `None` if certificates do not authenticate clients.
    pub rules: Option<PrincipalRules>,
    /// The SASL mechanisms. Without any, SASL is not required.
    pub mechanisms: Mechanisms,
    /// Whether clients may skip SASL, while they migrate to it.
    pub is_sasl_optional: bool,
    /// This node's id, and how other nodes authenticate to it.
    pub nodes: Option<(NodeId, NodeAuthentication)>,
    /// This listener's connection creation rate, which applies in addition to the node's.
    pub creation_rate: Option<Arc<CreationRate>>,
    /// This listener's `max.connections`, which applies in addition to the node's.
    pub connections: Option<Arc<LiveLimits>>,
    /// `sasl.server.max.receive.size`: the largest request before authentication. `None` is Kafka's default.
    pub unauthenticated_frame_bytes_max: Option<usize>,
    /// Whether this is the controller listener. Its clients count only toward `connections`.
    pub is_controller: bool,
    /// The keys with which a console authenticates, to act on behalf of its users.
    pub console_keys: Option<NodeKeys>,
}

/// The SASL mechanisms that a listener offers, by transport.
#[derive(Clone, Debug, Default)]
pub struct Mechanisms {
    /// Over TLS.
    pub encrypted: Arc<[Mechanism]>,
    /// Without TLS.
    pub plain: Arc<[Mechanism]>,
}

impl ListenerSecurity {
    /// Whether the listener is a broker listener with no TLS, no SASL and no node authentication.
    pub(super) fn is_open(&self) -> bool {
        !self.is_controller
            && self.tls.is_none()
            && self.mechanisms.plain.is_empty()
            && self.node_keys().is_none()
    }

    fn node_keys(&self) -> Option<(NodeId, &NodeKeys)> {
        self.nodes.as_ref().and_then(|(own_id, proof)| Some((*own_id, proof.keys()?)))
    }

    /// Whether a peer that sends node requests is trusted without authentication.
    pub(super) fn trusts_unauthenticated_nodes(&self) -> bool {
        self.nodes.as_ref().is_none_or(|(_, proof)| !proof.is_required())
    }

    /// The `security.protocol` that clients of this listener need.
    fn wanted(&self) -> &'static str {
        match (self.tls.is_some(), self.mechanisms.encrypted.is_empty() || self.is_sasl_optional) {
            (true, true) => "SSL",
            (true, false) => "SASL_SSL",
            (false, true) => "PLAINTEXT",
            (false, false) => "SASL_PLAINTEXT",
        }
    }

    /// Peeks whether the first byte starts the node handshake. Returns `None` if no byte arrives in time.
    pub(super) async fn peek_is_node(&self, stream: &TcpStream) -> Option<bool> {
        if self.node_keys().is_none() {
            return Some(false);
        }
        let mut first = [0];
        let result = timeout(Duration::from_millis(FIRST_BYTES_MS_MAX), stream.peek(&mut first)).await;
        result.ok()?.ok().filter(|len| *len != 0).map(|_| first == [NODE_FIRST_BYTE])
    }

    /// Runs the handshake with a timeout. Returns the stream and the peer's access, or the reason to close.
    pub(super) async fn admit(
        &self,
        stream: TcpStream,
        timeout_ms: u64,
    ) -> Result<(Stream, Access), CloseReason> {
        let deadline = Instant::now() + Duration::from_millis(timeout_ms);
        let mut first = [0];
        let peeked = timeout_at(deadline, stream.peek(&mut first)).await;
        if peeked.map_err(|_| CloseReason::Silent(timeout_ms))?.map_err(CloseReason::Receive)? == 0 {
            return Err(CloseReason::ClientClosed);
        }
        let result = timeout_at(deadline, self.handshake(stream, first)).await;
        result.unwrap_or(Err(CloseReason::Unauthenticated(timeout_ms)))
    }

    async fn handshake(&self, stream: TcpStream, first: [u8; 1]) -> Result<(Stream, Access), CloseReason> {
        if first == [NODE_FIRST_BYTE]
            && let Some((own_id, keys)) = self.node_keys()
        {
            let admitted = replica_handshake::admit(stream, keys, own_id).await;
            let (stream, node) = admitted.map_err(CloseReason::of_handshake)?;
            return Ok((stream, Access { node: Some(node), is_encrypted: true, ..Access::default() }));
        }
        if first == [console_handshake::BEGINNING]
            && let Some(keys) = &self.console_keys
        {
            return console_handshake::admit(stream, keys).await.map_err(CloseReason::of_handshake);
        }
        let is_sasl_optional = self.is_sasl_optional;
        match (&self.tls, first == [TLS_HANDSHAKE]) {
            (Some(tls), true) => {
                let stream =
                    TlsStream::accept(stream, tls.config()).await.map_err(CloseReason::of_handshake)?;
                let certificate_principal = self.certificate_principal(&stream)?;
                let mechanisms = Arc::clone(&self.mechanisms.encrypted);
                let access = Access {
                    mechanisms,
                    is_sasl_optional,
                    certificate_principal,
                    is_encrypted: true,
                    ..Access::default()
                };
                Ok((Stream::Tls(Box::new(stream)), access))
            }
            (Some(_), false) if !self.is_tls_optional => {
                Err(CloseReason::OtherProtocol { actual: "without TLS", wanted: self.wanted() })
            }
            (None, true) => Err(CloseReason::OtherProtocol { actual: "with TLS", wanted: self.wanted() }),
            (tls, false) => {
                let (mechanisms, skips_tls) = (Arc::clone(&self.mechanisms.plain), tls.is_some());
                let access = Access { mechanisms, is_sasl_optional, skips_tls, ..Access::default() };
                Ok((Stream::Plain(stream), access))
            }
        }
    }

    /// The principal of a client that has connected to another port with a certificate that this listener trusts.
    pub fn principal_of(&self, stream: &TlsStream) -> Result<Option<Principal>, String> {
        self.certificate_principal(stream).map_err(|reason| reason.to_string())
    }

    /// The principal of the client's certificate, if it presented one.
    fn certificate_principal(&self, stream: &TlsStream) -> Result<Option<Principal>, CloseReason> {
        let Some(rules) = &self.rules else { return Ok(None) };
        let Some(presented) = stream.peer_certificates().and_then(<[_]>::first) else { return Ok(None) };
        let subject = chronik_tls::subject(presented).ok_or(CloseReason::UnreadableSubject)?;
        match rules.principal(&subject) {
            Ok(Some(principal)) => Ok(Some(principal)),
            Ok(None) => Err(CloseReason::UnknownSubject(subject)),
            Err(_) => Err(CloseReason::CostlyRule(subject)),
        }
    }
}

impl CloseReason {
    /// Whether the client's certificate is missing, invalid or names no user.
    pub(crate) fn rejects_certificate(&self) -> bool {
        matches!(self, Self::UnknownSubject(_) | Self::CostlyRule(_) | Self::UnreadableSubject)
            || matches!(self, Self::Handshake(error) if chronik_tls::rejects_certificate(error))
    }

    /// Classifies a failed TLS handshake.
    fn of_handshake(error: io::Error) -> Self {
        let is_cancelled = matches!(
            error.get_ref().and_then(|cause| cause.downcast_ref()),
            Some(rustls::Error::AlertReceived(
                AlertDescription::CloseNotify | AlertDescription::UserCanceled
            ))
        );
        if is_cancelled {
            Self::ClientClosed
        } else if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::PermissionDenied) {
            Self::Handshake(error)
        } else {
            Self::Receive(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn a_port_probe_or_cancelled_handshake_is_no_authentication_failure() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let silent = runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let _probe = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            ListenerSecurity::default().admit(listener.accept().await.unwrap().0, 1).await.err()
        });
        assert!(matches!(silent, Some(CloseReason::Silent(1))), "{silent:?}");
        let alerted = |alert| {
            CloseReason::of_handshake(io::Error::new(
                io::ErrorKind::InvalidData,
                rustls::Error::AlertReceived(alert),
            ))
        };
        assert!(matches!(alerted(AlertDescription::CloseNotify), CloseReason::ClientClosed));
        assert!(matches!(alerted(AlertDescription::UnknownCA), CloseReason::Handshake(_)));
    }
}
