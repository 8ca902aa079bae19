//! Reads the configs of the source's topics and groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_link::{Address, LinkError};
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_protocol::messages::{
    ConsumerGroupHeartbeatRequest, DescribeConfigsRequest, DescribeConfigsResponse,
};

use super::Source;
use crate::config::mirrored::SourceConfig;
use crate::config::resource_type;
use crate::source_client::SourceChannel;

/// The maximum number of resources in one request.
const RESOURCES_MAX: usize = 500;

/// The configs or the error code of each resource.
pub(super) type Described = BTreeMap<String, Result<Arc<[SourceConfig]>, i16>>;

impl Source {
    pub(super) async fn topic_configs(
        &self,
        address: &Address,
        names: &[&str],
    ) -> Result<Described, LinkError> {
        self.configs((address, SourceChannel::Control), resource_type::TOPIC, names).await
    }

    /// Returns none for a source without group configs.
    pub(super) async fn group_configs(
        &self,
        address: &Address,
        ids: &[&str],
    ) -> Result<Described, LinkError> {
        let to = (address, SourceChannel::Groups);
        // Kafka 4.0 added both. An earlier broker would log an error for each request.
        match self.version::<ConsumerGroupHeartbeatRequest>(to, (1, i16::MAX)).await {
            Ok(_) => self.configs(to, resource_type::GROUP, ids).await,
            Err(LinkError::TooOld { .. }) => Ok(Described::new()),
            Err(cause) => Err(cause),
        }
    }

    async fn configs(
        &self,
        to: (&Address, SourceChannel),
        kind: i8,
        names: &[&str],
    ) -> Result<Described, LinkError> {
        // Most resources have the same configs, which are kept once.
        let (mut described, mut distinct) = (Described::new(), BTreeSet::<Arc<[SourceConfig]>>::new());
        for chunk in names.chunks(RESOURCES_MAX) {
            let resource = |name: &&str| DescribeConfigsResource {
                resource_type: kind,
                resource_name: (*name).to_owned(),
                configuration_keys: None,
            };
            let request = DescribeConfigsRequest {
                resources: chunk.iter().map(resource).collect(),
                ..Default::default()
            };
            let version = self.version::<DescribeConfigsRequest>(to, (1, 4)).await?;
            let response: DescribeConfigsResponse = self.call_in(to, version, &request).await?;
            for result in response.results {
                let configs = SourceConfig::all(result.configs);
                let configs = distinct.get(&configs[..]).cloned().unwrap_or_else(|| configs.into());
                distinct.insert(Arc::clone(&configs));
                let configs = if result.error_code == 0 { Ok(configs) } else { Err(result.error_code) };
                described.insert(result.resource_name, configs);
            }
        }
        Ok(described)
    }
}

/// Whether group configs affect a type of group.
pub(super) fn has_configs(group_type: &str) -> bool {
    !group_type.is_empty() && !group_type.eq_ignore_ascii_case("classic")
}
