//! Host name verification, with Java's rules.

use std::net::IpAddr;

use rustls::pki_types::ServerName;
use rustls::{CertificateError, Error};

use crate::certificate::{Certificate, DNS_NAME, IP_ADDRESS};
use crate::name;

/// Verifies that a certificate is for `host`. An IP address must be a subject alternative name. A host name is compared
/// with the alternative DNS names or, if there is none, with the common name.
///
/// Returns the host name if the common name matched, so that the caller can apply the CA's name constraints to it.
pub(crate) fn verify<'a>(
    certificate: &Certificate<'_>,
    host: &'a ServerName<'_>,
) -> Result<Option<&'a str>, Error> {
    let addresses = certificate.alternative_names(IP_ADDRESS).into_iter().filter_map(|bytes| {
        <[u8; 4]>::try_from(bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
    });
    let addresses: Vec<IpAddr> = addresses.collect();
    let names = certificate.alternative_names(DNS_NAME);
    let common_name = name::common_name(certificate.subject).filter(|_| names.is_empty());
    let names: Vec<&str> = names.into_iter().filter_map(|name| str::from_utf8(name).ok()).collect();
    if let ServerName::DnsName(host) = host {
        let host = host.as_ref().trim_end_matches('.');
        if names.iter().copied().chain(common_name).any(|pattern| matches(pattern, host)) {
            return Ok(common_name.map(|_| host));
        }
    } else if let ServerName::IpAddress(address) = host
        && addresses.contains(&IpAddr::from(*address))
    {
        return Ok(None);
    }
    let presented = names.iter().map(|name| format!("DNS:{name}"));
    let presented = presented.chain(addresses.iter().map(|address| format!("IP:{address}")));
    let presented = presented.chain(common_name.map(|name| format!("CN={name}"))).collect();
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
}

/// Compares without case. The first label of a pattern with several labels may contain one `*`.
fn matches(pattern: &str, host: &str) -> bool {
    let (pattern, host) = (pattern.to_ascii_lowercase(), host.to_ascii_lowercase());
    let (Some((wanted, wanted_domain)), Some((label, domain))) =
        (pattern.split_once('.'), host.split_once('.'))
    else {
        return pattern == host;
    };
    let fits = |(start, end)| label.strip_prefix(start).is_some_and(|rest: &str| rest.ends_with(end));
    wanted_domain == domain && wanted.split_once('*').map_or(wanted == label, fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_within_the_first_label() {
        for (pattern, host, expected) in [
            ("Broker.Example.com", "broker.example.COM", true),
            ("localhost", "localhost", true),
            ("*.kafka", "broker.kafka", true),
            ("kafka-*.example.com", "kafka-0.example.com", true),
            ("kafka-*.example.com", "zk-0.example.com", false),
            ("ab*ba.example.com", "aba.example.com", false),
            ("*.example.com", "a.b.example.com", false),
            ("*.example.com", "example.com", false),
            ("a.*.com", "a.example.com", false),
            ("*", "localhost", false),
            ("*.", "localhost", false),
            ("example.com\0.evil", "example.com", false),
        ] {
            assert_eq!(matches(pattern, host), expected, "{pattern} {host}");
        }
    }
}
