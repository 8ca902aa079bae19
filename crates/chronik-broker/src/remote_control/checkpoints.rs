//! The controller's checkpoints, which allow replicas to evict the records that they cover.

use chronik_metadata::{
    AddCheckpointWriter, Command, MarkCheckpointed, MetadataImage, NoteCheckpoint, REMOTE_TRUST_FORMAT,
};
use chronik_remote::checkpoint::{self, Checkpoint, CheckpointId, CheckpointInfo};
use chronik_remote::flush::is_complete;
use chronik_remote::owner::Owner;
use chronik_remote::{BucketErrorKind, PutMode, Store};
use chronik_types::Term;

use super::{COMMANDS_MAX, RemoteControl};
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
        let own = Owner::of(&self.image());
        if let Some(doubt) = self.examine(store).await?.filter(|doubt| !doubt.allows_writes()) {
            return Err(doubt.into());
        }
        self.add_writer(term).await?;
        let (image, config) = (self.image(), &self.cluster.config);
        if self.remote.writable_generation(&image) != Some(own.generation) {
            return Err("the cluster's claim on the bucket has changed".into());
        }
        let info = CheckpointInfo {
            taken_at_ms: self.remote.now().wall.get(),
            is_complete: is_complete(&image),
            interval_ms: config.remote_log_manager_task_interval_ms,
            upload_interval_ms: config.remote_upload_interval_ms,
        };
        let checkpoint = Checkpoint { info, image: MetadataImage::clone(&image) };
        let id @ CheckpointId { generation, index } = checkpoint.id();
        if !self.put_checkpoint(store, &checkpoint).await? {
            // A command without an effect gives the next attempt another key.
            self.cluster.propose_in(term, vec![NoteCheckpoint::default().into()]).await?;
            return Err(format!("{id} exists, and is not from this cluster").into());
        }
        self.remote.confirm_bucket().await?;
        let advanced = image.remote_heads().filter_map(|(key, head)| {
            let end_offset = head.contents.as_ref()?.end_offset;
            let mark =
                MarkCheckpointed { partition: key.into(), generation, version: head.version, end_offset };
            (head.checkpointed_end_offset < end_offset).then(|| mark.into())
        });
        let note = NoteCheckpoint { generation, index, taken_at_ms: info.taken_at_ms };
        let commands: Vec<Command> = advanced.chain([note.into()]).collect();
        for batch in commands.chunks(COMMANDS_MAX) {
            self.cluster.propose_in(term, batch.to_vec()).await?;
        }
        Ok((id, info))
    }

    /// Commits this controller's token, once the format allows it.
    async fn add_writer(&self, term: Term) -> Result<(), Failure> {
        if REMOTE_TRUST_FORMAT <= self.image().format_version() && *self.writer_term.lock() != Some(term) {
            let token = self.cluster.random.next_u64();
            self.cluster.propose_in(term, vec![AddCheckpointWriter { token }.into()]).await?;
            *self.writer_term.lock() = Some(term);
        }
        Ok(())
    }

    /// Returns false if a copy of the cluster has used the key. An earlier attempt of this one has the same image.
    async fn put_checkpoint(&self, store: &Store, new: &Checkpoint) -> Result<bool, Failure> {
        let put = store.put(&new.id().key(), new.encode()?, PutMode::Create);
        match put.await {
            Ok(()) => Ok(true),
            Err(error) if error.kind != BucketErrorKind::Exists => Err(error.into()),
            Err(_) => match checkpoint::read(store, new.id()).await {
                Err(error) if error.is_unusable() => Ok(false),
                found => Ok(found?.image.lineage() == new.image.lineage()),
            },
        }
    }
}
