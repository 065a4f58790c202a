//! The releases of etcd whose rules are known.
//!
//! Source: `apply_auth.go` or `apply/auth.go`, `auth/store.go`, `quota.go` and
//! `removeNeedlessRangeReqs` of etcd 3.4.23, 3.5.0, 3.5.7 to 3.5.9, 3.5.16, 3.5.23, 3.5.30, 3.6.0,
//! 3.6.8, 3.6.9, 3.6.12 and 3.7.1. A release between them is placed by the date of the backport:
//! etcd#15294, etcd#16005, etcd#21677 and the check of nested transactions in 3.6.9.

use std::fmt;

use quorate_etcd_kv::standby::EtcdRules;

/// A release of etcd from 3.4 to 3.7.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    minor: u32,
    patch: u32,
}

impl Release {
    /// The release that a member reports at `/version`; `None` if its rules are not known. A
    /// suffix, as in `3.5.9-vendor.1`, is ignored.
    pub fn parse(version: &str) -> Option<Self> {
        let (minor, rest) = version.strip_prefix("3.")?.split_once('.')?;
        let patch = rest.split(['-', '+']).next()?.parse().ok()?;
        let minor = minor.parse().ok().filter(|minor| (4..=7).contains(minor))?;
        Some(Self { minor, patch })
    }

    /// Its rules for applying entries.
    pub fn rules(self) -> EtcdRules {
        EtcdRules {
            checks_nested_txns: self.is_from([42, 28, 9]),
            checks_txn_puts: self.is_from([44, 30, 11]),
            root_revokes_any: self.is_from([27, 10, 0]),
            grants_empty_ranges: !self.is_from([25, 8, 0]),
            overlooks_nested_puts: self.minor < 7,
            alarms_replace_each_other: self.minor < 6,
        }
    }

    /// Whether a cluster with this many members applies a transaction without its ranges. Before
    /// 3.7, all members but the one with the waiting client do, so a range that fails makes them
    /// differ. The standby sides with the others, if there are any.
    pub(crate) fn drops_ranges(self, members: usize) -> bool {
        self.minor < 7 && members > 1
    }

    /// Whether its log holds every new password in the clear, also an empty one.
    pub(crate) fn logs_passwords(self) -> bool {
        self.minor == 4
    }

    /// Whether it has a change that came with these patch releases of 3.4, 3.5 and 3.6.
    fn is_from(self, patches: [u32; 3]) -> bool {
        (4..).zip(patches).all(|(minor, first)| minor != self.minor || self.patch >= first)
    }
}

/// Always three numbers: etcd panics at a peer's version that has fewer.
impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}.{}", self.minor, self.patch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_versions_are_refused() {
        for version in ["3.3.27", "3.8.0", "4.0.0", "3.7", "3.7.x", ""] {
            assert_eq!(Release::parse(version), None, "{version}");
        }
        assert_eq!(Release::parse("3.5.9-vendor.1").unwrap().to_string(), "3.5.9");
    }

    #[test]
    fn rules_follow_the_patch_release() {
        let checks = |version| {
            let rules = Release::parse(version).unwrap().rules();
            let refuses_empty = !rules.grants_empty_ranges;
            [refuses_empty, rules.root_revokes_any, rules.checks_nested_txns, rules.checks_txn_puts]
                .map(u8::from)
        };
        assert_eq!(["3.4.23", "3.5.7"].map(checks), [[0, 0, 0, 0]; 2]);
        assert_eq!(checks("3.5.9"), [1, 0, 0, 0]);
        assert_eq!(["3.5.16", "3.6.8"].map(checks), [[1, 1, 0, 0]; 2]);
        assert_eq!(checks("3.6.9"), [1, 1, 1, 0]);
        assert_eq!(["3.5.30", "3.6.12", "3.7.0"].map(checks), [[1, 1, 1, 1]; 3]);
    }
}
