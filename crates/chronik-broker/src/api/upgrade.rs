//! The data format as a feature that `UpdateFeatures` raises, and `DescribeBuilds` (key 32006).

use std::sync::Arc;

use chronik_metadata::{Command, FORMAT_VERSION_MAX, MetadataImage, SetFormatVersion};
use chronik_protocol::messages::describe_builds_response::DescribedBuild;
use chronik_protocol::messages::{DescribeBuildsRequest, DescribeBuildsResponse};
use chronik_security::Operation;

use super::entry::{self, Api, RequiredAcl, error_response};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The feature whose level is the data format.
pub(super) const FORMAT_FEATURE: &str = "chronik.format.version";

/// Returns the feature's name, its supported range and its level.
pub(super) fn format_feature(image: &MetadataImage) -> (&'static str, i16, i16, i16) {
    let level = |format: u32| i16::try_from(format).unwrap_or(i16::MAX);
    (FORMAT_FEATURE, 1, level(FORMAT_VERSION_MAX), level(image.format_version()))
}

/// Returns the command that raises the format, or `None` if the cluster already uses it.
pub(super) fn plan(broker: &Broker, image: &MetadataImage, format: u32) -> Result<Option<Command>, String> {
    let current = image.format_version();
    if format < current {
        return Err(format!("The cluster uses data format {current}, which cannot be lowered."));
    }
    if format == current {
        return Ok(None);
    }
    let blockers = broker.controller.finalization_blockers(image, format);
    if blockers.is_empty() {
        Ok(Some(SetFormatVersion::new(format).into()))
    } else {
        Err(blockers.join("; "))
    }
}

/// The handler of `DescribeBuilds`.
pub(super) struct DescribeBuilds;

impl Api for DescribeBuilds {
    type Request = DescribeBuildsRequest;
    type Response = DescribeBuildsResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: entry::Resource::Cluster });

    error_response!();

    fn handle(broker: &Arc<Broker>, context: RequestContext, _request: Self::Request) {
        context.reply(&Self::Response { nodes: builds(broker), ..Default::default() });
    }
}

pub(super) fn builds(broker: &Broker) -> Vec<DescribedBuild> {
    let image = broker.cluster.metadata.image();
    let builds = image.registrations().map(|node| match node.build() {
        Some(build) => DescribedBuild {
            node_id: node.id.get(),
            version: Some(build.version),
            commit: build.commit,
            format_max: i16::try_from(build.format_max).unwrap_or(i16::MAX),
            auto_finalizes: build.auto_finalizes,
        },
        None => DescribedBuild { node_id: node.id.get(), ..Default::default() },
    });
    builds.collect()
}
