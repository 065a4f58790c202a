//! Flags for the region store and TiKV's API.

use std::{ops::RangeInclusive, time::Duration};

use quorate_cli_common::flags::values::{self, ValueError};

use quorate_daemon::flags::Settings;
use quorate_daemon::flags::table::{
    Draft, Flag, Modes, Protects, duration, set_bool, switch, text,
};

use crate::TikvSettings;

/// A smaller region would be split at nearly every write.
const SPLIT_BYTES_MIN: u64 = 1 << 10;
const REPLICAS: RangeInclusive<usize> = 1..=7;
/// A transaction must be able to read at its start timestamp for a while.
const GC_LIFE_TIME_MIN: Duration = Duration::from_secs(1);
/// A shorter time would mistake a restart for a lost store.
const STORE_DOWN_TIME_MIN: Duration = Duration::from_secs(5);
/// The maximum total length of a store's labels.
const LABELS_BYTES_MAX: usize = 1 << 10;

pub(crate) const FLAGS: &[Flag] = &[
    switch(
        "tikv",
        "'false'",
        Modes::STORES,
        Protects::Nothing,
        |draft, value| set_bool(&mut tikv(draft).is_enabled, value),
        "Run a region store, and serve TiKV's and PD's APIs on the client port.",
    )
    .own(),
    text(
        "tikv-join",
        "URLS",
        "''",
        Modes::JOINED_STORE,
        Protects::Cluster,
        join,
        "Run only a region store, without an etcd member, and join the cluster at these peer URLs.",
    )
    .own(),
    text(
        "tikv-replicas",
        "N",
        "'3'",
        Modes::STORES,
        Protects::Nothing,
        replicas,
        "Replicas per region, from 1 to 7, if there are enough stores.",
    )
    .own(),
    text(
        "tikv-region-split-size",
        "BYTES",
        "'100663296'",
        Modes::STORES,
        Protects::Nothing,
        split_size,
        "Split a region when it grows beyond this size.",
    )
    .own(),
    duration(
        "tikv-gc-life-time",
        "'10m'",
        Modes::STORES,
        Protects::Nothing,
        gc_life_time,
        "How long old versions stay readable for transactions. At least 1s.",
    )
    .own(),
    duration(
        "tikv-store-down-time",
        "'30m'",
        Modes::STORES,
        Protects::Nothing,
        store_down_time,
        "How long a store may be down before its replicas are rebuilt elsewhere. At least 5s.",
    )
    .own(),
    text(
        "tikv-labels",
        "KEY=VALUE,...",
        "''",
        Modes::STORES,
        Protects::Nothing,
        |draft, text| labels(text).map(|labels| tikv(draft).labels = labels),
        "This store's labels, such as zone=a,rack=b. Replicas are spread by zone, rack and host.",
    )
    .own(),
    text(
        "tikv-capacity",
        "BYTES",
        "'0'",
        Modes::STORES,
        Protects::Nothing,
        capacity,
        "Disk space that this store may use; 0 means all free space.",
    )
    .own(),
    switch(
        "tikv-without-auth",
        "'false'",
        Modes::STORES,
        Protects::Nothing,
        |draft, value| set_bool(&mut tikv(draft).ignores_auth, value),
        "Serve TiKV's API to clients without a certificate, while tikv-auth is off.",
    )
    .opening()
    .own(),
];

/// Enables the store for `--tikv-join`, records which `--tikv-*` flags were given, and warns about
/// them if `--tikv` is off.
pub(crate) fn finish(settings: &mut Settings) {
    let tikv: &mut TikvSettings = settings.server.extensions.edit();
    tikv.is_enabled |= !settings.join_urls.is_empty();
    tikv.requires_certificates = settings.server.requires_client_certs;
    tikv.given_flags =
        settings.given.iter().copied().filter(|it| it.starts_with("tikv-")).collect();
    let unused = tikv.given_flags.iter().filter(|_| !tikv.is_enabled);
    settings.warnings.extend(unused.map(|flag| format!("--{flag}: not used without --tikv")));
}

fn tikv(draft: &mut Draft) -> &mut TikvSettings {
    draft.extensions.edit()
}

fn join(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.join_urls = if text.is_empty() { Vec::new() } else { values::urls(text)? };
    Ok(())
}

fn split_size(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    tikv(draft).split_bytes = values::number(text)?;
    if tikv(draft).split_bytes < SPLIT_BYTES_MIN {
        return Err(format!("less than {SPLIT_BYTES_MIN}"));
    }
    Ok(())
}

fn replicas(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    tikv(draft).replicas = values::number(text)?;
    if !REPLICAS.contains(&tikv(draft).replicas) {
        return Err(format!("not from {} to {}", REPLICAS.start(), REPLICAS.end()));
    }
    Ok(())
}

fn gc_life_time(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    tikv(draft).gc_life_time = values::duration(text)?;
    if tikv(draft).gc_life_time < GC_LIFE_TIME_MIN {
        return Err(format!("less than {GC_LIFE_TIME_MIN:?}"));
    }
    Ok(())
}

fn store_down_time(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    tikv(draft).store_down_time = values::duration(text)?;
    if tikv(draft).store_down_time < STORE_DOWN_TIME_MIN {
        return Err(format!("less than {STORE_DOWN_TIME_MIN:?}"));
    }
    Ok(())
}

fn capacity(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    tikv(draft).capacity_bytes = Some(values::number(text)?).filter(|bytes| *bytes > 0);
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
        // Otherwise placement would silently ignore `Zone`.
        let key = key.to_ascii_lowercase();
        // Clients skip stores with a different `engine` label.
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
