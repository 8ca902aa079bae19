//! Additional listeners, for clients that reach this node by a different route than other nodes do, such as a published
//! container port.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;

use thiserror::Error;

use super::advertise::{Advertise, AdvertiseError};

/// The name of the listener that every node has.
const MAIN: &str = "PLAINTEXT";
/// The maximum number of additional listeners.
const LISTENERS_MAX: usize = 64;
/// The maximum length of a listener name.
const NAME_BYTES_MAX: usize = 64;

/// An additional listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalListener {
    /// The listener name. Its clients receive the addresses that the nodes advertise under the same name.
    pub name: String,
    /// The address to listen on; `None` for that of the main listener.
    pub bind: Option<String>,
    /// The port to listen on.
    pub port: u16,
    /// The advertised host and port; `None` for the address that the client connected to.
    pub advertised: Option<(String, u16)>,
}

/// The value of `external.listeners`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalListeners(Vec<ExternalListener>);

impl ExternalListeners {
    /// The listeners, in the configured order.
    pub fn as_slice(&self) -> &[ExternalListener] {
        &self.0
    }

    /// Advertises each listener that has no advertised address at its port and `host_of` its bind address.
    pub(super) fn advertise_all(&mut self, host_of: impl Fn(Option<&str>) -> String) {
        for ExternalListener { bind, port, advertised, .. } in &mut self.0 {
            advertised.get_or_insert_with(|| (host_of(bind.as_deref()), *port));
        }
    }
}

/// Why a string is not a valid listener list.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ExternalError {
    /// The entry is malformed.
    #[error("'{0}' is not of the form NAME:port=host:port or NAME:address:port=host:port")]
    Form(String),
    /// The listener name is invalid.
    #[error("'{0}' is not a listener name; use up to {NAME_BYTES_MAX} of A-Z, 0-9, '.', '-' and '_'")]
    Name(String),
    /// The name is reserved for the main listener.
    #[error("{MAIN} is the name of the listener at kafka.port")]
    Main,
    /// The bind address is invalid.
    #[error("'{0}' is not an IP address or host name to listen on")]
    Bind(String),
    /// The port is invalid.
    #[error("'{0}' is not a port from 1 to 65535")]
    Port(String),
    /// The advertised address is invalid.
    #[error("'{text}': {source}")]
    Advertise {
        /// The input.
        text: String,
        /// The cause.
        #[source]
        source: AdvertiseError,
    },
    /// Two listeners have the same name or port.
    #[error("'{0}' is listed twice")]
    Duplicate(String),
    /// The list has too many listeners.
    #[error("there are more than {LISTENERS_MAX} listeners")]
    TooMany,
}

impl FromStr for ExternalListeners {
    type Err = ExternalError;

    fn from_str(text: &str) -> Result<Self, ExternalError> {
        let listeners: Vec<ExternalListener> = text.split(',').map(parse_one).collect::<Result<_, _>>()?;
        if listeners.len() > LISTENERS_MAX {
            return Err(ExternalError::TooMany);
        }
        let (mut names, mut ports) = (BTreeSet::new(), BTreeSet::new());
        for listener in &listeners {
            if !names.insert(&listener.name) {
                return Err(ExternalError::Duplicate(listener.name.clone()));
            }
            // As on Kafka, an IPv4 and an IPv6 listener may share a port.
            let address = listener.bind.as_ref().and_then(|bind| bind.parse::<IpAddr>().ok());
            if !ports.insert((listener.port, address.is_some_and(|it| it.is_ipv6() && !it.is_unspecified())))
            {
                return Err(ExternalError::Duplicate(listener.port.to_string()));
            }
        }
        Ok(Self(listeners))
    }
}

fn parse_one(entry: &str) -> Result<ExternalListener, ExternalError> {
    let form = || ExternalError::Form(entry.trim().to_owned());
    let (listener, advertised) = match entry.trim().split_once('=') {
        Some((listener, advertised)) => (listener, Some(advertised)),
        None => (entry.trim(), None),
    };
    let (name, endpoint) = listener.split_once(':').ok_or_else(form)?;
    let is_name = !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && name.bytes().all(|byte| {
            byte.is_ascii_uppercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_' | b'.')
        });
    if !is_name {
        return Err(ExternalError::Name(name.to_owned()));
    }
    if name == MAIN {
        return Err(ExternalError::Main);
    }
    let (bind, port) = match endpoint.rsplit_once(':') {
        Some((bind, port)) => (Some(parse_bind(bind)?), port),
        None => (None, endpoint),
    };
    let port =
        port.parse().ok().filter(|port| *port != 0).ok_or_else(|| ExternalError::Port(port.to_owned()))?;
    let parse_advertised = |text: &str| -> Result<(String, u16), ExternalError> {
        let Advertise { host, port } =
            text.parse().map_err(|source| ExternalError::Advertise { text: text.to_owned(), source })?;
        Ok((host, port.ok_or_else(form)?))
    };
    let advertised = advertised.map(parse_advertised).transpose()?;
    Ok(ExternalListener { name: name.to_owned(), bind, port, advertised })
}

fn parse_bind(text: &str) -> Result<String, ExternalError> {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let is_name_char = |char: char| char.is_ascii_alphanumeric() || matches!(char, '.' | '-' | '_');
    let is_name = !bare.is_empty() && bare.chars().all(is_name_char);
    if is_name || bare.parse::<IpAddr>().is_ok() {
        Ok(bare.to_owned())
    } else {
        Err(ExternalError::Bind(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expects listeners as `name bind port host port`, with a dash for an absent part.
    fn check(text: &str, expected: Result<&[&str], &str>) {
        match (text.parse::<ExternalListeners>(), expected) {
            (Ok(parsed), Ok(expected)) => {
                let shown = |one: &ExternalListener| {
                    let bind = one.bind.as_deref().unwrap_or("-");
                    let address = one.advertised.as_ref().map(|(host, port)| format!("{host} {port}"));
                    format!("{} {bind} {} {}", one.name, one.port, address.as_deref().unwrap_or("-"))
                };
                let found: Vec<String> = parsed.as_slice().iter().map(shown).collect();
                assert_eq!(found, expected, "{text}");
            }
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{text}: {error}"),
            (parsed, expected) => panic!("{text}: {parsed:?}, expected {expected:?}"),
        }
    }

    #[test]
    fn parses_valid_lists_and_explains_invalid_ones() {
        check("EXTERNAL:19092=localhost:9093", Ok(&["EXTERNAL - 19092 localhost 9093"]));
        check("A:1=h:2, B_2:3=[::1]:4", Ok(&["A - 1 h 2", "B_2 - 3 ::1 4"]));
        check("A:10.0.0.1:1=h:2,B:[::]:3,C:4", Ok(&["A 10.0.0.1 1 h 2", "B :: 3 -", "C - 4 -"]));
        check("A:no host:1=h:2", Err("to listen on"));
        check("", Err("form"));
        check("EXTERNAL=localhost:1", Err("form"));
        check("EXTERNAL:1=localhost", Err("form"));
        check("external:1=localhost:1", Err("not a listener name"));
        check("PLAINTEXT:1=localhost:1", Err("kafka.port"));
        check("EXTERNAL:0=localhost:1", Err("not a port"));
        check("EXTERNAL:1=local host:1", Err("not a host name"));
        check("EXTERNAL:1=0.0.0.0:1", Err("wildcard address"));
        check("A:1=h:1,A:2=h:1", Err("'A' is listed twice"));
        check("A:1=h:1,B:1=h:1", Err("'1' is listed twice"));
        check(&["A:1=h:1"; 65].join(","), Err("more than"));
    }
}
