//! Translates Kafka's listener settings to Chronik's.
//!
//! Kafka defines listeners and advertised addresses in four settings. They map to `bind`, `kafka.port`, `advertise`
//! and, for all listeners but one, `external.listeners`. Startup fails if Chronik would serve a listener with less
//! protection than configured.

use std::collections::{BTreeMap, BTreeSet};

use super::advertise::machine_name;
use super::load::{ConfigError, SettingSource};
use super::security::Protocol;

const LISTENERS: &str = "listeners";
const ADVERTISED: &str = "advertised.listeners";
const PROTOCOLS: &str = "listener.security.protocol.map";
const CONTROLLERS: &str = "controller.listener.names";

/// The names of the settings that are read together.
pub(super) const LISTENER_SETTINGS: &[&str] = &[ADVERTISED, CONTROLLERS, PROTOCOLS, LISTENERS];

/// The name of the listener that every node has.
const PLAINTEXT: &str = "PLAINTEXT";
/// The name of the controller listener if `controller.listener.names` is not set.
const CONTROLLER: &str = "CONTROLLER";

/// The listener settings read so far, from sources of increasing precedence.
#[derive(Clone, Debug, Default)]
pub(super) struct KafkaListeners {
    settings: BTreeMap<&'static str, (String, SettingSource)>,
    /// The settings that the current source has set.
    new: BTreeSet<&'static str>,
}

/// One listener as `NAME://host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// In upper case, as Kafka compares names.
    pub name: String,
    /// A name or an address; an IPv6 address without brackets. Empty for all addresses.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl Listener {
    /// The address to listen on.
    pub(super) fn bind_address(&self) -> String {
        if self.host.is_empty() { "::".to_owned() } else { self.host.clone() }
    }

    /// The address to advertise, as `host:port`. An empty host is the machine's name.
    fn advertised_address(&self) -> String {
        let host =
            if self.host.is_empty() { machine_name().unwrap_or_default() } else { bracketed(&self.host) };
        format!("{host}:{}", self.port)
    }
}

/// A listener as Kafka's settings define it.
pub(super) struct ListenerDefinition {
    /// In upper case.
    pub(super) name: String,
    pub(super) protocol: Protocol,
    /// The setting that names it.
    pub(super) written: SettingSource,
}

/// A Chronik setting, its value, and the Kafka setting that it was derived from.
pub(super) type Translated = (&'static str, String, SettingSource);

impl KafkaListeners {
    /// Records a setting. Returns false if it is not a listener setting.
    pub(super) fn set(&mut self, written: &SettingSource, text: &str) -> bool {
        let Some(&name) = LISTENER_SETTINGS.iter().find(|name| **name == written.name) else { return false };
        self.settings.insert(name, (text.trim().to_owned(), written.clone()));
        self.new.insert(name);
        true
    }

    /// The text of a setting, as it was written.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(|(text, _)| text.as_str()).filter(|text| !text.is_empty())
    }

    /// Returns the translated settings that the source just read has changed.
    pub(super) fn end_source(&mut self) -> Result<Vec<Translated>, ConfigError> {
        let new = std::mem::take(&mut self.new);
        let (listeners, mut advertised) = (self.in_order()?, self.parse(ADVERTISED)?);
        let main_advertised = match listeners.first() {
            Some(main) => advertised.iter().position(|one| one.name == main.name),
            None => advertised.iter().position(|one| one.name == PLAINTEXT).or(Some(0)),
        };
        let main_advertised =
            main_advertised.filter(|at| *at < advertised.len()).map(|at| advertised.remove(at));

        let mut translated = Vec::new();
        let mut put = |of: &str, name, text| {
            if let Some((_, written)) = self.settings.get(of) {
                translated.push((name, text, written.clone()));
            }
        };
        if new.contains(LISTENERS)
            && let Some(main) = listeners.first()
        {
            put(LISTENERS, "bind", main.bind_address());
            put(LISTENERS, "kafka.port", main.port.to_string());
        } else if new.contains(LISTENERS)
            && let Some(controller) = self.controller()
        {
            // The HTTP port of a controller-only node listens there too.
            put(LISTENERS, "bind", controller.bind_address());
        }
        if new.contains(ADVERTISED)
            && let Some(main) = main_advertised
        {
            put(ADVERTISED, "advertise", main.advertised_address());
        }
        let newest = [LISTENERS, ADVERTISED].into_iter().find(|name| new.contains(name));
        if let Some(newest) = newest.filter(|_| listeners.len() > 1) {
            let additional = listeners.iter().skip(1).map(|listener| {
                let address = advertised.iter().find(|one| one.name == listener.name);
                let address = address.map_or_default(|address| format!("={}", address.advertised_address()));
                format!(
                    "{}:{}:{}{address}",
                    listener.name,
                    bracketed(&listener.bind_address()),
                    listener.port
                )
            });
            put(newest, "external.listeners", additional.collect::<Vec<_>>().join(","));
        }
        Ok(translated)
    }

    /// The client listeners, the main listener first.
    fn in_order(&self) -> Result<Vec<Listener>, ConfigError> {
        let mut listeners = self.parse(LISTENERS)?;
        if let Some(main) = listeners.iter().position(|one| one.name == PLAINTEXT) {
            let main = listeners.remove(main);
            listeners.insert(0, main);
        }
        Ok(listeners)
    }

    /// Kafka's definition of a listener, if any. Pass `None` for the main listener.
    pub(super) fn listener_definition(&self, listener: Option<&str>) -> Option<ListenerDefinition> {
        let found = |setting| {
            let mut list =
                if setting == LISTENERS { self.in_order() } else { self.parse(setting) }.ok()?.into_iter();
            match listener {
                None => list.next(),
                Some(name) => list.find(|one| one.name == name),
            }
        };
        [LISTENERS, ADVERTISED].into_iter().find_map(|setting| {
            let name = found(setting)?.name;
            let protocol = Protocol::named(&self.protocol_name(&name))?;
            Some(ListenerDefinition { name, protocol, written: self.settings.get(setting)?.1.clone() })
        })
    }

    /// Whether the current source sets `listeners`, replacing those of earlier sources.
    pub(super) fn are_replaced(&self) -> bool {
        self.new.contains(LISTENERS)
    }

    /// Rejects listeners that cannot be served as configured. Runs after all sources are read, since a later one may
    /// override an error.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let (listeners, advertised) = (self.parse(LISTENERS)?, self.parse(ADVERTISED)?);
        self.check_protocols(LISTENERS, &listeners)?;
        self.check_protocols(ADVERTISED, &advertised)?;
        self.check_names(&listeners, &advertised)
    }

    /// Parses `listeners` or `advertised.listeners`, and returns the client listeners.
    fn parse(&self, name: &'static str) -> Result<Vec<Listener>, ConfigError> {
        let mut listeners = self.parse_all(name)?;
        listeners.retain(|one| !self.is_controller_listener(&one.name));
        Ok(listeners)
    }

    /// Rejects `listeners` that has only controller listeners.
    pub(super) fn check_client_listeners(&self) -> Result<(), ConfigError> {
        match self.settings.get(LISTENERS) {
            Some((text, written)) if !text.is_empty() && self.parse(LISTENERS)?.is_empty() => {
                Err(ConfigError::Contradiction(format!(
                    "{written} is '{text}', but a broker needs a listener for clients; add one such as PLAINTEXT://:9092, or \
                     set process.roles to controller"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The name of the listener at which nodes connect to the controllers: the first of `controller.listener.names`.
    pub(super) fn controller_name(&self) -> String {
        let first = self.text(CONTROLLERS).and_then(|names| names.split(',').next());
        first.unwrap_or(CONTROLLER).trim().to_ascii_uppercase()
    }

    /// This node's controller listener.
    pub(super) fn controller(&self) -> Option<Listener> {
        self.parse_all(LISTENERS).ok()?.into_iter().find(|one| one.name == self.controller_name())
    }

    /// This node's advertised controller listener.
    pub(super) fn advertised_controller(&self) -> Option<Listener> {
        self.parse_all(ADVERTISED).ok()?.into_iter().find(|one| one.name == self.controller_name())
    }

    /// The protocol of the listener with this name, if it is known.
    pub(super) fn protocol(&self, listener: &str) -> Option<Protocol> {
        let name = self.protocol_name(listener);
        // As on Kafka, a controller listener needs no entry in the protocol map.
        let is_default = name == listener && self.is_controller_listener(listener);
        Protocol::named(&name).or(is_default.then_some(Protocol::Plaintext))
    }

    /// Parses `listeners` or `advertised.listeners`.
    fn parse_all(&self, name: &'static str) -> Result<Vec<Listener>, ConfigError> {
        let Some((text, written)) = self.settings.get(name).filter(|(text, _)| !text.is_empty()) else {
            return Ok(Vec::new());
        };
        let refuse = |detail: Option<String>| ConfigError::Value {
            written: written.clone(),
            value: text.clone(),
            form: "a list such as PLAINTEXT://host:9092".to_owned(),
            detail,
        };
        let entries = text.split(',').filter(|entry| !entry.trim().is_empty());
        let all: Vec<Listener> = entries.map(parse_one).collect::<Option<_>>().ok_or_else(|| refuse(None))?;
        let mut names = BTreeSet::new();
        if let Some(twice) = all.iter().find(|one| !names.insert(one.name.clone())) {
            return Err(refuse(Some(format!("{} is listed twice", twice.name))));
        }
        Ok(all)
    }

    fn is_controller_listener(&self, name: &str) -> bool {
        let controllers = self.text(CONTROLLERS).unwrap_or(CONTROLLER);
        controllers.split(',').any(|controller| controller.trim().eq_ignore_ascii_case(name))
    }

    /// The protocol of a listener: its entry in the protocol map, or else its name.
    fn protocol_name(&self, listener: &str) -> String {
        let map = self.text(PROTOCOLS).unwrap_or_default();
        let mut mapped = map.split(',').filter_map(|entry| entry.trim().split_once(':'));
        let found = mapped.find(|(name, _)| name.trim().eq_ignore_ascii_case(listener));
        found.map_or(listener, |(_, protocol)| protocol.trim()).to_ascii_uppercase()
    }

    /// Rejects unknown protocols, which would otherwise be served with less protection than intended.
    fn check_protocols(&self, setting: &str, listeners: &[Listener]) -> Result<(), ConfigError> {
        let Some((_, written)) = self.settings.get(setting) else { return Ok(()) };
        for Listener { name, .. } in listeners {
            let protocol = self.protocol_name(name);
            if Protocol::named(&protocol).is_none() {
                return Err(ConfigError::Unprotected(format!(
                    "{written} has the listener {name} with the unknown protocol {protocol}; map it to \
                     PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL in {PROTOCOLS}"
                )));
            }
        }
        Ok(())
    }

    /// Every advertised listener must exist, as in Kafka.
    fn check_names(&self, listeners: &[Listener], advertised: &[Listener]) -> Result<(), ConfigError> {
        let unknown = advertised.iter().find(|address| !listeners.iter().any(|one| one.name == address.name));
        let (Some(unknown), false) = (unknown, listeners.is_empty()) else { return Ok(()) };
        let written = |name: &str| self.settings.get(name).map_or_default(|(_, written)| written.to_string());
        let names: Vec<&str> = listeners.iter().map(|one| one.name.as_str()).collect();
        Err(ConfigError::Contradiction(format!(
            "{} has the listener {}, but {} does not; add it there, or advertise only listeners among {}",
            written(ADVERTISED),
            unknown.name,
            written(LISTENERS),
            names.join(", ")
        )))
    }
}

fn parse_one(text: &str) -> Option<Listener> {
    let (name, address) = text.trim().split_once("://")?;
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    Some(Listener { name: name.to_ascii_uppercase(), host: host.to_owned(), port: port.parse().ok()? })
}

/// An IPv6 address in brackets, so that a port can follow.
fn bracketed(host: &str) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::super::load::Origin;
    use super::*;

    fn read(settings: &[(&str, &str)]) -> Result<String, String> {
        let mut listeners = KafkaListeners::default();
        for (name, text) in settings {
            let written =
                SettingSource { name: (*name).to_owned(), origin: Origin::File(PathBuf::from("x")) };
            assert!(listeners.set(&written, text), "{name}");
        }
        let translated = listeners.end_source().map_err(|error| error.to_string())?;
        listeners
            .check()
            .and_then(|()| listeners.check_client_listeners())
            .map_err(|error| error.to_string())?;
        let shown = translated.into_iter().map(|(name, text, _)| format!("{name}={text}"));
        Ok(shown.collect::<Vec<_>>().join(" "))
    }

    fn check(settings: &[(&str, &str)], expected: &str) {
        assert_eq!(read(settings).as_deref(), Ok(expected), "{settings:?}");
    }

    fn refused(settings: &[(&str, &str)], parts: &[&str]) {
        let line = read(settings).expect_err("refused");
        assert!(parts.iter().all(|part| line.contains(part)), "{settings:?}: {line}");
    }

    #[test]
    fn single_listener_maps_to_bind_and_port() {
        check(&[(LISTENERS, "PLAINTEXT://:9095")], "bind=:: kafka.port=9095");
        check(&[(LISTENERS, "")], "");
        check(&[(ADVERTISED, "PLAINTEXT://host:1000")], "advertise=host:1000");
        let all = [
            (LISTENERS, "CONTROLLER://:9093,PLAINTEXT://10.0.0.1:9092"),
            (CONTROLLERS, "CONTROLLER"),
            (ADVERTISED, "PLAINTEXT://host:1000,CONTROLLER://host:1001"),
        ];
        check(&all, "bind=10.0.0.1 kafka.port=9092 advertise=host:1000");
        check(&[(LISTENERS, "IN://[::1]:7"), (PROTOCOLS, "OUT:SSL,IN:PLAINTEXT")], "bind=::1 kafka.port=7");
    }

    #[test]
    fn listeners_and_advertised_listeners_are_matched_by_name() {
        let map = (PROTOCOLS, "INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT,PLAINTEXT:PLAINTEXT");
        let listeners = (LISTENERS, "INSIDE://:9092,OUTSIDE://10.0.0.1:9094");
        check(
            &[listeners, map, (ADVERTISED, "outside://b:2,INSIDE://a:1")],
            "bind=:: kafka.port=9092 advertise=a:1 external.listeners=OUTSIDE:10.0.0.1:9094=b:2",
        );
        check(
            &[listeners, map, (ADVERTISED, "OUTSIDE://b:2")],
            "bind=:: kafka.port=9092 external.listeners=OUTSIDE:10.0.0.1:9094=b:2",
        );
        check(&[listeners, map], "bind=:: kafka.port=9092 external.listeners=OUTSIDE:10.0.0.1:9094");
        // `PLAINTEXT` is always the main listener.
        check(
            &[(LISTENERS, "INSIDE://:1,PLAINTEXT://:2"), map, (ADVERTISED, "INSIDE://a:3,PLAINTEXT://b:4")],
            "bind=:: kafka.port=2 advertise=b:4 external.listeners=INSIDE:[::]:1=a:3",
        );
    }

    #[test]
    fn later_source_changes_only_the_settings_it_names() {
        let mut listeners = KafkaListeners::default();
        let written = |name: &str, origin| SettingSource { name: name.to_owned(), origin };
        listeners.set(&written(LISTENERS, Origin::File(PathBuf::from("x"))), "PLAINTEXT://:1");
        assert_eq!(listeners.end_source().expect("possible").len(), 2);
        assert!(listeners.end_source().expect("possible").is_empty());
        let by_variable = written(ADVERTISED, Origin::Environment);
        listeners.set(&by_variable, "PLAINTEXT://host:2");
        let translated = listeners.end_source().expect("possible");
        assert_eq!(translated, [("advertise", "host:2".to_owned(), by_variable)]);
        let additional = written(LISTENERS, Origin::Flag);
        listeners.set(&additional, "PLAINTEXT://:1,OTHER://:3");
        listeners.set(&written(PROTOCOLS, Origin::Flag), "OTHER:PLAINTEXT");
        let translated = listeners.end_source().expect("possible");
        assert!(translated.iter().all(|(_, _, written)| *written == additional), "{translated:?}");
    }

    #[test]
    fn invalid_listeners_are_rejected() {
        refused(
            &[(LISTENERS, "PLAINTEXT://:9092,OTHER://:9093")],
            &["listeners in x has the listener OTHER", "map it to PLAINTEXT"],
        );
        refused(
            &[(LISTENERS, "CLIENTS://:9092"), (PROTOCOLS, "CLIENTS:SASL")],
            &["CLIENTS with the unknown protocol SASL"],
        );
        refused(&[(ADVERTISED, "OTHER://host:1")], &["advertised.listeners in x"]);
        refused(&[(LISTENERS, "PLAINTEXT://:port")], &["listeners in x is 'PLAINTEXT://:port'"]);
        refused(&[(LISTENERS, "CONTROLLER://:9093")], &["needs a listener for clients"]);
        refused(&[(LISTENERS, "PLAINTEXT://:1,plaintext://:2")], &["PLAINTEXT is listed twice"]);
        refused(
            &[(LISTENERS, "PLAINTEXT://:1"), (ADVERTISED, "OTHER://h:1"), (PROTOCOLS, "OTHER:PLAINTEXT")],
            &["advertised.listeners in x has the listener OTHER", "among PLAINTEXT"],
        );
    }
}
