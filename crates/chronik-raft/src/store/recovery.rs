//! A lost majority: one node goes on alone with what it has, and what the others have counts no more.
//!
//! Each recovery has a number, and a directory notes the last one that it has gone through.
//!
//! | the note says | at the next start |
//! |---|---|
//! | `2` | the second recovery is over |
//! | `2 begins` | this node alone decided on it, if its snapshot names no other voter; else nothing has come of it |
//! | `2 elsewhere` | another node did, and the metadata here goes: the node is sent the other's |

use std::path::PathBuf;

use bytes::Bytes;
use chronik_metadata::MetadataImage;
use raft::eraftpb::ConfState;

use super::{LogStore, NO_END_KNOWN, Place, StoreError, snapshot_file, wal};

/// Holds that note.
pub(super) const RECOVERY: &str = "recovery";

const BEGINS: &str = "begins";
const ELSEWHERE: &str = "elsewhere";

/// What a directory says of recoveries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Note {
    number: u64,
    is_begun: bool,
    is_elsewhere: bool,
}

impl LogStore {
    /// The last recovery from a lost majority that this metadata has gone through; 0 where there was none.
    pub(crate) fn recovery(&self) -> u64 {
        let Note { number, is_begun, .. } = self.recovery;
        number.saturating_sub(u64::from(is_begun))
    }

    fn recovery_path(&self) -> PathBuf {
        self.dir.join(RECOVERY)
    }

    fn write_recovery(&mut self, note: Note) -> Result<(), StoreError> {
        let path = self.recovery_path();
        let words = [(note.is_begun, BEGINS), (note.is_elsewhere, ELSEWHERE)];
        let word = words.into_iter().find(|(is_so, _)| *is_so).map_or("", |(_, word)| word);
        let text = format!("{} {word}", note.number);
        let written = self.disk.replace_file(&path, text.trim_end().as_bytes());
        written.map_err(|source| StoreError::write(&path, source))?;
        self.recovery = note;
        Ok(())
    }

    /// Reads the note before anything else is looked at, and drops what another node's recovery has made void.
    pub(super) fn heed_recovery(&mut self) -> Result<(), StoreError> {
        let path = self.recovery_path();
        let contents = match self.disk.read_file(&path) {
            Ok(contents) => contents,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            Err(source) => return Err(StoreError::io("read", &path, source)),
        };
        let damaged = || StoreError::Damaged {
            path: path.clone(),
            position_bytes: 0,
            reason: "it has no number of a recovery".to_owned(),
        };
        let text = std::str::from_utf8(&contents).map_err(|_| damaged())?;
        let mut words = text.split(' ');
        let number = words.next().and_then(|number| number.parse().ok()).ok_or_else(damaged)?;
        let word = words.next();
        self.recovery =
            Note { number, is_begun: word == Some(BEGINS), is_elsewhere: word == Some(ELSEWHERE) };
        if self.recovery.is_elsewhere {
            self.drop_metadata()?;
            self.write_recovery(Note { number, ..Note::default() })?;
        }
        Ok(())
    }

    /// Removes the log and its snapshot. The node had a vote, and has none until it is sent everything.
    fn drop_metadata(&mut self) -> Result<(), StoreError> {
        self.set_rejoining_up_to(Some(NO_END_KNOWN))?;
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

    /// Finishes what was begun, as the node starts.
    pub(super) fn end_recovery(&mut self) -> Result<(), StoreError> {
        let Note { number, is_begun, .. } = self.recovery;
        if !is_begun {
            return Ok(());
        }
        let is_done = self.snapshot_in_file && self.snapshot_conf_state == self.only_voter();
        let number = if is_done { number } else { number.saturating_sub(1) };
        self.write_recovery(Note { number, ..Note::default() })
    }

    fn only_voter(&self) -> ConfState {
        ConfState { voters: vec![self.raft_id], ..ConfState::default() }
    }

    /// Makes this node the only voter. `image` is what all entries that it has lead to, and all of them count from now on.
    pub(crate) fn recover(&mut self, image: &MetadataImage) -> Result<(), StoreError> {
        let number = self.recovery().saturating_add(1);
        self.write_recovery(Note { number, is_begun: true, is_elsewhere: false })?;
        let last = Place { index: image.applied_index().get(), term: image.applied_term().get() };
        let data: Bytes = image.encode_snapshot().into();
        let mut hard_state = self.hard_state.clone();
        hard_state.commit = last.index;
        self.move_to(last, last, self.only_voter(), &data, hard_state, Vec::new())?;
        self.end_recovery()
    }

    /// Notes that another node has gone on without this one: the next start drops the metadata here, unless there is none.
    pub(crate) fn give_way(&mut self, number: u64, is_new: bool) -> Result<(), StoreError> {
        self.write_recovery(Note { number, is_begun: false, is_elsewhere: !is_new })
    }
}
