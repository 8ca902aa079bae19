//! The controller's checkpoints, which allow replicas to evict the records that they cover.

use chronik_metadata::{Command, MarkCheckpointed, MetadataImage, NoteCheckpoint};
use chronik_remote::checkpoint::{Checkpoint, CheckpointId, CheckpointInfo};
use chronik_remote::flush::is_complete;
use chronik_remote::{PutMode, Store, owner};
use chronik_types::Term;

use super::{COMMANDS_MAX, RemoteControl, own_claim};
use crate::remote::Failure;

impl RemoteControl {
    /// Writes a checkpoint now, and then in every interval.
    pub(super) async fn write_checkpoints(&self, term: Term, store: &Store) {
        loop {
            let due = self.remote.now().monotonic.plus_ms(self.interval_ms());
            match self.write_checkpoint(term, store).await {
                Ok(_) => drop(self.wait_until_or(due, |_| false).await),
                Err(cause) => {
                    self.remote.report_failure("write a checkpoint", cause);
                    self.pause().await;
                }
            }
        }
    }

    /// Writes a checkpoint of the current image, and records it in the metadata.
    pub(super) async fn write_checkpoint(
        &self,
        term: Term,
        store: &Store,
    ) -> Result<(CheckpointId, CheckpointInfo), Failure> {
        let own = own_claim(&self.image());
        self.check_successor(store, &own).await?;
        let (image, config) = (self.image(), &self.cluster.config.remote);
        if self.remote.writable_generation(&image) != Some(own.generation) {
            return Err("the cluster's claim on the bucket has changed".into());
        }
        let info = CheckpointInfo {
            taken_at_ms: self.remote.now().wall.get(),
            is_complete: is_complete(&image),
            interval_ms: config.task_interval_ms,
            upload_interval_ms: config.upload_interval_ms,
        };
        let checkpoint = Checkpoint { info, image: MetadataImage::clone(&image) };
        let id @ CheckpointId { generation, index } = checkpoint.id();
        store.put(&id.key(), checkpoint.encode()?, PutMode::Overwrite).await?;
        // A restore needs the owner object, which is the first that a lifecycle rule expires.
        owner::read_or_repair(store, &own).await?;
        let advanced = image.remote_heads().filter_map(|(key, head)| {
            let end_offset = head.contents.as_ref()?.end_offset;
            let mark =
                MarkCheckpointed { partition: key.into(), generation, version: head.version, end_offset };
            (head.checkpointed_end_offset < end_offset).then(|| mark.into())
        });
        let note = NoteCheckpoint { generation, index, taken_at_ms: info.taken_at_ms };
        let commands: Vec<Command> = advanced.chain([note.into()]).collect();
        for batch in commands.chunks(COMMANDS_MAX) {
            self.propose_in(term, batch.to_vec()).await?;
        }
        Ok((id, info))
    }
}
