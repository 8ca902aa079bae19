//! COMMIT: an owner's commit is never rejected for its epoch, and a former owner's is once there is a new owner.

use chronik_types::ErrorCode;

use super::OpenRequest;
use crate::consumer_groups::request::Commit;
use crate::consumer_groups::summary;
use crate::consumer_groups::world::World;

/// The sender of a commit, at the time that the commit arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Committer {
    /// A client of the consumer protocol that has owned the partition since it sent the commit (KIP-1251).
    Owner,
    /// Another client owns the partition.
    FormerOwner,
}

impl World {
    /// Returns `None` if the coordinator may either accept or reject the commit.
    pub(super) fn committer(&self, index: usize, commit: &Commit) -> Option<Committer> {
        let owner = self.owners(commit.partition).next()?;
        let client = &self.clients[index];
        if owner == index {
            let has_kept = client.member.ownership.acquisition(commit.partition) == Some(commit.acquisition);
            return (has_kept && !client.is_classic()).then_some(Committer::Owner);
        }
        // Like Kafka, the coordinator accepts any partition in the member's current epoch or generation.
        let may_be_current = if self.observed.group.is_some() {
            self.observed.member_epoch(&commit.member_id) == Some(commit.epoch)
        } else {
            self.clients[owner].member.epoch <= commit.epoch || commit.epoch == client.member.epoch
        };
        (!may_be_current).then_some(Committer::FormerOwner)
    }

    pub(super) fn check_commit(
        &mut self,
        open: &OpenRequest,
        commit: &Commit,
        error: ErrorCode,
    ) -> Result<(), String> {
        let is_accepted = error == ErrorCode::None;
        let is_retriable = matches!(error, ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable);
        let is_valid = match open.committer {
            Some(Committer::Owner) => is_accepted || is_retriable,
            Some(Committer::FormerOwner) => !is_accepted,
            None => true,
        };
        if let Some(committer) = open.committer.filter(|_| !is_valid) {
            return Err(format!("COMMIT: {} ({committer:?}) got {error:?}", summary::request(&open.request)));
        }
        if is_accepted {
            let highest = self.acknowledged.entry(commit.partition).or_default();
            *highest = open.arrival.max(*highest);
        }
        Ok(())
    }
}
