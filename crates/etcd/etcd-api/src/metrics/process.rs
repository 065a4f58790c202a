//! The `process_*` families, read from `/proc`. They are absent on systems other than Linux.

use std::fs;

use super::MetricsPage;

/// Ticks of a second in `/proc/self/stat`; fixed in Linux' interface.
const CLOCK_TICKS: f64 = 100.0;

/// Writes the `process_*` families that could be read.
pub(crate) fn write(page: &mut MetricsPage) {
    if let Some(bytes) = process_resident_bytes() {
        page.gauge("process_resident_memory_bytes", "Resident memory size in bytes.", bytes);
    }
    if let Some(seconds) = process_cpu_seconds() {
        let name = "process_cpu_seconds_total";
        page.family(name, "Total user and system CPU time spent in seconds.", "counter")
            .sample(name, "", seconds);
    }
    if let Some(bytes) = memory_bytes("VmSize:") {
        page.gauge("process_virtual_memory_bytes", "Virtual memory size in bytes.", bytes);
    }
    if let Some(bytes) = limit("Max address space") {
        page.gauge(
            "process_virtual_memory_max_bytes",
            "The limit of virtual memory in bytes.",
            bytes,
        );
    }
    if let Some(seconds) = start_seconds() {
        page.gauge(
            "process_start_time_seconds",
            "Unix time at which the process started.",
            seconds,
        );
    }
    for (way, column) in [("receive", "InOctets"), ("transmit", "OutOctets")] {
        if let Some(bytes) = network_bytes(column) {
            let name = format!("process_network_{way}_bytes_total");
            page.counter(&name, "Bytes of IP traffic in the process's network namespace.", bytes);
        }
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        let open = open.count();
        page.gauge("process_open_fds", "Number of open file descriptors.", open);
        page.gauge("os_fd_used", "The number of used file descriptors.", open);
    }
    if let Some(limit) = limit("Max open files") {
        page.gauge("process_max_fds", "Maximum number of open file descriptors.", limit);
        page.gauge("os_fd_limit", "The file descriptor limit.", limit);
    }
}

/// The resident memory of this process.
pub fn process_resident_bytes() -> Option<u64> {
    memory_bytes("VmRSS:")
}

/// The part of the resident memory that no file backs.
pub fn process_anonymous_bytes() -> Option<u64> {
    memory_bytes("RssAnon:")
}

fn memory_bytes(name: &str) -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

/// The user and system CPU time that this process has used.
pub fn process_cpu_seconds() -> Option<f64> {
    Some(stat_seconds(14)? + stat_seconds(15)?)
}

fn start_seconds() -> Option<f64> {
    let system = fs::read_to_string("/proc/stat").ok()?;
    let booted: f64 = system.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()?;
    Some(booted + stat_seconds(22)?)
}

/// A field of `/proc/self/stat` that counts ticks, by its number in proc(5).
fn stat_seconds(field: usize) -> Option<f64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The second field is the program's name in parentheses and may hold any character, so the
    // other fields begin after the last parenthesis.
    let (_, rest) = stat.rsplit_once(')')?;
    let ticks: f64 = rest.split_whitespace().nth(field - 3)?.parse().ok()?;
    Some(ticks / CLOCK_TICKS)
}

fn limit(name: &str) -> Option<u64> {
    let limits = fs::read_to_string("/proc/self/limits").ok()?;
    let soft =
        limits.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?;
    if soft == "unlimited" { Some(u64::MAX) } else { soft.parse().ok() }
}

fn network_bytes(column: &str) -> Option<u64> {
    let tables = fs::read_to_string("/proc/self/net/netstat").ok()?;
    let mut rows =
        tables.lines().filter(|line| line.starts_with("IpExt:")).map(str::split_whitespace);
    let (_, bytes) = rows.next()?.zip(rows.next()?).find(|(name, _)| *name == column)?;
    bytes.parse().ok()
}
