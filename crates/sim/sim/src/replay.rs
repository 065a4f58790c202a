//! A flight recording of a live member, told step by step in the words of [`quorate_flight::narration`].

use std::io;

pub use quorate_flight::narration::{Shown, Telling};
use quorate_flight::{Recording, ReplayReport, narration::describe, replay};
use quorate_raft::Mono;

/// Plays a recording and tells it, as far as it is whole.
///
/// # Errors
/// `out` takes no more.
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
