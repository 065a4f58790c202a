//! The party that a resource is charged to, and the rule that divides a resource between parties.
//!
//! See `docs/decisions/0097-resources-are-charged-to-principals.md`.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use crate::ClientInfo;

/// Identifies a connection.
pub type ClientId = u64;

/// Whether a party that has `held` of a resource may take more, of which `free` is left. A party
/// may hold only as much as stays free, so the first gets half, and the next half of the rest.
pub fn may_hold(held: u64, free: u64) -> bool {
    held < free
}

/// The party that a connection or a call is charged to: its user, or else its address.
///
/// It is a hash of that name or address, so it is copied and compared as a number. The default
/// stands for all clients that have neither, such as those of a Unix socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal(u64);

impl Principal {
    const ROOT_BIT: u64 = 1;
    const USER_BIT: u64 = 2;

    /// The member's own probes, which are served as root is.
    pub const PROBE: Self = Self(Self::ROOT_BIT);

    /// The user `name`. `is_root`: it has the role `root`.
    pub fn user(name: &str, is_root: bool) -> Self {
        Self(hash(name) | Self::USER_BIT | u64::from(is_root))
    }

    /// The clients at `address` that have not shown a user.
    pub fn address(address: IpAddr) -> Self {
        Self(hash(address.to_canonical()))
    }

    /// Whether it is a user with the role `root`, or a probe.
    pub fn is_root(self) -> bool {
        self.0 & Self::ROOT_BIT != 0
    }

    /// Whether it is a user, and not an address.
    pub fn is_user(self) -> bool {
        self.0 & Self::USER_BIT != 0
    }

    /// The same number for a user with and without the role `root`.
    pub(crate) fn identity(self) -> u64 {
        self.0 & !Self::ROOT_BIT
    }
}

/// A hash that leaves the two lowest bits clear.
fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value) << 2
}

/// The principal of a call, and the connection on which the call came.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claimant {
    /// The connections of one principal take turns with each other.
    pub connection: ClientId,
    /// Queues take turns by this first.
    pub principal: Principal,
}

/// Whether the cluster is divided between tenants, which it is once it has a quota or a rate. Only
/// then does [`may_hold`] limit a principal. Clones share one flag.
#[derive(Clone, Debug, Default)]
pub struct Division(Arc<AtomicBool>);

impl Division {
    /// Whether the cluster has a quota or a rate.
    pub fn is_divided(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// Records whether it has one.
    pub fn set(&self, is_divided: bool) {
        // Every serving thread reads the flag, so a write that changes nothing is left out.
        if self.is_divided() != is_divided {
            self.0.store(is_divided, Relaxed);
        }
    }
}

/// The principal of a connection, which follows the tokens of its calls.
///
/// A connection belongs to the user of its tokens. Without a valid token, or once it has carried
/// the tokens of two users as a proxy does, it belongs to its certificate's name or its address.
#[derive(Debug, Default)]
pub struct ConnectionOwner {
    /// The principal by its certificate or address.
    own: AtomicU64,
    /// The user of its tokens; 0 before the first, and [`Self::SEVERAL`] after a second user.
    user: AtomicU64,
    has_valid_token: AtomicBool,
}

impl ConnectionOwner {
    /// No user has this number.
    const SEVERAL: u64 = Principal::ROOT_BIT;

    pub(crate) fn new(info: &ClientInfo) -> Self {
        let certified = info.common_name.as_deref().map(|name| Principal::user(name, false));
        let own = certified.or_else(|| info.remote.map(|it| Principal::address(it.ip())));
        Self {
            own: own.unwrap_or_default().0.into(),
            user: 0.into(),
            has_valid_token: false.into(),
        }
    }

    /// The connection's present principal.
    pub fn principal(&self) -> Principal {
        let user = Principal(self.user.load(Relaxed));
        if user.is_user() && self.has_valid_token.load(Relaxed) {
            user
        } else {
            self.without_token()
        }
    }

    /// The principal of its calls that have no valid token.
    pub fn without_token(&self) -> Principal {
        Principal(self.own.load(Relaxed))
    }

    /// Records the user of its certificate, once the service knows whether that user is root.
    pub fn note_certificate(&self, user: Principal) {
        self.own.store(user.0, Relaxed);
    }

    /// Records the user of a call's token or of a login; `None` for a token that is not valid.
    pub fn note_token(&self, user: Option<Principal>) {
        if self.has_valid_token.load(Relaxed) != user.is_some() {
            self.has_valid_token.store(user.is_some(), Relaxed);
        }
        let Some(user) = user else { return };
        let _ = self.user.try_update(Relaxed, Relaxed, |known| {
            let is_same = known == 0 || Principal(known).identity() == user.identity();
            Some(if is_same { user.0 } else { Self::SEVERAL }).filter(|next| *next != known)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(address: &str, common_name: Option<&str>) -> ConnectionOwner {
        ConnectionOwner::new(&ClientInfo {
            remote: Some(address.parse().unwrap()),
            common_name: common_name.map(Arc::from),
            ..ClientInfo::default()
        })
    }

    #[test]
    fn first_party_gets_half_and_the_next_half_of_the_rest() {
        let mut free = 1_000;
        let shares = [(); 3].map(|()| {
            let held = (0..=free).find(|held| !may_hold(*held, free - held)).unwrap();
            free -= held;
            held
        });
        assert_eq!(shares, [500, 250, 125]);
    }

    #[test]
    fn connection_belongs_to_its_certificate_or_else_its_address() {
        let plain = owner("10.0.0.1:1", None).principal();
        assert_eq!(plain, owner("[::ffff:10.0.0.1]:2", None).principal());
        assert_ne!(plain, owner("10.0.0.2:1", None).principal());
        assert!(!plain.is_user() && !plain.is_root());
        let certified = owner("10.0.0.1:1", Some("red"));
        assert_eq!(certified.principal(), Principal::user("red", false));
        assert_ne!(certified.principal(), owner("10.0.0.1:1", Some("blue")).principal());
        assert!(certified.principal().is_user() && !certified.principal().is_root());
        certified.note_certificate(Principal::user("red", true));
        assert!(certified.principal().is_root());
    }

    #[test]
    fn connection_follows_the_valid_tokens_of_one_user() {
        let owner = owner("10.0.0.1:1", None);
        let address = owner.principal();
        let [red, red_as_root] = [false, true].map(|is_root| Principal::user("red", is_root));
        for (token, expected) in [
            (Some(red), red),
            (None, address),
            (Some(red_as_root), red_as_root),
            (Some(red), red),
            (Some(Principal::user("blue", true)), address),
            (Some(red), address),
        ] {
            owner.note_token(token);
            assert_eq!((owner.principal(), owner.without_token()), (expected, address));
        }
    }
}
