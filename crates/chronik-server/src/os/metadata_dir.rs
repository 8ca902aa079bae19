//! Places the metadata log in `metadata.log.dir`.
//!
//! The data directory's `raft` becomes a link to a directory there, so that everything else finds the log as usual.

use std::error::Error;
use std::path::Path;

use chronik_broker::node::METADATA_DIR;

use super::{foreign_data, system};

/// Links the metadata log of a new node to `metadata_dir`. An existing log stays where it is.
pub(crate) fn link(data_dir: &Path, metadata_dir: &Path) -> Result<(), Box<dyn Error>> {
    let metadata_dir = std::path::absolute(metadata_dir)?;
    let resolved = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if resolved(&metadata_dir).starts_with(resolved(data_dir)) {
        return Ok(());
    }
    let (link, target) = (data_dir.join(METADATA_DIR), metadata_dir.join(METADATA_DIR));
    if link.exists() {
        if resolved(&link) != resolved(&target) {
            tracing::warn!(
                "metadata.log.dir is ignored, because the metadata log is in {} already; to change that, stop the \
                 node, move that directory to {} and remove {}",
                resolved(&link).display(),
                target.display(),
                link.display()
            );
        }
        return Ok(());
    }
    // An empty log would start a new cluster, which knows none of the partitions in the data directory.
    if let Ok(missing) = link.read_link() {
        return Err(format!(
            "the metadata log {} is missing; mount or restore it, or remove the link {} to start with an empty one",
            missing.display(),
            link.display()
        )
        .into());
    }
    let in_metadata_dir = |error: system::DataDirError| {
        error
            .to_string()
            .replace("data directory", "metadata directory")
            .replace("CHRONIK_DATA_DIR", "metadata.log.dir")
    };
    foreign_data::check(&metadata_dir).map_err(in_metadata_dir)?;
    system::prepare_data_dir(&target).map_err(in_metadata_dir)?;
    std::os::unix::fs::symlink(&target, &link).and_then(|()| system::sync_dir(data_dir)).map_err(
        |error| {
            format!(
                "cannot link {} to {}: {error}; remove metadata.log.dir",
                link.display(),
                target.display()
            )
        },
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_node_links_its_metadata_log_and_an_existing_log_stays() {
        let root = tempfile::tempdir().unwrap();
        let dir = |name: &str| system::prepare_data_dir(&root.path().join(name)).unwrap();
        let (new, metadata) = (dir("new"), root.path().join("metadata"));
        for _start in 0..2 {
            link(&new, &metadata).unwrap();
            assert_eq!(new.join(METADATA_DIR).read_link().unwrap(), metadata.join(METADATA_DIR));
            assert!(metadata.join(METADATA_DIR).is_dir());
        }

        let existing = dir("old/raft");
        link(&dir("old"), &root.path().join("unused")).unwrap();
        assert!(!existing.is_symlink() && !root.path().join("unused").exists());

        link(&dir("same"), &dir("same")).unwrap();
        assert!(!dir("same").join(METADATA_DIR).exists());

        dir("kafka/__cluster_metadata-0");
        let error = link(&dir("other"), &dir("kafka")).unwrap_err().to_string();
        assert!(error.contains("Apache Kafka") && error.contains("metadata.log.dir"), "{error}");
    }

    #[test]
    fn missing_metadata_log_is_not_replaced_by_an_empty_one() {
        let root = tempfile::tempdir().unwrap();
        let (data, unmounted) = (root.path(), tempfile::tempdir().unwrap());
        let metadata = unmounted.path().to_owned();
        link(data, &metadata).unwrap();
        unmounted.close().unwrap();
        let error = link(data, &metadata).unwrap_err().to_string();
        assert!(error.contains("is missing") && !metadata.exists(), "{error}");
    }
}
