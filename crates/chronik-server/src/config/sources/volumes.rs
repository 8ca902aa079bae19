//! Chooses the image's default data directory among the container's volumes, and warns about unused ones.

use std::io::ErrorKind;
use std::path::Path;

use chronik_broker::node::{METADATA_DIR, METADATA_LOCK};
use chronik_client::FileReader;
use chronik_config::SETTINGS;
use chronik_import::META_PROPERTIES;

use super::image::exists;
use crate::config::load::Values;
use crate::data_dir::kafka_volume::{COPY_DIR, MARKER};

/// The image's own volume.
pub(in crate::config) const OWN_DATA_DIR: &str = "/var/lib/chronik";
/// The data directories of Kafka's images and sample configurations, in order of preference. `docker/install` creates
/// them, so that a new volume is writable.
pub(in crate::config) const KAFKA_DATA_DIRS: [&str; 7] = [
    "/bitnami/kafka/data",
    "/var/lib/kafka/data",
    "/tmp/kafka-logs",
    "/tmp/kraft-combined-logs",
    "/tmp/kraft-broker-logs",
    "/tmp/kraft-controller-logs",
    "/kafka/data",
];
/// Those that take precedence over a volume at [`OWN_DATA_DIR`], as in 0.3.0.
const BEFORE_OWN_VOLUME: [&str; 2] = ["/bitnami/kafka/data", "/var/lib/kafka/data"];
/// The parents of those directories that are also mounted for other purposes.
const GENERAL_PARENTS: [&str; 4] = ["/tmp", "/var", "/var/lib", "/kafka"];
/// The directories whose mounts are never meant for records.
const NOT_FOR_DATA: [&str; 13] = [
    "/bitnami/kafka/config",
    "/dev",
    "/etc/kafka/secrets",
    "/etc/ssl",
    "/mnt/shared/config",
    "/opt/bitnami/kafka/config",
    "/opt/kafka/config",
    "/proc",
    "/run",
    "/sys",
    "/usr",
    "/var/log",
    "/var/run",
];
const MOUNTS: &str = "/proc/self/mountinfo";

/// A mount other than the root.
struct Mount {
    point: String,
    is_writable: bool,
    /// Whether the container runtime created it without a name, as it does for the image's own volume.
    is_anonymous: bool,
    /// Whether it is a tmpfs of this container.
    is_temporary: bool,
}

impl Mount {
    /// Parses a line of [`MOUNTS`].
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split(' ').skip(3);
        let (source, point, options) = (fields.next()?, fields.next()?, fields.next()?);
        let name = source.trim_end_matches("/_data").rsplit('/').next()?;
        (point != "/").then(|| Self {
            point: point.replace("\\040", " "),
            is_writable: options.starts_with("rw"),
            is_anonymous: name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit()),
            is_temporary: source == "/" && line.contains(" - tmpfs "),
        })
    }

    fn contains(&self, path: &str) -> bool {
        Path::new(path).starts_with(&self.point)
    }

    fn is_general(&self) -> bool {
        GENERAL_PARENTS.contains(&self.point.as_str())
    }
}

/// Whether a directory holds a node's data.
pub(super) fn holds_data(dir: &str, read: FileReader<'_>) -> bool {
    read(&Path::new(dir).join(METADATA_DIR).join(METADATA_LOCK)).is_ok()
}

/// Whether a directory holds Kafka's data, or a node's copy of it.
fn holds_kafkas_data(dir: &str, read: FileReader<'_>) -> bool {
    let dir = Path::new(dir);
    [dir.join(META_PROPERTIES), dir.join(COPY_DIR).join(MARKER)].iter().any(|file| read(file).is_ok())
}

/// Chooses the directory that holds data already, or else the one that a volume is mounted for.
pub(super) fn choose_data_dir(values: &mut Values, read: FileReader<'_>) {
    let mounts = read(Path::new(MOUNTS)).unwrap_or_default();
    let mounts: Vec<Mount> = String::from_utf8_lossy(&mounts).lines().filter_map(Mount::parse).collect();
    let mount_of = |dir: &str| mounts.iter().filter(|it| it.contains(dir)).max_by_key(|it| it.point.len());
    let has_own_volume =
        mount_of(OWN_DATA_DIR).is_some_and(|it| it.point == OWN_DATA_DIR && !it.is_anonymous);
    let is_for_data = |it: &&Mount| !it.is_general() || it.is_writable && !it.is_temporary && !has_own_volume;
    let dirs = KAFKA_DATA_DIRS.into_iter().filter(|dir| !has_own_volume || BEFORE_OWN_VOLUME.contains(dir));
    let imported = [OWN_DATA_DIR].into_iter().chain(dirs.clone()).find(|dir| holds_kafkas_data(dir, read));
    let mounted = dirs.filter_map(|dir| Some((dir, mount_of(dir).filter(is_for_data)?)));
    let mounted = mounted.min_by_key(|(_, it)| (it.is_temporary, it.is_anonymous, it.is_general()));

    // Data that this user cannot read must fail the start, instead of being left behind.
    let filled = if exists(&Path::new(OWN_DATA_DIR).join(METADATA_DIR).join(METADATA_LOCK), read) {
        Some(OWN_DATA_DIR)
    } else {
        KAFKA_DATA_DIRS.into_iter().find(|dir| holds_data(dir, read))
    };
    let dir = filled.or(imported).or(mounted.map(|(dir, _)| dir)).unwrap_or(OWN_DATA_DIR);
    values.choose("data.dir", dir.to_owned());

    let is_kept = mount_of(dir).is_some_and(|it| !it.is_anonymous && !it.is_temporary);
    let risk = if is_kept { "" } else { ", and is lost when the container is removed" };
    let warning_count = values.warnings().len();
    for mount in &mounts {
        let point = &mount.point;
        let is_expected = mount.is_anonymous && point == OWN_DATA_DIR || is_kept && mount.is_general();
        if !is_expected && is_unused(mount, dir, values, read) {
            values.warn(format!(
                "The volume at {point} is unused: this node's data is in {dir}{risk}. To use that volume, stop \
                 the node, move the data there, and name the directory in KAFKA_LOG_DIRS"
            ));
        }
    }
    if filled.is_none()
        && mount_of(dir).is_some_and(|it| it.is_anonymous)
        && values.warnings().len() == warning_count
    {
        values.warn(format!(
            "This container has no named volume, so it starts without data, and its data in {dir} is lost when it is \
             removed. To keep the data, mount a volume there"
        ));
    }
}

/// Whether a mount could hold records, although neither the data directory nor another setting refers to it.
fn is_unused(mount: &Mount, data_dir: &str, values: &Values, read: FileReader<'_>) -> bool {
    let point = Path::new(&mount.point);
    let settings = SETTINGS.iter().filter_map(|spec| values.text(spec));
    let mut paths = settings.chain(values.sources().iter().map(String::as_str));
    mount.is_writable
        && !mount.is_temporary
        && !point.starts_with(data_dir)
        && !values.log_dirs.iter().any(|dir| dir.starts_with(point) || point.starts_with(dir))
        && !NOT_FOR_DATA.iter().any(|dir| point.starts_with(dir))
        && !paths.any(|path| mount.contains(path.trim_start_matches("file://")))
        // Single files are mounted too, such as /etc/hosts.
        && !read(&point.join(METADATA_LOCK)).is_err_and(|error| error.kind() == ErrorKind::NotADirectory)
}
