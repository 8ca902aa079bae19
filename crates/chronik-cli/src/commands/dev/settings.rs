//! The settings of the nodes: the development defaults, and `--set`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::Failure;

/// The differences from a node's own defaults, with their effects.
const DEFAULTS: [(&str, &str, &str); 8] = [
    ("group.initial.rebalance.delay.ms", "0", "a new group does not wait for more members"),
    ("group.streams.initial.rebalance.delay.ms", "0", "nor does a new streams group"),
    ("group.disconnected.member.timeout.ms", "1000", "a killed consumer is removed; -1 turns this off"),
    ("offsets.topic.num.partitions", "3", "internal topics are small"),
    ("transaction.state.log.num.partitions", "3", ""),
    ("share.coordinator.state.topic.num.partitions", "3", ""),
    (RETENTION, "-1", "records with old timestamps are kept"),
    ("console", "write", "the console can change the cluster"),
];

const BUCKET: &str = "remote.storage.url";
/// The default for a cluster with its own bucket, or with the demo's table.
const CHECKPOINTS: (&str, &str, &str) =
    ("remote.log.manager.task.interval.ms", "1000", "records reach tables sooner");
/// The default for a cluster with its own bucket. In another one, each request may cost money.
const COMMITS: (&str, &str, &str) = ("log.iceberg.commit.interval.ms", "1000", "");
/// The default for a cluster with its own bucket, except for the demo.
const CLEANUP: (&str, &str, &str) =
    ("remote.checkpoint.retention.ms", "60000", "deleted records leave the bucket sooner");

const RETENTION: &str = "log.retention.ms";
/// The settings that [`RETENTION`] would override.
const OTHER_RETENTIONS: [&str; 2] = ["log.retention.minutes", "log.retention.hours"];

/// The settings that choose the first node's ports, with their defaults. The other nodes use the next ports.
pub(super) const PORTS: [(&str, u16); 4] =
    [("kafka.port", KAFKA_PORT), ("http.port", 9644), ("schema.registry.port", 8081), ("raft.port", 9192)];
pub(super) const KAFKA_PORT: u16 = 9092;

/// The settings that the supervisor decides, with the remedy for each.
const RESERVED: [(&[&str], &str); 3] = [
    (&["data.dir", "log.dir", "log.dirs", "metadata.log.dir"], "use --data-dir"),
    (&["bind", "http.bind", "advertise", "listeners", "advertised.listeners"], "use --bind and --advertise"),
    (
        &[
            "node.id",
            "broker.id",
            "cluster.enabled",
            "cluster.peers",
            "cluster.join",
            "process.roles",
            "controller.quorum.voters",
            "controller.quorum.bootstrap.servers",
        ],
        "use --nodes",
    ),
];

/// The settings that turn on authentication, with the user `admin`.
const SECRETS: [&str; 4] = ["cluster.secret", "cluster.secret.file", "admin.password", "admin.password.file"];

/// The settings besides a password and TLS with which the nodes of a cluster need a secret.
const ACCESS_CONTROLS: [&str; 2] = ["authorizer.class.name", "sasl.enabled.mechanisms"];
const SECRET_BYTES: usize = 32;

const TLS_CERT: &str = "tls.cert";
const KEY_STORE: &str = "ssl.keystore.location";
const INLINE_CHAIN: &str = "ssl.keystore.certificate.chain";

pub(super) struct Settings {
    /// The values of `--set` and the bucket, by name. The nodes validate them.
    values: BTreeMap<String, String>,
    is_demo: bool,
    /// Whether the bucket is the one in the cluster's directory.
    has_own_bucket: bool,
}

impl Settings {
    /// Parses `NAME=VALUE` pairs. A name may be written as its variable, and its last value applies.
    pub(super) fn parse(pairs: &[String]) -> Result<Self, Failure> {
        let mut values = BTreeMap::new();
        for pair in pairs {
            let (name, value) = pair.split_once('=').unwrap_or_default();
            let name = name.trim();
            let name = name
                .strip_prefix("CHRONIK_")
                .map_or_else(|| name.to_owned(), |rest| rest.to_ascii_lowercase().replace('_', "."));
            if name.is_empty()
                || !name.chars().all(|char| char.is_ascii_alphanumeric() || "._-".contains(char))
            {
                return Err(Failure::usage(format!(
                    "--set '{pair}' should be NAME=VALUE, such as num.partitions=1"
                )));
            }
            if let Some((_, remedy)) = RESERVED.iter().find(|(names, _)| names.contains(&name.as_str())) {
                return Err(Failure::usage(format!(
                    "--set cannot change {name}, which 'chronik dev' sets; {remedy}"
                )));
            }
            values.insert(name, value.trim().to_owned());
        }
        let mut settings = Self { values, is_demo: false, has_own_bucket: false };
        // Without `listeners`, only `tls.cert` turns on TLS. The nodes read a key store instead of that file.
        if settings.has_any(&[KEY_STORE, INLINE_CHAIN]) && !settings.has_tls() {
            settings.values.insert(TLS_CERT.to_owned(), "/dev/null".to_owned());
        }
        Ok(settings)
    }

    /// Returns whether `--set` has neither chosen a bucket nor declined one.
    pub(super) fn needs_bucket(&self) -> bool {
        let is_off = |value: &str| value.eq_ignore_ascii_case("false");
        !(self.has(BUCKET) || self.get("remote.log.storage.system.enable").is_some_and(is_off))
    }

    /// Adds the bucket in the cluster's directory, unless `--set` has decided otherwise.
    pub(super) fn add_bucket(&mut self, url: String, is_demo: bool) {
        (self.is_demo, self.has_own_bucket) = (is_demo, self.needs_bucket());
        if self.has_own_bucket {
            self.values.insert(BUCKET.to_owned(), url);
        }
    }

    pub(super) fn has_bucket(&self) -> bool {
        self.get(BUCKET).is_some()
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub(super) fn is_secured(&self) -> bool {
        self.has_any(&SECRETS)
    }

    pub(super) fn has_tls(&self) -> bool {
        self.get(TLS_CERT).is_some()
    }

    /// Returns the client property that `client-properties` omits, but that a client needs to trust the key store.
    pub(super) fn trust_property(&self) -> Option<String> {
        let (name, value) = match self.get(INLINE_CHAIN) {
            Some(chain) => ("ssl.truststore.certificates", chain),
            None => ("ssl.truststore.password", self.get("ssl.keystore.password")?),
        };
        Some(format!("{name}={}", value.replace('\\', r"\\").replace('\r', r"\r").replace('\n', r"\n")))
    }

    pub(super) fn needs_client_properties(&self) -> bool {
        self.is_secured() || self.has_tls()
    }

    /// Returns a value of `--set`, unless it is empty.
    fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn has_any(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.get(name).is_some())
    }

    /// Generates the secret with which the nodes authenticate each other, if they need one and `--set` has none.
    pub(super) fn add_cluster_secret(&mut self) -> Result<(), Failure> {
        let is_needed = self.needs_client_properties()
            || self.has_any(&ACCESS_CONTROLS)
            || self.get("security").is_some_and(|mode| mode != "off");
        if is_needed && !self.has_any(&["cluster.secret", "cluster.secret.file"]) {
            let mut bytes = [0; SECRET_BYTES];
            getrandom::fill(&mut bytes)
                .map_err(|error| Failure::new(format!("cannot generate the cluster secret: {error}")))?;
            self.values.insert("cluster.secret".to_owned(), STANDARD.encode(bytes));
        }
        Ok(())
    }

    /// Returns a port of the node at `index`. It is 0 if any free port will do.
    pub(super) fn port(&self, name: &str, default: u16, index: u16) -> Result<u16, Failure> {
        let first: Option<u16> = self.values.get(name).map_or(Some(default), |text| text.parse().ok());
        let port = first.and_then(|first| if first == 0 { Some(0) } else { first.checked_add(index) });
        port.ok_or_else(|| {
            Failure::usage(format!("{name} in --set should be a port number, at most {}", u16::MAX - index))
        })
    }

    /// Returns the development defaults that `--set` has not replaced: name, value and effect.
    pub(super) fn defaults(&self) -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
        let has_retention = OTHER_RETENTIONS.iter().any(|name| self.has(name));
        DEFAULTS
            .into_iter()
            .chain((self.has_own_bucket || self.is_demo && self.has_bucket()).then_some(CHECKPOINTS))
            .chain(self.has_own_bucket.then_some(COMMITS))
            .chain((self.has_own_bucket && !self.is_demo).then_some(CLEANUP))
            .filter(move |(name, _, _)| !(self.has(name) || *name == RETENTION && has_retention))
    }

    /// Returns the configuration file that all nodes share. Their flags override its ports.
    pub(super) fn to_toml(&self) -> String {
        let given = self.values.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let mut document = toml_edit::DocumentMut::new();
        for (name, value, _) in self.defaults() {
            document.insert(name, toml_edit::value(value));
        }
        for (name, value) in given {
            document.insert(name, toml_edit::value(value));
        }
        document.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[&str]) -> Result<Settings, Failure> {
        Settings::parse(&pairs.iter().map(|pair| (*pair).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn given_settings_replace_the_defaults_that_would_override_them() {
        let settings =
            parse(&["CHRONIK_CONSOLE=read", "log.retention.hours=1", "rack=a", "rack=\"b=c"]).unwrap();
        let table: toml::Table = settings.to_toml().parse().unwrap();
        let value = |name: &str| table.get(name).and_then(toml::Value::as_str);
        assert_eq!((value("console"), value("rack"), value(RETENTION)), (Some("read"), Some("\"b=c"), None));
        assert_eq!(value("group.initial.rebalance.delay.ms"), Some("0"));
    }

    #[test]
    fn given_bucket_replaces_that_of_the_cluster_and_its_defaults() {
        const GIVEN: &str = "CHRONIK_REMOTE_STORAGE_URL=file:///given";
        for (pair, is_demo, url, defaults) in [
            ("rack=a", false, Some("file:///dev"), [true, true, true]),
            ("rack=a", true, Some("file:///dev"), [true, true, false]),
            (GIVEN, false, Some("file:///given"), [false; 3]),
            (GIVEN, true, Some("file:///given"), [true, false, false]),
            ("remote.storage.url=", true, None, [false; 3]),
            ("remote.log.storage.system.enable=false", false, None, [false; 3]),
        ] {
            let mut settings = parse(&[pair]).unwrap();
            settings.add_bucket("file:///dev".to_owned(), is_demo);
            let found = [CHECKPOINTS, COMMITS, CLEANUP].map(|it| settings.to_toml().contains(it.0));
            assert_eq!((settings.get(BUCKET), found), (url, defaults), "{pair}");
        }
    }

    #[test]
    fn malformed_and_reserved_settings_are_refused() {
        for (pair, text) in [("rack", "NAME=VALUE"), ("=1", "NAME=VALUE"), ("log.dirs=/x", "--data-dir")] {
            assert!(parse(&[pair]).is_err_and(|failure| failure.message.contains(text)), "{pair}");
        }
    }

    #[test]
    fn later_nodes_use_the_next_ports() {
        let settings = parse(&["kafka.port=19092", "raft.port=65535"]).unwrap();
        assert_eq!(settings.port("kafka.port", 0, 2).ok(), Some(19_094));
        assert_eq!(settings.port("http.port", 0, 2).ok(), Some(0));
        assert_eq!(settings.port("raft.port", 9192, 1).ok(), None);
    }
}
