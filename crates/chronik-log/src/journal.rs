//! Which partitions changed since the last checkpoint.
//!
//! A partition is noted before its first append after a checkpoint, and before each cut. After the process died,
//! recovery takes a partition that is not noted as the checkpoint has it, checks what an appended-to one has beyond
//! the checkpoint, and checks a cut one from its last synced point.
//!
//! The file is named by the generation of the checkpoint that comes after it. It is not synced: it guards against
//! the death of the process, after which the page cache is still there. After a reboot it is not believed.
//!
//! Notes of cuts and cleans are the exception: they are synced, as they make what was synced before untrue. So is the note
//! of a new start before segments go: without it their absence would look like a loss.
//!
//! A note says whose log it is about, by the topic's id, as a power loss may take the note of a deletion and leave those before
//! it: they are not about the log of the next topic of the name.
//!
//! Layout: notes one after the other, each the kind (1 byte), an offset (8 bytes), the topic's id (16 bytes), the name of the
//! partition's directory after its length (2 bytes), and the CRC-32C of all that.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_disk::{Disk, DiskFile, KeptRoom, OpenMode};
use chronik_types::{TopicId, TopicPartition};

use crate::bytes_io::{ByteReader, put_i64, put_str, put_u32, put_u128};

const PREFIX: &str = "chronik-journal-";

/// How much room is kept behind the end, where the disk has it: a log that is to be cut on a full disk has to be noted first, and
/// a follower that is not cut never learns what may be deleted. A note takes some 60 bytes.
const ROOM_BYTES: u64 = 1 << 20;
const ROOM_STEP_BYTES: u64 = 128 << 10;

/// What is about to happen to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum NoteKind {
    /// Batches are appended.
    Append = 1,
    /// Batches are cut off the end.
    Cut = 2,
    /// The log is emptied and starts at the note's offset.
    Restart = 3,
    /// The start moves to the note's offset.
    LogStart = 4,
    /// The partition is deleted.
    Delete = 5,
    /// Segments below the note's offset, all of it synced, are replaced by cleaned ones. The cleaned segment that is
    /// being put in place when everything stops replaces the segments up to the offset of the last such note.
    Clean = 6,
    /// What the last [`Clean`](Self::Clean) has announced is done: the segment that replaces the others begins at the note's
    /// offset. Until then nobody can tell which segments there should be.
    Cleaned = 7,
}

impl NoteKind {
    const ALL: [Self; 7] =
        [Self::Append, Self::Cut, Self::Restart, Self::LogStart, Self::Delete, Self::Clean, Self::Cleaned];

    /// Whether the note must always survive a power loss.
    pub(crate) const fn is_synced(self) -> bool {
        match self {
            Self::Cut | Self::Restart | Self::Clean | Self::Cleaned => true,
            Self::Append | Self::LogStart | Self::Delete => false,
        }
    }
}

/// What a journal says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Note {
    pub(crate) kind: NoteKind,
    pub(crate) offset: i64,
    /// Of deletions, and of logs that were nobody's, it is zero.
    pub(crate) topic_id: TopicId,
    /// The name of the partition's directory.
    pub(crate) partition: String,
}

/// The journal that notes are added to.
pub(crate) struct Journal {
    dir: PathBuf,
    generation: u64,
    file: Option<Arc<dyn DiskFile>>,
    len_bytes: u64,
    room: KeptRoom,
}

impl Journal {
    pub(crate) fn new(dir: PathBuf, generation: u64) -> Self {
        Self { dir, generation, file: None, len_bytes: 0, room: KeptRoom::new(ROOM_BYTES, ROOM_STEP_BYTES) }
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) fn path(&self) -> PathBuf {
        path(&self.dir, self.generation)
    }

    /// Makes the file where there is none yet, and has the disk keep room for it.
    pub(crate) fn open(&mut self, disk: &dyn Disk) -> io::Result<Arc<dyn DiskFile>> {
        let is_new = self.file.is_none();
        let file = if let Some(file) = &self.file {
            Arc::clone(file)
        } else {
            let file = disk.open(&self.path(), OpenMode::Create)?;
            self.len_bytes = file.len_bytes()?;
            Arc::clone(self.file.insert(file))
        };
        let mut kept = self.room.keep(&*file, self.len_bytes);
        if kept.is_err() && is_new {
            self.take_room_of_older(disk);
            kept = self.room.keep(&*file, self.len_bytes);
        }
        if let Err(error) = kept {
            tracing::debug!(path = %self.path().display(), %error, "cannot reserve more disk space for the journal");
        }
        Ok(file)
    }

    /// Leaves the room that is kept to others.
    pub(crate) fn give_room_back(&mut self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| self.room.lend(&**file, self.len_bytes, u64::MAX))
    }

    /// Adds a note, and gives the file, which the caller syncs where the note must survive a power loss.
    pub(crate) fn note(
        &mut self,
        disk: &dyn Disk,
        partition: &TopicPartition,
        topic_id: TopicId,
        kind: NoteKind,
        offset: i64,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.open(disk)?;
        let mut note = vec![kind as u8];
        put_i64(&mut note, offset);
        put_u128(&mut note, topic_id.0);
        put_str(&mut note, &partition.to_string());
        let crc = crc32c::crc32c(&note);
        put_u32(&mut note, crc);
        file.write_all_at(&note, self.len_bytes)?;
        self.len_bytes += note.len() as u64;
        Ok(file)
    }

    /// Has journals that nothing is added to any more give back what they keep: those of checkpoints that found no room, and of
    /// earlier processes.
    pub(crate) fn take_room_of_older(&self, disk: &dyn Disk) {
        let older =
            disk.read_dir(&self.dir).unwrap_or_default().into_iter().filter(|entry| {
                parse_name(&entry.name).is_some_and(|generation| generation < self.generation)
            });
        for entry in older {
            let path = self.dir.join(&entry.name);
            let cut = disk.open(&path, OpenMode::ReadWrite).and_then(|file| file.truncate(file.len_bytes()?));
            if let Err(error) = cut {
                tracing::debug!(path = %path.display(), %error, "cannot release the reserved disk space of an older journal");
            }
        }
    }

    /// The file, if there is one.
    pub(crate) fn file(&self) -> Option<Arc<dyn DiskFile>> {
        self.file.clone()
    }
}

/// The path of the journal of a generation.
pub(crate) fn path(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{generation}"))
}

/// The generation of a journal by its file's name.
pub(crate) fn parse_name(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

/// The notes in a journal, in their order. The second value is false when the file ends in something that is no note;
/// a partition missing for that reason is found by the size of its files.
pub(crate) fn read(contents: &[u8]) -> (Vec<Note>, bool) {
    let mut notes = Vec::new();
    let mut rest = contents;
    while !rest.is_empty() {
        let Some((note, after)) = read_note(rest) else { return (notes, false) };
        notes.push(note);
        rest = after;
    }
    (notes, true)
}

fn read_note(bytes: &[u8]) -> Option<(Note, &[u8])> {
    let mut reader = ByteReader::new(bytes);
    let code = *reader.read_bytes(1)?.first()?;
    let kind = NoteKind::ALL.into_iter().find(|&kind| kind as u8 == code)?;
    let offset = reader.read_i64()?;
    let topic_id = TopicId(reader.read_u128()?);
    let partition = reader.read_str()?.to_owned();
    let covered = bytes.get(..bytes.len() - reader.rest().len())?;
    if reader.read_u32()? != crc32c::crc32c(covered) {
        return None;
    }
    Some((Note { kind, offset, topic_id, partition }, reader.rest()))
}
