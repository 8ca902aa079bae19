//! Several directories in `log.dirs`: which of them is the data directory, and whether they can be used together.

use std::path::{Path, PathBuf};

use chronik_broker::config::{check_cordoned, configured_dir};
use chronik_broker::node::METADATA_DIR;
use chronik_log::PLACEMENT;

use super::load::Values;
use super::{Config, ConfigError};
use crate::data_dir::directories::is_used;
use crate::data_dir::kafka_volume::COPY_DIR;

/// Whether `dir` has a metadata log or the link to one, directly or in the import of a Kafka volume.
fn has_metadata_log(dir: &Path) -> bool {
    [dir.to_owned(), dir.join(COPY_DIR)].iter().any(|dir| dir.join(METADATA_DIR).symlink_metadata().is_ok())
}

/// Whether `dir` is the data directory of a node that has had several log directories.
fn had_several(dir: &Path) -> bool {
    dir.join(METADATA_DIR).join(PLACEMENT).exists() && is_used(dir)
}

impl Values {
    /// Makes the directory with the metadata log the data directory, wherever `log.dirs` lists it. A new node takes
    /// `metadata.log.dir`, so that it survives the failure of any log directory, or else the first.
    pub(super) fn choose_among_log_dirs(&mut self) -> Result<(), ConfigError> {
        let absolute = |dir: &PathBuf| {
            std::path::absolute(dir).unwrap_or_else(|_| dir.clone()).components().collect::<PathBuf>()
        };
        let metadata_dir = self.parse::<Option<PathBuf>>("metadata.log.dir")?.as_ref().map(absolute);
        // A node whose data directory is `metadata.log.dir` keeps it when only one log directory is left.
        if self.log_dirs.is_empty()
            && self.is_set("data.dir")
            && metadata_dir.as_deref().is_some_and(had_several)
        {
            self.log_dirs.push(self.parse("data.dir")?);
        }
        let mut dirs: Vec<PathBuf> = Vec::new();
        for dir in self.log_dirs.iter().map(absolute) {
            if let Some(other) =
                dirs.iter().find(|it| **it != dir && (it.starts_with(&dir) || dir.starts_with(it)))
            {
                return Err(self.log_dirs_error(
                    other,
                    &dir,
                    "of which one contains the other; list separate directories",
                ));
            }
            let is_same = |it: &&PathBuf| {
                **it != dir && it.canonicalize().is_ok_and(|it| Some(it) == dir.canonicalize().ok())
            };
            if let Some(other) = dirs.iter().find(is_same) {
                return Err(self.log_dirs_error(other, &dir, "which are the same directory; remove one"));
            }
            if !dirs.contains(&dir) {
                dirs.push(dir);
            }
        }
        let Some(first) = dirs.first() else { return Ok(()) };
        let with_log: Vec<&PathBuf> = dirs.iter().filter(|dir| has_metadata_log(dir)).collect();
        let containing =
            metadata_dir.as_ref().and_then(|inner| dirs.iter().find(|dir| inner.starts_with(dir)));
        let data_dir = match with_log.as_slice() {
            [] => containing.or(metadata_dir.as_ref()).unwrap_or(first).clone(),
            [only] => (*only).clone(),
            [one, other, ..] => {
                let problem = "which both hold a metadata log; remove the directory that is not this node's";
                return Err(self.log_dirs_error(one, other, problem));
            }
        };
        self.set_effective("data.dir", data_dir.display().to_string());
        dirs.sort_by_key(|dir| *dir != data_dir);
        self.log_dirs = dirs;
        Ok(())
    }

    fn log_dirs_error(&self, one: &Path, other: &Path, problem: &str) -> ConfigError {
        let written = self.written("data.dir");
        ConfigError::Contradiction(format!(
            "{written} lists {} and {}, {problem}",
            one.display(),
            other.display()
        ))
    }
}

impl Config {
    /// The directories that hold partitions. The data directory comes first, if it is one of them.
    pub fn log_dirs(&self) -> Vec<PathBuf> {
        if self.values.log_dirs.is_empty() {
            vec![self.data_dir.clone()]
        } else {
            self.values.log_dirs.clone()
        }
    }

    /// The value of `log.dirs`.
    pub(super) fn log_dirs_text(&self) -> String {
        self.log_dirs()
            .iter()
            .map(|dir| configured_dir(dir).display().to_string())
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Rejects a cordon for a directory that the node does not have.
    pub(super) fn check_cordons(&self) -> Result<(), ConfigError> {
        let cordoned = self.cordoned_log_dirs.join(",");
        check_cordoned(&cordoned, &self.log_dirs_text()).map_err(ConfigError::Contradiction)
    }
}
