//! The data format as a feature that `UpdateFeatures` raises, and the nodes' builds as a resource of `DescribeConfigs`.

use chronik_metadata::{BrokerImage, Command, FORMAT_VERSION_MAX, MetadataImage, SetFormatVersion};
use chronik_protocol::messages::DescribeConfigsResponse;
use chronik_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use chronik_security::Operation;

use super::describe_configs::authorize_resource;
use crate::broker::Broker;
use crate::context::RequestContext;

/// The feature whose level is the data format.
pub(super) const FORMAT_FEATURE: &str = "chronik.format.version";
/// The resource type that lists the builds. Kafka does not use it.
pub(super) const BUILDS_RESOURCE_TYPE: i8 = 110;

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

/// Responds with one result for each registered node. Requires DESCRIBE on the cluster.
pub(super) fn describe_builds(broker: &Broker, context: RequestContext) {
    let empty = DescribeConfigsResult { resource_type: BUILDS_RESOURCE_TYPE, ..Default::default() };
    let authorized = authorize_resource(
        &broker.access_control.permissions(&context),
        Operation::Describe,
        BUILDS_RESOURCE_TYPE,
        "",
    );
    let image = broker.cluster.metadata.image();
    let results = match authorized {
        Ok(()) => image
            .registrations()
            .map(|node| DescribeConfigsResult { configs: entries(node), ..empty.clone() })
            .collect(),
        Err(error) => {
            vec![DescribeConfigsResult {
                error_code: error.code.code(),
                error_message: Some(error.message),
                ..empty
            }]
        }
    };
    context.reply(&DescribeConfigsResponse { results, ..Default::default() });
}

fn entries(node: &BrokerImage) -> Vec<DescribeConfigsResourceResult> {
    let mut fields = vec![("node", Some(node.id.to_string()))];
    if let Some(build) = node.build() {
        fields.extend([
            ("version", Some(build.version)),
            ("commit", build.commit),
            ("format.max", Some(build.format_max.to_string())),
            ("upgrade.auto.finalize", Some(build.auto_finalizes.to_string())),
        ]);
    }
    fields
        .into_iter()
        .map(|(name, value)| DescribeConfigsResourceResult {
            name: name.to_owned(),
            value,
            ..Default::default()
        })
        .collect()
}
