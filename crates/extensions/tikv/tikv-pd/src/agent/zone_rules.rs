//! The ranges on which the stored zone rules are in force.
//!
//! A rule for a prefix is stored with the bounds of the prefix's encoded keys. Raw keys of API V1
//! are not encoded, so they lie elsewhere. Their range is derived here and never stored, so the
//! rules of earlier releases and of backups cover them too.

use bytes::Bytes;
use quorate_tikv_placement::{SettingName, ZoneRule};
use quorate_tikv_txn::memcomparable;

use super::State;

/// Encoding leaves the first bytes of a key as they are, up to this many.
const UNENCODED_BYTES: usize = 8;

impl State {
    /// The rules that the scheduler follows, and that every order is checked against.
    pub(super) fn rules_in_force(&self) -> Vec<ZoneRule> {
        // A cluster whose settings are not seeded may be below the level that has plain bounds.
        let raw_splits = self.settings.values.get(&SettingName::RawSplits);
        with_raw_keys(&self.catalog.rules, raw_splits.is_some_and(|it| *it != 0))
    }

    /// The raw ranges of long prefixes, for the doctor. Some may be in force nowhere: those that
    /// meet another rule's range, or that would need a boundary which `tikv-raw-splits` forbids.
    pub(super) fn raw_rules(&self) -> Vec<ZoneRule> {
        let raw = |rule: &ZoneRule| {
            let (start, end) = prefix_range(rule).filter(|it| it.0.len() >= UNENCODED_BYTES)?;
            Some(ZoneRule { start, end, ..rule.clone() })
        };
        self.catalog.rules.iter().filter_map(raw).collect()
    }
}

/// The plain range of a rule's prefix, if it is a rule for a prefix of text. The prefixes of API V2
/// are not text, and all their keys are encoded.
fn prefix_range(rule: &ZoneRule) -> Option<(Bytes, Bytes)> {
    let prefix = memcomparable::decode(&rule.start)?;
    let end = memcomparable::decode(&rule.end)?;
    let (last, head) = prefix.split_last()?;
    let is_text = str::from_utf8(&prefix).is_ok_and(|text| !text.contains(char::is_control));
    (is_text && end == [head, &[last.checked_add(1)?]].concat())
        .then(|| (prefix.into(), end.into()))
}

/// The sorted and disjoint `stored` rules, extended to raw keys. The result is sorted and disjoint.
fn with_raw_keys(stored: &[ZoneRule], has_plain_bounds: bool) -> Vec<ZoneRule> {
    let mut rules = stored.to_vec();
    for rule in stored {
        let Some((mut start, mut end)) = prefix_range(rule) else { continue };
        let length = start.len();
        if !has_plain_bounds {
            // The stored range of a short prefix has all its raw keys that go on with text.
            if length < UNENCODED_BYTES {
                continue;
            }
            start = memcomparable::floor(&start).into();
            end = memcomparable::ceiling(&end).into();
        }
        let first = rules.partition_point(|it| it.end <= start);
        let behind = rules.partition_point(|it| it.start < end);
        // The raw range of a short prefix has its encoded keys too, and replaces their range.
        let replaced = if length <= UNENCODED_BYTES { std::slice::from_ref(rule) } else { &[] };
        if rules.get(first..behind) == Some(replaced) {
            rules.splice(first..behind, [ZoneRule { start, end, ..rule.clone() }]);
        }
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(prefix: &str) -> ZoneRule {
        let mut end = prefix.as_bytes().to_vec();
        *end.last_mut().unwrap() += 1;
        let [start, end] = [prefix.as_bytes(), &end].map(|it| memcomparable::encode(it).into());
        ZoneRule {
            start,
            end,
            permitted: vec![],
            zones: vec![prefix.into()],
            leader: prefix.into(),
        }
    }

    /// The prefix of the rule that has this region key.
    fn ruling<'a>(rules: &'a [ZoneRule], key: &[u8]) -> Option<&'a str> {
        assert!(rules.is_sorted_by(|one, next| one.end <= next.start));
        rules.iter().find(|it| *it.start <= *key && *key < *it.end).map(|it| it.leader.as_str())
    }

    #[test]
    fn rule_covers_exactly_the_raw_and_encoded_keys_of_its_prefix() {
        let prefixes = [
            "a",
            "b",
            "customers/eu/",
            "customers/us/",
            "eu/",
            "seven/7",
            "sixteen/bytes/16",
            "tenant-a",
            "tenant-b",
            "ü",
        ];
        let rules = with_raw_keys(&prefixes.map(rule), true);
        let others = ["c", "customer", "customers/eu", "customers/eu0", "eu", "eu0", "tenant-c"];
        for stem in prefixes.into_iter().chain(others) {
            for rest in [&b""[..], b"\0", b"\0\0\0\0\0\0\0\x01", b"anna"] {
                let key = [stem.as_bytes(), rest].concat();
                let wanted = prefixes.into_iter().find(|it| key.starts_with(it.as_bytes()));
                assert_eq!(ruling(&rules, &key), wanted, "raw {}", key.escape_ascii());
                let encoded = memcomparable::encode(&key);
                assert_eq!(ruling(&rules, &encoded), wanted, "{}", key.escape_ascii());
            }
        }
    }

    #[test]
    fn without_plain_bounds_a_long_prefix_takes_the_nearest_encoded_ones() {
        let rules = with_raw_keys(&["customers/eu/", "eu/", "tenant-a"].map(rule), false);
        let is_encoded = |bound: &Bytes| memcomparable::decode(bound).is_some();
        assert!(rules.iter().all(|it| is_encoded(&it.start) && is_encoded(&it.end)));
        assert!(rules.contains(&rule("eu/")));
        for prefix in ["customers/eu/", "eu/", "tenant-a"] {
            assert_eq!(ruling(&rules, format!("{prefix}anna").as_bytes()), Some(prefix));
        }
    }

    #[test]
    fn other_ranges_stay_as_they_are_stored() {
        let range =
            |start, end| ZoneRule { start: rule(start).start, end: rule(end).start, ..rule("any") };
        // The first range has the raw keys of the prefix that follows it.
        let stored =
            [range("c", "customer"), rule("customers/eu/"), range("g", "k"), rule("r\0\0\0eu/")];
        assert_eq!(with_raw_keys(&stored, true), stored);
    }
}
