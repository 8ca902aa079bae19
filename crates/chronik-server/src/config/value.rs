//! The value types that only the server parses.

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs as _};

use chronik_config::{Invalid, Value, address_limits};

use super::advertise::Advertise;
use super::contacts::Contacts;
use super::external::ExternalListeners;
use super::peers::Peers;

impl Value for Advertise {
    fn parse(text: &str) -> Result<Self, Invalid> {
        text.parse().map_err(|error: super::advertise::AdvertiseError| Some(error.to_string()))
    }
}

impl Value for Peers {
    fn parse(text: &str) -> Result<Self, Invalid> {
        text.parse().map_err(|error: super::peers::PeersError| Some(error.to_string()))
    }
}

impl Value for Contacts {
    fn parse(text: &str) -> Result<Self, Invalid> {
        text.parse().map_err(Some)
    }
}

impl Value for ExternalListeners {
    fn parse(text: &str) -> Result<Self, Invalid> {
        text.parse().map_err(|error: super::external::ExternalError| Some(error.to_string()))
    }
}

/// Connection limits by client address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressLimits(pub BTreeMap<IpAddr, u32>);

impl Value for AddressLimits {
    fn parse(text: &str) -> Result<Self, Invalid> {
        Self::resolve(text).map_err(Some)
    }
}

impl AddressLimits {
    /// Parses a list of `host:count`, and resolves its host names.
    pub fn resolve(text: &str) -> Result<Self, String> {
        let mut limits = BTreeMap::new();
        for (host, count) in address_limits(text)? {
            let addresses =
                (host, 0).to_socket_addrs().map_err(|error| format!("cannot resolve {host}: {error}"))?;
            limits.extend(addresses.map(|address| (address.ip().to_canonical(), count)));
        }
        Ok(Self(limits))
    }
}

/// The log levels, by logger.
#[derive(Clone, Debug, Default)]
pub struct LogFilter(pub tracing_subscriber::filter::Targets);

impl Value for LogFilter {
    fn parse(text: &str) -> Result<Self, Invalid> {
        // A bare word that is not a level would be read as a module name, and disable all other logging.
        for part in text.split(',') {
            let level = part.rsplit('=').next().unwrap_or(part);
            level.trim().parse::<tracing_subscriber::filter::LevelFilter>().map_err(|_| None)?;
        }
        text.parse().map(Self).map_err(|_| None)
    }
}
