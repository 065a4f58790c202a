//! The memory that this process may use: the least of its cgroups' limits and the machine's memory.
//!
//! It is read once, at the start. On systems other than Linux only a flag can tell it.
//!
//! A container sees only its own cgroup. Version 1 tells it the least limit above that too, in
//! `memory.stat`. Version 2 has no such field, so there `--memory-limit-bytes` states it.
//!
//! Sources: cgroups(7), `proc_pid_mountinfo(5)`, and the kernel's `cgroup-v1/memory.rst`, 5.2.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::OnceLock,
    thread,
};

use quorate_etcd_member::ServerConfig;

/// Below this limit, the memory that a burst has just freed can be more than is left.
const SMALL_LIMIT_BYTES: usize = 256 << 20;

static STOP_RETAINING: OnceLock<fn()> = OnceLock::new();

/// Sets the function that makes the allocator return freed memory to the system at once. That
/// costs CPU, so it is called only under a small limit. Only the first call has an effect.
pub fn on_small_memory(stop_retaining: fn()) {
    STOP_RETAINING.get_or_init(|| stop_retaining);
}

/// `config` with bounds that fit the memory of this process.
pub(super) fn fit(config: &ServerConfig) -> ServerConfig {
    fit_to(config, limit_bytes(&|path| fs::read_to_string(path).ok()))
}

fn fit_to(config: &ServerConfig, found_bytes: Option<usize>) -> ServerConfig {
    let limit_bytes = found_bytes.into_iter().chain(config.memory_limit_bytes).min();
    let Some(limit_bytes) = limit_bytes else { return config.clone() };
    if let Some(stop_retaining) = STOP_RETAINING.get().filter(|_| limit_bytes < SMALL_LIMIT_BYTES) {
        stop_retaining();
    }
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let needed_bytes = config.least_memory_bytes(cores);
    if needed_bytes > limit_bytes {
        tracing::warn!(
            limit_bytes,
            needed_bytes,
            "the settings need more memory than the limit: raise it, or lower the sizes in flags"
        );
    }
    let config = config.clone().within_memory(limit_bytes, cores);
    let limits = &config.limits;
    tracing::info!(
        limit_bytes,
        client_bytes = limits.client_bytes_max,
        connections = limits.connections_max,
        leases = limits.leases_max,
        client_threads = if config.client_threads == 0 { cores } else { config.client_threads },
        "the member is sized for this much memory"
    );
    config
}

/// Returns the text of a file, if it can be read.
type Read<'a> = &'a dyn Fn(&Path) -> Option<String>;

fn limit_bytes(read: Read<'_>) -> Option<usize> {
    let mounts = read("/proc/self/mountinfo".as_ref()).unwrap_or_default();
    let groups = read("/proc/self/cgroup".as_ref()).unwrap_or_default();
    let files = mounts.lines().filter_map(|mount| limit_files(mount, &groups)).flatten();
    // A cgroup without a limit has `max` there, or in version 1 a huge number.
    let limits = files.filter_map(|file| limit_in(&read(&file)?));
    limits.chain(machine_bytes(read)).min()
}

/// The limit in the text of one of the [`limit_files`].
fn limit_in(text: &str) -> Option<usize> {
    let inherited = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    inherited.unwrap_or(text).trim().parse().ok()
}

/// Decodes a path of `mountinfo`, which has four characters in octal.
fn unescape(path: &str) -> String {
    let escapes = [(r"\040", " "), (r"\011", "\t"), (r"\012", "\n"), (r"\134", r"\")];
    escapes.iter().fold(path.to_owned(), |path, (escape, plain)| path.replace(escape, plain))
}

fn machine_bytes(read: Read<'_>) -> Option<usize> {
    let figures = read("/proc/meminfo".as_ref())?;
    let total = figures.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.split_whitespace().next()?.parse::<usize>().ok()?.checked_mul(1024)
}

/// The files with the limits of this process's cgroup and of its ancestors, if this line of
/// `mountinfo` shows that cgroup.
fn limit_files(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let (place, kind) = mount.split_once(" - ")?;
    let has = |list: &str, name: &str| list.split(',').any(|it| it == name);
    // Version 2 lists no controller for a process.
    let (controller, names): (_, &[&str]) = match *kind.split(' ').collect::<Vec<_>>() {
        ["cgroup2", ..] => ("", &["memory.max", "memory.high"]),
        ["cgroup", .., options] if has(options, "memory") => {
            ("memory", &["memory.limit_in_bytes", "memory.stat"])
        }
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        has(controllers, controller).then_some(Path::new(path))
    })?;
    let mut fields = place.split(' ').skip(3).map(unescape);
    // A container has only its own part of the hierarchy mounted.
    let group = group.strip_prefix(fields.next()?).ok()?;
    let mount_point = PathBuf::from(fields.next()?);
    let dirs = group.ancestors().map(|group| mount_point.join(group));
    Some(dirs.flat_map(|dir| names.iter().map(move |name| dir.join(name))).collect())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const UNIFIED: &str = "30 24 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate";

    /// The limit on a machine with 1,024,000 bytes.
    fn limit(mounts: &str, groups: &str, files: &[(&str, &str)]) -> Option<usize> {
        let proc = [
            ("/proc/self/mountinfo", mounts),
            ("/proc/self/cgroup", groups),
            ("/proc/meminfo", "MemTotal:   1000 kB\nMemFree:   5 kB\n"),
        ];
        limit_bytes(&|path| {
            let file = proc.iter().chain(files).find(|(name, _)| Path::new(name) == path)?;
            Some(file.1.to_owned())
        })
    }

    #[test]
    fn memory_limit_is_the_least_of_a_cgroup_and_its_ancestors() {
        let groups = "4:memory:/other\n0::/pod/etcd\n";
        let own = ("/cg/pod/etcd/memory.max", "900\n");
        assert_eq!(limit(UNIFIED, groups, &[own, ("/cg/other/memory.max", "1")]), Some(900));
        assert_eq!(limit(UNIFIED, groups, &[own, ("/cg/pod/memory.max", "800\n")]), Some(800));
        assert_eq!(limit(UNIFIED, groups, &[own, ("/cg/pod/etcd/memory.high", "7\n")]), Some(7));
        assert_eq!(limit(UNIFIED, "0::/\n", &[("/cg/memory.max", "600\n")]), Some(600));
    }

    #[test]
    fn memory_limit_of_version_1_is_found_in_a_container() {
        let mounts = "1 0 0:1 /docker/a /cg/cpu ro - cgroup cgroup rw,cpu\n\
                      2 0 0:2 /docker/a /cg/memory ro - cgroup cgroup rw,memory\n";
        let groups = "5:cpu:/elsewhere\n4:memory:/docker/a\n";
        let files = [
            ("/cg/memory/memory.limit_in_bytes", "500\n"),
            ("/cg/cpu/memory.limit_in_bytes", "1\n"),
        ];
        assert_eq!(limit(mounts, groups, &files), Some(500));
        assert_eq!(limit(mounts, "4:memory:/docker/b\n", &files), Some(1_024_000));
    }

    #[test]
    fn memory_limit_of_version_1_is_found_above_a_container() {
        let mounts = r"2 0 0:2 /task\134x2d1/a /c\040g ro - cgroup cgroup rw,memory";
        let files = [
            ("/c g/memory.limit_in_bytes", "9223372036854771712\n"),
            ("/c g/memory.stat", "rss 1\nhierarchical_memory_limit 400\ntotal_rss 2\n"),
        ];
        assert_eq!(limit(mounts, r"4:memory:/task\x2d1/a", &files), Some(400));
    }

    #[test]
    fn allocator_retains_no_memory_under_a_small_limit() {
        thread_local!(static IS_STOPPED: Cell<bool> = const { Cell::new(false) });
        on_small_memory(|| IS_STOPPED.set(true));
        let stops = [None, Some(256 << 20), Some((256 << 20) - 1)].map(|limit_bytes| {
            fit_to(&ServerConfig::default(), limit_bytes);
            IS_STOPPED.take()
        });
        assert_eq!(stops, [false, false, true]);
    }

    #[test]
    fn memory_limit_of_the_flag_counts_if_it_is_the_least() {
        let pool = |found_bytes, memory_limit_bytes| {
            let config = ServerConfig { memory_limit_bytes, ..ServerConfig::default() };
            fit_to(&config, found_bytes).limits.pool_bytes
        };
        let [small, large] = [Some(1 << 28), Some(1 << 30)];
        let pools = [pool(large, small), pool(small, large), pool(None, small)];
        assert_eq!(pools, [pool(small, None); 3]);
    }

    #[test]
    fn memory_limit_without_a_cgroup_is_the_machines() {
        assert_eq!(limit(UNIFIED, "0::/\n", &[("/cg/memory.max", "max\n")]), Some(1_024_000));
        assert_eq!(limit(UNIFIED, "0::/\n", &[("/cg/memory.max", "2000000")]), Some(1_024_000));
        assert_eq!(limit_bytes(&|_| None), None);
    }
}
