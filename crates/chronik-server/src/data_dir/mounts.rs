//! The mounts of this process, and those that the machine is configured to have.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use chronik_disk::{Disk as _, RealDisk};

use crate::os::system::read_text;

const MOUNT_INFO: &str = "/proc/self/mountinfo";
const FSTAB: &str = "/etc/fstab";
/// The directory of the administrator's systemd units.
const UNITS: &str = "/etc/systemd/system";
/// File systems that keep nothing.
const VOLATILE_TYPES: [&str; 3] = ["tmpfs", "ramfs", "swap"];
/// A name with this many consecutive hexadecimal digits contains a generated id. A UUID ends with twelve.
const ID_DIGITS_MIN: usize = 12;

/// One mount. It has no device, because names and numbers of devices change across reboots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mount {
    pub(super) point: PathBuf,
    /// The directory of the file system that appears at the mount point, as a relative path. It is empty unless this is
    /// a bind mount. Generated names, such as a pod's id, are `*`.
    pub(super) root: PathBuf,
}

impl Mount {
    /// Whether this is the root file system, or binds one of its directories to itself, as systemd's sandbox does.
    pub(super) fn is_root(&self) -> bool {
        self.point.parent().is_none() || self.point.strip_prefix("/").is_ok_and(|point| point == self.root)
    }

    /// The path of a directory below the mount point within its file system.
    pub(super) fn inner_path(&self, dir: &Path) -> PathBuf {
        self.root.components().chain(dir.strip_prefix(&self.point).unwrap_or(dir).components()).collect()
    }
}

/// The mounts of this process.
pub(super) struct Mounts(Vec<Mount>);

impl Mounts {
    pub(super) fn read() -> Self {
        Self::parse(&read_text(Path::new(MOUNT_INFO)).unwrap_or_default())
    }

    pub(super) fn parse(mount_info: &str) -> Self {
        let parse = |line: &str| {
            let mut fields = line.split(' ').skip(3);
            let (root, point) = (unescape(fields.next()?), unescape(fields.next()?));
            let names = root.trim_end_matches("//deleted").split('/').filter(|name| !name.is_empty());
            let root = names.map(|name| if is_generated(name) { "*" } else { name }).collect();
            Some(Mount { point: point.into(), root })
        };
        Self(mount_info.lines().filter_map(parse).collect())
    }

    /// The mount that has a [`resolved`] path, or would have it if it existed.
    pub(super) fn of(&self, dir: &Path) -> Mount {
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
        let mount_at = |path: &Path| {
            // Unlike the device number, the list shows bind mounts too. The last mount hides the earlier ones.
            let listed = self.0.iter().rfind(|mount| mount.point == path).cloned();
            let has_own_device = || path.parent().is_some_and(|parent| device(parent) != device(path));
            let unlisted = || Mount { point: path.to_owned(), root: PathBuf::new() };
            listed.or_else(|| (path.exists() && has_own_device()).then(unlisted))
        };
        dir.ancestors()
            .find_map(mount_at)
            .unwrap_or_else(|| Mount { point: "/".into(), root: PathBuf::new() })
    }
}

/// A mount that the machine is configured to have.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ConfiguredMount {
    pub(super) point: PathBuf,
    /// The file that names it.
    pub(super) file: PathBuf,
}

/// Reads the mounts in `/etc/fstab` and in systemd's mount units.
pub(super) fn configured() -> Vec<ConfiguredMount> {
    let units = RealDisk.read_dir(Path::new(UNITS)).unwrap_or_default();
    let units = units.iter().map(|unit| Path::new(UNITS).join(&unit.name));
    let units = units.filter(|path| path.extension().is_some_and(|extension| extension == "mount"));
    let mut mounts = Vec::new();
    for file in [PathBuf::from(FSTAB)].into_iter().chain(units) {
        let text = read_text(&file).unwrap_or_default();
        let points = if file == Path::new(FSTAB) { fstab_points(&text) } else { unit_points(&text) };
        let points = points.into_iter().map(PathBuf::from).filter(|point| point.is_absolute());
        mounts.extend(points.map(|point| ConfiguredMount { point: resolved(&point), file: file.clone() }));
    }
    mounts
}

fn fstab_points(text: &str) -> Vec<String> {
    let point = |line: &str| match line.split_ascii_whitespace().collect::<Vec<_>>().as_slice() {
        [source, point, kind, ..] if !source.starts_with('#') && !VOLATILE_TYPES.contains(kind) => {
            Some(unescape(point))
        }
        _ => None,
    };
    text.lines().filter_map(point).collect()
}

fn unit_points(text: &str) -> Vec<String> {
    let value = |key: &str| {
        let mut pairs = text.lines().filter_map(|line| line.split_once('='));
        pairs.rfind(|(name, _)| name.trim() == key).map(|(_, value)| value.trim())
    };
    let is_volatile = value("Type").is_some_and(|kind| VOLATILE_TYPES.contains(&kind));
    value("Where").filter(|_| !is_volatile).map(str::to_owned).into_iter().collect()
}

/// The absolute path of a directory that may be missing, without symbolic links.
pub(super) fn resolved(dir: &Path) -> PathBuf {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let resolve = |existing: &Path| {
        let (base, rest) = (existing.canonicalize().ok()?, dir.strip_prefix(existing).ok()?);
        Some(base.components().chain(rest.components()).collect())
    };
    dir.ancestors().find_map(resolve).unwrap_or_else(|| dir.clone())
}

/// Decodes the octal escapes of `mountinfo` and `fstab`.
fn unescape(field: &str) -> String {
    field.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

fn is_generated(name: &str) -> bool {
    name.split(|c: char| !c.is_ascii_hexdigit()).any(|digits| ID_DIGITS_MIN <= digits.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_on_the_last_mount_of_its_nearest_mount_point() {
        let mounts = Mounts::parse(
            "1 0 8:1 /@ / rw - btrfs /dev/sda1 rw\n\
             2 1 8:2 /old /no/a\\040b rw - ext4 /dev/sdb rw\n\
             3 2 8:3 /pods/0b5e0d52-6c0e-4d0b-9d6f-1c2f3a4b5c6d/data//deleted /no/a\\040b rw - ext4 /dev/sdc rw\n\
             4 1 8:1 /no/state /no/state rw - ext4 /dev/sda1 rw\n\
             truncated\n",
        );
        let dir = Path::new("/no/a b/chronik");
        assert_eq!(mounts.of(dir).inner_path(dir), Path::new("pods/*/data/chronik"));
        let is_root =
            ["/no/a b", "/no/a", "/no/state/chronik"].map(|dir| mounts.of(Path::new(dir)).is_root());
        assert_eq!(is_root, [false, true, true]);
    }

    #[test]
    fn configured_mounts_exclude_comments_and_volatile_file_systems() {
        let fstab =
            "#/dev/sdb /old ext4 defaults\ntmpfs /tmp tmpfs\nshort\n UUID=1\t/a\\040b xfs nofail 0 2\n";
        assert_eq!(fstab_points(fstab), ["/a b"]);
        assert_eq!(unit_points("[Mount]\nWhat=/dev/sdb\n#Where=/old\nWhere = /srv/data\n"), ["/srv/data"]);
        assert!(unit_points("[Mount]\nWhere=/tmp\nType=tmpfs\n").is_empty());
    }
}
