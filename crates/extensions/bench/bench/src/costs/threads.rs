//! CPU time and context switches of the members' threads, from `/proc`.

use std::{collections::BTreeMap, fmt, fs, path::Path, time::Duration};

/// The kernel's limit for a thread's name.
const NAME_BYTES: usize = 15;

/// The name of a group of threads: a thread's name without its digits, padded with zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ThreadName([u8; NAME_BYTES]);

impl ThreadName {
    pub(crate) fn new(name: &str) -> Self {
        let words = name.trim().split('-').map(|word| word.replace(char::is_numeric, ""));
        let name = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
        let mut bytes = [0; NAME_BYTES];
        for (place, byte) in bytes.iter_mut().zip(name.bytes()) {
            *place = byte;
        }
        Self(bytes)
    }
}

impl fmt::Display for ThreadName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(String::from_utf8_lossy(&self.0).trim_end_matches('\0'))
    }
}

/// One thread's use since its start.
#[derive(Clone, Copy, Debug)]
struct Thread {
    name: ThreadName,
    cpu: Duration,
    switches: u64,
}

impl Thread {
    /// `None` if the thread has just ended, or the kernel keeps no such figures.
    fn read(dir: &Path) -> Option<Self> {
        let read = |file| fs::read_to_string(dir.join(file)).ok();
        Self::parse(&read("status")?, &read("schedstat")?)
    }

    fn parse(status: &str, schedstat: &str) -> Option<Self> {
        let field = |label| Some(status.lines().find_map(|it| it.strip_prefix(label))?.trim());
        let number = |label| field(label)?.parse::<u64>().ok();
        Some(Self {
            name: ThreadName::new(field("Name:")?),
            // `stat` counts in ticks of 10 ms, which is too coarse for one thread.
            cpu: Duration::from_nanos(schedstat.split(' ').next()?.parse().ok()?),
            switches: number("voluntary_ctxt_switches:")? + number("nonvoluntary_ctxt_switches:")?,
        })
    }
}

/// The living threads of some processes, by their ids.
#[derive(Debug)]
pub(super) struct Threads(BTreeMap<u32, Thread>);

/// The use of the threads that are alive at the end of a run.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Used {
    /// Without the groups that did not run.
    pub(super) cpu: BTreeMap<ThreadName, Duration>,
    /// The most that one thread of each of those groups has used.
    pub(super) busiest: BTreeMap<ThreadName, Duration>,
    /// `None` if no thread could be read.
    pub(super) switches: Option<u64>,
}

impl Threads {
    pub(super) fn read(processes: impl Iterator<Item = u32>) -> Self {
        let lists = processes.filter_map(|id| fs::read_dir(format!("/proc/{id}/task")).ok());
        let threads = lists.flatten().flatten().filter_map(|entry| {
            Some((entry.file_name().to_str()?.parse().ok()?, Thread::read(&entry.path())?))
        });
        Self(threads.collect())
    }

    pub(super) fn since(&self, before: &Self) -> Used {
        let mut used = Used { cpu: BTreeMap::new(), busiest: BTreeMap::new(), switches: None };
        for (id, now) in &self.0 {
            let (cpu, switches) = before.0.get(id).map_or_default(|it| (it.cpu, it.switches));
            *used.switches.get_or_insert(0) += now.switches.saturating_sub(switches);
            let cpu = now.cpu.saturating_sub(cpu);
            if !cpu.is_zero() {
                *used.cpu.entry(now.name).or_default() += cpu;
                let most = used.busiest.entry(now.name).or_default();
                *most = cpu.max(*most);
            }
        }
        used
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Threads by id, name and a number that stands for each of their figures.
    fn threads(all: &[(u32, &str, u64)]) -> Threads {
        let thread = |&(id, name, n): &(u32, &str, u64)| {
            let status = format!(
                "Name:\t{name}\nvoluntary_ctxt_switches:\t{n}\nnonvoluntary_ctxt_switches:\t{n}\n"
            );
            (id, Thread::parse(&status, &format!("{n} 7 7\n")).unwrap())
        };
        Threads(all.iter().map(thread).collect())
    }

    #[test]
    fn threads_are_grouped_by_name_without_digits() {
        let before = threads(&[(1, "rpc-0-read", 10), (2, "idle", 5), (3, "ended", 9)]);
        let after = threads(&[(1, "rpc-0-read", 30), (2, "idle", 5), (4, "rpc-12-read", 1)]);
        let Used { cpu, busiest, switches } = after.since(&before);
        assert!(busiest.into_values().eq([Duration::from_nanos(20)]));
        let cpu: Vec<_> = cpu.iter().map(|(name, cpu)| format!("{name} {cpu:?}")).collect();
        assert_eq!((cpu, switches), (vec!["rpc-read 21ns".to_owned()], Some(42)));
    }

    #[test]
    fn switches_of_unreadable_threads_are_unknown() {
        let none = || Threads::read([u32::MAX].into_iter());
        assert_eq!(none().since(&none()).switches, None);
    }
}
