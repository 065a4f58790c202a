//! Permission checks for one caller against one state.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use quorate_engine::View;
use quorate_etcd_proto::etcdserverpb::{
    self as pb, alarm_request::AlarmAction, request_op::Request,
};

use super::{
    AuthError, AuthStore, Caller, Grants, Privilege, ROOT, User, spans::End, steps::name_steps,
};
use crate::{Command, KeyRange, ReadError, check::Keys, lease, lessor::lease_owner};

/// The kind of access to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// Reading anything about the key, including its name.
    Read,
    /// Setting or deleting the key, or controlling its lifetime.
    Write,
}

/// The permissions of an authenticated caller. Each method returns [`AuthError::PermissionDenied`]
/// for an access that they do not cover.
#[derive(Clone, Copy)]
pub struct Access<'a> {
    store: &'a AuthStore,
    view: &'a dyn View,
    /// `None`: the certificate names no known user, or authentication is off.
    user: Option<&'a User>,
    is_unlimited: bool,
    /// The steps left for checks, when they run only to measure their cost.
    steps_left: Option<&'a AtomicU64>,
}

impl fmt::Debug for Access<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("is_unlimited", &self.is_unlimited).finish_non_exhaustive()
    }
}

impl<'a> Access<'a> {
    pub(crate) fn new(
        store: &'a AuthStore,
        view: &'a dyn View,
        caller: Option<&Caller>,
    ) -> Result<Self, AuthError> {
        if !store.is_enabled {
            return Ok(Self { store, view, user: None, is_unlimited: true, steps_left: None });
        }
        let caller = caller.ok_or(AuthError::UserEmpty)?;
        let user = store.user_of(caller);
        let tokens_from = user.map_or(Caller::TIMELESS, |user| user.tokens_from);
        if caller.revision < tokens_from.max(store.tokens_from) {
            return Err(AuthError::InvalidToken);
        }
        let is_unlimited = user.is_some_and(|user| user.has_role(ROOT));
        Ok(Self { store, view, user, is_unlimited, steps_left: None })
    }

    /// Returns an `Access` whose checks deduct their steps from `left`, and deny everything once it
    /// reaches zero.
    pub(crate) fn metered(self, left: &'a AtomicU64) -> Self {
        Self { steps_left: Some(left), ..self }
    }

    /// Requires the `root` role.
    pub fn root(&self) -> Result<(), ReadError> {
        match (self.is_unlimited, self.user) {
            (true, _) => Ok(()),
            (false, Some(_)) => Err(AuthError::PermissionDenied.into()),
            (false, None) => Err(AuthError::UserNotFound.into()),
        }
    }

    /// Requires the `root` role, or a built-in role with this privilege.
    pub fn privilege(&self, wanted: Privilege) -> Result<(), ReadError> {
        let is_held = self.user.is_some_and(|user| self.store.has_privilege(user, wanted));
        if is_held { Ok(()) } else { self.root() }
    }

    /// Checks read access to a user. Every user may read its own record.
    pub fn user(&self, name: &str) -> Result<(), ReadError> {
        if self.user.is_some_and(|user| user.record.name == name) { Ok(()) } else { self.root() }
    }

    /// Checks read access to a role. Every user may read the roles that it has.
    pub fn role(&self, name: &str) -> Result<(), ReadError> {
        if self.user.is_some_and(|user| user.has_role(name)) { Ok(()) } else { self.root() }
    }

    /// Checks every key that `key` and `range_end` could name, whether it exists or not; several
    /// roles may cover the range together. A range that ends before it begins counts as its first
    /// key.
    pub fn keys(&self, right: Right, key: &[u8], range_end: &[u8]) -> Result<(), ReadError> {
        let range = KeyRange::new(key, range_end);
        let mut next = key;
        loop {
            match self.reach(right, next)? {
                End::Before(behind) if range.contains(behind) => next = behind,
                End::Before(_) | End::Never => return Ok(()),
            }
        }
    }

    /// Checks every key attached to a lease. Takes one seek per permitted span that has such keys,
    /// however many keys there are. A lease without keys is checked by its owner.
    pub fn lease(&self, right: Right, id: i64) -> Result<(), ReadError> {
        if self.is_unlimited || id == 0 {
            return Ok(());
        }
        let mut next: &[u8] = &[];
        while let Some(key) = lease::first_key_from(self.view, id, next)? {
            let End::Before(behind) = self.reach(right, &key)? else { return Ok(()) };
            next = behind;
        }
        if next.is_empty() && right == Right::Write { self.empty_lease(id) } else { Ok(()) }
    }

    /// In etcd, any user may revoke a lease without keys, or take it over by attaching a key. Once
    /// tenants have limits, only the user that asked for the lease may, unless that was `root` or
    /// is not recorded.
    fn empty_lease(&self, id: i64) -> Result<(), ReadError> {
        if !self.store.tenants.has_limits() {
            return Ok(());
        }
        let owner = lease::get(self.view, id)?.map_or(0, |lease| lease.owner);
        let own = self.user.map(|user| lease_owner(&user.record.name));
        if owner == 0 || Some(owner) == own || owner == lease_owner(ROOT) {
            return Ok(());
        }
        Err(AuthError::PermissionDenied.into())
    }

    /// Checks every operation of a transaction, in both branches and at every depth.
    pub fn txn(&self, txn: &pb::TxnRequest) -> Result<(), ReadError> {
        if self.is_unlimited {
            return Ok(());
        }
        txn.compare.iter().try_for_each(|it| self.keys(Right::Read, &it.key, &it.range_end))?;
        let operations = txn.success.iter().chain(&txn.failure);
        operations.filter_map(|it| it.request.as_ref()).try_for_each(|request| match request {
            Request::RequestRange(range) => self.keys(Right::Read, &range.key, &range.range_end),
            Request::RequestPut(put) => self.put(put),
            Request::RequestDeleteRange(delete) => self.delete_range(delete),
            Request::RequestTxn(inner) => self.txn(inner),
        })
    }

    /// The keys of the first part of a transaction that [`txn`](Self::txn) denies.
    pub fn denied_keys<'t>(&self, txn: &'t pb::TxnRequest) -> Option<Keys<'t>> {
        if self.is_unlimited {
            return None;
        }
        let read = |key: &'t Bytes, end: &'t Bytes| {
            self.keys(Right::Read, key, end).is_err().then_some((key, Some(end)))
        };
        let compared = txn.compare.iter().find_map(|it| read(&it.key, &it.range_end));
        let mut operations = txn.success.iter().chain(&txn.failure);
        compared.or_else(|| {
            operations.find_map(|it| match it.request.as_ref()? {
                Request::RequestRange(range) => read(&range.key, &range.range_end),
                // Its lease would take a read of the state.
                Request::RequestPut(put) => {
                    self.write(&put.key, &[], put.prev_kv).is_err().then_some((&put.key, None))
                }
                Request::RequestDeleteRange(it) => {
                    self.delete_range(it).is_err().then_some((&it.key, Some(&it.range_end)))
                }
                Request::RequestTxn(inner) => self.denied_keys(inner),
            })
        })
    }

    /// Checks a log command.
    #[expect(clippy::wildcard_enum_match_arm, reason = "any other command needs the role root")]
    pub fn command(&self, command: &Command) -> Result<(), ReadError> {
        match command {
            Command::Put(put) => self.put(put),
            Command::DeleteRange(delete) => self.delete_range(delete),
            Command::Txn(txn) => self.txn(txn),
            Command::LeaseGrant(_) => Ok(()),
            Command::LeaseRevoke(revoke) => self.lease(Right::Write, revoke.id),
            Command::Alarm(alarm) if alarm.action == i32::from(AlarmAction::Get) => Ok(()),
            Command::Alarm(_) | Command::Compaction(_) => self.privilege(Privilege::Maintenance),
            Command::By(_, inner) => self.command(inner),
            _ => self.root(),
        }
    }

    /// Checks a command before it is proposed. Any certificate may grant a lease or ask to revoke
    /// one, as in etcd. But only a user can be given a rate, so once tenants have limits, only a
    /// user may. Health probes list the alarms, and often have no user.
    pub fn proposal(&self, command: &Command) -> Result<(), ReadError> {
        self.command(command)?;
        let needs_user = self.store.tenants.has_limits() && !matches!(command, Command::Alarm(_));
        if needs_user && !self.has_user() {
            Err(AuthError::PermissionDenied.into())
        } else {
            Ok(())
        }
    }

    /// Refuses the caller `name` if its user was deleted. Its certificate is still valid, and its
    /// rate has ended with the user. Apply does not check this.
    #[inline]
    pub fn not_retired(&self, name: &str) -> Result<(), ReadError> {
        if self.has_user() || !(self.store.tenants.is_in_force() && self.store.is_retired(name)) {
            return Ok(());
        }
        Err(AuthError::PermissionDenied.into())
    }

    /// Whether the caller is a user, or needs none.
    fn has_user(&self) -> bool {
        self.user.is_some() || self.is_unlimited
    }

    /// Attaching a key to a lease could keep the lease's owner from revoking it, so the caller
    /// needs write access to all keys of the lease.
    fn put(&self, put: &pb::PutRequest) -> Result<(), ReadError> {
        self.write(&put.key, &[], put.prev_kv)?;
        self.lease(Right::Write, put.lease)
    }

    fn delete_range(&self, delete: &pb::DeleteRangeRequest) -> Result<(), ReadError> {
        self.write(&delete.key, &delete.range_end, delete.prev_kv)
    }

    fn write(&self, key: &[u8], range_end: &[u8], tells_old: bool) -> Result<(), ReadError> {
        self.keys(Right::Write, key, range_end)?;
        if tells_old { self.keys(Right::Read, key, range_end) } else { Ok(()) }
    }

    /// The end of the span, starting at `key`, that the caller's roles permit. A metered check
    /// takes one role's span at a time, so that it spends the same steps on every member.
    fn reach(&self, right: Right, key: &[u8]) -> Result<&'a End, AuthError> {
        static NEVER: End = End::Never;
        if self.is_unlimited {
            return Ok(&NEVER);
        }
        if let Some(left) = self.steps_left {
            let held = self.user.iter().flat_map(|user| &user.record.roles);
            // The seek among a lease's keys, and a search in each role.
            let steps = 8 + held.map(|name| name_steps(name)).sum::<u64>();
            left.store(left.load(Relaxed).saturating_sub(steps), Relaxed);
            if left.load(Relaxed) == 0 {
                return Err(AuthError::PermissionDenied);
            }
        }
        let user = self.user.ok_or(AuthError::PermissionDenied)?;
        let reach = |grants: &'a Grants| match right {
            Right::Read => grants.readable.reach(key),
            Right::Write => grants.writable.reach(key),
        };
        let merged = if self.steps_left.is_none() { self.store.merged_grants(user) } else { None };
        let end = match merged {
            Some(merged) => reach(merged),
            None => self.store.grants_of(user).filter_map(reach).max(),
        };
        end.ok_or(AuthError::PermissionDenied)
    }
}
