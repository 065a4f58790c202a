//! Crashes inside a program's own code, at the points that it marks.

use std::{
    cell::Cell,
    io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Power {
    On,
    /// It fails after this many more points.
    Failing(u64),
    Off,
}

thread_local! {
    static POWER: Cell<Power> = const { Cell::new(Power::On) };
}

/// Marks a point at which the process may crash. Call it before each commit or write of an on-disk
/// state machine or a log storage, best from a hook or a wrapper of the database that only tests
/// install. The test kit crashes at each point of a call in turn, and checks what `after_crash`
/// finds. Points on other threads than the caller's are not seen.
///
/// ```
/// # struct Database;
/// # impl Database { fn commit_hook(&self, _: impl Fn() -> bool) {} }
/// # let database = Database;
/// // The database rolls back a transaction whose hook returns true.
/// database.commit_hook(|| quorate_testkit::crash_point().is_err());
/// ```
///
/// # Errors
/// The process has crashed, here or earlier in this call. Do not make the write.
pub fn crash_point() -> io::Result<()> {
    match POWER.get() {
        Power::On => {}
        Power::Failing(0) | Power::Off => {
            POWER.set(Power::Off);
            return Err(io::Error::other("the test kit has crashed the process"));
        }
        Power::Failing(left) => POWER.set(Power::Failing(left - 1)),
    }
    Ok(())
}

/// Runs `call` with a crash at the point of this number, from 0. `None` if it got that far.
pub(crate) fn crash_at<T>(point: u64, call: impl FnOnce() -> T) -> Option<T> {
    POWER.set(Power::Failing(point));
    let outcome = catch_unwind(AssertUnwindSafe(call));
    (POWER.replace(Power::On) != Power::Off).then(|| outcome.unwrap_or_else(|it| resume_unwind(it)))
}
