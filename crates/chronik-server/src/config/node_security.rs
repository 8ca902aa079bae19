//! Derives how nodes authenticate each other from Kafka's controller and inter-broker listeners (ADR 40).

use chronik_security::Secret;

use super::directory::Directory;
use super::kraft::Kraft;
use super::load::ConfigError;
use super::options::Config;
use super::security::Protocol;
use super::value::SecurityMode;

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
    pub(super) fn check_node_security(
        &self,
        kraft: &Kraft,
        _directory: Directory,
    ) -> Result<(), ConfigError> {
        if self.node_secret.is_some()
            || self.cluster_secret.is_some() && self.security_mode() != SecurityMode::Off
        {
            return Ok(());
        }
        let listeners = self.values.listeners();
        let names = [listeners.controller_name(), kraft.inter_broker.name.clone()];
        let is_open = names.iter().all(|name| listeners.protocol(name) == Some(Protocol::Plaintext));
        if is_open
            && self.security_mode() == SecurityMode::Off
            && self.authorizer_class_name.is_none()
            && self.tls_cert.is_none()
        {
            return Ok(());
        }
        Err(ConfigError::Unprotected(
            "the nodes cannot authenticate each other; set CHRONIK_NODE_SECRET to the same value on every node".to_owned(),
        ))
    }
}
