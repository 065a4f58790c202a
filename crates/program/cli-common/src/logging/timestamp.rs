//! Points in time as etcd's log writes them: `2006-01-02T15:04:05.999999Z`, always UTC.

use std::fmt;

use time::{UtcDateTime, format_description::well_known::Rfc3339, macros::format_description};

/// A point in time, written to the microsecond and without trailing zeros.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timestamp(UtcDateTime);

impl Timestamp {
    /// Now, by the system's clock.
    pub(super) fn now() -> Self {
        Self(UtcDateTime::now())
    }

    /// As a part of a file's name, which sorts by time: `2006-01-02T15-04-05.000`.
    pub(super) fn for_file_name(self) -> Result<String, time::error::Format> {
        self.0.format(format_description!(
            "[year]-[month]-[day]T[hour]-[minute]-[second].[subsecond digits:3]"
        ))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Only a year before 0 has no RFC 3339 text.
        f.write_str(&self.0.truncate_to_microsecond().format(&Rfc3339).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With 999 ns more, which are never shown.
    fn at(seconds: i64, microseconds: u32) -> Timestamp {
        let second = UtcDateTime::from_unix_timestamp(seconds).unwrap();
        Timestamp(second.replace_nanosecond(microseconds * 1000 + 999).unwrap())
    }

    #[test]
    fn dates_and_fractions_are_written_as_etcd_does() {
        for (seconds, microseconds, text) in [
            (0, 0, "1970-01-01T00:00:00Z"),
            (951_782_400, 500_000, "2000-02-29T00:00:00.5Z"),
            (1_109_548_799, 1, "2005-02-27T23:59:59.000001Z"),
            (4_107_542_399, 999_999, "2100-02-28T23:59:59.999999Z"),
            (4_107_542_400, 0, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(at(seconds, microseconds).to_string(), text);
        }
    }

    #[test]
    fn file_names_have_three_digits_of_milliseconds() {
        assert_eq!(at(0, 0).for_file_name().unwrap(), "1970-01-01T00-00-00.000");
        assert_eq!(at(4_107_542_399, 999_999).for_file_name().unwrap(), "2100-02-28T23-59-59.999");
    }
}
