//! A Chronik cluster's data format and its nodes' builds, and the finalization of an upgrade.

use std::collections::BTreeMap;
use std::fmt;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::describe_builds_response::DescribedBuild;
use chronik_protocol::messages::update_features_request::FeatureUpdateKey;
use chronik_protocol::messages::{ApiVersionsRequest, DescribeBuildsRequest, UpdateFeaturesRequest};
use chronik_types::ErrorCode;
use serde::Serialize;

use crate::error::{AdminError, reason, to_error};
use crate::layout::Layout;
use crate::released::{Route, Target};

const FORMAT_FEATURE: &str = "chronik.format.version";
/// The version that all releases up to 0.3.0 print. They register no build.
const EARLY_VERSION: &str = "0.1.0";
/// The feature by which 0.3.0 is recognized, and its data format.
const RELEASE_3: (&str, i16) = ("chronik.link.version", 8);
const FINALIZE: &str = "cannot finalize the upgrade";

/// The build that a node runs, or ran when it was last online.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeBuild {
    /// The release's version.
    pub version: String,
    /// The Git commit, if it is known.
    pub commit: Option<String>,
    /// The newest data format that the node supports. 0.1.0 to 0.3.0 do not report it.
    pub data_format_max: Option<i16>,
    /// The node's `upgrade.auto.finalize`.
    pub auto_finalizes: bool,
}

impl NodeBuild {
    fn read(build: DescribedBuild) -> Self {
        Self {
            version: build.version.unwrap_or_else(|| EARLY_VERSION.to_owned()),
            commit: build.commit,
            data_format_max: Some(build.format_max).filter(|format| 0 < *format),
            auto_finalizes: build.auto_finalizes,
        }
    }
}

impl fmt::Display for NodeBuild {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.commit {
            Some(commit) => write!(f, "{} ({commit})", self.version),
            None => f.write_str(&self.version),
        }
    }
}

/// A cluster's data format and builds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Versions {
    /// The data format in use.
    pub data_format: i16,
    /// The newest data format that any node supports.
    pub data_format_max: i16,
    /// The builds, by node id.
    pub builds: BTreeMap<i32, NodeBuild>,
    /// The node that has reported this, unless all run 0.3.0.
    #[serde(skip)]
    pub(crate) reporter: Option<i32>,
}

impl Versions {
    /// Fetches them from one of `nodes`. Returns `None` for Kafka, and for 0.1.0 and 0.2.0.
    pub(crate) fn fetch(
        client: &Client,
        nodes: impl Iterator<Item = i32>,
        deadline: Deadline,
    ) -> Result<Option<Self>, AdminError> {
        let request = ApiVersionsRequest {
            client_software_name: "chronik".to_owned(),
            client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let responses = client.each(nodes.map(|node| (node, request.clone())).collect(), deadline);
        let levels = |name: &str| -> Vec<(i16, i32)> {
            let levels = responses.iter().filter_map(|(node, response)| {
                let features = &response.as_ref().ok()?.finalized_features;
                Some((features.iter().find(|it| it.name == name)?.max_version_level, *node))
            });
            levels.collect()
        };
        // Some nodes may not have applied a finalization yet.
        let Some((data_format, node)) = levels(FORMAT_FEATURE).into_iter().max() else {
            let (feature, data_format) = RELEASE_3;
            let builds: BTreeMap<_, _> = levels(feature)
                .into_iter()
                .map(|(_, node)| (node, NodeBuild::read(DescribedBuild::default())))
                .collect();
            if builds.is_empty() {
                return responses
                    .into_values()
                    .find_map(Result::err)
                    .map_or(Ok(None), |error| Err(error.into()));
            }
            return Ok(Some(Self { data_format, data_format_max: data_format, builds, reporter: None }));
        };
        let listed =
            Route { client, target: Target::Node(node), deadline }.send(&DescribeBuildsRequest {})?;
        if listed.error_code != 0 {
            let operation = "cannot list the versions of the nodes";
            return Err(AdminError::rejected(operation, listed.error_code, listed.error_message.as_deref()));
        }
        let builds: BTreeMap<_, _> =
            listed.nodes.into_iter().map(|it| (it.node_id, NodeBuild::read(it))).collect();
        let data_format_max = builds.values().filter_map(|it| it.data_format_max).fold(data_format, i16::max);
        Ok(Some(Self { data_format, data_format_max, builds, reporter: Some(node) }))
    }

    /// Whether the cluster uses the newest format of its nodes.
    pub const fn is_finalized(&self) -> bool {
        self.data_format == self.data_format_max
    }

    /// Describes each distinct build and its nodes.
    pub(crate) fn distinct_builds(&self) -> Vec<String> {
        let mut builds: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (node, build) in &self.builds {
            builds.entry(build.to_string()).or_default().push(node.to_string());
        }
        let describe = |(build, nodes): (String, Vec<String>)| {
            format!("{build} on node{} {}", if nodes.len() == 1 { "" } else { "s" }, nodes.join(", "))
        };
        builds.into_iter().map(describe).collect()
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Data format {}; version {}", self.data_format, self.distinct_builds().join("; "))
    }
}

/// Raises the data format to the newest one of the nodes, and returns the state before. An error names each node that
/// is offline or too old. With `validate_only`, nothing is changed.
pub fn finalize_upgrade(
    client: &Client,
    validate_only: bool,
    deadline: Deadline,
) -> Result<Versions, AdminError> {
    let operation = FINALIZE.to_owned();
    let layout = Layout::fetch(client, Vec::<String>::new(), deadline)?;
    let versions = Versions::fetch(client, layout.nodes.iter().map(|node| node.id), deadline)?;
    let Some((node, versions)) = versions.and_then(|it| Some((it.reporter?, it))) else {
        let reason = "no reachable broker runs Chronik 0.4.0 or later; upgrade all nodes, or on Kafka use kafka-features.sh";
        return Err(AdminError::Rejected { operation, reason: reason.to_owned() });
    };
    let update = FeatureUpdateKey {
        feature: FORMAT_FEATURE.to_owned(),
        max_version_level: versions.data_format_max,
        ..Default::default()
    };
    let request =
        UpdateFeaturesRequest { feature_updates: vec![update], validate_only, ..Default::default() };
    let response = client.node(node, &request, deadline)?;
    let message = response.error_message.as_deref();
    match to_error(response.error_code) {
        None => Ok(versions),
        Some(ErrorCode::InvalidUpdateVersion) => {
            // Kafka's wording precedes the causes.
            let causes = message.and_then(|it| it.rsplit(&format!("{FORMAT_FEATURE}. ")).next());
            Err(AdminError::rejected(operation, response.error_code, causes))
        }
        Some(ErrorCode::ClusterAuthorizationFailed) => Err(AdminError::rejected(
            operation,
            response.error_code,
            Some("it requires ALTER on the cluster"),
        )),
        Some(_) => Err(AdminError::Unavailable { operation, reason: reason(response.error_code, message) }),
    }
}
