//! Decides what an undo does with one key.

use serde::{Deserialize, Serialize};

use crate::kubernetes::{Kind, Object};

/// The user's choices.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub struct Choices {
    /// Keys that exist stay as they are.
    pub only_deleted: bool,
    /// Keys whose lease is gone are written without one.
    pub without_lease: bool,
    /// Keys with a live lease are written and deleted too.
    pub live_leases: bool,
}

/// One version of a key.
#[derive(Clone, Debug, Default)]
pub struct Version {
    /// The size of its value.
    pub value_bytes: u64,
    /// Its lease; 0 for none.
    pub lease: i64,
    /// Its value, if that is one of Kubernetes.
    pub object: Option<Object>,
}

/// A key's past and present.
#[derive(Clone, Debug, Default)]
pub struct Compared<'k> {
    /// The key.
    pub key: &'k [u8],
    /// The version to go back to; `None` if the key was absent.
    pub then: Option<Version>,
    /// The current version.
    pub now: Option<Version>,
    /// Both exist, and have the same value.
    pub is_same_value: bool,
    /// `then` had a lease, which has ended.
    pub is_lease_gone: bool,
    /// `then` stands in for a later version, which was terminating.
    pub is_before_deletion: bool,
}

/// The fate of a key that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// It is absent, and is written.
    BringBack,
    /// It is overwritten.
    ChangeBack,
    /// It was absent, and is deleted.
    Delete,
    /// Its lease is gone, so it would never expire.
    LeaveOut,
    /// It belongs to a running client, which may use it as a lock.
    SkipLeased,
    /// It is a lock or an election. No choice writes it.
    SkipLock,
    /// Kubernetes would delete it again.
    SkipTerminating,
    /// It is a volume that another claim has taken since.
    SkipRebound,
    /// Its old reclaim policy, owner or UID could make Kubernetes delete what is in use now.
    SkipRetained,
}

impl Action {
    /// Whether the key is put or deleted.
    pub fn is_write(self) -> bool {
        matches!(self, Self::BringBack | Self::ChangeBack | Self::Delete)
    }

    /// Its name in a list of keys.
    pub fn label(self) -> &'static str {
        match self {
            Self::BringBack => "bring back",
            Self::ChangeBack => "change back",
            Self::Delete => "DELETE",
            Self::LeaveOut => "leave out",
            Self::SkipLeased => "skip leased",
            Self::SkipLock => "skip lock",
            Self::SkipTerminating => "skip terminating",
            Self::SkipRebound => "skip rebound",
            Self::SkipRetained => "skip retained",
        }
    }
}

impl Compared<'_> {
    /// The key's fate; `None` if there is nothing to undo.
    pub fn action(&self, choices: Choices) -> Option<Action> {
        let [lease_then, lease_now] = self.leases();
        // A key that differs only in a lease that it cannot get back keeps its new one.
        if self.is_same_value && (lease_then == lease_now || self.is_lease_gone) {
            return None;
        }
        let [then, now] = self.objects();
        // Its controller derives it from the pods, and stalls if its generation goes back.
        if then.is_some_and(|it| it.kind == Kind::Slice) {
            let is_taken_over = now.is_some_and(|it| it.kind != Kind::Slice);
            return (is_taken_over && !choices.only_deleted).then_some(Action::SkipRetained);
        }
        let claim_now = now.and_then(Object::bound_claim);
        if claim_now.is_some() && then.is_some_and(|it| it.claim.as_ref() != claim_now) {
            return Some(Action::SkipRebound);
        }
        // Its claim would return to a volume that is about to go.
        let is_ending_volume =
            then.is_some() && now.is_some_and(|it| it.kind == Kind::Volume && it.is_terminating);
        let write = match (&self.then, &self.now) {
            (None, None) => return None,
            (_, Some(_)) if choices.only_deleted && !is_ending_volume => return None,
            (Some(_), None) => Action::BringBack,
            (Some(_), Some(_)) => Action::ChangeBack,
            (None, Some(_)) => Action::Delete,
        };
        let erases = [then, now].map(|it| it.map(Object::lets_storage_be_erased));
        // It would go with that owner, and take all along that it owns.
        let gains_owner = then.zip(now).is_some_and(|(then, now)| {
            then.uid == now.uid && then.owner.is_some() && then.owner != now.owner
        });
        Some(if self.is_lock() {
            Action::SkipLock
        } else if self.has_live_lease() && !choices.live_leases {
            Action::SkipLeased
        } else if then.is_some_and(|it| it.is_terminating) {
            Action::SkipTerminating
        } else if erases == [Some(true), Some(false)] || gains_owner || self.is_created_anew() {
            Action::SkipRetained
        } else if self.is_lease_gone && !choices.without_lease {
            Action::LeaveOut
        } else {
            write
        })
    }

    /// Keys are written by ascending rank. Kubernetes deletes an object whose owner is absent, and
    /// releases a volume whose claim is. While the namespace is absent, no controller can create an
    /// object, such as the default service account, in the place of one that is still to come.
    pub fn rank(&self) -> u32 {
        let [Some(object), now] = self.objects() else { return 0 };
        match object.kind {
            // One that is terminating would take its objects along.
            Kind::Namespace if now.is_some() => 0,
            Kind::Namespace => 4,
            Kind::Pod | Kind::Volume => 3,
            Kind::Claim
            | Kind::Lease
            | Kind::Slice
            | Kind::Definition
            | Kind::Passive
            | Kind::Other
            | Kind::Unreadable => 1 + u32::from(object.owner.is_some()),
        }
    }

    /// Whether it is a workload whose dependents would lose their owner with the old UID.
    pub(crate) fn is_created_anew(&self) -> bool {
        let [Some(then), Some(now)] = self.objects() else { return false };
        then.uid != now.uid && matches!(now.kind, Kind::Pod | Kind::Definition | Kind::Other)
    }

    /// The leases then and now.
    pub(crate) fn leases(&self) -> [i64; 2] {
        [&self.then, &self.now].map(|it| it.as_ref().map_or(0, |it| it.lease))
    }

    /// The objects then and now.
    pub(crate) fn objects(&self) -> [Option<&Object>; 2] {
        [&self.then, &self.now].map(|it| it.as_ref()?.object.as_ref())
    }

    pub(crate) fn has_live_lease(&self) -> bool {
        let [then, now] = self.leases();
        now != 0 || (then != 0 && !self.is_lease_gone)
    }

    /// etcd's locks and elections name a key after its lease. Kubernetes' are `Lease` objects.
    fn is_lock(&self) -> bool {
        let names = |lease: i64| is_lock_key(self.key, lease);
        // An encrypted one shows only by its key, which ends with `leases/NAMESPACE/NAME`.
        let resource = self.key.rsplit(|byte| *byte == b'/').nth(2).unwrap_or_default();
        let is_lease = |object: &Object| {
            object.kind == Kind::Lease || (object.kind == Kind::Unreadable && resource == b"leases")
        };
        self.leases().into_iter().any(names) || self.objects().into_iter().flatten().any(is_lease)
    }
}

/// Whether `key` is named after its `lease`, as those of etcd's locks and elections are.
pub fn is_lock_key(key: &[u8], lease: i64) -> bool {
    lease != 0 && key.ends_with(format!("/{lease:x}").as_bytes())
}
