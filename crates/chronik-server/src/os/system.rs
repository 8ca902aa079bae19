//! Operating system calls other than sockets and clocks: resource limits and usage.

use std::io;
use std::path::Path;

use rustix::process::{Resource, getrlimit, setrlimit};

/// The highest limit on open files that is requested, even if the system allows more: some kernels allocate a table of
/// that size.
const OPEN_FILES_MAX: u64 = 1024 * 1024;

/// A cgroup limit from this value on means "unlimited", which cgroup v1 writes as a number near `i64::MAX`.
const UNLIMITED_MIN: u64 = 1 << 62;

/// The kernel's boot id. It is empty if unavailable, and every start is then treated like one after a power loss.
pub(crate) fn boot_id() -> String {
    super::platform::boot_id().unwrap_or_default()
}

/// A random seed from the operating system.
pub(crate) fn random_seed() -> io::Result<[u8; 32]> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(io::Error::other)?;
    Ok(seed)
}

/// Reads a file outside the data directory, such as a configuration file.
#[expect(clippy::disallowed_methods, reason = "the configuration is read before the `Disk` is set up")]
pub(crate) fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(path)
}

/// Reads a text file, such as one in `/proc`. Returns `None` on any error.
pub(crate) fn read_text(path: &Path) -> Option<String> {
    read_file(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// The memory limit of this process's control group.
pub(crate) fn cgroup_memory_limit() -> Option<u64> {
    memory_limit(read_text)
}

/// The lower of the limit at which the process is killed, and the one at which it is throttled. Only cgroup v2 has both.
fn memory_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let limit = |file| cgroup_limit(&read, "memory", [file, "memory.limit_in_bytes"]);
    ["memory.max", "memory.high"].into_iter().filter_map(limit).min()
}

/// The lowest limit of this process's cgroup and its ancestors. `new` is the limit's file name in cgroup v2, and `old`
/// in v1.
pub(crate) fn cgroup_limit(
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

/// Reads a size in bytes from a file such as `/proc/meminfo`, whose lines look like `MemTotal:  1024 kB`.
pub(crate) fn read_size(path: &str, field: &str) -> Option<u64> {
    let text = read_text(Path::new(path))?;
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    value.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Raises the soft limit on open files as far as allowed, and returns it; `None` if unlimited.
pub(crate) fn raise_open_files_limit() -> Option<u64> {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(OPEN_FILES_MAX, |maximum| maximum.min(OPEN_FILES_MAX));
    #[cfg(target_os = "macos")]
    let wanted = super::macos::open_files_max().map_or(wanted, |maximum| maximum.min(wanted));
    if limit.current.is_some_and(|current| current < wanted) {
        let before = limit.current;
        limit.current = Some(wanted);
        if let Err(error) = setrlimit(Resource::Nofile, limit) {
            tracing::warn!("Cannot raise the limit on open files to {wanted}: {error}");
            limit.current = before;
        }
    }
    limit.current
}

/// Enlarges the kernel's descriptor table in one step. Call it before the first thread starts: afterwards, each doubling
/// blocks all threads that open a file or accept a connection, for tens of milliseconds.
pub(crate) fn grow_descriptor_table() {
    const DESCRIPTORS: u16 = 16_384;
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| u16::try_from(limit).ok());
    let last = i32::from(limit.map_or(DESCRIPTORS, |limit| limit.min(DESCRIPTORS))) - 1;
    drop(rustix::io::fcntl_dupfd_cloexec(io::stderr(), last));
}

/// The process's resource usage. A field is `None` if the system does not report it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// Processor time, in milliseconds.
    pub(crate) cpu_ms: Option<u64>,
    /// The resident set size.
    pub(crate) resident_bytes: Option<u64>,
    /// The virtual memory size.
    pub(crate) virtual_bytes: Option<u64>,
    /// The number of threads.
    pub(crate) thread_count: Option<u64>,
    /// The number of open file descriptors.
    pub(crate) open_file_count: Option<u64>,
    /// The soft limit on open file descriptors.
    pub(crate) open_files_max: Option<u64>,
}

/// Reads the process's resource usage.
pub(crate) fn usage() -> Usage {
    let stat = read_text(Path::new("/proc/self/stat"));
    let usage = stat.map(|stat| parse_stat(&stat, rustix::param::page_size() as u64));
    #[cfg(target_os = "macos")]
    let usage = usage.or_else(|| Some(super::macos::usage()));
    let open_file_count = super::platform::descriptors().map(|numbers| numbers.count() as u64);
    let open_files_max = getrlimit(Resource::Nofile).current;
    Usage { open_file_count, open_files_max, ..usage.unwrap_or_default() }
}

/// Parses a line of `/proc/PID/stat`. The second field, the program's name, may contain anything, so fields are counted
/// from its end.
fn parse_stat(stat: &str, page_bytes: u64) -> Usage {
    let after_name = stat.rsplit_once(") ").map_or("", |(_, rest)| rest);
    let fields: Vec<&str> = after_name.split_ascii_whitespace().collect();
    // Numbered as in proc(5), where the state is field 3.
    let field = |number: usize| fields.get(number - 3).and_then(|text| text.parse::<u64>().ok());
    let ticks = field(14).zip(field(15)).map(|(user, system)| user.saturating_add(system));
    Usage {
        cpu_ms: ticks.map(|ticks| {
            ticks.saturating_mul(1_000 / rustix::param::clock_ticks_per_second().clamp(1, 1_000))
        }),
        thread_count: field(20),
        virtual_bytes: field(23),
        resident_bytes: field(24).map(|pages| pages.saturating_mul(page_bytes)),
        ..Usage::default()
    }
}

/// A thread that runs no deep code. `ulimit -v` and `-d` count a whole stack, used or not.
pub(crate) fn small_thread() -> std::thread::Builder {
    std::thread::Builder::new().stack_size(512 << 10)
}

/// The number of cores that this process may use.
pub(crate) fn core_count() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// Leaves the calling thread about a fifth of a core that another thread needs, like an initial sync (ADR 29).
pub(crate) fn lower_thread_priority() {
    const NICENESS: i32 = 6;
    // On other systems, it would apply to the whole process.
    if cfg!(target_os = "linux")
        && let Err(error) = rustix::process::nice(NICENESS)
    {
        tracing::debug!("Cannot lower the priority of a thread: {error}");
    }
}

/// Makes the Kerberos library read this file. Call it before the process starts any thread.
#[expect(unsafe_code, reason = "the library reads its path only from the environment")]
pub(crate) fn set_kerberos_config(path: &Path) {
    // SAFETY: no other thread exists that could read the environment.
    unsafe { std::env::set_var("KRB5_CONFIG", path) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_parsed_after_the_program_name() {
        let line = "7 (a) b (c) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 9 0 1000 4096000 300 1";
        let usage = parse_stat(line, 4096);
        assert_eq!((usage.thread_count, usage.virtual_bytes), (Some(9), Some(4_096_000)));
        assert_eq!(usage.resident_bytes, Some(300 * 4096));
        assert_eq!(usage.cpu_ms, Some(300 * (1_000 / rustix::param::clock_ticks_per_second())));
        let nothing = parse_stat("", 4096);
        assert!(nothing.cpu_ms.is_none() && nothing.resident_bytes.is_none());
        assert!(super::usage().resident_bytes.is_some_and(|bytes| bytes > 0));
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

    #[test]
    fn memory_limit_is_the_lower_of_high_and_max() {
        for (max, high, expected) in
            [("max", "7", Some(7)), ("9", "7", Some(7)), ("5", "7", Some(5)), ("max", "max", None)]
        {
            let read = |path: &Path| match path.file_name()?.to_str()? {
                "memory.max" => Some(max.to_owned()),
                "memory.high" => Some(high.to_owned()),
                _ => Some("0::/a\n".to_owned()),
            };
            assert_eq!(memory_limit(read), expected, "{max} {high}");
        }
    }

    #[test]
    fn the_limit_on_open_files_is_raised_to_the_hard_limit() {
        let raised = raise_open_files_limit();
        let limit = getrlimit(Resource::Nofile);
        assert_eq!(limit.current, raised);
        assert_eq!(
            raised,
            Some(
                limit
                    .maximum
                    .map_or(OPEN_FILES_MAX, |maximum| maximum.min(OPEN_FILES_MAX))
                    .max(raised.unwrap_or(0))
            )
        );
    }
}
