//! What a listener asks of whoever comes by it, before the first request.
//!
//! The first byte tells who speaks: 0x16 begins TLS, and no length of a request begins with it. What does not fit the listener gets
//! no answer: a Java client without TLS would take an alert for the length of an answer, of 352 MB, and run out of memory.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use chronik_broker::Access;
use chronik_security::{Mechanism, Principal};
use chronik_types::NodeId;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::close_reason::CloseReason;
use crate::creation_rate::CreationRate;
use crate::tls::replica_handshake::{self, NODE_BEGINNING};
use crate::tls::{
    Certificate, LiveTls, NodeKeys, NodeProof, PrincipalRules, Stream, TlsStream, console_handshake,
};

/// How long a node may take to say its first word, in milliseconds.
pub(super) const FIRST_WORDS_MS_MAX: u64 = 1_000;

/// The first byte of TLS.
const TLS_HANDSHAKE: u8 = 0x16;
/// The first two of them, as whoever expects a length takes them.
pub(super) const TLS_BEGINNING: i64 = 0x1603;

/// What a listener asks of clients.
#[derive(Clone, Debug, Default)]
pub struct Entrance {
    /// How it speaks TLS, if it does.
    pub tls: Option<Arc<LiveTls>>,
    /// Clients may come without TLS all the same: for the time in which they learn it.
    pub is_tls_optional: bool,
    /// Which users clients are by their certificates; `None` where certificates do not say who they are.
    pub rules: Option<PrincipalRules>,
    /// How clients log in; nobody has to where there is no way.
    pub mechanisms: Mechanisms,
    /// Clients may leave it, for the time in which they learn to.
    pub is_login_optional: bool,
    /// This node, and how others prove to it that they are nodes.
    pub nodes: Option<(NodeId, NodeProof)>,
    /// How fast clients may connect to this listener, beside the rate of the node.
    pub creation_rate: Option<Arc<CreationRate>>,
    /// How consoles prove that they may ask for their visitors.
    pub console_keys: Option<NodeKeys>,
}

/// How clients log in, by what protects the connection.
#[derive(Clone, Debug, Default)]
pub struct Mechanisms {
    /// Over TLS.
    pub encrypted: Arc<[Mechanism]>,
    /// Without.
    pub plain: Arc<[Mechanism]>,
}

impl Entrance {
    /// Whether clients come in as they are.
    pub(super) fn is_open(&self) -> bool {
        self.tls.is_none() && self.mechanisms.plain.is_empty() && self.node_keys().is_none()
    }

    fn node_keys(&self) -> Option<(NodeId, &NodeKeys)> {
        self.nodes.as_ref().and_then(|(own_id, proof)| Some((*own_id, proof.keys()?)))
    }

    /// Whether whoever asks as a node is one, although he has proved nothing.
    pub(super) fn believes_nodes(&self) -> bool {
        self.nodes.as_ref().is_none_or(|(_, proof)| !proof.is_wanted_of_all())
    }

    /// What a client should set that comes as it should not.
    fn wanted(&self) -> &'static str {
        match (self.tls.is_some(), self.mechanisms.encrypted.is_empty() || self.is_login_optional) {
            (true, true) => "SSL",
            (true, false) => "SASL_SSL",
            (false, true) => "PLAINTEXT",
            (false, false) => "SASL_PLAINTEXT",
        }
    }

    /// Whether the first byte that comes is a node's that is going to prove it; `None` where none comes soon.
    pub(super) async fn is_node_there(&self, stream: &TcpStream) -> Option<bool> {
        if self.node_keys().is_none() {
            return Some(false);
        }
        let mut first = [0];
        let heard = timeout(Duration::from_millis(FIRST_WORDS_MS_MAX), stream.peek(&mut first)).await;
        heard.ok()?.ok().filter(|len| *len != 0).map(|_| first == [NODE_BEGINNING])
    }

    /// Lets a client in, or says why not.
    pub(super) async fn admit(
        &self,
        stream: TcpStream,
        patience_ms: u64,
    ) -> Result<(Stream, Access), CloseReason> {
        let heard = timeout(Duration::from_millis(patience_ms), self.hear(stream)).await;
        heard.unwrap_or(Err(CloseReason::Unproved(patience_ms)))
    }

    async fn hear(&self, stream: TcpStream) -> Result<(Stream, Access), CloseReason> {
        let mut first = [0];
        if stream.peek(&mut first).await.map_err(CloseReason::Receive)? == 0 {
            return Err(CloseReason::ClientClosed);
        }
        if first == [NODE_BEGINNING]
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
        let is_login_optional = self.is_login_optional;
        match (&self.tls, first == [TLS_HANDSHAKE]) {
            (Some(tls), true) => {
                let stream =
                    TlsStream::accept(stream, tls.config()).await.map_err(CloseReason::of_handshake)?;
                let certified = self.certified(&stream)?;
                let mechanisms = Arc::clone(&self.mechanisms.encrypted);
                let access = Access {
                    mechanisms,
                    is_sasl_optional: is_login_optional,
                    certificate_principal: certified,
                    is_encrypted: true,
                    ..Access::default()
                };
                Ok((Stream::Tls(Box::new(stream)), access))
            }
            (Some(_), false) if !self.is_tls_optional => {
                Err(CloseReason::OtherProtocol { spoken: "without TLS", wanted: self.wanted() })
            }
            (None, true) => Err(CloseReason::OtherProtocol { spoken: "TLS", wanted: self.wanted() }),
            (_, false) => {
                let mechanisms = Arc::clone(&self.mechanisms.plain);
                Ok((
                    Stream::Plain(stream),
                    Access { mechanisms, is_sasl_optional: is_login_optional, ..Access::default() },
                ))
            }
        }
    }

    /// Who a client's certificate proves to be there, if it has shown one.
    fn certified(&self, stream: &TlsStream) -> Result<Option<Principal>, CloseReason> {
        let Some(rules) = &self.rules else { return Ok(None) };
        let Some(shown) = stream.peer_certificates().and_then(<[_]>::first) else { return Ok(None) };
        let subject = Certificate::read(shown).map(|certificate| certificate.subject).unwrap_or_default();
        match rules.principal(&subject) {
            Some(principal) => Ok(Some(principal)),
            None => Err(CloseReason::UnknownSubject(subject)),
        }
    }
}

impl CloseReason {
    /// Why a client was not let in that speaks TLS.
    fn of_handshake(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::InvalidData { Self::Handshake(error) } else { Self::Receive(error) }
    }
}
