//! Durations and times as people type them, for the commands and flags of backups.
//!
//! etcd's own flags keep Go's syntax ([`values::duration`]), which is a subset of this one.

use std::time::Duration;

use time::{Date, Month, PrimitiveDateTime, Time};

use super::values::{self, ValueError};

const TIME_EXAMPLES: &str = "such as \"2026-12-28 14:05 +01:00\" or 2026-12-28T13:05:00Z";

/// Reads a duration: `90s`, `1h30m`, `30d`, `1w`, `2 weeks 3 days`. A day has 24 hours.
pub fn duration(text: &str) -> Result<Duration, ValueError> {
    let words: Vec<_> = text.split_whitespace().collect();
    let is_numeric = |c: char| c == '.' || c.is_ascii_digit();
    // Without its spaces, `1 30m` would be 130 minutes.
    let joins_numbers = (words.iter().zip(words.iter().skip(1)))
        .any(|(word, next)| word.ends_with(is_numeric) && next.starts_with(is_numeric));
    let sum = values::sum_of_units(&words.concat(), unit_seconds).filter(|_| !joins_numbers);
    sum.ok_or_else(|| {
        let mut units = text.split(|c: char| !c.is_alphabetic());
        if units.any(|it| ["M", "mo", "month", "months", "y", "year", "years"].contains(&it)) {
            "months and years differ in length: give days, such as 30d or 365d".to_owned()
        } else {
            "not a duration such as 90s, 2h45m, 30d or 1w".to_owned()
        }
    })
}

fn unit_seconds(unit: &str) -> Option<f64> {
    match unit {
        "sec" | "secs" | "second" | "seconds" => Some(1.0),
        "min" | "mins" | "minute" | "minutes" => Some(60.0),
        "hr" | "hrs" | "hour" | "hours" => Some(3600.0),
        "d" | "day" | "days" => Some(86_400.0),
        "w" | "week" | "weeks" => Some(604_800.0),
        _ => values::unit_seconds(unit),
    }
}

/// Reads a time with its zone, and returns Unix milliseconds: RFC 3339, `2026-12-28 14:05 +01:00`,
/// `2026-12-28 13:05:30 UTC`, or `@` and Unix seconds.
///
/// The local zone is never assumed: a restore runs on several hosts, which must agree.
pub fn time_ms(text: &str) -> Result<u64, ValueError> {
    let text = text.trim();
    let malformed = || format!("expected a time with its zone, {TIME_EXAMPLES}");
    if let Some(seconds) = text.strip_prefix('@') {
        let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, "0"));
        let ms =
            || whole.parse::<u64>().ok()?.checked_mul(1000)?.checked_add(millis(fraction)?.into());
        return ms().ok_or_else(malformed);
    }
    let (local, zone) = local_time(text).ok_or_else(malformed)?;
    if zone.is_empty() {
        let has_clock = text.contains(':');
        let text = if has_clock { text.to_owned() } else { format!("{text} 00:00") };
        return Err(format!("the time has no zone: write \"{text} UTC\", or \"{text} +01:00\""));
    }
    let offset = offset_seconds(zone).ok_or_else(|| {
        format!("the zone {zone:?} is not UTC or an offset: write a time {TIME_EXAMPLES}")
    })?;
    let ms = local.assume_utc().unix_timestamp_nanos().div_euclid(1_000_000);
    u64::try_from(ms - i128::from(offset) * 1000).map_err(|_| "before 1970".to_owned())
}

/// The date and time at the start of `text`, and the zone that follows.
fn local_time(text: &str) -> Option<(PrimitiveDateTime, &str)> {
    let (date, rest) = text.split_at_checked("2026-12-28".len())?;
    let [year, month, day] = *date.split('-').collect::<Vec<_>>() else { return None };
    let month = Month::try_from(two_digits(month)?).ok()?;
    let date = Date::from_calendar_date(year.parse().ok()?, month, two_digits(day)?).ok()?;
    if rest.is_empty() {
        return Some((date.midnight(), ""));
    }
    let rest = rest.strip_prefix(['T', 't', ' ', '_'])?.trim_start();
    let end = rest.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c));
    let (clock, zone) = rest.split_at_checked(end.unwrap_or(rest.len()))?;
    let (hour, minute, second) = match *clock.split(':').collect::<Vec<_>>() {
        [hour, minute] => (hour, minute, "00"),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    let (second, fraction) = second.split_once(['.', ',']).unwrap_or((second, "0"));
    let (second, milli) = match (two_digits(second)?, millis(fraction)?) {
        // Unix time has no leap second.
        (60, _) => (59, 999),
        usual => usual,
    };
    let time = Time::from_hms_milli(hour.parse().ok()?, two_digits(minute)?, second, milli).ok()?;
    Some((date.with_time(time), zone.trim_start()))
}

/// Abbreviations such as CST and IST each name several zones, so only offsets count.
fn offset_seconds(zone: &str) -> Option<i32> {
    if ["Z", "UTC", "GMT"].iter().any(|utc| zone.eq_ignore_ascii_case(utc)) {
        return Some(0);
    }
    // Go prints the abbreviation after the offset.
    let (offset, name) = zone.split_once(' ').unwrap_or((zone, ""));
    let digits =
        offset.strip_prefix(['+', '-']).filter(|_| name.chars().all(char::is_alphabetic))?;
    let (hours, rest) = digits.split_at_checked(2)?;
    let minutes = if rest.is_empty() { "00" } else { rest.strip_prefix(':').unwrap_or(rest) };
    let hours = two_digits(hours)?;
    let minutes = two_digits(minutes)?;
    let seconds = i32::from(hours) * 3600 + i32::from(minutes) * 60;
    (hours < 24 && minutes < 60).then_some(if offset.starts_with('-') { -seconds } else { seconds })
}

fn two_digits(text: &str) -> Option<u8> {
    text.parse().ok().filter(|_| text.len() == 2 && !text.starts_with('+'))
}

/// The whole milliseconds in the digits after a decimal point.
fn millis(fraction: &str) -> Option<u16> {
    let is_number = !fraction.is_empty() && fraction.bytes().all(|it| it.is_ascii_digit());
    format!("{fraction:0<3.3}").parse().ok().filter(|_| is_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_days_weeks_and_words() {
        for (text, seconds) in [
            ("0", 0),
            ("168h", 604_800),
            ("1w", 604_800),
            ("30d", 2_592_000),
            ("1.5d", 129_600),
            ("1d12h", 129_600),
            ("2 weeks 1 day", 1_296_000),
            ("90 min", 5400),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "30", "d", "-1d", "1 30m", "1x", "999999w"] {
            assert!(duration(text).unwrap_err().contains("such as 90s"), "{text}");
        }
        for text in ["1M", "1y", "6 months"] {
            assert!(duration(text).unwrap_err().contains("give days"), "{text}");
        }
    }

    #[test]
    fn spellings_of_one_time_agree() {
        for text in [
            "2026-12-28T13:05:00Z",
            "2026-12-28t13:05:00.0009z",
            "2026-12-28 14:05 +01:00",
            "2026-12-28 14:05:00+01",
            "2026-12-28 14:05:00 +0100 CET",
            "2026-12-28 7:35 -05:30",
            "2026-12-28 13:05 utc",
            "@1798463100",
        ] {
            assert_eq!(time_ms(text), Ok(1_798_463_100_000), "{text}");
        }
        for text in ["2026-12-28T13:05:00.25Z", "2026-12-28 13:05:00,250999 UTC", "@1798463100.25"]
        {
            assert_eq!(time_ms(text), Ok(1_798_463_100_250), "{text}");
        }
    }

    #[test]
    fn time_without_a_zone_is_refused_with_the_way_out() {
        for (text, cause) in [
            ("2026-12-28 14:05", "write \"2026-12-28 14:05 UTC\""),
            ("2026-12-28", "write \"2026-12-28 00:00 UTC\""),
            ("2026-12-28 14:05 CST", "\"CST\" is not UTC or an offset"),
            ("2026-12-28 02:05 PM UTC", "not UTC or an offset"),
            ("2026-12-28 14:05 +25:00", "not UTC or an offset"),
            ("2026-02-30 14:05 UTC", "expected a time"),
            ("2026-12-28 24:05 UTC", "expected a time"),
            ("28.12.2026 14:05 UTC", "expected a time"),
            ("2026-12-2é", "expected a time"),
            ("yesterday", "expected a time"),
            ("1969-12-31 23:59 UTC", "before 1970"),
        ] {
            let error = time_ms(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
