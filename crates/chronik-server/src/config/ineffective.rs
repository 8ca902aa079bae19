//! Finds valid settings that cannot do what was meant: they lack something that they depend on, or another setting
//! defeats them. They are warnings, because nodes run with them.

use chronik_broker::REPLICA_FETCHERS_MAX;
use chronik_broker::config::Authorization;
use chronik_config::{ConsoleAccess, SETTINGS, SecurityMode, SettingDef};
use chronik_metadata::Roles;
use chronik_security::Mechanism;

use super::external::ExternalListeners;
use super::load::Origin;
use super::security::{LISTENER_PREFIX, Protocol};
use super::sources::rank;
use super::{Config, ListenerSettings, is_loopback};

/// Whether some settings have no effect, their names, and the cause with the remedy.
type Rule = (bool, &'static [&'static str], &'static str);

impl Config {
    /// A warning for each such setting.
    pub(crate) fn ineffective_settings(&self) -> Vec<String> {
        let listeners = self.all_listener_settings().unwrap_or_default();
        let mut rules = self.node_rules().to_vec();
        let mut warnings = self.protection_warnings(&listeners);
        // Controllers often share the brokers' settings.
        if self.roles() != Roles::Controller {
            rules.extend(self.security_rules(&listeners));
            rules.extend(self.broker_rules());
            warnings.extend(self.unknown_listeners(&listeners));
            warnings.extend(self.unreachable_listeners());
            warnings.extend(self.overridden_units());
            warnings.extend(self.defeated_numbers());
        }
        for (_, names, cause) in rules.into_iter().filter(|(applies, ..)| *applies) {
            let given = names.iter().filter(|name| self.is_given(name));
            warnings
                .extend(given.map(|name| format!("{} has no effect: {cause}", self.values.written(name))));
        }
        warnings
    }

    /// Whether the operator has set it, to something other than its default.
    fn is_given(&self, name: &str) -> bool {
        let is_default = SettingDef::find(name).is_some_and(|spec| {
            self.values.text(spec).is_some_and(|it| it.eq_ignore_ascii_case(spec.default))
        });
        self.is_explicit(name) && !is_default
    }

    /// Whether the operator has set it, rather than an image or the process.
    pub(crate) fn is_explicit(&self, name: &str) -> bool {
        self.values.is_set(name)
            && !matches!(self.values.written(name).origin, Origin::Default | Origin::Derived(_))
    }

    /// Whether the node tries to open an HTTP port.
    pub(crate) fn has_http_port(&self) -> bool {
        self.http_port.is_some() || self.console != Some(ConsoleAccess::Off)
    }

    fn node_rules(&self) -> [Rule; 3] {
        [
            (
                self.http_port.is_none(),
                &["http.bind"],
                "the default HTTP port is only on 127.0.0.1; set http.port too",
            ),
            (
                !self.has_http_port(),
                &["metrics.token", "metrics.token.file"],
                "this node has no HTTP port; set http.port",
            ),
            (
                !self.auto_leader_rebalance_enable,
                &["leader.imbalance.check.interval.seconds"],
                "auto.leader.rebalance.enable is false",
            ),
        ]
    }

    fn security_rules(&self, listeners: &[ListenerSettings]) -> [Rule; 7] {
        // A node also uses the settings of these listeners when it connects to others.
        let kafka = self.values.listeners();
        let between_nodes: Vec<Protocol> = (self.kraft.iter())
            .flat_map(|kraft| {
                [kafka.protocol(&kafka.controller_name()), kafka.protocol(&kraft.inter_broker.name)]
            })
            .flatten()
            .collect();
        let nodes_use_tls = between_nodes.iter().any(|it| it.is_encrypted());
        let has_tls = nodes_use_tls || listeners.iter().any(|it| it.tls.is_some());
        let has_sasl = between_nodes.iter().any(|it| it.uses_sasl())
            || listeners.iter().any(|it| !it.offered().is_empty());
        let has_tokens = listeners.iter().any(|it| it.offered().contains(&Mechanism::OAuthBearer));
        let maps_certificates =
            nodes_use_tls || listeners.iter().any(ListenerSettings::accepts_certificate_alone);
        let has_key_store =
            self.ssl_keystore_location.is_some() || self.ssl_keystore_certificate_chain.is_some();
        [
            (
                self.security == Some(SecurityMode::Off),
                &["admin.password", "admin.password.file"],
                "security is off; remove one of them",
            ),
            (
                self.security_config().authorization == Authorization::Off,
                &["super.users", "allow.everyone.if.no.acl.found"],
                "ACLs are not enforced, so every client has full access; set cluster.secret or authorizer.class.name",
            ),
            (
                !has_tls,
                &["ssl.keystore.location", "ssl.keystore.certificate.chain"],
                "no listener uses TLS; give one the protocol SSL or SASL_SSL in listeners, or set tls.cert and tls.key",
            ),
            (
                has_key_store,
                &["tls.cert"],
                "the key store in ssl.keystore.* takes precedence; remove one of them",
            ),
            (
                !maps_certificates,
                &["ssl.principal.mapping.rules"],
                "no listener takes the user from a certificate; set ssl.client.auth for an SSL listener",
            ),
            (
                !has_sasl,
                &["sasl.enabled.mechanisms", "connections.max.reauth.ms"],
                "no listener uses SASL; set cluster.secret, or give a listener the protocol SASL_SSL",
            ),
            (
                !has_tokens,
                &["sasl.oauthbearer.jwks.endpoint.url"],
                "no Kafka listener offers OAUTHBEARER; that needs SASL, and TLS or an entry in sasl.enabled.mechanisms",
            ),
        ]
    }

    fn broker_rules(&self) -> [Rule; 5] {
        [
            (
                self.console == Some(ConsoleAccess::Off),
                &["console.client.config", "console.schema.registry.url"],
                "console is off; remove one of them",
            ),
            (
                self.console_oidc_issuer_url.is_none(),
                &["console.oidc.scopes", "console.oidc.session.ms"],
                "single sign-on is off; set console.oidc.issuer.url",
            ),
            (
                self.registry_port().is_none(),
                &["schema.registry.allow.anonymous"],
                "this node serves no schema registry; set schema.registry.port",
            ),
            (
                self.own_address.is_none(),
                &["cluster.voters.max", "cluster.replace.after.ms", "vote.after.loss"],
                "this node is not part of a cluster; set cluster.enabled and cluster.peers",
            ),
            (true, &["compression.lz4.level"], "Chronik has a single LZ4 level"),
        ]
    }

    /// Warns if clients authenticate, but their records or the node's metrics are exposed.
    fn protection_warnings(&self, listeners: &[ListenerSettings]) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.security_mode() != SecurityMode::Off && listeners.iter().all(|it| it.tls.is_none()) {
            let is_readable = |it: &Mechanism| matches!(it, Mechanism::Plain | Mechanism::OAuthBearer);
            let exposed = if listeners.iter().any(|it| it.offered().iter().any(is_readable)) {
                "their credentials and records"
            } else {
                "passwords are not transmitted, but records"
            };
            warnings.push(format!(
                "Clients authenticate without TLS: {exposed} can be read and modified in transit. Set \
                 CHRONIK_TLS_CERT and CHRONIK_TLS_KEY"
            ));
        }
        let for_clients = self.listener_settings().unwrap_or_default();
        if self.token_for_metrics().is_none()
            && self.has_http_port()
            && self.roles() != Roles::Controller
            && for_clients.iter().any(ListenerSettings::requires_authentication)
        {
            warnings.push(
                "Kafka clients must authenticate, but anyone who reaches the HTTP port can read /metrics, /metrics/clients \
                 and /cluster, which name topics, groups and clients. Set CHRONIK_METRICS_TOKEN"
                    .to_owned(),
            );
        }
        warnings
    }

    /// A misspelt name leaves the listener with the general settings.
    fn unknown_listeners(&self, listeners: &[ListenerSettings]) -> Vec<String> {
        let mut names: Vec<String> = listeners.iter().map(|it| it.shown.clone()).collect();
        let controller = self.values.listeners().controller_name();
        names.extend(
            self.kraft
                .iter()
                .map(|_| controller.clone())
                .filter(|name| !listeners.iter().any(|it| it.shown == *name)),
        );
        let warning = |written: &super::SettingSource| {
            let (name, _) = written.name.strip_prefix(LISTENER_PREFIX)?.split_once('.')?;
            let is_known = names.iter().chain([&controller]).any(|known| known.eq_ignore_ascii_case(name));
            (!is_known && !matches!(written.origin, Origin::Derived(_))).then(|| {
                format!(
                    "{written} has no effect: this node has no listener of that name; it has {}",
                    names.join(", ")
                )
            })
        };
        self.values.listener_setting_sources().filter_map(warning).collect()
    }

    fn unreachable_listeners(&self) -> Vec<String> {
        let main = self.advertise.iter().map(|it| ("bind", &self.bind.0, &it.host));
        let external =
            self.external_listeners.iter().flat_map(ExternalListeners::as_slice).filter_map(|it| {
                let (setting, bind) =
                    it.bind.as_ref().map_or(("bind", &self.bind.0), |own| ("external.listeners", own));
                Some((setting, bind, &it.advertised.as_ref()?.0))
            });
        let unreachable =
            main.chain(external).filter(|(_, bind, host)| is_loopback(bind) && !is_loopback(host));
        let warning = |(setting, bind, host)| {
            format!(
                "This node advertises {host}, but {} makes it listen only on {bind}, which other machines cannot \
                 reach. Unless a proxy forwards to it, listen on that host's address",
                self.values.written(setting)
            )
        };
        unreachable.map(warning).collect()
    }

    /// As in Kafka, the finer unit wins, even against a source that otherwise overrides it.
    fn overridden_units(&self) -> Vec<String> {
        let rank_of = |name: &str| rank(&self.values.written(name).origin, false);
        let warning = |coarse: &SettingDef| {
            let units = SettingDef::find(coarse.unit_of?.0)?.units();
            let used = units.map(|unit| unit.name).find(|name| self.values.is_set(name))?;
            (self.is_explicit(coarse.name) && rank_of(used) < rank_of(coarse.name)).then(|| {
                let (coarse, used) = (self.values.written(coarse.name), self.values.written(used));
                format!("{coarse} has no effect: {used} has a finer unit, and takes precedence; remove one of them")
            })
        };
        SETTINGS.iter().filter_map(warning).collect()
    }

    fn defeated_numbers(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut warn = |applies: bool, name: &str, cause: String| {
            if applies && self.is_given(name) {
                let value =
                    SettingDef::find(name).and_then(|spec| self.values.text(spec)).unwrap_or_default();
                warnings.push(format!("{} is '{value}', but {cause}", self.values.written(name)));
            }
        };
        let replicas = if self.own_address.is_some() { self.replication_factor } else { 1 };
        warn(
            i32::from(replicas) < self.min_insync_replicas,
            "min.insync.replicas",
            format!(
                "new topics have a replication factor of {replicas}; as in Kafka, acks=all requires no more replicas \
                 than a partition has"
            ),
        );
        let batch_bytes = usize::try_from(self.message_max_bytes).unwrap_or(0);
        let segment_bytes = usize::try_from(self.log_segment_bytes).unwrap_or(0);
        for (limit, bytes) in [
            ("socket.request.max.bytes", self.socket_request_max_bytes),
            ("log.segment.bytes", segment_bytes),
        ] {
            let cause =
                format!("{} rejects batches above {bytes} bytes; raise it too", self.values.written(limit));
            warn(bytes < batch_bytes, "message.max.bytes", cause);
        }
        warn(
            self.num_replica_fetchers.is_some_and(|count| usize::from(REPLICA_FETCHERS_MAX) < count),
            "num.replica.fetchers",
            format!("this node uses at most {REPLICA_FETCHERS_MAX}"),
        );
        warn(
            !self.log_cleaner_enable,
            "log.cleaner.enable",
            "compacted topics, including __consumer_offsets, then grow without limit; remove it".to_owned(),
        );
        warnings
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use crate::config::{Command, load};

    fn warnings(flags: &str, file: &str) -> Vec<String> {
        let words = ["chronik-server", "--properties=p"].into_iter().chain(flags.split_whitespace());
        match load(words.map(OsString::from), [], |_| Ok(file.into())) {
            Ok(Command::Run(config)) => config.ineffective_settings(),
            other => panic!("{flags}: {other:?}"),
        }
    }

    #[test]
    fn each_ineffective_setting_is_named_with_its_source_until_it_is_repaired() {
        let secured = "--admin-password=pencil --metrics-token=t --tls-cert=c --tls-key=k";
        let cluster = "--cluster-enabled --node-id=1 --cluster-peers=localhost:1:2,localhost:3:4";
        for (flag, context, repaired) in [
            ("--http-bind=::", "", "--http-port=1"),
            ("--metrics-token=t", "--console=off", "--console=off --http-port=1"),
            ("--leader-imbalance-check-interval-seconds=5", "--auto-leader-rebalance-enable=false", ""),
            ("--super-users=User:a", "", secured),
            ("--allow-everyone-if-no-acl-found=true", "", secured),
            ("--admin-password=p", "--security=off", "--metrics-token=t --tls-cert=c --tls-key=k"),
            ("--ssl-keystore-location=s", "", "--listeners=SSL://:1"),
            ("--tls-cert=c", "--ssl-keystore-location=s", "--tls-key=k"),
            ("--ssl-principal-mapping-rules=RULE:a/b/", secured, &format!("{secured} --tls-client-ca=c")),
            ("--sasl-enabled-mechanisms=PLAIN", "", secured),
            ("--console-schema-registry-url=http://r", "--console=off", ""),
            ("--schema-registry-allow-anonymous=true", "", "--schema-registry-port=1"),
            ("--cluster-voters-max=3", "", cluster),
            ("--min-insync-replicas=2", "", cluster),
            ("--message-max-bytes=200MB", "", "--socket-request-max-bytes=201MB"),
            ("--message-max-bytes=2MB", "--log-segment-bytes=1MiB", ""),
            ("--bind=127.0.0.1", "--advertise=broker", "--advertise=localhost"),
        ] {
            let (name, _) = flag.split_once('=').unwrap();
            let found = warnings(&format!("{flag} {context}"), "");
            assert!(matches!(found.as_slice(), [only] if only.contains(name)), "{flag}: {found:?}");
            assert_eq!(warnings(&format!("{flag} {repaired}"), ""), [""; 0], "{flag}");
        }
    }

    #[test]
    fn misspelt_listener_is_named_beside_the_real_ones() {
        let file = |name: &str| format!("listeners=SSL://:1\nlistener.name.{name}.ssl.client.auth=none");
        let flags = "--ssl-keystore-location=s";
        let expected = "listener.name.sls.ssl.client.auth in p has no effect: this node has no listener of that name; it has SSL";
        assert_eq!(warnings(flags, &file("sls")), [expected]);
        assert_eq!(warnings(flags, &file("ssl")), [""; 0]);
    }

    #[test]
    fn coarser_unit_is_reported_only_if_its_source_should_have_won() {
        let found = warnings("--log-retention-hours=1", "log.retention.ms=5");
        assert!(
            found.concat().starts_with("--log-retention-hours has no effect: log.retention.ms in p"),
            "{found:?}"
        );
        assert_eq!(warnings("", "log.retention.hours=1\nlog.retention.ms=5"), [""; 0]);
    }

    #[test]
    fn missing_tls_is_judged_by_the_listeners() {
        let exposure = |flags: &str, file: &str| {
            warnings(&format!("--admin-password=p --metrics-token=t {flags}"), file).concat()
        };
        assert!(exposure("--ssl-keystore-location=s", "").contains("passwords are not transmitted"));
        assert!(exposure("--sasl-enabled-mechanisms=PLAIN", "").contains("their credentials and records"));
        assert_eq!(
            exposure("", "listeners=SASL_SSL://:1\nlistener.name.sasl_ssl.ssl.keystore.location=s"),
            ""
        );
    }
}
