//! Prints a live member's flight recording step by step, using [`quorate_flight::narration`].

use std::io;

pub use quorate_flight::narration::{Shown, Telling};
use quorate_flight::{Recording, ReplayReport, narration::describe, replay};
use quorate_raft::Mono;

/// Replays and prints a recording, as far as it is intact.
///
/// # Errors
/// Writing to `out` failed.
pub fn tell(
    recording: &Recording<'_>,
    telling: Telling,
    out: &mut dyn io::Write,
) -> io::Result<ReplayReport> {
    let zero = recording.segments.first().map_or(Mono(0), |segment| segment.begun);
    let mut written = Ok(());
    let outcome = replay(recording, |scene| {
        let text = describe(scene, telling, zero);
        if written.is_ok() {
            written = out.write_all(text.as_bytes());
        }
    });
    written.map(|()| outcome)
}
