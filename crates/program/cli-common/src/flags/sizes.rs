//! Sizes with units, for the flags that count bytes.

use std::{num::ParseIntError, str::FromStr};

use super::values::{self, ValueError};

const UNITS: &str =
    "give bytes, or a unit: KiB, MiB, GiB or TiB, or kB, MB, GB or TB for powers of 1,000";

/// Reads a size, with or without a unit.
pub fn bytes<T: FromStr<Err = ParseIntError>>(text: &str) -> Result<T, ValueError> {
    values::number(&with_unit(text)?.map_or_else(|| text.to_owned(), |bytes| bytes.to_string()))
}

/// The bytes of a size such as `8GiB`, `512Mi` or `1.5 GB`; `None` if `text` has no unit.
pub fn with_unit(text: &str) -> Result<Option<u128>, ValueError> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = text.strip_prefix(number).unwrap_or_default();
    let number = number.strip_suffix(' ').unwrap_or(number);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = [whole, fraction].concat();
    if unit.is_empty() || whole.is_empty() || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return Ok(None);
    }
    // A lone `G` is 1,000 to some programs and 1,024 to others.
    let unit_bytes: u128 = match &*unit.to_ascii_lowercase() {
        "b" => 1,
        "kib" | "ki" => 1 << 10,
        "mib" | "mi" => 1 << 20,
        "gib" | "gi" => 1 << 30,
        "tib" | "ti" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return Err(UNITS.to_owned()),
    };
    let scaled = digits.parse::<u128>().ok().and_then(|it| it.checked_mul(unit_bytes));
    let scale = u32::try_from(fraction.len()).ok().and_then(|places| 10_u128.checked_pow(places));
    match scaled.zip(scale) {
        // 0 switches some limits off.
        Some((scaled, scale)) if (1..scale).contains(&scaled) => Err("less than a byte".to_owned()),
        Some((scaled, scale)) => Ok(Some(scaled / scale)),
        None => Err("the number is too large".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_read_or_refused() {
        for (text, bytes) in
            [("8GiB", 8 << 30), ("512Mi", 512 << 20), ("1.5 GB", 1_500_000_000), ("0B", 0)]
        {
            assert_eq!(with_unit(text), Ok(Some(bytes)), "{text}");
        }
        for text in ["8", "-1", "", "GiB", "-1GiB", "1.2.3MB"] {
            assert_eq!(with_unit(text), Ok(None), "{text}");
        }
        for text in ["8G", "8 bytes", "0.1B", &format!("{}TiB", "9".repeat(38))] {
            with_unit(text).unwrap_err();
        }
    }
}
