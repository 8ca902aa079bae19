//! Derives how nodes authenticate each other from Kafka's controller and inter-broker listeners (ADR 40).

use chronik_broker::config::Authorization;
use chronik_config::SecurityMode;
use chronik_metadata::Roles;
use chronik_net::tls::{ClientAuth, NodeAuthentication, NodeKeys, PrincipalRules, TlsSettings};
use chronik_security::{Authorizer, Principal, Secret};

use super::directory::Directory;
use super::kraft::Kraft;
use super::load::ConfigError;
use super::options::Config;
use super::security::{ListenerSettings, ListenerView, Protocol};

/// The SASL mechanisms whose JAAS entry has a password that nodes can log in with.
const PASSWORD_MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];

/// The credentials of a listener through which nodes connect to each other.
pub struct LoginSettings {
    /// The listener's name.
    pub listener: String,
    /// Its TLS settings, if it uses TLS.
    pub tls: Option<TlsSettings>,
    /// Its principal mapping rules.
    pub rules: PrincipalRules,
    /// This node's user and password, if it uses SASL.
    pub own: Option<(String, Secret)>,
    /// The other users and passwords that it accepts.
    pub users: Vec<(String, Secret)>,
}

impl LoginSettings {
    /// Kafka's id of the listener's security protocol.
    pub(super) fn protocol_id(&self) -> i32 {
        i32::from(self.tls.is_some()) + 2 * i32::from(self.own.is_some())
    }
}

impl Config {
    /// The values of `node.secret`. The first is used, and all are accepted.
    pub(super) fn node_secrets(&self) -> Vec<Secret> {
        let all = self.node_secret.iter().flat_map(|text| text.expose().split(','));
        all.map(str::trim).map(Secret::from).collect()
    }

    /// Rejects a `node.secret` that is too short or that competes with `cluster.secret`.
    pub(super) fn check_node_secrets(&self, chars_min: usize) -> Result<(), ConfigError> {
        let written = self.values.written("node.secret");
        if self.node_secret.is_some() && self.cluster_secret.is_some() {
            let cluster = self.values.written("cluster.secret");
            return Err(ConfigError::Contradiction(format!(
                "{cluster} already authenticates the nodes; remove {written}"
            )));
        }
        if self.node_secrets().iter().any(|secret| secret.expose().chars().count() < chars_min) {
            return Err(ConfigError::Unprotected(format!(
                "{written} needs at least {chars_min} characters; generate one with: openssl rand -base64 32"
            )));
        }
        Ok(())
    }

    /// Rejects settings under which the traffic between nodes would be less protected than on Kafka.
    pub(super) fn check_node_security(&self, kraft: &Kraft, directory: Directory) -> Result<(), ConfigError> {
        if self.has_node_keys() {
            return Ok(());
        }
        if self.security_mode() != SecurityMode::Off {
            return Err(unprotected(&format!(
                "{} is set, but the nodes have no secret",
                self.values.written("admin.password")
            )));
        }
        let controller = self.controller_login()?;
        if kraft.roles != Roles::Controller {
            self.inter_broker_login(kraft)?;
        }
        let is_anonymous = controller.as_ref().is_none_or(|login| {
            login.own.is_none() && login.tls.as_ref().is_none_or(|tls| tls.client_auth == ClientAuth::None)
        });
        let is_denied = self.node_authorizer().is_some_and(|it| !it.is_super_user(&Principal::anonymous()));
        if is_anonymous && is_denied && kraft.roles != Roles::Broker && !self.allow_everyone_if_no_acl_found {
            return Err(unprotected(&format!(
                "nodes are anonymous on the listener {}, and {} denies User:ANONYMOUS unless it is in super.users",
                self.values.listeners().controller_name(),
                self.values.written("authorizer.class.name"),
            )));
        }
        // An upgrade must not open a way around the listeners' protection.
        let is_protected =
            |listener: &ListenerSettings| listener.tls.is_some() || !listener.mechanisms.plain.is_empty();
        if is_anonymous
            && kraft.starts_alone
            && directory.is_earlier_single_node()
            && (self.authorizer_class_name.is_some() || self.listener_settings()?.iter().any(is_protected))
        {
            return Err(unprotected(
                "an earlier release ran it without a controller listener, which would be open to anyone",
            ));
        }
        Ok(())
    }

    /// Whether a secret authenticates the nodes.
    fn has_node_keys(&self) -> bool {
        self.node_secret.is_some()
            || self.cluster_secret.is_some() && self.security_mode() != SecurityMode::Off
    }

    /// The authorizer that decides who may act as a node, if there is one.
    pub fn node_authorizer(&self) -> Option<Authorizer> {
        let security = self.security_config();
        (security.authorization != Authorization::Off)
            .then(|| Authorizer::new(security.super_users, self.allow_everyone_if_no_acl_found))
    }

    /// How nodes log in on the Raft port, unless a secret replaces that or nothing is required.
    pub fn controller_login(&self) -> Result<Option<LoginSettings>, ConfigError> {
        let listeners = self.values.listeners();
        let name = listeners.controller_name();
        self.login(&name, listeners.protocol(&name), self.sasl_mechanism_controller_protocol.as_deref())
    }

    /// How nodes log in on the inter-broker listener, unless a secret replaces that or nothing is required.
    pub fn inter_broker_login(&self, kraft: &Kraft) -> Result<Option<LoginSettings>, ConfigError> {
        let name = &kraft.inter_broker.name;
        // A listener that only Chronik's settings define uses TLS if there is a certificate.
        let is_own_tls = self.tls_cert.is_some() && self.values.listener_definition(Some(name)).is_none();
        let protocol = if is_own_tls { Some(Protocol::Ssl) } else { self.values.listeners().protocol(name) };
        self.login(name, protocol, self.sasl_mechanism_inter_broker_protocol.as_deref())
    }

    fn login(
        &self,
        listener: &str,
        protocol: Option<Protocol>,
        mechanism: Option<&str>,
    ) -> Result<Option<LoginSettings>, ConfigError> {
        if self.has_node_keys() {
            return Ok(None);
        }
        let Some(protocol) = protocol else {
            return Err(ConfigError::Unprotected(format!(
                "the listener {listener} has no known protocol; map it to PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL in \
                 listener.security.protocol.map"
            )));
        };
        if protocol == Protocol::Plaintext && self.node_authorizer().is_none() {
            return Ok(None);
        }
        let because = format!(
            "nodes connect to each other through the listener {listener} with the protocol {protocol}"
        );
        let view = ListenerView {
            config: self,
            name: listener.to_ascii_lowercase(),
            is_from_kafka: true,
            is_sasl_ssl: protocol == Protocol::SaslSsl,
        };
        let mut login = LoginSettings {
            listener: listener.to_owned(),
            tls: protocol.is_encrypted().then(|| view.tls(&because)).transpose()?,
            rules: view.rules()?,
            own: None,
            users: Vec::new(),
        };
        if protocol.uses_sasl() {
            let is_wanted = |known: &&str| mechanism.is_none_or(|wanted| wanted.eq_ignore_ascii_case(known));
            let logins = PASSWORD_MECHANISMS.into_iter().filter(is_wanted);
            let mut logins =
                logins.filter_map(|mechanism| Some((mechanism, self.jaas_login(listener, mechanism)?)));
            let is_complete =
                |(name, password): &(String, Secret)| !name.is_empty() && !password.expose().is_empty();
            let Some((mechanism, own)) = logins.find(|(_, own)| is_complete(own)) else {
                if let Some(other) = mechanism.filter(|it| it.eq_ignore_ascii_case("GSSAPI")) {
                    return Err(unprotected(&format!(
                        "{because}, but nodes do not use {other} with each other"
                    )));
                }
                return Err(unprotected(&format!(
                    "{because}, but its JAAS configuration has no username and password for PLAIN or SCRAM between nodes"
                )));
            };
            login.own = Some(own);
            if mechanism == "PLAIN" {
                login.users = self.jaas_plain_users(listener);
            }
        }
        Ok(Some(login))
    }
}

fn unprotected(cause: &str) -> ConfigError {
    ConfigError::Unprotected(format!("{cause}; set CHRONIK_NODE_SECRET to the same value on every node"))
}

/// What to do about another node that does not authenticate, although this one requires it.
pub fn node_security_remedy(proof: &NodeAuthentication) -> String {
    match proof.keys().and_then(NodeKeys::listener) {
        Some(listener) => format!("give the listener {listener} the same protocol, and the same authorizer, on every node"),
        None => "set CHRONIK_CLUSTER_SECRET there to the same value as on the other nodes, or CHRONIK_NODE_SECRET if they use that"
            .to_owned(),
    }
}
