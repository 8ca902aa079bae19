//! Compares the mirrors of a promotion with their source.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join3;

use super::Obstacle::{self, Permanent, Temporary};
use super::{Driver, SOURCE_WAIT_MS};
use crate::link::copy::mismatch;
use crate::link::report::Reports;
use crate::link::source::{Position, SourcePartition, View};
use crate::link::topics::Scope;

/// The end offsets of the source's partitions.
pub(super) type Ends = BTreeMap<SourcePartition, i64>;

/// One look at both clusters.
pub(super) struct Look {
    pub(super) view: View,
    pub(super) ends: Ends,
    pub(super) reports: Reports,
    /// An open transaction at the source.
    pub(super) open_transaction: Option<String>,
}

impl Driver<'_> {
    pub(super) async fn look(&self) -> Result<Look, Obstacle> {
        let (links, session) = (self.links, self.session);
        let unreachable = |cause| Temporary(format!("{cause}; if it is gone, use --failover"));
        let mirrors = self.mirrors(&links.image()).map_err(Permanent)?;
        let view = links
            .within(SOURCE_WAIT_MS, session.source.view(Some(self.topics.clone())))
            .await
            .map_err(unreachable)?;
        let (image, mut partitions) = (links.image(), Vec::new());
        for mirror in &mirrors {
            if let Some(cause) = mismatch(session, &view, mirror) {
                return Err(Permanent(format!("'{}' differs from its source: {cause}", mirror.topic)));
            }
            let Some(topic) = image.topic(&mirror.topic) else { continue };
            if view
                .topics
                .get(&topic.name)
                .is_some_and(|source| topic.partition_count() < source.leaders.len())
            {
                if !self.request.validate_only {
                    links
                        .within(SOURCE_WAIT_MS, links.refresh_topics(session, Scope::NewTopics))
                        .await
                        .map_err(Temporary)?;
                }
                return Err(Temporary(format!("'{}' has new partitions at the source", topic.name)));
            }
            partitions.extend(topic.partitions().map(|(index, _)| (Arc::clone(&topic.name), index.get())));
        }
        let offsets = |position| {
            let lookup = session.source.offsets(&view, partitions.clone().into_iter(), position);
            links.within(SOURCE_WAIT_MS, async {
                let named = |(it, offset): (SourcePartition, Result<i64, String>)| match offset {
                    Ok(offset) => Ok((it, offset)),
                    Err(cause) => {
                        Err(format!("the end of {}-{} at the source is unknown: {cause}", it.0, it.1))
                    }
                };
                lookup.await.into_iter().map(named).collect::<Result<Ends, _>>()
            })
        };
        let (stable, ends, reports) =
            join3(offsets(Position::LastStable), offsets(Position::End), links.reports(session, None)).await;
        let (stable, ends) = (stable.map_err(Temporary)?, ends.map_err(Temporary)?);
        // The two lookups differ while records arrive, so only an offset that stays behind shows a transaction.
        let was_below_end = |it: &SourcePartition, first: &i64| {
            self.quiet.as_ref().and_then(|quiet| quiet.0.get(it)).or(ends.get(it)) > Some(first)
        };
        let open = stable.iter().find(|(it, first)| ends.get(*it) > Some(*first) && was_below_end(it, first));
        let open_transaction = open.map(|((topic, index), first)| {
            format!(
                "{topic}-{index} has an open transaction at offset {first} at the source; let its producer commit or \
                 abort it"
            )
        });
        Ok(Look { view, ends, reports, open_transaction })
    }
}

/// Names a partition that has not committed the records below these end offsets.
pub(super) fn behind(ends: &Ends, reports: &Reports) -> Option<String> {
    ends.iter().find_map(|((topic, index), end)| {
        let cause = match reports.partition(topic, *index) {
            None => "has no leader here".to_owned(),
            Some(found) if found.is_verified && *end <= found.high_watermark => return None,
            Some(found) => match &found.problem {
                Some(problem) => format!("cannot be copied: {problem}"),
                None if found.high_watermark < *end => {
                    format!("has a lag of {} records", end - found.high_watermark)
                }
                None => "has not been compared with the source yet".to_owned(),
            },
        };
        Some(format!("{topic}-{index} {cause}"))
    })
}
