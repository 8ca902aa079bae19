//! The lines of the placement file. The last line for a directory or partition counts.
//!
//! ```text
//! <crc> dir <id> <path> <mount point> <generation>
//! <crc> log <topic>-<partition> <topic id> <dir> <target> <leftover>
//! <crc> none <topic>-<partition>
//! ```
//!
//! Fields are separated by tabs. Numbers are hexadecimal, with 0 for none. The CRC-32C covers the rest of the line.

use std::path::Path;

use chronik_types::{TopicId, TopicPartition};

use super::{DirId, Entry, KnownDir, Table};
use crate::names;

fn line(text: &str) -> String {
    format!("{:08x}\t{text}\n", chronik_types::crc32c(text.as_bytes()))
}

pub(super) fn of_dir(id: DirId, dir: &KnownDir) -> String {
    let text = |path: &Path| path.to_string_lossy().replace(['\t', '\n'], " ");
    line(&format!("dir\t{:x}\t{}\t{}\t{:x}", id.0, text(&dir.path), text(&dir.mount_point), dir.generation))
}

pub(super) fn of_entry(partition: &TopicPartition, entry: Option<Entry>) -> String {
    let Some(Entry { topic_id, dir, target, leftover }) = entry else {
        return line(&format!("none\t{partition}"));
    };
    let [target, leftover] = [target, leftover].map(|id| id.unwrap_or_default().0);
    line(&format!("log\t{partition}\t{:x}\t{:x}\t{target:x}\t{leftover:x}", topic_id.0, dir.0))
}

impl Table {
    /// Parses a file, and counts its torn or corrupt lines.
    pub(super) fn parse(contents: &[u8]) -> (Self, usize) {
        let (mut table, text) = (Self::default(), String::from_utf8_lossy(contents));
        let invalid_count =
            text.lines().filter(|line| !line.is_empty() && table.apply(line).is_none()).count();
        table.unwritten = String::new();
        (table, invalid_count)
    }

    fn apply(&mut self, line: &str) -> Option<()> {
        let (crc, text) = line.split_once('\t')?;
        if u32::from_str_radix(crc, 16).ok()? != chronik_types::crc32c(text.as_bytes()) {
            return None;
        }
        let number = |digits: &str| u128::from_str_radix(digits, 16).ok();
        let optional = |digits: &str| number(digits).map(|id| (id != 0).then_some(DirId(id)));
        match *text.split('\t').collect::<Vec<_>>() {
            ["dir", id, path, mount_point, generation] => {
                let generation = u64::from_str_radix(generation, 16).ok()?;
                self.set_dir(
                    DirId(number(id)?),
                    KnownDir { path: path.into(), mount_point: mount_point.into(), generation },
                );
            }
            ["log", name, topic_id, dir, target, leftover] => {
                let entry = Entry {
                    topic_id: TopicId(number(topic_id)?),
                    dir: DirId(number(dir)?),
                    target: optional(target)?,
                    leftover: optional(leftover)?,
                };
                self.set(&names::parse_partition_dir(name)?, Some(entry));
            }
            ["none", name] => self.set(&names::parse_partition_dir(name)?, None),
            _ => return None,
        }
        Some(())
    }

    /// The shortest file with this table.
    pub(super) fn to_text(&self) -> String {
        let dirs = self.dirs.iter().map(|(id, dir)| of_dir(*id, dir));
        let stored = self.entries.iter().filter(|(_, entry)| entry.is_stored());
        dirs.chain(stored.map(|(partition, entry)| of_entry(partition, Some(*entry)))).collect()
    }
}
