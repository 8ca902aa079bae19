//! The `reach` check: a broker must be listening on the IP addresses that the bootstrap hosts resolve to.

use chronik_client::{Bootstrap, Deadline, survey};

use super::Finding;

pub(super) const CHECK: &str = "reach";

pub(super) fn check(bootstrap: &Bootstrap, deadline: Deadline) -> Vec<Finding> {
    let mut findings = Vec::new();
    for address in &bootstrap.addresses {
        let sockets = match survey(address, deadline) {
            Ok(sockets) => sockets,
            Err(error) => {
                findings.push(Finding::error(
                    CHECK,
                    format!("{error}. The address is from {}", bootstrap.origin),
                ));
                continue;
            }
        };
        let works = sockets.iter().find(|(_, is_open)| *is_open).map(|(socket, _)| socket.ip());
        let closed = sockets.iter().find(|(_, is_open)| !is_open).map(|(socket, _)| socket.ip());
        match (works, closed) {
            (None, _) => findings.push(Finding::error(CHECK, format!("nothing is listening on {address}"))),
            // Clients that try only the first IP address fail to connect.
            (Some(works), Some(closed)) if sockets.first().is_some_and(|(_, is_open)| !is_open) => {
                let host = &address.host;
                let sentence = format!(
                    "{host} resolves to {closed} first, but nothing is listening there; {works} works"
                );
                findings
                    .push(Finding::warning(CHECK, sentence).advise(format!("use {works} instead of {host}")));
            }
            (Some(_), _) => {}
        }
    }
    findings
}
