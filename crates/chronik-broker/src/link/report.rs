//! The state of a link: what each broker knows about the partitions that it leads, and the source's end offsets.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use chronik_controller::OFFSETS_TOPIC;
use chronik_link::LinkError;
use chronik_link::copy::PartitionCopy;
use chronik_link::offsets::OffsetFailure;
use chronik_link::promotion::Leaders;
use chronik_metadata::{MetadataImage, MirrorState};
use chronik_protocol::messages::describe_links_response::{DescribedLink, DescribedMirror, MirrorPartition};
use chronik_protocol::messages::{DescribeLinksRequest, DescribeLinksResponse};
use chronik_types::{LeaderEpoch, NodeId, Offset};
use futures_util::future::{BoxFuture, Either, join, join_all, select};

use super::source::{Position, SourcePartition};
use super::topics::Scope;
use super::{Links, Session, bounded, mirrors};
use crate::cluster::callback;
use crate::partition::Proof;

/// How long a description waits for the source's end offsets.
const SOURCE_WAIT_MS: u64 = 5_000;
/// How long it waits for a refresh of the topics.
const REFRESH_WAIT_MS: u64 = 10_000;

/// The reports of all brokers.
#[derive(Default)]
pub(super) struct Reports {
    /// By topic and index, for the partitions whose leaders have responded.
    pub(super) partitions: Leaders,
    pub(super) warnings: Vec<String>,
    /// Whether every broker has responded, and has copied the offsets if that was requested.
    pub(super) is_complete: bool,
}

impl Reports {
    pub(super) fn partition(&self, topic: &str, index: i32) -> Option<&MirrorPartition> {
        self.partitions.get(topic)?.get(&index)
    }
}

/// The leaders of the groups' partitions, with their epochs.
fn coordinators(image: &MetadataImage) -> Vec<(Option<NodeId>, LeaderEpoch)> {
    let partitions = image.topic(OFFSETS_TOPIC).into_iter().flat_map(|topic| topic.partitions());
    partitions.map(|(_, state)| (state.leader, state.leader_epoch)).collect()
}

impl Links {
    /// This broker's report. With `refresh`, it first copies the offsets of its groups, for a promotion of these topics.
    pub(crate) async fn local_report(
        self: &Arc<Self>,
        session: &Session,
        refresh: Option<&[String]>,
    ) -> DescribedLink {
        let mut report = DescribedLink { is_current: true, ..Default::default() };
        if let Some(promoted) = refresh {
            let copied = self.copy_offsets(session, promoted).await;
            report.is_current = copied.failures.is_empty();
            report.warnings =
                bounded(copied.failures.iter().map(ToString::to_string).chain(copied.notes).collect());
        } else {
            report.warnings = session.offset_copy.warnings();
        }
        let image = self.image();
        for (_, topic) in mirrors(&image, &session.link.name) {
            let led = topic.partitions().filter(|(_, state)| state.leader == Some(self.cluster.node_id()));
            let partitions = led.filter_map(|(index, _)| {
                let partition = self
                    .partitions
                    .partition_of(topic, index)
                    .ok()
                    .filter(|it| it.check_leader(Proof::Lease).is_ok())?;
                let copier = session.copier.lock();
                let progress = copier.progress(&partition);
                let lost =
                    partition.awaited_offsets().map(|it| LinkError::Lost { start: it.start, end: it.end });
                Some(MirrorPartition {
                    index: index.get(),
                    high_watermark: partition.high_watermark().get(),
                    log_end_offset: partition.log().log_end_offset().get(),
                    first_unstable_offset: partition.log().first_unstable_offset().map_or(-1, Offset::get),
                    source_end_offset: progress.and_then(PartitionCopy::source_end).map_or(-1, Offset::get),
                    is_verified: lost.is_none() && progress.is_some_and(PartitionCopy::is_verified),
                    is_writable: !partition.is_mirror(),
                    problem: lost.as_ref().or_else(|| progress?.problem.as_ref()).map(ToString::to_string),
                })
            });
            let name = topic.name.to_string();
            report.topics.push(DescribedMirror {
                name,
                partitions: partitions.collect(),
                ..Default::default()
            });
        }
        report
    }

    async fn report_of(
        self: &Arc<Self>,
        node: NodeId,
        session: &Session,
        refresh: Option<&[String]>,
    ) -> Option<DescribedLink> {
        if node == self.cluster.node_id() {
            return Some(self.boxed_local_report(session, refresh).await);
        }
        let request = DescribeLinksRequest {
            name: Some(session.link.name.clone()),
            refreshes: refresh.is_some(),
            is_local: true,
            topics: refresh.unwrap_or_default().to_vec(),
        };
        let (done, response) = callback::<Option<DescribeLinksResponse>>();
        let channel = if refresh.is_some() { &self.refreshes } else { &self.reports };
        channel.send_twice(node, request, 0, move |_, response| done(response));
        response.await.flatten()?.links.pop()
    }

    /// Boxed, because copying offsets collects reports too.
    fn boxed_local_report<'a>(
        self: &'a Arc<Self>,
        session: &'a Session,
        refresh: Option<&'a [String]>,
    ) -> BoxFuture<'a, DescribedLink> {
        Box::pin(self.local_report(session, refresh))
    }

    /// Collects the reports of all active brokers.
    pub(super) async fn reports(self: &Arc<Self>, session: &Session, refresh: Option<&[String]>) -> Reports {
        let mut is_repeated = false;
        loop {
            let before = self.image();
            let mut all = self.collect_reports(&before, session, refresh).await;
            if refresh.is_none() || !all.is_complete {
                return all;
            }
            // If a group's coordinator has moved meanwhile, each broker may have left the group to another.
            if self
                .cluster
                .current_image()
                .await
                .is_ok_and(|after| coordinators(&after) == coordinators(&before))
            {
                return all;
            } else if std::mem::replace(&mut is_repeated, true) {
                all.is_complete = false;
                all.warnings.insert(0, OffsetFailure::CoordinatorsMoved.to_string());
                return all;
            }
        }
    }

    async fn collect_reports(
        self: &Arc<Self>,
        image: &MetadataImage,
        session: &Session,
        refresh: Option<&[String]>,
    ) -> Reports {
        let nodes: Vec<_> = image.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect();
        let requests: Vec<_> = nodes.iter().map(|node| self.report_of(*node, session, refresh)).collect();
        let mut all = Reports { is_complete: true, ..Reports::default() };
        for (node, report) in nodes.iter().zip(join_all(requests).await) {
            all.is_complete &= report.as_ref().is_some_and(|report| report.is_current);
            let Some(report) = report else {
                all.warnings.push(format!("Broker {node} has not responded"));
                continue;
            };
            all.warnings.extend(report.warnings);
            for topic in report.topics {
                all.partitions
                    .entry(topic.name)
                    .or_default()
                    .extend(topic.partitions.into_iter().map(|it| (it.index, it)));
            }
        }
        all.warnings.sort_unstable();
        all.warnings.dedup();
        all
    }

    /// Runs a future for at most some time.
    pub(crate) async fn within<T>(
        &self,
        limit_ms: u64,
        work: impl Future<Output = Result<T, LinkError>>,
    ) -> Result<T, LinkError> {
        match select(pin!(work), pin!(self.cluster.sleep_ms(limit_ms))).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(LinkError::Silent { limit_ms }),
        }
    }

    /// The source's end offsets of the mirrors that are being copied.
    async fn source_ends(
        &self,
        session: &Session,
    ) -> Result<BTreeMap<SourcePartition, Result<i64, LinkError>>, LinkError> {
        let image = self.image();
        let topics: Vec<_> = mirrors(&image, &session.link.name)
            .filter(|it| it.0.state().is_copying())
            .map(|it| it.1)
            .collect();
        if topics.is_empty() {
            return Ok(BTreeMap::new());
        }
        let view =
            session.source.view(Some(topics.iter().map(|topic| topic.name.to_string()).collect())).await?;
        let partitions = topics
            .iter()
            .flat_map(|it| it.partitions().map(|(index, _)| (Arc::clone(&it.name), index.get())));
        Ok(session.source.offsets(&view, partitions.collect::<Vec<_>>().into_iter(), Position::End).await)
    }

    /// Describes a link. With `refreshes`, its topics, configs and group offsets are copied first.
    pub(crate) async fn describe(self: &Arc<Self>, session: &Session, refreshes: bool) -> DescribedLink {
        let (mut warnings, mut has_all_topics) = (Vec::new(), true);
        if refreshes {
            match self.within(REFRESH_WAIT_MS, self.refresh_topics(session, Scope::AllTopics)).await {
                Ok(changed) => has_all_topics = changed.uncopied.is_none(),
                Err(cause) => warnings.push(cause.to_string()),
            }
        }
        let refresh = (refreshes && warnings.is_empty()).then_some(&[][..]);
        let (ends, mut reports) =
            join(self.within(SOURCE_WAIT_MS, self.source_ends(session)), self.reports(session, refresh))
                .await;
        let image = self.image();
        let link = image.link(&session.link.name).unwrap_or(&session.link);
        let mut is_current =
            has_all_topics && warnings.is_empty() && ends.is_ok() && (reports.is_complete || !refreshes);
        let mut topics = Vec::new();
        for (mirror, topic) in mirrors(&image, &link.name) {
            let mut described = DescribedMirror {
                name: mirror.topic.clone(),
                state: mirror.state().name().to_owned(),
                reason: Some(mirror.reason.clone()).filter(|reason| !reason.is_empty()),
                ..Default::default()
            };
            let mut reported = reports.partitions.remove(&mirror.topic).unwrap_or_default();
            for (index, _) in topic.partitions().filter(|_| mirror.state() != MirrorState::Promoted) {
                let no_leader = || MirrorPartition {
                    index: index.get(),
                    problem: Some("it has no leader here".to_owned()),
                    ..Default::default()
                };
                let mut partition = reported.remove(&index.get()).unwrap_or_else(no_leader);
                let end = ends.as_ref().map(|ends| ends.get(&(Arc::clone(&topic.name), index.get())));
                match end {
                    _ if !mirror.state().is_copying() => {}
                    Ok(Some(Ok(end))) => partition.source_end_offset = *end,
                    Ok(None) => is_current = false,
                    Err(cause) | Ok(Some(Err(cause))) => {
                        is_current = false;
                        partition.problem.get_or_insert_with(|| cause.to_string());
                    }
                }
                described.lag_records +=
                    (partition.source_end_offset - partition.high_watermark.max(0)).max(0);
                if described.reason.is_none() {
                    described.reason =
                        partition.problem.as_ref().map(|problem| format!("partition {index}: {problem}"));
                }
                described.partitions.push(partition);
            }
            topics.push(described);
        }
        warnings.extend(ends.err().filter(|_| warnings.is_empty()).map(|cause| cause.to_string()));
        if mirrors(&image, &link.name).any(|(mirror, _)| mirror.state() != MirrorState::Promoted) {
            reports.warnings.extend(self.group_config_warnings(&link.name, None));
        }
        let stored = link.topic_warnings.iter().chain(&link.access_warnings).cloned();
        DescribedLink {
            name: link.name.clone(),
            sources: link.sources.clone(),
            source_cluster_id: link.source_cluster_id.clone(),
            topics_regex: link.topics_regex.clone(),
            groups_regex: link.groups_regex.clone(),
            bytes_per_second: i64::try_from(link.bytes_per_second).unwrap_or(i64::MAX),
            is_current,
            warnings: warnings.into_iter().chain(bounded(reports.warnings)).chain(stored).collect(),
            topics,
        }
    }
}
