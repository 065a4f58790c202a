//! The clocks of this crate. It does not link `quorate-host`, from which the rest of a server reads
//! the time.

use std::{
    sync::LazyLock,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

/// The current time, in milliseconds since 1970.
pub(crate) fn wall_clock_ms() -> u64 {
    unix_ms(SystemTime::now())
}

/// `time` in milliseconds since 1970; zero if it is earlier.
pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX)
}

/// The time by which rates are measured. Both APIs draw on the same rate of a user.
pub fn rate_clock_ns() -> u64 {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(EPOCH.elapsed().as_nanos()).unwrap_or(u64::MAX)
}
