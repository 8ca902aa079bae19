//! Decides which credentials the schema registry and the catalog accept: those that a Kafka listener would accept alone
//! from the same client.
//!
//! As in the console, one listener that requires credentials ends anonymous access. An open listener beside it is
//! usually protected by a firewall, which may not cover this port.

use std::net::IpAddr;
use std::sync::Arc;

use chronik_net::tls::{ClientAuth, LiveTls, Stream, TlsError, TlsSettings};
use chronik_net::{ListenerSecurity, Socket};
use chronik_security::Principal;

use super::transport::Caller;
use crate::config::{Config, ListenerSettings, REGISTRY_LISTENER};

/// How an API accepts clients without credentials.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Anonymous {
    #[default]
    Never,
    OverTls,
    Always,
}

impl Anonymous {
    pub(super) fn of(config: &Config, listeners: &[ListenerSettings]) -> Self {
        if config.schema_registry_allow_anonymous { Self::Always } else { Self::of_listeners(listeners) }
    }

    fn of_listeners(listeners: &[ListenerSettings]) -> Self {
        if listeners.iter().any(|listener| listener.is_lenient) {
            Self::Always
        } else if !listeners.iter().all(ListenerSettings::is_anonymous) {
            Self::Never
        } else if listeners.iter().all(|listener| listener.tls.is_some()) {
            Self::OverTls
        } else {
            Self::Always
        }
    }
}

/// What one Kafka listener accepts.
#[derive(Clone, Debug, Default)]
pub(super) struct ListenerPolicy {
    /// `None` is the main listener.
    pub(super) name: Option<Arc<str>>,
    /// The addresses that it listens on.
    pub(super) addresses: Vec<IpAddr>,
    pub(super) accepts_passwords: bool,
    pub(super) accepts_tokens: bool,
    /// Maps certificates to principals, if the registry verifies them against this listener's trust store.
    pub(super) certificates: Option<Arc<ListenerSecurity>>,
}

/// What the node's listeners accept.
#[derive(Debug)]
pub(super) struct Policy {
    pub(super) anonymous: Anonymous,
    pub(super) listeners: Vec<ListenerPolicy>,
}

/// The credentials that are valid on one connection.
#[derive(Clone, Debug, Default)]
pub(super) struct Accepted {
    pub(super) anonymous: Anonymous,
    pub(super) passwords: bool,
    /// The listeners whose tokens are valid.
    pub(super) token_listeners: Vec<Option<Arc<str>>>,
    /// The principal of the client's certificate, or why it has none.
    pub(super) certificate: Option<Result<Principal, String>>,
}

impl Policy {
    /// Returns the registry's policy and TLS configuration. That has the certificate of the first TLS listener, and the
    /// trust store of the first one that authenticates clients by certificate.
    pub(super) fn of(
        config: &Config,
        listeners: &[ListenerSettings],
        sockets: &[Socket],
    ) -> Result<(Self, Option<Arc<LiveTls>>), TlsError> {
        let trusting = listeners.iter().find(|listener| listener.accepts_certificate_alone());
        let trust_store = trusting.and_then(|listener| listener.tls.as_ref()?.trust_store.clone());
        let client_auth = if trusting.is_some() { ClientAuth::Requested } else { ClientAuth::None };
        let tls = listeners.iter().find_map(|listener| listener.tls.clone());
        let tls = tls.map(|tls| {
            LiveTls::open(REGISTRY_LISTENER.to_owned(), TlsSettings { trust_store, client_auth, ..tls })
        });
        Ok((Self::new(Anonymous::of(config, listeners), listeners, trusting, sockets), tls.transpose()?))
    }

    /// The policy of the catalog, whose port requests no certificates.
    pub(super) fn of_catalog(listeners: &[ListenerSettings], sockets: &[Socket]) -> Self {
        Self::new(Anonymous::of_listeners(listeners), listeners, None, sockets)
    }

    fn new(
        anonymous: Anonymous,
        listeners: &[ListenerSettings],
        trusting: Option<&ListenerSettings>,
        sockets: &[Socket],
    ) -> Self {
        let policy_of = |listener: &ListenerSettings| {
            let mut sockets = sockets.iter().filter(|socket| socket.name == listener.name);
            let is_trusting = trusting.is_some_and(|trusting| trusting.name == listener.name);
            ListenerPolicy {
                name: listener.name.clone(),
                addresses: sockets
                    .clone()
                    .filter_map(|socket| Some(socket.socket.local_addr().ok()?.ip()))
                    .collect(),
                accepts_passwords: listener.accepts_password_alone(),
                accepts_tokens: listener.accepts_token_alone(),
                certificates: sockets
                    .next()
                    .filter(|_| is_trusting)
                    .map(|socket| Arc::clone(&socket.security)),
            }
        };
        // The first listener that accepts a token determines its groups.
        let mut listeners: Vec<_> = listeners.iter().collect();
        listeners
            .sort_by_key(|it| it.tokens.as_ref().is_none_or(|tokens| tokens.rules.groups_claim.is_none()));
        Self { anonymous, listeners: listeners.into_iter().map(policy_of).collect() }
    }

    /// The listeners to which the client of a connection can connect too.
    pub(super) fn reachable(&self, stream: &Stream, caller: Caller) -> impl Iterator<Item = &ListenerPolicy> {
        let local = stream.socket().local_addr().ok().map(|address| address.ip().to_canonical());
        self.listeners.iter().filter(move |it| local.is_some_and(|local| it.is_reachable(caller.peer, local)))
    }

    /// The credentials that are valid on a connection.
    pub(super) fn accepted(&self, stream: &Stream, caller: Caller) -> Accepted {
        let mut accepted = Accepted { anonymous: self.anonymous, ..Accepted::default() };
        for listener in self.reachable(stream, caller) {
            accepted.passwords |= listener.accepts_passwords;
            accepted.token_listeners.extend(listener.accepts_tokens.then(|| listener.name.clone()));
            if let (Some(security), Stream::Tls(stream)) = (&listener.certificates, stream) {
                accepted.certificate = security.principal_of(stream).transpose();
            }
        }
        accepted
    }

    /// Lists the kinds of credentials for the log.
    pub(super) fn describe(&self) -> String {
        let any = |accepts: fn(&ListenerPolicy) -> bool| self.listeners.iter().any(accepts);
        let kinds = [
            (self.anonymous != Anonymous::Never).then_some("anonymous clients"),
            any(|listener| listener.accepts_passwords).then_some("passwords"),
            any(|listener| listener.accepts_tokens).then_some("tokens"),
            any(|listener| listener.certificates.is_some()).then_some("certificates"),
        ];
        kinds.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}

impl ListenerPolicy {
    /// Whether a client at `peer`, which has connected to the address `local`, can also connect to this listener.
    fn is_reachable(&self, peer: IpAddr, local: IpAddr) -> bool {
        // The IPv6 wildcard includes IPv4.
        let covers =
            |own: &IpAddr| *own == local || own.is_unspecified() && (own.is_ipv6() || local.is_ipv4());
        peer.is_loopback() || self.addresses.iter().any(covers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_on_another_address_admits_only_clients_on_this_machine() {
        let is_reachable = |own: &str, peer: &str, local: &str| {
            let listener =
                ListenerPolicy { addresses: vec![own.parse().unwrap()], ..ListenerPolicy::default() };
            listener.is_reachable(peer.parse().unwrap(), local.parse().unwrap())
        };
        for own in ["::", "0.0.0.0", "192.0.2.1"] {
            assert!(is_reachable(own, "192.0.2.7", "192.0.2.1"), "{own}");
        }
        for own in ["127.0.0.1", "::1", "198.51.100.1"] {
            assert!(!is_reachable(own, "192.0.2.7", "192.0.2.1"), "{own}");
            assert!(is_reachable(own, "127.0.0.1", "127.0.0.1"), "{own}");
        }
        assert!(!is_reachable("0.0.0.0", "2001:db8::7", "2001:db8::1"));
    }
}
