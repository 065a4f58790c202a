//! Figures of several rounds as a table in Markdown, or as JSON: medians and their spread.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use quorate_sorted::SharedSort;
use serde_json::{Map, Value, json};

use crate::{costs::ThreadName, kubernetes::Timed, load::Workload};

/// The value of a figure that could not be measured.
pub(crate) const UNKNOWN: f64 = f64::NAN;
/// The table leaves out threads with less than this share of their cluster's CPU time.
const THREAD_SHARE_MIN: f64 = 0.01;

/// A measured quantity. An operation is a request, or an event at one watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Figure {
    Cpu,
    Rate,
    P50,
    P99,
    P999,
    Slowest,
    /// This and the next are 1 for yes and 0 for no.
    Sustained,
    Timely,
    Timed(Timed, Statistic),
    Retries,
    Took,
    Restart,
    Memory,
    AnonymousMemory,
    IdleMemory,
    Watcher,
    Written,
    Flushes,
    Stored,
    StoredPeak,
    Defragmented,
    Generator,
    GeneratorCpu,
    Switches,
    SystemCalls,
    Allocations,
    Copied,
    /// The CPU time of the one thread that used most, in any member.
    BusiestThread,
    ThreadCpu(ThreadName),
    /// The same within a group of threads.
    BusiestOf(ThreadName),
}

/// A figure that each kind of request has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Statistic {
    Rate,
    P50,
    P99,
    Slowest,
}

impl Statistic {
    /// The same figure over all kinds.
    fn overall(self) -> Figure {
        match self {
            Self::Rate => Figure::Rate,
            Self::P50 => Figure::P50,
            Self::P99 => Figure::P99,
            Self::Slowest => Figure::Slowest,
        }
    }
}

impl Figure {
    pub(crate) fn label(self) -> String {
        let label = match self {
            Self::Cpu => "CPU us / operation",
            Self::Rate => "operations / s",
            Self::P50 => "p50 ms",
            Self::P99 => "p99 ms",
            Self::P999 => "p99.9 ms",
            Self::Slowest => "slowest ms",
            Self::Sustained => "rate sustained",
            Self::Timely => "the same, with p99 of writes and watch lag below 100 ms",
            Self::Timed(kind, it) => return format!("{}: {}", kind.name(), it.overall().label()),
            Self::Retries => "retries",
            Self::Took => "took ms",
            Self::Restart => "restart ms",
            Self::Memory => "peak memory MB",
            Self::AnonymousMemory => "the same, without files",
            Self::IdleMemory => "idle memory MB",
            Self::Watcher => "bytes / watcher",
            Self::Written => "bytes to the device / byte",
            Self::Flushes => "flushes of the device / operation",
            Self::Stored => "bytes stored / byte",
            Self::StoredPeak => "the same, at its peak",
            Self::Defragmented => "the same, defragmented",
            Self::Generator => "generator, % of a core",
            Self::GeneratorCpu => "generator, CPU us / operation",
            Self::Switches => "context switches / operation",
            Self::SystemCalls => "system calls / operation",
            Self::Allocations => "allocations / operation",
            Self::Copied => "bytes copied / operation",
            Self::BusiestThread => "CPU us in the busiest thread",
            Self::ThreadCpu(name) => return format!("CPU us in threads `{name}`"),
            Self::BusiestOf(name) => return format!("CPU us in the busiest thread `{name}`"),
        };
        label.to_owned()
    }

    /// Its name in JSON.
    fn key(self) -> String {
        let key = match self {
            Self::Cpu => "cpu_us",
            Self::Rate => "operations_per_second",
            Self::P50 => "p50_ms",
            Self::P99 => "p99_ms",
            Self::P999 => "p999_ms",
            Self::Slowest => "slowest_ms",
            Self::Sustained => "sustained",
            Self::Timely => "sustained_below_100_ms",
            Self::Timed(kind, it) => {
                return format!("{}:{}", it.overall().key(), kind.name().replace(' ', "_"));
            }
            Self::Retries => "retries",
            Self::Took => "took_ms",
            Self::Restart => "restart_ms",
            Self::Memory => "peak_memory_mb",
            Self::AnonymousMemory => "peak_anonymous_memory_mb",
            Self::IdleMemory => "idle_memory_mb",
            Self::Watcher => "bytes_per_watcher",
            Self::Written => "written_per_byte",
            Self::Flushes => "flushes",
            Self::Stored => "stored_per_byte",
            Self::StoredPeak => "peak_stored_per_byte",
            Self::Defragmented => "defragmented_per_byte",
            Self::Generator => "generator_percent",
            Self::GeneratorCpu => "generator_cpu_us",
            Self::Switches => "context_switches",
            Self::SystemCalls => "system_calls",
            Self::Allocations => "allocations",
            Self::Copied => "copied_bytes",
            Self::BusiestThread => "busiest_thread_cpu_us",
            Self::ThreadCpu(name) => return format!("thread_cpu_us:{name}"),
            Self::BusiestOf(name) => return format!("busiest_thread_cpu_us:{name}"),
        };
        key.to_owned()
    }

    /// Whether less or more of it makes one server better than another.
    fn has_ratio(self) -> bool {
        !self.is_verdict()
            && !matches!(
                self,
                Self::Generator
                    | Self::GeneratorCpu
                    | Self::Retries
                    | Self::ThreadCpu(_)
                    | Self::BusiestOf(_)
            )
    }

    fn is_verdict(self) -> bool {
        matches!(self, Self::Sustained | Self::Timely)
    }

    /// Its cell in the table: the median, or a verdict in words.
    fn cell(self, spread: Spread) -> String {
        match (self.is_verdict(), spread.least > 0.0, spread.most > 0.0) {
            (false, ..) => digits(spread.median),
            (true, true, _) => "yes".to_owned(),
            (true, false, true) => "in some rounds".to_owned(),
            (true, false, false) => "no".to_owned(),
        }
    }

    /// Whether this figure of `run` earns a row in the table.
    fn is_shown(self, run: &Figures) -> bool {
        if let Self::Timed(kind, statistic) = self {
            return matches!(statistic, Statistic::P99 | Statistic::Slowest)
                || (kind, statistic) == (Timed::LeaseUpdate, Statistic::Rate);
        }
        if matches!(self, Self::BusiestOf(_)) {
            return false;
        }
        let share = run.get(&self).zip(run.get(&Self::Cpu)).map(|(part, all)| part / all);
        !matches!(self, Self::ThreadCpu(_)) || share.is_some_and(|it| it >= THREAD_SHARE_MIN)
    }
}

/// The figures of one run.
pub(crate) type Figures = BTreeMap<Figure, f64>;

/// The spread of one figure over the rounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Spread {
    pub(crate) least: f64,
    pub(crate) median: f64,
    pub(crate) most: f64,
}

impl Spread {
    pub(crate) fn of(runs: &[Figures], figure: Figure) -> Option<Self> {
        Self::over(runs.iter().filter_map(|run| run.get(&figure).copied()))
    }

    /// The factor by which `runs` are better than `first`, round by round.
    fn of_ratios(first: &[Figures], runs: &[Figures], figure: Figure) -> Option<Self> {
        let ratios = first.iter().zip(runs).filter_map(|(first, run)| {
            let ratio = first.get(&figure)? / run.get(&figure)?;
            let is_rate = matches!(figure, Figure::Rate | Figure::Timed(_, Statistic::Rate));
            Some(if is_rate { ratio.recip() } else { ratio })
        });
        Self::over(ratios.filter(|_| figure.has_ratio()))
    }

    fn over(values: impl Iterator<Item = f64>) -> Option<Self> {
        let mut sorted: Vec<f64> = values.filter(|value| value.is_finite()).collect();
        sorted.shared_sort_by(f64::total_cmp);
        let least = *sorted.first()?;
        let most = *sorted.last()?;
        let median = sorted.get((sorted.len() - 1) / 2)?.midpoint(*sorted.get(sorted.len() / 2)?);
        Some(Self { least, median, most })
    }
}

/// The results of one load on all servers. Displayed as rows of the table.
#[derive(Debug)]
pub struct Comparison {
    pub(crate) load: String,
    pub(crate) series: String,
    /// For each server, its rounds.
    pub(crate) runs: Vec<Vec<Figures>>,
}

impl Comparison {
    pub(crate) fn new(load: &Workload, servers: usize) -> Self {
        Self {
            load: load.name.clone(),
            series: load.series.clone(),
            runs: vec![Vec::new(); servers],
        }
    }

    /// The results as JSON. `names` are those of the servers, in their order.
    pub(crate) fn json(&self, names: &[&str]) -> Value {
        let cluster = |(name, runs): (&&str, &Vec<Figures>)| {
            let figures = runs.iter().flat_map(Figures::keys).filter_map(|figure| {
                let Spread { least, median, most } = Spread::of(runs, *figure)?;
                Some((figure.key(), json!({"least": least, "median": median, "most": most})))
            });
            let all: BTreeSet<_> = runs.iter().flat_map(Figures::keys).copied().collect();
            let unknown = all.into_iter().filter(|figure| Spread::of(runs, *figure).is_none());
            let unknown: Vec<_> = unknown.map(Figure::key).collect();
            json!({"name": name, "figures": figures.collect::<Map<_, _>>(), "unknown": unknown})
        };
        let clusters: Vec<_> = names.iter().zip(&self.runs).map(cluster).collect();
        json!({"load": self.load, "clusters": clusters})
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((first, others)) = self.runs.split_first() else { return Ok(()) };
        let mut load = format!("`{}`", self.load);
        let runs = self.runs.iter().flatten();
        let shown = runs.flat_map(|run| run.keys().filter(|figure| figure.is_shown(run)));
        for figure in shown.collect::<BTreeSet<_>>() {
            write!(f, "| {} | {} |", std::mem::take(&mut load), figure.label())?;
            for runs in &self.runs {
                let median = Spread::of(runs, *figure).map(|it| figure.cell(it));
                let is_expected = runs.iter().any(|run| run.contains_key(figure));
                let otherwise = if is_expected { "unknown" } else { "" };
                write!(f, " {} |", median.as_deref().unwrap_or(otherwise))?;
            }
            for runs in others {
                if let Some(Spread { least, median, most }) =
                    Spread::of_ratios(first, runs, *figure)
                {
                    write!(f, " {} ({} to {})", digits(median), digits(least), digits(most))?;
                }
                write!(f, " |")?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

pub(crate) fn head(names: &[&str]) -> String {
    let ratios = names.iter().skip(1).map(|name| format!("{name} is better by"));
    let columns: Vec<_> =
        ["Load", "Figure"].iter().chain(names).map(ToString::to_string).chain(ratios).collect();
    format!("| {} |\n|{}", columns.join(" | "), "---|".repeat(columns.len()))
}

/// Formats `value` with about three significant digits.
pub(crate) fn digits(value: f64) -> String {
    let decimals = usize::from(value < 10.0) + usize::from(value < 100.0);
    format!("{value:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_taken_in_each_round_and_above_one_is_better() {
        let run = |value| Figures::from([(Figure::Cpu, value), (Figure::Rate, value)]);
        let runs =
            [[10.0, 20.0, 400.0], [40.0, 20.0, 800.0]].map(|it| it.map(run).to_vec()).to_vec();
        let rows = Comparison { load: "put".into(), series: String::new(), runs }.to_string();
        assert!(
            rows.lines().eq([
                "| `put` | CPU us / operation | 20.0 | 40.0 | 0.50 (0.25 to 1.00) |",
                "|  | operations / s | 20.0 | 40.0 | 2.00 (1.00 to 4.00) |",
            ]),
            "{rows}"
        );
    }

    #[test]
    fn verdicts_are_words_and_kinds_have_keys() {
        let lag = Figure::Timed(Timed::WatchLag, Statistic::P99);
        let run = |verdict| Figures::from([(Figure::Sustained, verdict), (lag, 20.0)]);
        let runs = [[0.0, 0.0], [0.0, 1.0], [1.0, 1.0]].map(|it| it.map(run).to_vec()).to_vec();
        let rows = Comparison { load: "k".into(), series: String::new(), runs }.to_string();
        let verdicts = "| `k` | rate sustained | no | in some rounds | yes | | |";
        assert!(
            rows.starts_with(&format!("{verdicts}\n|  | watch lag: p99 ms | 20.0 |")),
            "{rows}"
        );
        assert_eq!(lag.key(), "p99_ms:watch_lag");
    }

    #[test]
    fn json_has_each_figure_with_its_spread() {
        let run = |p99| Figures::from([(Figure::P99, p99), (Figure::Cpu, f64::NAN)]);
        let runs = vec![[3.0, 1.0, 2.0].map(run).to_vec()];
        let comparison = Comparison { load: "put".into(), series: String::new(), runs };
        let figures = json!({"p99_ms": {"least": 1.0, "median": 2.0, "most": 3.0}});
        assert_eq!(
            comparison.json(&["a"]),
            json!({"load": "put", "clusters": [{"name": "a", "figures": figures, "unknown": ["cpu_us"]}]})
        );
    }

    #[test]
    fn table_marks_unknown_counts_and_omits_idle_threads() {
        let thread = |name| Figure::ThreadCpu(ThreadName::new(name));
        let first = Figures::from([(Figure::Cpu, 200.0), (Figure::Allocations, UNKNOWN)]);
        let mut second = Figures::from([(Figure::Cpu, 100.0), (Figure::Allocations, 15.0)]);
        second.extend([(thread("raft"), 99.5), (thread("idle"), 0.5)]);
        let runs = vec![vec![first], vec![second]];
        let rows = Comparison { load: "put".into(), series: String::new(), runs }.to_string();
        assert!(
            rows.lines().skip(1).eq([
                "|  | allocations / operation | unknown | 15.0 | |",
                "|  | CPU us in threads `raft` |  | 99.5 | |",
            ]),
            "{rows}"
        );
    }
}
