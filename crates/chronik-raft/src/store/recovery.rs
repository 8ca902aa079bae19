//! The durable state of quorum recovery, in which one node continues with its own log and the other nodes' logs become
//! obsolete.
//!
//! Recoveries are numbered, and the `recovery` file holds the directory's latest one.
//!
//! | contents | meaning at the next start |
//! |---|---|
//! | `2` | the second recovery is complete |
//! | `2 begins` | this node started it; it took effect only if the snapshot lists no other voter |
//! | `2 elsewhere` | another node performed it; the local metadata is dropped, and received from that node |

use std::path::PathBuf;

use bytes::Bytes;
use chronik_metadata::MetadataImage;
use raft::eraftpb::ConfState;

use super::{LogPosition, LogStore, REJOIN_INDEX_UNKNOWN, StoreError, snapshot_file, wal};

/// The name of the recovery file.
pub(super) const RECOVERY: &str = "recovery";

const BEGINS: &str = "begins";
const ELSEWHERE: &str = "elsewhere";

/// The contents of the recovery file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RecoveryState {
    number: u64,
    is_started: bool,
    is_elsewhere: bool,
}

impl LogStore {
    /// The number of this metadata's last completed recovery; 0 if there was none.
    pub(crate) fn recovery(&self) -> u64 {
        let RecoveryState { number, is_started, .. } = self.recovery;
        number.saturating_sub(u64::from(is_started))
    }

    fn recovery_path(&self) -> PathBuf {
        self.dir.join(RECOVERY)
    }

    fn write_recovery(&mut self, state: RecoveryState) -> Result<(), StoreError> {
        let path = self.recovery_path();
        let words = [(state.is_started, BEGINS), (state.is_elsewhere, ELSEWHERE)];
        let word = words.into_iter().find(|(is_so, _)| *is_so).map_or("", |(_, word)| word);
        let text = format!("{} {word}", state.number);
        let written = self.disk.replace_file(&path, text.trim_end().as_bytes());
        written.map_err(|source| StoreError::write(&path, source))?;
        self.recovery = state;
        Ok(())
    }

    /// Reads the recovery file before all others, and drops metadata that another node's recovery has made obsolete.
    pub(super) fn load_recovery(&mut self) -> Result<(), StoreError> {
        let path = self.recovery_path();
        let contents = match self.disk.read_file(&path) {
            Ok(contents) => contents,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            Err(source) => return Err(StoreError::io("read", &path, source)),
        };
        let corrupt = || StoreError::Damaged {
            path: path.clone(),
            position_bytes: 0,
            reason: "it does not contain a recovery number".to_owned(),
        };
        let text = std::str::from_utf8(&contents).map_err(|_| corrupt())?;
        let mut words = text.split(' ');
        let number = words.next().and_then(|number| number.parse().ok()).ok_or_else(corrupt)?;
        let word = words.next();
        self.recovery =
            RecoveryState { number, is_started: word == Some(BEGINS), is_elsewhere: word == Some(ELSEWHERE) };
        if self.recovery.is_elsewhere {
            self.drop_metadata()?;
            self.write_recovery(RecoveryState { number, ..RecoveryState::default() })?;
        }
        Ok(())
    }

    /// Removes the log and its snapshot. The node may not vote until it has received all metadata again.
    fn drop_metadata(&mut self) -> Result<(), StoreError> {
        self.set_rejoining_up_to(Some(REJOIN_INDEX_UNKNOWN))?;
        let listed =
            self.disk.read_dir(&self.dir).map_err(|source| StoreError::io("list", &self.dir, source))?;
        for name in listed.into_iter().map(|entry| entry.name) {
            if snapshot_file::is_name(&name) || wal::sequence_of(&name).is_some() {
                let path = self.dir.join(name);
                self.disk.remove_file(&path).map_err(|source| StoreError::io("remove", &path, source))?;
            }
        }
        self.disk.sync_dir(&self.dir).map_err(|source| StoreError::io("sync", &self.dir, source))
    }

    /// Completes or rolls back a recovery that was started, possibly by an earlier process.
    pub(super) fn end_recovery(&mut self) -> Result<(), StoreError> {
        let RecoveryState { number, is_started, .. } = self.recovery;
        if !is_started {
            return Ok(());
        }
        let is_done = self.snapshot_in_file && self.snapshot_conf_state == self.only_voter();
        if is_done {
            // No other voter is left that could end a rejoin.
            self.set_rejoining_up_to(None)?;
        }
        let number = if is_done { number } else { number.saturating_sub(1) };
        self.write_recovery(RecoveryState { number, ..RecoveryState::default() })
    }

    fn only_voter(&self) -> ConfState {
        ConfState { voters: vec![self.raft_id], ..ConfState::default() }
    }

    /// Makes this node the only voter. `image` is the result of all its entries, which now count as committed.
    pub(crate) fn recover(&mut self, image: &MetadataImage) -> Result<(), StoreError> {
        let number = self.recovery().saturating_add(1);
        self.write_recovery(RecoveryState { number, is_started: true, is_elsewhere: false })?;
        let last = LogPosition { index: image.applied_index().get(), term: image.applied_term().get() };
        let data: Bytes = image.encode_snapshot().into();
        let mut hard_state = self.hard_state.clone();
        hard_state.commit = last.index;
        self.replace_files(last, self.only_voter(), &data, hard_state, Vec::new())?;
        self.end_recovery()
    }

    /// Records that another node has recovered the quorum. The next start drops the local metadata, if there is any.
    pub(crate) fn mark_superseded(&mut self, number: u64, is_new: bool) -> Result<(), StoreError> {
        self.write_recovery(RecoveryState { number, is_started: false, is_elsewhere: !is_new })
    }
}
