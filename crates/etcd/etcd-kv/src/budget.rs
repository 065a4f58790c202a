//! The work budget for one slice of a long read.
//!
//! One client must not block a thread that serves many. So any operation that may scan many keys
//! runs in slices: each gets a [`Budget`] and stops when it is spent, and the next resumes there,
//! over the same view. The caller decides what runs in between.

/// Bytes of a value that cost as much as one step of a scan.
pub(crate) const BYTES_PER_STEP: usize = 512;
/// The cost of a point lookup, in scan steps.
const LOOKUP_STEPS: usize = 8;

/// The steps that a slice of a long read may still spend. A step is one key version visited by a
/// scan, about 100 to 200 ns. Reading a pair costs a few steps, and one more per 512 bytes.
///
/// A function that takes a budget does at least one step before it checks the budget, so every
/// slice makes progress.
#[derive(Debug)]
pub struct Budget {
    left: usize,
}

impl Budget {
    /// A budget of this many steps.
    pub const fn new(steps: usize) -> Self {
        Self { left: steps }
    }

    /// A budget that is never spent in practice.
    pub const fn unlimited() -> Self {
        Self { left: usize::MAX }
    }

    /// The steps that reading this many bytes costs.
    pub const fn steps_for_bytes(bytes: usize) -> usize {
        bytes / BYTES_PER_STEP
    }

    /// Whether nothing is left.
    pub const fn is_spent(&self) -> bool {
        self.left == 0
    }

    /// Steps that are left.
    pub(crate) const fn left(&self) -> usize {
        self.left
    }

    /// Charges for this many versions visited by a scan.
    pub(crate) const fn spend_steps(&mut self, steps: usize) {
        self.left = self.left.saturating_sub(steps);
    }

    /// Charges for a lookup that returned this many bytes.
    pub(crate) const fn spend_lookup(&mut self, bytes: usize) {
        self.left = self.left.saturating_sub(LOOKUP_STEPS + bytes / BYTES_PER_STEP);
    }

    /// Charges for this many bytes read during a scan.
    pub(crate) const fn spend_bytes(&mut self, bytes: usize) {
        self.left = self.left.saturating_sub(bytes / BYTES_PER_STEP);
    }
}
