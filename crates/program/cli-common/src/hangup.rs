//! Whether a command may catch the hang-up of its terminal.

/// The bit of `SIGHUP`, which is signal 1, in a mask of signals.
const HANGUP_BIT: u64 = 1;

/// Whether this process was started with `SIGHUP` ignored, as under `nohup`. A handler would end
/// that. `false` without Linux's `/proc`.
pub fn is_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & HANGUP_BIT != 0)
}
