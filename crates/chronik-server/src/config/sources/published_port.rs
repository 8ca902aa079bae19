//! Recognizes the clients that reach a container through a published port (ADR 65).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use chronik_client::FileReader;

use super::Environment;
use crate::config::Directory;
use crate::config::load::Values;

/// The address from which Docker Desktop forwards connections, unless it uses the gateway.
const DOCKER_DESKTOP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 65, 1));
/// The settings with which the user takes over the node's addresses.
const ADDRESS_SETTINGS: [&str; 4] = ["advertise", "bind", "cluster.peers", "cluster.join"];

/// Records the addresses of the container's host, if its clients are to be given `localhost`.
pub(super) fn find_host(values: &mut Values, environment: &Environment, read: FileReader<'_>) {
    // In Kubernetes, other pods can appear with the gateway's address.
    if ADDRESS_SETTINGS.iter().any(|name| values.is_set(name))
        || environment.get("KUBERNETES_SERVICE_HOST").is_some()
        || values.parse::<PathBuf>("data.dir").is_ok_and(|dir| Directory::predates_release_4(&dir, read))
    {
        return;
    }
    let mut text =
        |path: &str| String::from_utf8(read(Path::new(path)).unwrap_or_default()).unwrap_or_default();
    let (v4, v6) = (text("/proc/net/route"), text("/proc/net/ipv6_route"));
    let gateways = v4.lines().filter_map(ipv4_gateway).chain(v6.lines().filter_map(ipv6_gateway));
    values.image.host_addresses =
        gateways.filter(|it| !it.is_unspecified()).chain([DOCKER_DESKTOP]).collect();
    values.note(
        "Clients on the container's host are given localhost and this node's port. If the port is published under \
         another number or for other machines, set CHRONIK_ADVERTISE"
            .to_owned(),
    );
}

fn ipv4_gateway(route: &str) -> Option<IpAddr> {
    let gateway = u32::from_str_radix(route.split_whitespace().nth(2)?, 16).ok()?;
    Some(Ipv4Addr::from(gateway.to_ne_bytes()).into())
}

fn ipv6_gateway(route: &str) -> Option<IpAddr> {
    Some(Ipv6Addr::from(u128::from_str_radix(route.split_whitespace().nth(4)?, 16).ok()?).into())
}
