//! The copy of the settings and zone rules that backups carry, and that seeds a restored cluster.

use std::collections::BTreeMap;

use quorate_tikv_placement::{SettingName, ZoneRule};
use quorate_tikv_region::codec;
use serde::{Deserialize, Serialize};

/// The replicated settings and the zone rules of a cluster. Format: `docs/formats/placement.md`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSettings {
    /// By the names of their flags, so that a release passes over those that it does not know.
    values: BTreeMap<String, u64>,
    rules: Vec<ZoneRule>,
    lacks_rules: bool,
}

impl SavedSettings {
    /// The copy of `values` and `rules`.
    pub fn new(values: &BTreeMap<SettingName, u64>, rules: Vec<ZoneRule>) -> Self {
        let values = values.iter().map(|(name, value)| (name.flag().to_owned(), *value)).collect();
        Self { values, rules, lacks_rules: false }
    }

    /// Reads what [`Self::encode`] wrote. `None` if the bytes are something else.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode::<Self>(bytes).ok().filter(|it| ZoneRule::are_valid(&it.rules))
    }

    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Leaves the rules out if it would take more than `bytes_max` with them.
    #[must_use]
    pub fn within(self, bytes_max: usize) -> Self {
        if self.encode().len() <= bytes_max {
            return self;
        }
        Self { rules: Vec::new(), lacks_rules: true, ..self }
    }

    /// Whether the cluster's zone rules were left out.
    pub fn lacks_rules(&self) -> bool {
        self.lacks_rules
    }

    pub(crate) fn value(&self, name: SettingName) -> Option<u64> {
        self.values.get(name.flag()).copied().filter(|value| name.check(*value).is_ok())
    }

    pub(crate) fn rules(&self) -> &[ZoneRule] {
        &self.rules
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved(replicas: u64, leader: &str) -> SavedSettings {
        let rule = ZoneRule {
            start: "a".into(),
            end: "b".into(),
            permitted: Vec::new(),
            zones: vec!["east".into()],
            leader: leader.into(),
        };
        SavedSettings::new(&[(SettingName::Replicas, replicas)].into(), vec![rule])
    }

    #[test]
    fn saved_settings_have_the_bytes_of_their_fixture() {
        let fixture = b"\x01\x01\x0dtikv-replicas\x05\x01\x01a\x01b\x00\x01\x04east\x04east\x00";
        assert_eq!(saved(5, "east").encode(), fixture);
        assert_eq!(SavedSettings::decode(fixture), Some(saved(5, "east")));
    }

    #[test]
    fn saved_settings_that_no_cluster_accepts_seed_nothing() {
        assert_eq!(SavedSettings::decode(&saved(5, "west").encode()), None);
        assert_eq!(saved(0, "east").value(SettingName::Replicas), None);
    }

    #[test]
    fn saved_settings_leave_out_rules_that_do_not_fit() {
        let bytes = saved(5, "east").encode().len();
        assert_eq!(saved(5, "east").within(bytes), saved(5, "east"));
        let cut = saved(5, "east").within(bytes - 1);
        assert!(cut.lacks_rules() && cut.rules().is_empty());
        assert_eq!(cut.value(SettingName::Replicas), Some(5));
    }
}
