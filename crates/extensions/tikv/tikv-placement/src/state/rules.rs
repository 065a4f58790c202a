//! Rules that tie key ranges to zones.

use bytes::Bytes;
use quorate_sorted::SharedSort;
use quorate_tikv_region::RegionDescriptor;
use serde::{Deserialize, Serialize};

/// The most rules of a cluster.
const ZONE_RULES_MAX: usize = 256;
/// The size of all their keys and names. Every store keeps a copy.
const ZONE_RULES_BYTES_MAX: usize = 256 << 10;

/// The placement of the regions of a key range. Zones are values of the stores' label `zone`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneRule {
    /// The range's first boundary.
    pub start: Bytes,
    /// The boundary behind it.
    pub end: Bytes,
    /// The constraint: no plan puts a replica elsewhere, not even a repair. Empty: any zone.
    pub permitted: Vec<String>,
    /// The zone of each voter, as far as stores are up there.
    pub zones: Vec<String>,
    /// The leader's zone, one of those.
    pub leader: String,
}

impl ZoneRule {
    /// Whether a replica may be in this zone.
    pub fn permits(&self, zone: &str) -> bool {
        self.permitted.is_empty() || self.permitted.iter().any(|it| it == zone)
    }

    /// The rules, of a sorted list, that cover any key of the region.
    pub fn covering<'a>(rules: &'a [Self], region: &RegionDescriptor) -> &'a [Self] {
        let first = rules.partition_point(|rule| rule.end <= region.start);
        let behind = rules.partition_point(|rule| region.end.is_empty() || rule.start < region.end);
        rules.get(first..behind).filter(|_| region.has_range()).unwrap_or_default()
    }

    /// Whether a cluster accepts these rules together.
    pub fn are_valid(rules: &[Self]) -> bool {
        checked(rules.to_vec()).is_ok()
    }

    fn bytes(&self) -> usize {
        let names = self.permitted.iter().chain(&self.zones).map(|name| name.len() + 1);
        self.start.len() + self.end.len() + self.leader.len() + names.sum::<usize>()
    }
}

/// Returns the rules in key order, or the reason why they are invalid.
pub(super) fn checked(mut rules: Vec<ZoneRule>) -> Result<Vec<ZoneRule>, String> {
    if rules.len() > ZONE_RULES_MAX
        || rules.iter().map(ZoneRule::bytes).sum::<usize>() > ZONE_RULES_BYTES_MAX
    {
        return Err(format!(
            "there are at most {ZONE_RULES_MAX} rules, of {ZONE_RULES_BYTES_MAX} bytes together"
        ));
    }
    rules.shared_sort_by(|one, other| one.start.cmp(&other.start));
    let mut covered = &Bytes::new();
    for rule in &rules {
        let wrong = |why| Err(format!("the rule from {} {why}", rule.start.escape_ascii()));
        if rule.end <= rule.start {
            return wrong("has an empty range");
        } else if rule.start < *covered {
            return wrong("overlaps another");
        } else if !rule.zones.contains(&rule.leader) {
            return wrong("has no voter in its leader's zone");
        } else if !rule.zones.iter().all(|zone| rule.permits(zone)) {
            return wrong("has a voter in a zone that it does not permit");
        }
        covered = &rule.end;
    }
    Ok(rules)
}
