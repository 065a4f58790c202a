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
pub struct Modes(u8);

impl Modes {
    /// A member with plain Raft.
    pub const RAFT: Self = Self(1);
    /// A member with accountable Raft.
    pub const ACCOUNTABLE: Self = Self(2);
    /// A Byzantine-safe member.
    pub const BFT: Self = Self(4);
    /// A store that is not a member.
    pub const JOINED_STORE: Self = Self(8);

    /// The members that run Raft.
    pub const RAFT_MEMBERS: Self = Self::RAFT.and(Self::ACCOUNTABLE);
    /// The members that sign.
    pub const SIGNING: Self = Self::ACCOUNTABLE.and(Self::BFT);
    /// All members.
    pub const MEMBERS: Self = Self::RAFT.and(Self::SIGNING);
    /// The processes that may have a store.
    pub const STORES: Self = Self::RAFT.and(Self::JOINED_STORE);
    /// Every process.
    pub const ALL: Self = Self::MEMBERS.and(Self::JOINED_STORE);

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
