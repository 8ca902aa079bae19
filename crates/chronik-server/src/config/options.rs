//! Parses the merged values by the rows of `chronik-config`.

use std::sync::Arc;

use chronik_config::{SETTINGS, SettingDef, Settings, deref_to_settings};
use chronik_net::tls::{KerberosRules, PrincipalRules};
use chronik_security::JaasFile;

use super::advertise::Advertise;
use super::contacts::Contacts;
use super::external::ExternalListeners;
use super::load::{ConfigError, Errors, Values};
use super::peers::{Peer, Peers};
use super::value::{AddressLimits, LogFilter};
use crate::data_dir::Mode;

/// The effective settings.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// All settings except those below, whose types belong to the server.
    pub settings: Arc<Settings>,
    /// `cluster.peers`.
    pub cluster_peers: Option<Peers>,
    /// `cluster.join`.
    pub cluster_join: Option<Contacts>,
    /// `advertise`.
    pub advertise: Option<Advertise>,
    /// `external.listeners`.
    pub external_listeners: Option<ExternalListeners>,
    /// `max.connections.per.ip.overrides`.
    pub max_connections_per_ip_overrides: Option<AddressLimits>,
    /// `log`.
    pub log: LogFilter,
    /// The source and the text of each value.
    pub values: Values,
    /// The JAAS file or the reason that it is unusable, if one is configured.
    pub(super) jaas_file: Option<Result<JaasFile, String>>,
    /// The address at which other nodes reach this one; `None` for a standalone node.
    pub own_address: Option<Peer>,
    /// The cluster's nodes as persisted in the data directory.
    pub persisted_members: Option<Peers>,
    /// Set if Kafka's quorum settings define this node's cluster.
    pub kraft: Option<super::Kraft>,
    /// Kafka's directories, if `data_dir` is a copy inside them.
    pub(crate) kafka_volume: Option<crate::data_dir::kafka_volume::KafkaVolume>,
    /// Whether the steps of a start take effect.
    pub(crate) mode: Mode,
}

deref_to_settings!(Config);

impl Config {
    pub(super) fn from_values(values: Values) -> Result<Self, ConfigError> {
        let (mut config, mut errors) = (Self::default(), Errors::default());
        for spec in SETTINGS {
            errors.note(config.parse_setting(spec, &values));
        }
        errors.finish()?;
        for (name, text) in values.converted_units() {
            config.set(name, &text).expect("a setting with units has 64 bits");
        }
        Ok(Self { values, ..config })
    }

    fn parse_setting(&mut self, spec: &SettingDef, values: &Values) -> Result<(), ConfigError> {
        let (name, text) = (spec.name, values.text_or_default(spec));
        match name {
            "cluster.peers" => self.cluster_peers = values.parse(name)?,
            "cluster.join" => self.cluster_join = values.parse(name)?,
            "advertise" => self.advertise = values.parse(name)?,
            "external.listeners" => self.external_listeners = values.parse(name)?,
            "max.connections.per.ip.overrides" => {
                self.max_connections_per_ip_overrides = values.parse(name)?;
            }
            "log" => self.log = values.parse(name)?,
            // Each listener parses these two again, with its own overrides.
            "sasl.kerberos.principal.to.local.rules" => drop(values.parse::<KerberosRules>(name)?),
            "ssl.principal.mapping.rules" => drop(values.parse::<PrincipalRules>(name)?),
            _ if !values.is_set(name) && text == spec.default => {}
            _ => spec
                .check(text)
                .and_then(|()| self.set(name, text))
                .map_err(|detail| values.rejection(spec, detail))?,
        }
        Ok(())
    }
}
