//! Where the process runs: the file system of its data, its listeners, and the limits of its control group.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;

use super::exposition::Exposition;
use crate::config::ListenerSettings;
use crate::net::Socket;
use crate::system;
use crate::tls::ClientAuth;

/// Version 1 of control groups writes "no limit" as a number near the largest.
const UNLIMITED_MIN: u64 = 1 << 62;

/// What is settled when the process starts.
#[derive(Debug)]
pub(crate) struct Host {
    file_system: Option<String>,
    /// The addresses for clients, and whether a client has to authenticate there.
    listeners: Vec<(SocketAddr, bool)>,
}

impl Host {
    pub(crate) fn new(data_dir: &Path, sockets: &[Socket], settings: &[ListenerSettings]) -> Self {
        let listeners = sockets.iter().filter_map(|socket| {
            let settings = settings.iter().find(|settings| settings.name == socket.name)?;
            Some((socket.socket.local_addr().ok()?, requires_login(settings)))
        });
        let mounts = read(Path::new("/proc/self/mounts")).unwrap_or_default();
        let file_system = data_dir.canonicalize().ok().and_then(|path| file_system(&mounts, &path));
        Self { file_system, listeners: listeners.collect() }
    }
}

pub(super) fn tell(into: &mut Exposition<'_>, host: &Host) -> fmt::Result {
    if let Some(name) = &host.file_system {
        into.gauges("chronik_data_dir_info", "1 for the file system of the data directory.", |sample| {
            sample(&[("file_system", name)], 1_u64)
        })?;
    }
    into.gauges("chronik_listener_requires_login", "1 where clients have to authenticate.", |sample| {
        host.listeners.iter().try_for_each(|(address, is_required)| {
            sample(&[("address", &address.to_string())], u64::from(*is_required))
        })
    })?;
    if let Some(bytes) = cgroup_limit(read, "memory", ["memory.max", "memory.limit_in_bytes"]) {
        into.gauge("chronik_memory_limit_bytes", "Memory that the control group may use.", bytes)?;
    }
    if let Some(count) = cgroup_limit(read, "pids", ["pids.max"; 2]) {
        into.gauge("chronik_threads_limit", "Threads that the control group may have.", count)?;
    }
    let io = read(Path::new("/proc/self/io")).unwrap_or_default();
    for (name, help, field) in [
        ("kafka_server_kafkaserver_linux_disk_read_bytes", "Bytes read from disks.", "read_bytes: "),
        ("kafka_server_kafkaserver_linux_disk_write_bytes", "Bytes written to disks.", "write_bytes: "),
    ] {
        if let Some(bytes) = io.lines().find_map(|line| line.strip_prefix(field)?.parse::<u64>().ok()) {
            into.gauge(name, help, bytes)?;
        }
    }
    Ok(())
}

fn read(path: &Path) -> Option<String> {
    system::read_file(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

fn requires_login(settings: &ListenerSettings) -> bool {
    let is_asked = match &settings.tls {
        Some(tls) => {
            matches!(tls.client_auth, ClientAuth::Required) || !settings.mechanisms.encrypted.is_empty()
        }
        None => !settings.mechanisms.plain.is_empty(),
    };
    is_asked && !settings.is_lenient
}

/// The type of the innermost mount that holds a path; of two at one place the later hides the earlier.
fn file_system(mounts: &str, path: &Path) -> Option<String> {
    let holding = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let (place, kind) = (fields.next()?.replace(r"\040", " "), fields.next()?);
        path.starts_with(&place).then_some((place.len(), kind))
    });
    holding.max_by_key(|(length, _)| *length).map(|(_, kind)| kind.to_owned())
}

/// The lowest limit of this process's control group and those above it. The files are those of versions 2 and 1.
fn cgroup_limit(
    read: impl Fn(&Path) -> Option<String>,
    controller: &str,
    [new, old]: [&str; 2],
) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let limits = groups.lines().filter_map(|line| {
        let (named, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = if named.is_empty() { new } else { (named == controller).then_some(old)? };
        let root = Path::new("/sys/fs/cgroup").join(named);
        let limit = |group| read(&root.join(group).join(file))?.trim().parse::<u64>().ok();
        Path::new(group).ancestors().filter_map(limit).min()
    });
    limits.min().filter(|limit| *limit < UNLIMITED_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_holds_the_data() {
        let mounts =
            "overlay / overlay rw\n/dev/a /my\\040data xfs rw\n/dev/b /var ext4 rw\nnone /var tmpfs rw\n";
        for (path, wanted) in [("/my data/a", "xfs"), ("/various", "overlay"), ("/var/lib", "tmpfs")] {
            assert_eq!(file_system(mounts, Path::new(path)).as_deref(), Some(wanted), "{path}");
        }
    }

    #[test]
    fn the_lowest_limit_of_the_control_groups_counts() {
        let limit = |groups: &str, files: &[(&str, &str)]| {
            let read = |path: &Path| match path.strip_prefix("/sys/fs/cgroup") {
                Ok(path) => files.iter().find(|file| Path::new(file.0) == path).map(|file| file.1.to_owned()),
                Err(_) => Some(groups.to_owned()),
            };
            cgroup_limit(read, "memory", ["new", "old"])
        };
        assert_eq!(limit("0::/a/b\n", &[("a/b/new", "max\n"), ("a/new", "7\n"), ("new", "9\n")]), Some(7));
        assert_eq!(limit("0::/\n", &[("new", "9\n")]), Some(9));
        assert_eq!(limit("4:memory:/docker/1\n", &[("memory/old", "5\n")]), Some(5));
        assert_eq!(limit("4:memory:/\n", &[("memory/old", "9223372036854771712\n")]), None);
    }
}
