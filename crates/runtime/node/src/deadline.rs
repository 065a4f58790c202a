//! The earliest of several deadlines.

use quorate_raft::Mono;

/// The earliest of `deadlines`, if there is any. A round asks several times, and this compiles to
/// a few comparisons, which `flatten().min()` does not.
#[inline]
pub fn earliest<const N: usize>(deadlines: [Option<Mono>; N]) -> Option<Mono> {
    let mut first = u64::MAX;
    let mut has_any = false;
    for deadline in &deadlines {
        first = first.min(deadline.map_or(u64::MAX, |due| due.0));
        has_any |= deadline.is_some();
    }
    has_any.then_some(Mono(first))
}
