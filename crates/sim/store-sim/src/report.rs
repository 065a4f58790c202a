//! The outcome of a run.

use std::{collections::BTreeMap, fmt};

/// The check that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreCheck {
    /// Two replicas on one store overlap.
    Overlap,
    /// An engine holds a key outside its store's replicas, or a command writes outside its region.
    StrayKey,
    /// Two regions may serve one key.
    TwoOwners,
    /// Two replicas differ at the same applied index.
    Diverged,
    /// A read's view does not hold the region that it names.
    StaleView,
    /// The clients' history is not linearizable.
    History,
    /// A request had an effect although it was refused, or has no answer.
    Answer,
    /// The reports to the observers leave a key without a region, or differ from the store.
    Reports,
    /// A store failed, panicked or reported damage without an injected fault.
    Failure,
    /// A store sends a message that the cluster's feature level does not allow.
    Level,
    /// The healed cluster does not settle, serve or hibernate.
    Liveness,
    /// A region with a healthy quorum does not answer in time.
    Availability,
    /// A full store gets entries although no region needs it.
    FullDisk,
    /// A store starts from an old copy of its files that the cluster can know of.
    OldCopy,
}

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Breach {
    /// The check.
    pub check: StoreCheck,
    /// The values that the check saw.
    pub detail: String,
}

impl StoreCheck {
    /// A failure of this check.
    pub fn breach(self, detail: impl Into<String>) -> Breach {
        Breach { check: self, detail: detail.into() }
    }

    /// Fails with `detail` unless the check `holds`.
    pub fn require(self, holds: bool, detail: impl FnOnce() -> String) -> Result<(), Breach> {
        if holds { Ok(()) } else { Err(self.breach(detail())) }
    }
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.check, self.detail)
    }
}

/// Event counts, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<&'static str, u64>);

impl Coverage {
    /// Adds to a count.
    pub fn add(&mut self, name: &'static str, count: u64) {
        *self.0.entry(name).or_default() += count;
    }

    /// Adds another run's counts.
    pub fn merge(&mut self, other: &Self) {
        for (name, count) in &other.0 {
            self.add(name, *count);
        }
    }

    /// The count of `name`, or 0.
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or_default()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<_> = self.0.iter().map(|(name, count)| format!("{name}={count}")).collect();
        f.write_str(&counts.join(" "))
    }
}

/// The result of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreRun {
    /// The first check that failed.
    pub breach: Option<Breach>,
    /// A digest of all rounds' times and all packets. The same plan gives the same one.
    pub hash: u64,
    /// The event counts. Splits, merges and aborts count once for each replica.
    pub coverage: Coverage,
    /// One line for each packet, report and fault, if the plan asks for them.
    pub trace: Vec<String>,
}
