//! Authenticates nodes to each other with the credentials of a Kafka listener, instead of a shared secret (ADR 40).
//!
//! The TLS handshake comes first. An `SSL` or `SASL_SSL` listener uses its certificates, as Kafka does. Any other uses a
//! key that everyone knows, which only encrypts. This exchange follows:
//!
//! | Accepting node | Connecting node |
//! |---|---|
//! | a nonce | |
//! | | a nonce, its proof, its user name (u16 length) |
//! | a verdict (u8); if it accepts, its own proof | |
//!
//! A proof is an HMAC of both nonces with a key that is derived from that user's password. Without SASL, name and
//! password are empty. The connecting node proves first, so a caller learns nothing to guess a password from.

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aws_lc_rs::{hmac, pbkdf2, rand};
use chronik_security::{Principal, Secret};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{LiveTls, PrincipalRules, Stream};

const NONCE_BYTES: usize = 32;
const PROOF_BYTES: usize = 32;
/// The cost of guessing a password from a recorded proof: SCRAM's minimum.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("it is not zero");
/// The delay before a rejection, in milliseconds: Kafka's default, which slows down guessing.
const REJECTION_DELAY_MS: u64 = 100;

/// The labels of the two proofs, so that neither can be sent back as the other.
const CONNECTING: &[u8] = b"connecting";
const ACCEPTING: &[u8] = b"accepting";

/// The verdicts.
const ACCEPTED: u8 = 0;
const WRONG_CREDENTIALS: u8 = 1;
const NOT_AUTHORIZED: u8 = 2;
const UNCHECKED: u8 = 3;

/// Decides whether a principal at an address may act as a node.
pub type NodeAuthorizer = Box<dyn Fn(&Principal, IpAddr) -> bool + Send + Sync>;

/// A SASL user. The key is derived on first use, because a listener may have many users that are not nodes.
pub struct NodeUser {
    name: String,
    password: Secret,
    key: OnceLock<hmac::Key>,
}

impl NodeUser {
    /// A user with this name and password.
    pub fn new((name, password): (String, Secret)) -> Self {
        Self { name, password, key: OnceLock::new() }
    }

    fn key(&self) -> &hmac::Key {
        self.key.get_or_init(|| {
            let (mut key, salt) = ([0; PROOF_BYTES], format!("chronik node {}", self.name));
            let password = self.password.expose().as_bytes();
            pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, salt.as_bytes(), password, &mut key);
            hmac::Key::new(hmac::HMAC_SHA256, &key)
        })
    }
}

/// The credentials and requirements of the controller listener or the inter-broker listener.
pub struct NodeLogin {
    /// The listener's name.
    pub listener: String,
    /// Its certificates, if it uses TLS.
    pub tls: Option<Arc<LiveTls>>,
    /// Maps a certificate to a principal if the listener does not use SASL.
    pub rules: PrincipalRules,
    /// The user that this node connects as. Name and password are empty without SASL.
    pub own: NodeUser,
    /// The other users that the listener accepts.
    pub users: Vec<NodeUser>,
    /// Decides whether an authenticated caller may act as a node.
    pub authorizer: NodeAuthorizer,
    /// Whether the next layer authenticates callers instead. A broker-only node need not know the controllers' users.
    pub are_callers_checked_later: bool,
}

impl fmt::Debug for NodeLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeLogin").field("listener", &self.listener).finish_non_exhaustive()
    }
}

impl NodeLogin {
    /// Runs the exchange as the connecting node. A rejection has the kind `PermissionDenied`.
    pub(super) async fn prove(&self, stream: &mut Stream) -> io::Result<()> {
        let (mut theirs, ours) = ([0; NONCE_BYTES], nonce()?);
        stream.read_exact(&mut theirs).await?;
        let (name, key) = (self.own.name.as_bytes(), self.own.key());
        let name_len = u16::try_from(name.len()).map_err(io::Error::other)?.to_be_bytes();
        let proof = hmac::sign(key, &[CONNECTING, &theirs, &ours].concat());
        stream.write_all(&[&ours, proof.as_ref(), &name_len, name].concat()).await?;
        stream.flush().await?;
        let Self { listener, own: NodeUser { name, .. }, .. } = self;
        match stream.read_u8().await? {
            ACCEPTED => {}
            UNCHECKED => return Ok(()),
            NOT_AUTHORIZED => {
                return Err(denied(format!(
                    "this node's principal on the listener {listener} may not act as a node; add it to super.users on \
                     every node (the other node's log names it)"
                )));
            }
            _ => {
                return Err(denied(format!(
                    "the user '{name}' was rejected on the listener {listener}; give all nodes the same JAAS username \
                     and password there, or set CHRONIK_NODE_SECRET to the same value on every node"
                )));
            }
        }
        let mut proof = [0; PROOF_BYTES];
        stream.read_exact(&mut proof).await?;
        hmac::verify(key, &[ACCEPTING, &theirs, &ours].concat(), &proof).map_err(|_| {
            denied(format!(
                "the other node does not know the password of '{name}' on the listener {listener}"
            ))
        })
    }

    /// Runs the exchange as the accepting node. A rejection has the kind `PermissionDenied`.
    pub(super) async fn verify(&self, stream: &mut Stream) -> io::Result<()> {
        let (ours, mut theirs, mut proof) = (nonce()?, [0; NONCE_BYTES], [0; PROOF_BYTES]);
        stream.write_all(&ours).await?;
        stream.flush().await?;
        stream.read_exact(&mut theirs).await?;
        stream.read_exact(&mut proof).await?;
        let mut name = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut name).await?;
        if self.are_callers_checked_later {
            stream.write_u8(UNCHECKED).await?;
            return stream.flush().await;
        }

        let message = [CONNECTING, &ours, &theirs].concat();
        let mut users =
            [&self.own].into_iter().chain(&self.users).filter(|user| user.name.as_bytes() == name);
        let user = users.find(|user| hmac::verify(user.key(), &message, &proof).is_ok());
        let listener = &self.listener;
        let address = stream.socket().peer_addr()?.ip().to_canonical();
        let (verdict, text) = match user.and_then(|user| Some((user, self.principal(user, stream)?))) {
            Some((user, principal)) if (self.authorizer)(&principal, address) => {
                let proof = hmac::sign(user.key(), &[ACCEPTING, &ours, &theirs].concat());
                stream.write_all(&[&[ACCEPTED], proof.as_ref()].concat()).await?;
                return stream.flush().await;
            }
            Some((_, principal)) => (
                NOT_AUTHORIZED,
                format!(
                    "{principal} may not act as a node on the listener {listener}; add it to super.users"
                ),
            ),
            None => {
                (WRONG_CREDENTIALS, format!("a node has invalid credentials for the listener {listener}"))
            }
        };
        tokio::time::sleep(Duration::from_millis(REJECTION_DELAY_MS)).await;
        stream.write_u8(verdict).await?;
        stream.flush().await?;
        Err(denied(text))
    }

    /// The caller's principal, as Kafka determines it; `None` if no rule matches its certificate.
    fn principal(&self, user: &NodeUser, stream: &Stream) -> Option<Principal> {
        if !user.name.is_empty() {
            return Some(Principal::user(user.name.as_str()));
        }
        let (Some(_), Stream::Tls(stream)) = (&self.tls, stream) else { return Some(Principal::anonymous()) };
        match stream.peer_certificates().and_then(<[_]>::first) {
            Some(presented) => self.rules.principal(&chronik_tls::subject(presented)?).ok()?,
            None => Some(Principal::anonymous()),
        }
    }
}

fn nonce() -> io::Result<[u8; NONCE_BYTES]> {
    let mut nonce = [0; NONCE_BYTES];
    rand::fill(&mut nonce).map_err(|_| io::Error::other("cannot generate a nonce"))?;
    Ok(nonce)
}

fn denied(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, text)
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::super::NodeKeys;
    use super::*;

    /// A node with this user that also accepts `alice` and `bob`, and authorizes everyone but `bob`.
    fn node(name: &str, password: &str) -> NodeKeys {
        let user = |name: &str, password: &str| NodeUser::new((name.to_owned(), Secret::from(password)));
        NodeKeys::with_login(NodeLogin {
            listener: "BROKER".to_owned(),
            tls: None,
            rules: PrincipalRules::default(),
            own: user(name, password),
            users: vec![user("alice", "a"), user("bob", "b")],
            authorizer: Box::new(|principal, _| *principal != Principal::user("bob")),
            are_callers_checked_later: false,
        })
        .unwrap()
    }

    /// The errors of the connecting and of the accepting node; empty if there is none.
    fn errors(connecting: &NodeKeys, accepting: NodeKeys) -> [String; 2] {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let accepted = tokio::spawn(async move { accepting.accept(listener.accept().await?.0).await });
            let connected = connecting.connect(socket, "localhost").await;
            [connected, accepted.await.unwrap()].map(|it| it.err().map_or_default(|error| error.to_string()))
        })
    }

    #[test]
    fn own_and_listed_users_are_accepted() {
        for (name, password) in [("broker", "secret"), ("alice", "a")] {
            assert_eq!(errors(&node(name, password), node("broker", "secret")), ["", ""]);
        }
    }

    #[test]
    fn wrong_unknown_and_missing_credentials_are_rejected() {
        for (name, password) in [("broker", "wrong"), ("alice", "b"), ("carol", "secret"), ("", "")] {
            let [connecting, accepting] = errors(&node(name, password), node("broker", "secret"));
            assert!(connecting.contains("was rejected on the listener BROKER"), "{connecting}");
            assert!(accepting.contains("invalid credentials"), "{accepting}");
        }
    }

    #[test]
    fn user_without_cluster_action_is_rejected() {
        let [connecting, accepting] = errors(&node("bob", "b"), node("broker", "secret"));
        assert!(connecting.contains("super.users"), "{connecting}");
        assert!(accepting.contains("User:bob may not act as a node"), "{accepting}");
    }
}
