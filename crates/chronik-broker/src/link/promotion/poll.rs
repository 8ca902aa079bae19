//! Reads the offsets of a promotion's topics in both clusters.

use std::sync::Arc;

use chronik_link::LinkError;
use chronik_link::promotion::{Offsets, Poll};
use futures_util::future::join3;

use super::Obstacle::{self, Permanent, Temporary};
use super::{Driver, SOURCE_WAIT_MS};
use crate::link::copy::mismatch;
use crate::link::source::{Position, View};
use crate::link::topics::Scope;

impl Driver<'_> {
    pub(super) async fn poll(&self) -> Result<(View, Poll), Obstacle> {
        self.guarded("the comparison with the source", Box::pin(self.read_offsets())).await?
    }

    async fn read_offsets(&self) -> Result<(View, Poll), Obstacle> {
        let (links, session) = (self.links, self.session);
        let mirrors = self.mirrors(&links.image()).map_err(Permanent)?;
        let view = links.within(SOURCE_WAIT_MS, session.source.view(Some(self.topics.clone()))).await;
        let view = view.map_err(|cause| Temporary(LinkError::SourceLost(cause.into())))?;
        let (image, mut partitions) = (links.image(), Vec::new());
        for mirror in mirrors {
            if let Some(reason) = mismatch(session, &view, &mirror) {
                return Err(Permanent(LinkError::Differs { topic: mirror.topic, reason }));
            }
            let Some(topic) = image.topic(&mirror.topic) else { continue };
            if view
                .topics
                .get(&topic.name)
                .is_some_and(|source| topic.partition_count() < source.leaders.len())
            {
                if !self.request.validate_only {
                    let refresh = links.refresh_topics(session, Scope::NewTopics);
                    links.within(SOURCE_WAIT_MS, refresh).await.map_err(Temporary)?;
                }
                return Err(Temporary(LinkError::NewPartitions(mirror.topic)));
            }
            partitions.extend(topic.partitions().map(|(index, _)| (Arc::clone(&topic.name), index.get())));
        }
        let offsets = |position| {
            let lookup = session.source.offsets(&view, partitions.clone().into_iter(), position);
            links.within(SOURCE_WAIT_MS, async {
                let named = lookup.await.into_iter().map(|(partition, offset)| match offset {
                    Ok(offset) => Ok((partition, offset)),
                    Err(cause) => Err(LinkError::UnknownEnd { partition, cause: cause.into() }),
                });
                named.collect::<Result<Offsets, _>>()
            })
        };
        let (last_stable, ends, reports) =
            join3(offsets(Position::LastStable), offsets(Position::End), links.reports(session, None)).await;
        let (last_stable, ends) = (last_stable.map_err(Temporary)?, ends.map_err(Temporary)?);
        Ok((view, Poll { ends, last_stable, leaders: reports.partitions }))
    }
}
