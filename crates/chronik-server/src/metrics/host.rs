//! Host metrics: the file system of the data directory, the listeners and the cgroup limits.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;

use chronik_net::Socket;

use super::exposition::Exposition;
use crate::config::ListenerSettings;
use crate::memory::MemoryShares;
use crate::os::system::{self, cgroup_limit, read_text as read};

/// Facts that are fixed at startup.
#[derive(Debug)]
pub(crate) struct Host {
    file_system: Option<String>,
    /// The address of each listener, and whether it requires authentication.
    listeners: Vec<(SocketAddr, bool)>,
    memory: MemoryShares,
}

impl Host {
    pub(crate) fn new(
        data_dir: &Path,
        sockets: &[Socket],
        settings: &[ListenerSettings],
        memory: MemoryShares,
    ) -> Self {
        let listeners = sockets.iter().filter_map(|socket| {
            let settings = settings.iter().find(|settings| settings.name == socket.name)?;
            Some((socket.socket.local_addr().ok()?, settings.requires_authentication()))
        });
        let mounts = read(Path::new("/proc/self/mounts")).unwrap_or_default();
        let file_system = data_dir.canonicalize().ok().and_then(|path| file_system(&mounts, &path));
        Self { file_system, listeners: listeners.collect(), memory }
    }
}

pub(super) fn collect(into: &mut Exposition<'_>, host: &Host) -> fmt::Result {
    if let Some(name) = &host.file_system {
        into.gauges("chronik_data_dir_info", "1 for the file system of the data directory.", |sample| {
            sample(&[("file_system", name)], 1_u64)
        })?;
    }
    into.gauges("chronik_listener_requires_login", "1 if clients have to authenticate.", |sample| {
        host.listeners.iter().try_for_each(|(address, is_required)| {
            sample(&[("address", &address.to_string())], u64::from(*is_required))
        })
    })?;
    into.gauge(
        "chronik_memory_budget_bytes",
        "Memory that the process may use (memory.bytes).",
        host.memory.total,
    )?;
    if let Some(bytes) = system::cgroup_memory_limit() {
        into.gauge("chronik_memory_limit_bytes", "The cgroup memory limit.", bytes)?;
    }
    if let Some(count) = cgroup_limit(read, "pids", ["pids.max"; 2]) {
        into.gauge("chronik_threads_limit", "The cgroup thread limit.", count)?;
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

/// The type of the innermost mount that contains `path`. A later mount at the same mount point hides an earlier one.
fn file_system(mounts: &str, path: &Path) -> Option<String> {
    let holding = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let (mount_point, kind) = (fields.next()?.replace(r"\040", " "), fields.next()?);
        path.starts_with(&mount_point).then_some((mount_point.len(), kind))
    });
    holding.max_by_key(|(length, _)| *length).map(|(_, kind)| kind.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn innermost_mount_determines_the_file_system() {
        let mounts =
            "overlay / overlay rw\n/dev/a /my\\040data xfs rw\n/dev/b /var ext4 rw\nnone /var tmpfs rw\n";
        for (path, wanted) in [("/my data/a", "xfs"), ("/various", "overlay"), ("/var/lib", "tmpfs")] {
            assert_eq!(file_system(mounts, Path::new(path)).as_deref(), Some(wanted), "{path}");
        }
    }
}
