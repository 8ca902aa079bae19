//! The defaults inside Chronik's container image, which also has the volumes and mounted files of Kafka's images.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use chronik_broker::node::{METADATA_DIR, METADATA_LOCK};
use chronik_client::FileReader;

use super::{Environment, bitnami};
use crate::config::load::{Origin, Values};
use crate::config::options::option;
use crate::config::peers::is_loopback;

/// The image's own volume.
const OWN_DATA_DIR: &str = "/var/lib/chronik";
/// The data directories of Kafka's images, each with the parents at which its volume may also be mounted.
const KAFKA_DATA_DIRS: [(&str, &[&str]); 2] =
    [("/bitnami/kafka/data", &["/bitnami/kafka", "/bitnami"]), ("/var/lib/kafka/data", &["/var/lib/kafka"])];
/// The directory for mounted configuration files in apache/kafka.
const APACHE_CONFIG_DIR: &str = "/mnt/shared/config";
const MOUNTS: &str = "/proc/self/mountinfo";

/// Whether a file exists, even if it cannot be read.
pub(super) fn exists(path: &Path, read: FileReader<'_>) -> bool {
    !read(path).is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
}

/// The mounted `server.properties`, if there is one, and the description of its source.
pub(super) fn mounted_properties(
    environment: &Environment,
    read: FileReader<'_>,
) -> Option<(PathBuf, &'static str)> {
    if !environment.is_in_image() {
        return None;
    }
    let dirs = std::iter::once(PathBuf::from(APACHE_CONFIG_DIR)).chain(bitnami::config_dirs(environment));
    let found = dirs.map(|dir| dir.join("server.properties")).find(|path| exists(path, read));
    found.map(|path| (path, "mounted in the container"))
}

/// Chooses the data directory and the HTTP address.
pub(super) fn apply_defaults(values: &mut Values, read: FileReader<'_>) {
    let text =
        |values: &Values, name: &str| option(name).and_then(|spec| values.text(spec)).map(str::to_owned);
    // The health check connects to localhost, whichever host the main listener names.
    let bind = values.written("bind");
    if bind.name == "listeners"
        && !matches!(bind.origin, Origin::Environment | Origin::Flag)
        && text(values, "bind").is_some_and(|host| !is_loopback(&host))
    {
        values.choose("http.bind", "::".to_owned());
    }

    let written = values.written("data.dir");
    if written.origin == Origin::Default {
        values.choose("data.dir", default_data_dir(read).to_owned());
    } else if !matches!(written.origin, Origin::Environment | Origin::Flag | Origin::Override)
        && text(values, "data.dir").is_none_or(|dir| !holds_data(&dir, read))
        && holds_data(OWN_DATA_DIR, read)
    {
        // Earlier images set `CHRONIK_DATA_DIR`, which overrode files and Kafka's variables.
        values.warn(format!(
            "{written} is ignored, because this node's data is in {OWN_DATA_DIR}; to change that, stop the node and \
             move the data"
        ));
        values.set_effective("data.dir", OWN_DATA_DIR.to_owned());
    }
}

fn holds_data(dir: &str, read: FileReader<'_>) -> bool {
    read(&Path::new(dir).join(METADATA_DIR).join(METADATA_LOCK)).is_ok()
}

/// The directory that holds data already, or else the one that a volume is mounted for.
fn default_data_dir(read: FileReader<'_>) -> &'static str {
    let mut all = std::iter::once(OWN_DATA_DIR).chain(KAFKA_DATA_DIRS.map(|(dir, _)| dir));
    if let Some(dir) = all.find(|dir| holds_data(dir, read)) {
        return dir;
    }
    let mounts = read(Path::new(MOUNTS)).unwrap_or_default();
    let mounts = String::from_utf8_lossy(&mounts);
    // The fifth field is the mount point.
    let is_mounted = |path: &&str| mounts.lines().any(|line| line.split(' ').nth(4) == Some(*path));
    let mounted =
        KAFKA_DATA_DIRS.iter().find(|(dir, parents)| is_mounted(dir) || parents.iter().any(is_mounted));
    mounted.map_or(OWN_DATA_DIR, |(dir, _)| dir)
}
