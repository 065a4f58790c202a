//! The latencies of a run by kind, and the verdict on them.

use std::time::Duration;

use crate::{
    pace::Latencies,
    report::{Figure, Figures, Statistic},
};

/// The bound for the 99th percentile of writes and of watch lag.
const P99_MS_MAX: f64 = 100.0;

/// A kind of request, or another delay that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timed {
    /// The sum of the next four; nothing is recorded as it.
    Write,
    LeaseUpdate,
    NodeUpdate,
    PodUpdate,
    EventCreation,
    Get,
    /// All pages of it.
    List,
    Compaction,
    /// From dropping a connection until the watch on the new one is created.
    Reconnect,
    /// From sending an update until a watch has its event.
    WatchLag,
}

impl Timed {
    const ALL: [Self; 10] = [
        Self::Write,
        Self::LeaseUpdate,
        Self::NodeUpdate,
        Self::PodUpdate,
        Self::EventCreation,
        Self::Get,
        Self::List,
        Self::Compaction,
        Self::Reconnect,
        Self::WatchLag,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::LeaseUpdate => "lease update",
            Self::NodeUpdate => "node update",
            Self::PodUpdate => "pod update",
            Self::EventCreation => "event creation",
            Self::Get => "get",
            Self::List => "list",
            Self::Compaction => "compaction",
            Self::Reconnect => "reconnect",
            Self::WatchLag => "watch lag",
        }
    }
}

/// The latencies of each kind.
pub(super) struct Timings([Latencies; Timed::ALL.len()]);

impl Timings {
    pub(super) fn new() -> Self {
        Self(Timed::ALL.map(|_| Latencies::new()))
    }

    pub(super) fn of(&self, kind: Timed) -> &Latencies {
        self.0.get(kind as usize).expect("each kind has its latencies")
    }

    /// The latencies of the workers' requests.
    pub(super) fn operations(&self) -> Latencies {
        Latencies::sum([&self.writes(), self.of(Timed::Get), self.of(Timed::List)])
    }

    fn writes(&self) -> Latencies {
        let kinds = [Timed::LeaseUpdate, Timed::NodeUpdate, Timed::PodUpdate, Timed::EventCreation];
        Latencies::sum(kinds.map(|kind| self.of(kind)))
    }

    /// The figures of the kinds that occurred in a run that `lasted` so long. `is_sustained` is
    /// `None` if the run had no rate.
    pub(super) fn figures(&self, lasted: Duration, is_sustained: Option<bool>) -> Figures {
        let mut figures = Figures::new();
        let writes = self.writes();
        let of = |kind| if kind == Timed::Write { &writes } else { self.of(kind) };
        for kind in Timed::ALL.into_iter().filter(|kind| of(*kind).count() > 0) {
            let latencies = of(kind);
            let statistics = [
                (Statistic::Rate, latencies.count() as f64 / lasted.as_secs_f64()),
                (Statistic::P50, latencies.quantile_ms(0.5)),
                (Statistic::P99, latencies.quantile_ms(0.99)),
                (Statistic::Slowest, latencies.quantile_ms(1.0)),
            ];
            figures.extend(statistics.map(|(it, value)| (Figure::Timed(kind, it), value)));
        }
        if let Some(is_sustained) = is_sustained {
            let is_fast = |kind| of(kind).quantile_ms(0.99) < P99_MS_MAX;
            let is_timely = is_sustained && is_fast(Timed::Write) && is_fast(Timed::WatchLag);
            figures.insert(Figure::Sustained, is_sustained.into());
            figures.insert(Figure::Timely, is_timely.into());
        }
        figures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The two verdicts on a run in which 2 % of `slow` took 150 ms.
    fn verdicts(slow: Timed, is_sustained: Option<bool>) -> [Option<bool>; 2] {
        let timings = Timings::new();
        for kind in [Timed::LeaseUpdate, Timed::WatchLag] {
            timings.of(kind).record_many(Duration::from_millis(5), 98);
        }
        timings.of(slow).record_many(Duration::from_millis(150), 2);
        let figures = timings.figures(Duration::from_secs(1), is_sustained);
        [Figure::Sustained, Figure::Timely].map(|it| figures.get(&it).map(|value| *value > 0.0))
    }

    #[test]
    fn run_is_timely_if_it_is_sustained_with_fast_writes_and_watches() {
        assert_eq!(verdicts(Timed::List, Some(true)), [Some(true), Some(true)]);
        assert_eq!(verdicts(Timed::NodeUpdate, Some(true)), [Some(true), Some(false)]);
        assert_eq!(verdicts(Timed::WatchLag, Some(true)), [Some(true), Some(false)]);
        assert_eq!(verdicts(Timed::List, Some(false)), [Some(false), Some(false)]);
        assert_eq!(verdicts(Timed::List, None), [None, None]);
    }
}
