//! Finds a node's data outside its data directory, as after a mistyped path or a changed default.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_broker::config::configured_dir;
use chronik_broker::node::{METADATA_DIR, METADATA_LOCK};
use chronik_config::DEFAULTS;
use chronik_disk::RealDisk;
use chronik_import::{Identity, META_PROPERTIES};

use super::sources::{KAFKA_DATA_DIRS, OWN_DATA_DIR};
use super::{Config, Directory};
use crate::data_dir::directories::owner_of;
use crate::data_dir::kafka_volume::{COPY_DIR, LOCK};

/// The most entries of the data directory's parent that are inspected.
const SIBLINGS_MAX: usize = 1_000;
/// How long a start waits for the search, which blocks if an unrelated network mount does not respond.
const SEARCH_MAX: Duration = Duration::from_secs(5);
/// The most directories that are reported.
const REPORTED_MAX: usize = 3;

impl Config {
    /// If the node would start without data, a warning for each likely directory that holds data of its node id and is
    /// not in use.
    pub(crate) fn ignored_data(&self) -> Vec<String> {
        if self.kafka_volume.is_some() || Directory::inspect(&self.data_dir).has_log {
            return Vec::new();
        }
        let (config, (sender, found)) = (self.clone(), std::sync::mpsc::channel());
        // Without the thread, the channel closes and nothing is reported.
        drop(
            std::thread::Builder::new()
                .name("find-data".to_owned())
                .spawn(move || drop(sender.send(config.search()))),
        );
        found.recv_timeout(SEARCH_MAX).unwrap_or_default()
    }

    fn search(&self) -> Vec<String> {
        let own = std::path::absolute(&self.data_dir).unwrap_or_else(|_| self.data_dir.clone());
        let used = self.log_dirs().into_iter().chain(self.metadata_log_dir.clone());
        let mut seen: BTreeSet<PathBuf> = used.flat_map(|dir| dir.canonicalize()).collect();
        let candidates = self.likely_data_dirs(&own).into_iter().flat_map(|dir| dir.canonicalize());
        let warning = |dir: PathBuf| {
            Some(format!(
                "This node starts without data in {} ({}), but {} holds {}. If that is this node's, stop the node \
                 and set data.dir (log.dirs) to it",
                own.display(),
                self.values.written("data.dir"),
                configured_dir(&dir).display(),
                self.describe_data(&dir)?
            ))
        };
        candidates.filter(|dir| seen.insert(dir.clone())).filter_map(warning).take(REPORTED_MAX).collect()
    }

    /// The directories of overridden settings, the defaults, and those beside and above `own`.
    fn likely_data_dirs(&self, own: &Path) -> Vec<PathBuf> {
        let mut dirs = self.values.overridden_dirs.clone();
        let in_cluster = format!("{}-{}", DEFAULTS.data_dir.display(), self.node_id);
        dirs.extend([DEFAULTS.data_dir.clone(), in_cluster.into(), OWN_DATA_DIR.into()]);
        dirs.push(Path::new(OWN_DATA_DIR).join(&DEFAULTS.data_dir));
        if self.values.has_kafka_source && !self.is_explicit("data.dir") {
            dirs.extend(KAFKA_DATA_DIRS.map(PathBuf::from));
        }
        // The typo may be in any component: /var/lib/kafak/data has the sibling /var/lib/kafka/data.
        let outermost = own.ancestors().take_while(|dir| !dir.exists()).last().unwrap_or(own);
        if let (Some(parent), Ok(rest)) = (outermost.parent(), own.strip_prefix(outermost)) {
            let siblings = parent.read_dir().into_iter().flatten().flatten().take(SIBLINGS_MAX);
            dirs.extend(siblings.map(|entry| entry.path().join(rest)));
        }
        dirs.extend(own.ancestors().skip(1).map(Path::to_owned));
        dirs
    }

    fn describe_data(&self, dir: &Path) -> Option<String> {
        let id = self.node_id;
        if [dir.join(LOCK), dir.join(METADATA_DIR).join(METADATA_LOCK)]
            .iter()
            .any(|it| RealDisk.lock_holder(it).is_some())
        {
            return None;
        }
        if let Some(dir) =
            [dir.to_owned(), dir.join(COPY_DIR)].iter().find(|dir| Directory::inspect(dir).has_log)
        {
            // The earliest releases did not record the owner.
            return owner_of(dir).map_or(Some("a node's data".to_owned()), |owner| {
                (owner == id).then(|| format!("data of node {id}"))
            });
        }
        // Without `node.id`, an import takes Kafka's.
        let is_other = |it: Identity| it.node_id != id && self.values.is_set("node.id");
        (dir.join(META_PROPERTIES).exists() && !Identity::read(&RealDisk, dir).is_ok_and(is_other))
            .then(|| "data of Apache Kafka, which is not imported".to_owned())
    }
}
