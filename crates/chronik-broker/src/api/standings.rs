//! `DescribeStandings` (key 32015) and `AlterStanding` (key 32016), Chronik's own APIs for the nodes' standings (ADR 96).

use std::sync::Arc;

use chronik_controller::{ApiError, Ranking, describe_impairment};
use chronik_metadata::{
    Command, ConfigResource, FINALIZE_ADVICE, MetadataImage, NODES_DEMOTED_CONFIG, STANDING_FORMAT,
    SetConfig, SetImpairment,
};
use chronik_protocol::messages::describe_standings_response::DescribedStanding;
use chronik_protocol::messages::{
    AlterStandingRequest, AlterStandingResponse, DescribeStandingsRequest, DescribeStandingsResponse,
};
use chronik_types::{ErrorCode, NodeId};

use super::entry::{Api, Operation, RequiredAcl, Resource, error_response};
use super::planned_change;
use crate::broker::Broker;
use crate::cluster::Planned;
use crate::context::RequestContext;

/// The handler of `DescribeStandings`.
pub(super) struct DescribeStandings;

impl Api for DescribeStandings {
    type Request = DescribeStandingsRequest;
    type Response = DescribeStandingsResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Cluster });

    error_response!();

    fn handle(broker: &Arc<Broker>, context: RequestContext, _request: Self::Request) {
        let (image, preferences) = (broker.cluster.metadata.image(), broker.controller.preferences());
        let (ranking, demoted) = (Ranking::new(&image, &preferences), image.demoted());
        let nodes = image.registrations().map(|node| DescribedStanding {
            node_id: node.id.get(),
            rack: node.rack.clone(),
            standing: ranking.standing(node.id).to_string(),
            is_demoted: demoted.contains(&node.id),
            impairment: node.impairment.as_ref().map(|it| describe_impairment(node.id, it)),
        });
        context.reply(&Self::Response { nodes: nodes.collect(), ..Default::default() });
    }
}

/// The handler of `AlterStanding`.
pub(super) struct AlterStanding;

impl Api for AlterStanding {
    type Request = AlterStandingRequest;
    type Response = AlterStandingResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    /// The ACL that `cluster.nodes.demoted` needs.
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::AlterConfigs, resource: Resource::Cluster });

    error_response!();

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        let plan = move |image: &MetadataImage| {
            let commands = commands(image, &request);
            let outcome = commands.as_ref().map(|commands| !commands.is_empty()).map_err(Clone::clone);
            Planned {
                commands: commands.ok().filter(|_| !request.validate_only).unwrap_or_default(),
                outcome,
            }
        };
        planned_change::run(
            broker,
            context,
            plan,
            |_| Vec::new(),
            |context, outcome| {
                context.reply(&match outcome.flatten() {
                    Ok(has_changed) => Self::Response { has_changed, ..Default::default() },
                    Err(error) => Self::Response {
                        error_code: error.code.code(),
                        error_message: Some(error.message),
                        ..Default::default()
                    },
                });
            },
        );
    }
}

fn commands(image: &MetadataImage, request: &AlterStandingRequest) -> Result<Vec<Command>, ApiError> {
    let (node, format) = (NodeId(request.node_id), image.format_version());
    if format < STANDING_FORMAT {
        let message = format!(
            "This requires metadata format {STANDING_FORMAT}, but the cluster uses format {format}. {FINALIZE_ADVICE}."
        );
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
    }
    let Some(registration) = image.registration(node) else {
        let message = format!("The cluster has no node {node}; 'chronik node list' shows its nodes.");
        return Err(ApiError::new(ErrorCode::BrokerIdNotRegistered, message));
    };
    let (mut demoted, mut commands) = (image.demoted(), Vec::new());
    if if request.is_demoted { demoted.insert(node) } else { demoted.remove(&node) } {
        let all = ConfigResource::BrokerDefault;
        let present = image.config(&all, NODES_DEMOTED_CONFIG).map(str::to_owned);
        let list = demoted.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let change = SetConfig::new(&all, NODES_DEMOTED_CONFIG, Some(list).filter(|list| !list.is_empty()));
        commands.push(change.expecting(present.as_ref()).into());
    }
    if !request.is_demoted && registration.impairment.is_some() {
        commands.push(SetImpairment::new(node, None).into());
    }
    Ok(commands)
}
