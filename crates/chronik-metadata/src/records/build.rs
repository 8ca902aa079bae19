//! The build that a node runs (ADR 63).
//!
//! It is an endpoint of the node's registration, with a name that no listener can have. Earlier releases store that
//! endpoint and ignore it, so it needs no format, and it disappears when the node returns to such a release.

use super::FORMAT_VERSION_MAX;
use super::broker::{BrokerImage, Endpoint};

/// The remedy for a feature that the cluster's format lacks.
pub const FINALIZE_ADVICE: &str = "Upgrade all nodes and run 'chronik upgrade finalize'";

/// The endpoint's name. Its port is the format, and its host has the other fields, separated by spaces.
const LISTENER: &str = "@build";
const UNKNOWN_COMMIT: &str = "-";
const AUTO: &str = "auto";

/// A node's build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Build {
    /// The release's version.
    pub version: String,
    /// The Git commit, if it is known.
    pub commit: Option<String>,
    /// The newest format that it supports.
    pub format_max: u32,
    /// The node's `upgrade.auto.finalize`.
    pub auto_finalizes: bool,
    /// The fingerprint of the node's `delegation.token.secret.key`, if it has one.
    pub token_key: Option<String>,
}

impl Default for Build {
    fn default() -> Self {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        Self { version, commit: None, format_max: FORMAT_VERSION_MAX, auto_finalizes: false, token_key: None }
    }
}

impl Build {
    /// Adds the build to the endpoints of a registration. The endpoint of a role stays the last one.
    pub fn mark(&self, endpoints: &mut Vec<Endpoint>) {
        let commit = self.commit.as_deref().unwrap_or(UNKNOWN_COMMIT);
        let fields = [self.version.as_str(), commit, if self.auto_finalizes { AUTO } else { "manual" }];
        let host = fields.into_iter().chain(self.token_key.as_deref()).collect::<Vec<_>>().join(" ");
        let endpoint =
            Endpoint { listener: LISTENER.to_owned(), host, port: self.format_max, security_protocol: 0 };
        let position = endpoints.iter().take_while(|it| !it.listener.starts_with('@')).count();
        endpoints.insert(position, endpoint);
    }
}

impl BrokerImage {
    /// The build with which the node registered. 0.1.0 to 0.3.0 report none.
    pub fn build(&self) -> Option<Build> {
        let endpoint = self.endpoints.iter().find(|it| it.listener == LISTENER)?;
        let mut fields = endpoint.host.split(' ');
        Some(Build {
            version: fields.next()?.to_owned(),
            commit: fields.next().filter(|it| *it != UNKNOWN_COMMIT).map(str::to_owned),
            format_max: endpoint.port,
            auto_finalizes: fields.next() == Some(AUTO),
            token_key: fields.next().map(str::to_owned),
        })
    }

    /// The endpoints that are network addresses.
    pub fn addresses(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().filter(|it| it.listener != LISTENER)
    }
}
