//! Finds out what a link cannot copy, by sending the requests of the copy to every broker of the source.

use chronik_link::findings::{Finding, Findings};
use chronik_link::{Address, FETCH_VERSIONS, LinkError};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::{
    DescribeClusterRequest, DescribeClusterResponse, DescribeShareGroupOffsetsRequest, FetchRequest,
    FetchResponse, ListGroupsRequest, ListGroupsResponse, MetadataRequest, MetadataResponse,
};
use chronik_types::ErrorCode;
use futures_util::future::join_all;

use super::configs::has_configs;
use super::{Links, Session, Source, View, offsets};
use crate::source_client::SourceChannel;

/// How long one broker may take for all requests.
const BROKER_WAIT_MS: u64 = 8_000;
/// The bit of ALTER in a set of authorized operations.
const ALTER: i32 = 1 << 7;

/// What one broker has shown.
#[derive(Default)]
struct Probed {
    topics: Vec<(String, Finding)>,
    /// The groups whose configs the link may not read.
    denied_groups: Vec<String>,
    hides_groups: bool,
}

impl Links {
    /// Adds what prevents copying the records of these topics, and with `checks_groups` the groups.
    pub(crate) async fn preflight(
        &self,
        (session, view): (&Session, &View),
        topics: &[String],
        checks_groups: bool,
        findings: &mut Findings,
    ) {
        for name in topics {
            let mut indexes = view.topics.get(&**name).into_iter().flat_map(|it| it.leaders.keys());
            if indexes.any(|index| view.leader(name, *index).is_none()) {
                findings.topic(name, Finding::of_probe(ErrorCode::LeaderNotAvailable.code()));
            }
        }
        let mut pending = Vec::new();
        for (id, address) in &view.brokers {
            let request = fetch_beyond_ends(view, *id, topics);
            pending
                .push(self.within(BROKER_WAIT_MS, Box::pin(probe(session, address, request, checks_groups))));
        }
        let (results, mut hides_groups) = (join_all(pending).await, true);
        for ((id, address), result) in view.brokers.iter().zip(results) {
            let probed = result.unwrap_or_else(|cause| {
                findings.source(&Finding::Broker {
                    id: *id,
                    address: address.clone(),
                    cause: Box::new(cause),
                });
                Probed::default()
            });
            for (name, finding) in probed.topics {
                findings.topic(&name, [finding]);
            }
            for id in probed.denied_groups {
                findings.group(&id, [Finding::GroupConfigsDenied]);
            }
            hides_groups &= probed.hides_groups;
        }
        if hides_groups {
            findings.source(&Finding::GroupsDenied);
        }
    }
}

/// A fetch of a broker's partitions that is authorized like any other, but returns no records.
fn fetch_beyond_ends(view: &View, broker: i32, topics: &[String]) -> FetchRequest {
    let topic = |name: &String| {
        let led = view.topics.get(&**name)?.leaders.iter().filter(|(_, (leader, _))| *leader == broker);
        let beyond = |partition| FetchPartition { partition, fetch_offset: i64::MAX, ..Default::default() };
        let partitions: Vec<_> = led.map(|(index, _)| beyond(*index)).collect();
        (!partitions.is_empty()).then(|| FetchTopic { topic: name.clone(), partitions, ..Default::default() })
    };
    FetchRequest { max_bytes: 1, topics: topics.iter().filter_map(topic).collect(), ..Default::default() }
}

async fn probe(
    session: &Session,
    address: &Address,
    fetch: FetchRequest,
    checks_groups: bool,
) -> Result<Probed, LinkError> {
    let (source, mut probed) = (&session.source, Probed::default());
    let by_name = (FETCH_VERSIONS.0, FETCH_VERSIONS.1 - 1);
    let fetched: FetchResponse = source.call(address, by_name, &fetch).await?;
    for topic in fetched.responses {
        let finding = topic.partitions.iter().find_map(|it| Finding::of_probe(it.error_code));
        probed.topics.extend(finding.map(|finding| (topic.topic, finding)));
    }
    if !checks_groups || !session.wants_groups() {
        return Ok(probed);
    }
    let mut listed: ListGroupsResponse = source.call(address, (0, 5), &ListGroupsRequest::default()).await?;
    probed.hides_groups = listed.groups.is_empty() && offsets::are_groups_denied(session, address).await?;
    listed.groups.retain(|it| has_configs(&it.group_type) && session.group_filter.is_match(&it.group_id));
    if listed.groups.iter().any(|it| it.group_type.eq_ignore_ascii_case("share")) {
        source.version::<DescribeShareGroupOffsetsRequest>((address, SourceChannel::Control), (0, 0)).await?;
    }
    let ids: Vec<_> = listed.groups.iter().map(|it| &*it.group_id).collect();
    let mut described = source.group_configs(address, &ids).await?;
    described.retain(|_, configs| *configs == Err(ErrorCode::GroupAuthorizationFailed.code()));
    probed.denied_groups = described.into_keys().collect();
    Ok(probed)
}

impl Source {
    /// Fails if the link's user may not create ACLs. Before Kafka 2.3, that cannot be found out without a change.
    pub(super) async fn check_may_deny(&self, address: &Address) -> Result<(), LinkError> {
        let request =
            DescribeClusterRequest { include_cluster_authorized_operations: true, ..Default::default() };
        let described = self.call::<_, DescribeClusterResponse>(address, (0, 0), &request).await;
        let mut operations = described.map(|it| it.cluster_authorized_operations);
        if matches!(operations, Err(LinkError::TooOld { .. })) {
            let request = MetadataRequest {
                topics: Some(Vec::new()),
                include_cluster_authorized_operations: true,
                ..Default::default()
            };
            let described = self.call::<_, MetadataResponse>(address, (8, 10), &request).await;
            operations = described.map(|it| it.cluster_authorized_operations);
        }
        match operations {
            Ok(bits @ 0..) if bits & ALTER == 0 => {
                Err(LinkError::CannotDeny(ErrorCode::ClusterAuthorizationFailed.code()))
            }
            Ok(_) | Err(LinkError::TooOld { .. }) => Ok(()),
            Err(cause) => Err(cause),
        }
    }
}
