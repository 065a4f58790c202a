//! The work that started members do for each operation, in counts that noise does not spoil.

mod counters;
pub(crate) mod device;
mod system_calls;
mod threads;

use std::time::Duration;

use self::{counters::Counts, system_calls::SystemCalls, threads::Threads};
pub(crate) use self::{
    counters::{COUNTERS_DIR, preload_counters},
    threads::ThreadName,
};
use crate::{
    processes::{Processes, TICK},
    report::{Figure, Figures, UNKNOWN},
};

/// The state of all counts at the beginning of a run.
pub(crate) struct Meter<'a> {
    processes: &'a Processes,
    system_calls: Option<SystemCalls>,
    threads: Threads,
    counts: Counts,
}

impl<'a> Meter<'a> {
    pub(crate) fn begin(processes: &'a Processes) -> Self {
        // First, because `perf` takes a while to start.
        let system_calls = processes.is_counted().then(|| SystemCalls::begin(processes.ids()));
        Self {
            processes,
            system_calls: system_calls.flatten(),
            threads: Threads::read(processes.ids()),
            counts: Counts::read(processes.dir(), processes.ids()),
        }
    }

    /// The figures of a run in which the members spent `cpu` on this many `operations`.
    pub(crate) fn end(self, cpu: Duration, operations: f64) -> Figures {
        let Self { processes, system_calls, threads, counts } = self;
        let counts = Counts::read(processes.dir(), processes.ids()).since(counts);
        let mut used = Threads::read(processes.ids()).since(&threads);
        let each = |count: Option<u64>| count.map_or(UNKNOWN, |count| count as f64 / operations);
        let mut figures = Figures::from([(Figure::Switches, each(used.switches))]);
        // `/proc` forgets a thread that ends, but its time stays in the total. That total is the
        // sum of user and system time, each in whole ticks.
        let rest = cpu.saturating_sub(used.cpu.values().sum());
        if used.switches.is_some() && rest > processes.ids().map(|_| 2 * TICK).sum::<Duration>() {
            used.cpu.insert(ThreadName::new("(ended)"), rest);
        }
        let each_us = |cpu: &Duration| cpu.as_secs_f64() * 1e6 / operations;
        figures.extend(used.cpu.iter().map(|(name, cpu)| (Figure::ThreadCpu(*name), each_us(cpu))));
        let busiest = used.busiest.iter();
        figures.extend(busiest.map(|(name, cpu)| (Figure::BusiestOf(*name), each_us(cpu))));
        figures
            .extend(used.busiest.values().max().map(|cpu| (Figure::BusiestThread, each_us(cpu))));
        if processes.is_counted() {
            figures.extend([
                (Figure::SystemCalls, each(system_calls.and_then(SystemCalls::end))),
                (Figure::Allocations, each(counts.allocations)),
                (Figure::Copied, each(counts.copied_bytes)),
            ]);
        }
        figures
    }
}
