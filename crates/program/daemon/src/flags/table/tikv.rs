//! The flags of the store of regions and of TiKV's API, which etcd does not have.

use std::{ops::RangeInclusive, time::Duration};

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Effect, Flag, Kind, tls::turn, used::text};
use crate::flags::settings::Draft;

/// A smaller region would be split at nearly every write.
const SPLIT_BYTES_MIN: u64 = 1 << 10;
const REPLICAS: RangeInclusive<usize> = 1..=7;
/// A transaction must be able to read at its start timestamp for a while.
const GC_LIFE_TIME_MIN: Duration = Duration::from_secs(1);
/// A shorter time would take a restart for a loss.
const STORE_DOWN_TIME_MIN: Duration = Duration::from_secs(5);
/// The length of all of a store's labels.
const LABELS_BYTES_MAX: usize = 1 << 10;

pub(super) const FLAGS: &[Flag] = &[
    Flag {
        name: "tikv",
        default: "'false'",
        kind: Kind::Bool,
        effect: Effect::Set(
            |draft, value| turn(&mut draft.tikv.is_enabled, value),
            "Keep a store of regions, and serve TiKV's and PD's APIs on the client port.",
        ),
    },
    Flag {
        name: "tikv-without-auth",
        default: "'false'",
        kind: Kind::Bool,
        effect: Effect::Set(
            |draft, value| turn(&mut draft.tikv.ignores_auth, value),
            "Serve TiKV's API to every client, even while etcd's authentication is on.",
        ),
    },
    text(
        "tikv-region-split-size",
        "'100663296'",
        split_size,
        "Bytes above which a region is split.",
    ),
    text("tikv-replicas", "'3'", replicas, "Replicas of each region, if there are as many stores."),
    Flag {
        name: "tikv-gc-life-time",
        default: "'10m'",
        kind: Kind::Duration,
        effect: Effect::Set(gc_life_time, "How long a transaction can read old versions."),
    },
    text(
        "tikv-labels",
        "''",
        |draft, text| labels(text).map(|labels| draft.tikv.labels = labels),
        "The store's labels, such as zone=a,rack=b. Replicas are kept apart by zone, rack and host.",
    ),
    Flag {
        name: "tikv-store-down-time",
        default: "'30m'",
        kind: Kind::Duration,
        effect: Effect::Set(
            store_down_time,
            "How long a store is down before its replicas are rebuilt on others.",
        ),
    },
    text("tikv-capacity", "'0'", capacity, "Bytes that the store may take; 0: all that is free."),
];

impl Draft {
    /// Notes which of these flags were given, and warns of them if `--tikv` is off.
    pub(in crate::flags) fn note_tikv_flags(&mut self) {
        self.tikv.given_flags =
            self.given.iter().copied().filter(|it| it.starts_with("tikv-")).collect();
        let unused = self.tikv.given_flags.iter().filter(|_| !self.tikv.is_enabled);
        self.warnings.extend(unused.map(|flag| format!("--{flag}: not used without --tikv")));
    }
}

fn split_size(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.tikv.split_bytes = values::number(text)?;
    if draft.tikv.split_bytes < SPLIT_BYTES_MIN {
        return Err(format!("less than {SPLIT_BYTES_MIN}"));
    }
    Ok(())
}

fn replicas(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.tikv.replicas = values::number(text)?;
    if !REPLICAS.contains(&draft.tikv.replicas) {
        return Err(format!("not from {} to {}", REPLICAS.start(), REPLICAS.end()));
    }
    Ok(())
}

fn gc_life_time(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.tikv.gc_life_time = values::duration(text)?;
    if draft.tikv.gc_life_time < GC_LIFE_TIME_MIN {
        return Err(format!("less than {GC_LIFE_TIME_MIN:?}"));
    }
    Ok(())
}

fn store_down_time(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.tikv.store_down_time = values::duration(text)?;
    if draft.tikv.store_down_time < STORE_DOWN_TIME_MIN {
        return Err(format!("less than {STORE_DOWN_TIME_MIN:?}"));
    }
    Ok(())
}

fn capacity(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.tikv.capacity_bytes = Some(values::number(text)?).filter(|bytes| *bytes > 0);
    Ok(())
}

fn labels(text: &str) -> Result<Vec<(String, String)>, ValueError> {
    if text.len() > LABELS_BYTES_MAX {
        return Err(format!("longer than {LABELS_BYTES_MAX} bytes"));
    }
    let is_word = |word: &str| {
        !word.is_empty() && word.chars().all(|it| it.is_ascii_alphanumeric() || "-_./".contains(it))
    };
    let mut labels: Vec<(String, String)> = Vec::new();
    for label in text.split_terminator(',') {
        let pair = label.split_once('=').filter(|(key, value)| is_word(key) && is_word(value));
        let (key, value) = pair.ok_or_else(|| {
            format!("{label:?} is not KEY=VALUE, each of letters, digits and the signs -_./")
        })?;
        // Otherwise `Zone` would silently keep nothing apart.
        let key = key.to_ascii_lowercase();
        // Clients skip a store whose `engine` is another one.
        if matches!(key.as_str(), "engine" | "quorate-version") {
            return Err(format!("the label {key} is reserved"));
        }
        if labels.iter().any(|(other, _)| *other == key) {
            return Err(format!("the label {key} is given twice"));
        }
        labels.push((key, value.to_owned()));
    }
    Ok(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_distinct_pairs_of_words_and_bounded() {
        let pairs = [("zone".into(), "eu-1".into()), ("rack".into(), "B".into())];
        assert_eq!(labels("Zone=eu-1,rack=B").unwrap(), pairs);
        assert_eq!(labels("").unwrap(), []);
        let long = format!("a={}", "b".repeat(LABELS_BYTES_MAX));
        let cases = [
            ("zone", "not KEY=VALUE"),
            ("zone=", "not KEY=VALUE"),
            ("zone=a b", "not KEY=VALUE"),
            ("zone=a,zone=b", "twice"),
            ("engine=tiflash", "reserved"),
            (&long, "longer than 1024"),
        ];
        for (text, cause) in cases {
            assert!(labels(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
