//! Groups of metric families, each declared by the subsystem that feeds it, and their registry.

use std::{any::Any, fmt, sync::Arc};

use parking_lot::Mutex;

use super::MetricsPage;

/// A group of metric families. [`families!`](crate::families) declares one.
pub trait Families: Any + Send + Sync {
    /// Writes every family of the group.
    fn write(&self, page: &mut MetricsPage);
}

/// Declares a struct of metric families, with `Default` and [`Families`].
///
/// A row is the family's name, a field, its type, and its initial value unless that is the default.
/// The row's one-line comment is the help text. Fields after `..` are not written to the page.
#[macro_export]
macro_rules! families {
    (@new $kind:ty) => { <$kind>::default() };
    (@new $kind:ty, $new:expr) => { $new };
    (
        $(#[$attribute:meta])*
        $vis:vis struct $group:ident {
            $(#[doc = $help:literal] $name:literal $field:ident: $kind:ty $(= $new:expr)?;)*
            $(.. $($(#[$other_doc:meta])* $other_vis:vis $other:ident: $other_kind:ty
                $(= $other_new:expr)?;)*)?
        }
    ) => {
        $(#[$attribute])*
        #[derive(Debug)]
        $vis struct $group {
            $(#[doc = $help] $vis $field: $kind,)*
            $($($(#[$other_doc])* $other_vis $other: $other_kind,)*)?
        }

        impl Default for $group {
            fn default() -> Self {
                Self {
                    $($field: $crate::families!(@new $kind $(, $new)?),)*
                    $($($other: $crate::families!(@new $other_kind $(, $other_new)?),)*)?
                }
            }
        }

        impl $crate::metrics::Families for $group {
            fn write(&self, page: &mut $crate::metrics::MetricsPage) {
                $(page.metric($name, $help.trim_start(), &self.$field);)*
            }
        }
    };
}

type Collector = Box<dyn Fn(&mut MetricsPage) + Send>;

/// The metrics that the subsystems of one process add to its page.
#[derive(Default)]
pub struct Registry {
    groups: Mutex<Vec<Arc<dyn Families>>>,
    collectors: Mutex<Vec<Collector>>,
}

impl Registry {
    /// The group of this type, which the first call registers. Takes a lock, so a hot path keeps
    /// the result.
    pub fn group<G: Families + Default>(&self) -> Arc<G> {
        let mut groups = self.groups.lock();
        let downcast = |group: &Arc<dyn Families>| {
            let group: Arc<dyn Any + Send + Sync> = Arc::<dyn Families>::clone(group);
            group.downcast::<G>().ok()
        };
        let known = groups.iter().find_map(downcast);
        known.unwrap_or_else(|| {
            let group = Arc::new(G::default());
            groups.push(Arc::<G>::clone(&group));
            group
        })
    }

    /// Registers a function that computes its families at each scrape.
    pub fn add_collector(&self, collect: impl Fn(&mut MetricsPage) + Send + 'static) {
        self.collectors.lock().push(Box::new(collect));
    }

    /// Writes the groups and then the collectors, each in the order of registration.
    pub fn write(&self, page: &mut MetricsPage) {
        self.groups.lock().iter().for_each(|group| group.write(page));
        self.collectors.lock().iter().for_each(|collect| collect(page));
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{Counter, Gauge};

    families! {
        struct Jobs {
            /// Finished jobs.
            "jobs_total" finished: Counter;
        }
    }

    families! {
        struct Queue {
            /// Queued jobs.
            "queued" length: Gauge;
        }
    }

    #[test]
    fn each_group_is_shared_and_written_once() {
        let registry = Registry::default();
        registry.add_collector(|page| page.gauge("up", "Always 1.", 1));
        registry.group::<Jobs>().finished.add(2);
        registry.group::<Queue>().length.set(7);
        registry.group::<Jobs>().finished.increment();
        let mut page = MetricsPage::default();
        registry.write(&mut page);
        let expected = "# HELP jobs_total Finished jobs.\n# TYPE jobs_total counter\njobs_total 3\n\
            # HELP queued Queued jobs.\n# TYPE queued gauge\nqueued 7\n\
            # HELP up Always 1.\n# TYPE up gauge\nup 1\n";
        assert_eq!(page.into_text(), expected);
    }
}
