//! What a bug report needs from each node: its build and settings, and its health, metrics and log from the HTTP port.
//!
//! None of it depends on the metadata quorum.

use std::collections::{BTreeMap, BTreeSet};

use chronik_client::{Address, Client, Deadline, Security, http_get};

use crate::configs::{Config, Resource, Source, describe_configs};
use crate::error::AdminError;
use crate::events::Events;
use crate::http_port::{http_addresses, parse};
use crate::layout::Layout;
use crate::probe::describe_cluster;
use crate::upgrade::Versions;

/// The number of topics in one `DescribeConfigs` request.
const TOPICS_PER_REQUEST: usize = 500;

/// The nodes of a cluster, including those that cannot be queried.
#[derive(Debug)]
pub struct Inventory {
    /// The data format and the builds. `None` for Kafka.
    pub versions: Result<Option<Versions>, AdminError>,
    /// The address of each online node's HTTP port, or why it is unknown.
    pub online: BTreeMap<i32, Result<Address, String>>,
    /// The nodes that are offline, or are only controllers.
    pub unlisted: BTreeSet<i32>,
}

impl Inventory {
    /// Fetches it. Each step gets a new deadline, so that a node that hangs does not fail the later ones.
    pub fn fetch(client: &Client, deadline: impl Fn() -> Deadline) -> Self {
        let addresses = http_addresses(client, deadline()).into_iter();
        let online: BTreeMap<_, _> =
            addresses.map(|(node, address)| (node, address.map_err(|error| error.to_string()))).collect();
        let versions = Versions::fetch(client, online.keys().copied(), deadline());
        let registered = versions.iter().flatten().flat_map(|versions| versions.builds.keys().copied());
        let known = describe_cluster(client, deadline()).fenced.into_keys().chain(registered);
        let unlisted = known.filter(|node| !online.contains_key(node)).collect();
        Self { versions, online, unlisted }
    }
}

/// A node's HTTP port.
#[derive(Clone, Copy, Debug)]
pub struct NodePort<'a> {
    /// The address of the port.
    pub address: &'a Address,
    /// The TLS settings and the credentials.
    pub security: &'a Security,
}

impl NodePort<'_> {
    /// Returns the body of a monitoring route, such as `/metrics`.
    pub fn page(self, path: &str, deadline: Deadline) -> Result<String, String> {
        let response =
            http_get(self.address, path, self.security, deadline).map_err(|error| error.to_string())?;
        match response.status {
            200 => Ok(response.body),
            // The body says why the node is not ready.
            503 if path.starts_with("/health/") => Ok(response.body),
            401 => Err(format!("{} requires its metrics token; set CHRONIK_METRICS_TOKEN", self.address)),
            status => Err(format!("{} returned HTTP status {status} for {path}", self.address)),
        }
    }

    /// Returns the node's recent log. A node of 0.6.0 or earlier ignores `log`, and returns its events.
    pub fn log(self, deadline: Deadline) -> Result<Events, String> {
        let response = http_get(self.address, "/api/v1/events?own=1&log=1", self.security, deadline);
        parse(self.address, "events", &response.map_err(|error| error.to_string())?)
    }
}

/// Returns the configs that each topic overrides, or why they cannot be read.
pub fn topic_overrides(
    client: &Client,
    deadline: Deadline,
) -> Result<BTreeMap<String, Result<Vec<Config>, String>>, AdminError> {
    let names: Vec<String> =
        Layout::fetch_all(client, deadline)?.topics.keys().map(ToString::to_string).collect();
    let mut overrides = BTreeMap::new();
    for names in names.chunks(TOPICS_PER_REQUEST) {
        let resources: Vec<Resource> = names.iter().cloned().map(Resource::Topic).collect();
        for (name, configs) in names.iter().zip(describe_configs(client, &resources, None, deadline)?) {
            let own = |all: Vec<Config>| all.into_iter().filter(|it| it.source == Source::Topic).collect();
            overrides.insert(name.clone(), configs.map(own));
        }
    }
    Ok(overrides)
}
