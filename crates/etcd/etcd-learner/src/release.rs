//! The releases of etcd whose rules are known.
//!
//! Source: `apply_auth.go` or `apply/auth.go`, and `removeNeedlessRangeReqs`, of etcd 3.5.9, 3.5.10,
//! 3.5.23, 3.5.30, 3.6.0, 3.6.8, 3.6.12 and 3.7.0. A release between two of them is taken for the
//! earlier one, and 3.4 for 3.5.9.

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

    /// Its checks of permissions.
    pub fn rules(self) -> EtcdRules {
        let checks_whole_txns = match self.minor {
            4 => false,
            5 => self.patch >= 30,
            6 => self.patch >= 12,
            _ => true,
        };
        EtcdRules {
            checks_nested_txns: checks_whole_txns,
            checks_txn_puts: checks_whole_txns,
            root_revokes_any: self >= Self { minor: 5, patch: 10 },
        }
    }

    /// Whether a member without a waiting client drops the ranges of a transaction before it checks
    /// and applies it.
    pub(crate) fn drops_ranges(self) -> bool {
        self.minor < 7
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
        let rules = |version| {
            let rules = Release::parse(version).unwrap().rules();
            (rules.checks_nested_txns, rules.root_revokes_any)
        };
        let found = ["3.4.23", "3.5.16", "3.5.30", "3.6.8", "3.7.0"].map(rules);
        assert_eq!(
            found,
            [(false, false), (false, true), (true, true), (false, true), (true, true)]
        );
    }
}
