//! The addresses at which the nodes listen, and at which clients reach them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::Arguments;
use super::settings::Settings;

pub(super) const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The variable that the container image sets.
const IMAGE_VARIABLE: &str = "CHRONIK_IMAGE";

#[derive(Clone)]
pub(super) struct Network {
    /// The address that the nodes listen on, in addition to loopback.
    pub(super) bind: IpAddr,
    /// The advertised host.
    pub(super) host: String,
    /// The scheme of the registry's and the catalog's URLs.
    pub(super) scheme: &'static str,
}

impl Network {
    pub(super) fn new(arguments: &Arguments, settings: &Settings) -> Self {
        let bind = arguments.bind.unwrap_or(LOOPBACK);
        let own = if bind.is_unspecified() { LOOPBACK } else { bind };
        let host = arguments.advertise.clone().unwrap_or_else(|| own.to_string());
        // Such a cluster serves anonymous clients only over TLS.
        let scheme = if settings.has_tls() && !settings.is_secured() { "https" } else { "http" };
        Self { bind, host, scheme }
    }
}

/// Returns the addresses of a port's sockets, which together cover `bind` and both loopback addresses.
pub(super) fn listening_addresses(bind: IpAddr) -> Vec<IpAddr> {
    let ipv6 = IpAddr::V6(Ipv6Addr::LOCALHOST);
    match bind {
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => vec![bind],
        IpAddr::V4(Ipv4Addr::UNSPECIFIED | Ipv4Addr::LOCALHOST) => vec![bind, ipv6],
        IpAddr::V6(Ipv6Addr::LOCALHOST) => vec![LOOPBACK, bind],
        IpAddr::V4(_) | IpAddr::V6(_) => vec![bind, LOOPBACK, ipv6],
    }
}

/// Returns a warning if clients elsewhere are expected, but cannot connect.
pub(super) fn warning(arguments: &Arguments, settings: &Settings) -> Option<String> {
    let is_in_container = arguments.command.is_empty() && std::env::var_os(IMAGE_VARIABLE).is_some();
    let clients = match (is_in_container, settings.has("external.listeners")) {
        _ if arguments.bind.is_some() => return None,
        (true, _) => "clients outside this container",
        (false, true) => "the clients of external.listeners on other hosts",
        (false, false) => return None,
    };
    Some(format!("the nodes listen only on loopback, so {clients} cannot connect; add --bind 0.0.0.0"))
}

/// Parses `--advertise`. The nodes validate the name.
pub(super) fn host(text: &str) -> Result<String, &'static str> {
    let host = text.trim_matches(['[', ']']);
    let is_valid = host.parse::<IpAddr>().is_ok() || !host.is_empty() && !host.contains([':', ',']);
    is_valid
        .then(|| host.to_owned())
        .ok_or("expected a host without a port; --set kafka.port=PORT chooses that")
}
