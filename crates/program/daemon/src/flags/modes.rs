//! The kinds of process, and the checks of a process's flags against its kind.

use quorate_cli_common::flags::secrets::shown;
use quorate_duties::{Feature, Features};

use super::{
    effective::Origins,
    settings::Draft,
    unused::{changes_nothing, refuse_if_protecting},
};
use crate::consensus::ConsensusMode;

/// A set of kinds of process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Modes(u8);

impl Modes {
    pub(super) const RAFT: Self = Self(1);
    pub(super) const ACCOUNTABLE: Self = Self(2);
    pub(super) const BFT: Self = Self(4);
    pub(super) const JOINED_STORE: Self = Self(8);

    pub(super) const RAFT_MEMBERS: Self = Self::RAFT.and(Self::ACCOUNTABLE);
    pub(super) const SIGNING: Self = Self::ACCOUNTABLE.and(Self::BFT);
    pub(super) const MEMBERS: Self = Self::RAFT.and(Self::SIGNING);
    pub(super) const STORES: Self = Self::RAFT.and(Self::JOINED_STORE);
    pub(super) const ALL: Self = Self::MEMBERS.and(Self::JOINED_STORE);

    pub(super) const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn contains(self, other: Self) -> bool {
        self.and(other) == self
    }

    /// The flags that select these kinds.
    pub(super) fn selectors(self) -> String {
        let names = [(Self::RAFT, "raft"), (Self::ACCOUNTABLE, "accountable"), (Self::BFT, "bft")];
        let names: Vec<_> = names.iter().filter(|it| self.contains(it.0)).map(|it| it.1).collect();
        let members = (!names.is_empty()).then(|| format!("--consensus {}", names.join(" or ")));
        let store = self.contains(Self::JOINED_STORE).then(|| "--tikv-join".to_owned());
        members.into_iter().chain(store).collect::<Vec<_>>().join(", or ")
    }

    /// Returns a warning for each given flag that this kind of process ignores.
    ///
    /// # Errors
    /// Such a flag asks for a protection that only a signed mode gives.
    pub(super) fn check_flags(self, origins: &Origins) -> Result<Vec<String>, String> {
        let mut warnings = Vec::new();
        for (flag, value, place) in origins.given() {
            if flag.modes.contains(self) || changes_nothing(flag, value, None) {
                continue;
            }
            let needed = if self == Self::JOINED_STORE {
                "is for members".to_owned()
            } else {
                format!("needs {}", flag.modes.selectors())
            };
            let value = shown(flag.name, value);
            let text = format!("{place}={value}: not used with {}, it {needed}", self.selectors());
            // A plain member's flag tunes something that this process lacks altogether, such as
            // logins or an archive. The table of features refuses the flags that enable one.
            if !flag.modes.contains(Self::RAFT) {
                refuse_if_protecting(flag.protects, &text)?;
            }
            warnings.push(text);
        }
        Ok(warnings)
    }
}

impl Draft {
    /// The kind of this process.
    pub(super) fn mode(&self) -> Modes {
        match self.consensus.mode {
            _ if !self.join_urls.is_empty() => Modes::JOINED_STORE,
            ConsensusMode::Raft => Modes::RAFT,
            ConsensusMode::Accountable => Modes::ACCOUNTABLE,
            ConsensusMode::Bft => Modes::BFT,
        }
    }

    /// The features that the server's configuration does not record.
    pub(super) fn process_features(&self) -> Features {
        let discovers = !self.discovery.domain.is_empty() || !self.discovery.endpoints.is_empty();
        Features::default()
            .set(Feature::Accountable, self.consensus.mode == ConsensusMode::Accountable)
            .set(Feature::Bft, self.consensus.mode == ConsensusMode::Bft)
            .set(Feature::JoinedStore, !self.join_urls.is_empty())
            .set(Feature::Discovery, discovers)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_duties::FEATURE_CONFLICTS;
    use quorate_keys::pki::{Applicant, HolderRole, PkiDirectory};

    use super::*;
    use crate::flags::{Action, read};

    fn warnings(line: &str) -> Result<Vec<String>, String> {
        let words = line.split_whitespace().map(Into::into).collect();
        let Action::Serve(settings) = read("etcd", words, Vec::new())? else { panic!("{line}") };
        Ok(settings.warnings)
    }

    fn flag_of(feature: Feature) -> Option<&'static str> {
        Some(match feature {
            Feature::Witness | Feature::Parent | Feature::StandbySource => return None,
            Feature::JoinedStore => "--tikv-join=http://127.0.0.1:1",
            Feature::Site => "--site-parent=s=http://127.0.0.1:1",
            Feature::Standby => "--standby-of-quorate=http://127.0.0.1:1",
            Feature::Archive => "--archive-to=archive",
            Feature::Backups => "--backup-dir=backups",
            Feature::Advice => "--advice=act",
            Feature::HashChecks => "--corrupt-check-time=1m",
            Feature::Discovery => "--discovery-srv=localhost",
            Feature::Accountable
            | Feature::Bft
            | Feature::Regions
            | Feature::ReadLeases
            | Feature::ForcedCluster
            | Feature::NoFsync => feature.name(),
        })
    }

    #[test]
    fn every_conflict_of_two_flags_stops_the_start() {
        let home = tempfile::tempdir().unwrap();
        let member = Applicant {
            role: HolderRole::Member,
            name: "a".to_owned(),
            member_id: None,
            hosts: Vec::new(),
            validity: Duration::from_hours(1),
            suite: None,
        };
        let pki = home.path().join("pki");
        PkiDirectory::init(&pki, "etcd-cluster", false, &[member]).unwrap();
        let keys = "--name=a --trusted-root-file=@/root.pub --signing-key-file=@/members/a/signing.key \
                    --signing-cert-file=@/members/a/signing.crt";
        let keys = keys.replace('@', pki.to_str().unwrap());
        for conflict in FEATURE_CONFLICTS {
            let [Some(one), Some(other)] = conflict.pair.map(flag_of) else { continue };
            assert_eq!(warnings(&format!("{keys} {one} {other}")), Err(conflict.to_string()));
        }
    }

    #[test]
    fn flag_of_another_mode_is_refused_only_if_a_protection_is_lost() {
        let store = |flag| warnings(&format!("--tikv-join=http://127.0.0.1:1 {flag}"));
        for flag in ["--require-signed-requests", "--require-post-quantum-evidence"] {
            assert!(store(flag).unwrap_err().contains("restricts access"));
            assert!(warnings(flag).unwrap_err().contains("restricts access"));
        }
        assert_eq!(
            store("--bcrypt-cost=12 --backup-keep=24 --enable-console=false"),
            Ok(Vec::new())
        );
        for flag in [
            "--max-failed-logins=3",
            "--auth-password-min-length=12",
            "--backup-keep=3",
            "--archive-retention=900h",
            "--experimental-max-learners=2",
            "--initial-cluster=a=http://127.0.0.1:2",
        ] {
            let warning = format!("{flag}: not used with --tikv-join, it is for members");
            assert_eq!(store(flag), Ok(vec![warning]));
        }
    }
}
