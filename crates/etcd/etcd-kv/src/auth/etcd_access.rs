//! The permissions that etcd checks when it applies an entry, for a standby that follows its log.
//!
//! They differ from [`Access`]: any change of users or roles outdates every request that was
//! admitted before it, and compactions, grants of leases and alarms are checked only before they
//! are logged.
//!
//! Source: etcd `server/etcdserver/apply/auth.go`, `server/auth/store.go` (`isOpPermitted`).

use quorate_engine::{Staged, View};
use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request};

use super::{Access, AuthError, AuthStore, Caller, Right};
use crate::{Command, KeyRange, ReadError, lease, standby::EtcdRules};

/// The permissions of the caller in the header of one of etcd's entries.
pub(crate) struct EtcdAccess<'a> {
    view: &'a dyn View,
    /// `None`: authentication is off.
    access: Option<Access<'a>>,
    is_outdated: bool,
    rules: EtcdRules,
}

impl<'a> EtcdAccess<'a> {
    pub(crate) fn new(
        store: &'a AuthStore,
        view: &'a dyn View,
        caller: &Caller,
        rules: EtcdRules,
    ) -> Self {
        // A certified caller is never refused here.
        let timeless = || Access::new(store, view, Some(&Caller::certified(&caller.user))).ok();
        let access = store.is_enabled.then(timeless).flatten();
        Self { view, access, is_outdated: caller.revision < store.revision, rules }
    }

    /// Checks a command as etcd does.
    pub(crate) fn command(&self, command: &Command) -> Result<(), ReadError> {
        let Some(access) = &self.access else { return Ok(()) };
        if let Command::Put(put) = command {
            self.put(put)
        } else if let Command::DeleteRange(delete) = command {
            self.write(&delete.key, &delete.range_end, delete.prev_kv)
        } else if let Command::Txn(txn) = command {
            self.txn(txn)
        } else if let Command::LeaseRevoke(revoke) = command {
            let is_exempt = self.rules.root_revokes_any && access.root().is_ok();
            if is_exempt { Ok(()) } else { self.lease(revoke.id) }
        } else if let Command::Auth(_) = command {
            access.root()
        } else {
            Ok(())
        }
    }

    fn txn(&self, txn: &pb::TxnRequest) -> Result<(), ReadError> {
        txn.compare.iter().try_for_each(|it| self.keys(Right::Read, &it.key, &it.range_end))?;
        let operations = txn.success.iter().chain(&txn.failure);
        operations.filter_map(|it| it.request.as_ref()).try_for_each(|request| match request {
            Request::RequestRange(range) => self.keys(Right::Read, &range.key, &range.range_end),
            Request::RequestPut(put) if self.rules.checks_txn_puts => self.put(put),
            Request::RequestPut(put) => self.keys(Right::Write, &put.key, &[]),
            Request::RequestDeleteRange(it) => self.write(&it.key, &it.range_end, it.prev_kv),
            Request::RequestTxn(inner) if self.rules.checks_nested_txns => self.txn(inner),
            Request::RequestTxn(_) => Ok(()),
        })
    }

    fn put(&self, put: &pb::PutRequest) -> Result<(), ReadError> {
        self.write(&put.key, &[], put.prev_kv)?;
        self.lease(put.lease)
    }

    fn write(&self, key: &[u8], range_end: &[u8], tells_old: bool) -> Result<(), ReadError> {
        self.keys(Right::Write, key, range_end)?;
        if tells_old { self.keys(Right::Read, key, range_end) } else { Ok(()) }
    }

    /// A lease without keys needs no permission at all.
    fn lease(&self, id: i64) -> Result<(), ReadError> {
        if id == 0 || lease::first_key_from(self.view, id, &[])?.is_none() {
            return Ok(());
        }
        self.current()?.lease(Right::Write, id)
    }

    fn keys(&self, right: Right, key: &[u8], range_end: &[u8]) -> Result<(), ReadError> {
        self.current()?.keys(right, key, range_end)
    }

    fn current(&self) -> Result<&Access<'a>, AuthError> {
        self.access.as_ref().filter(|_| !self.is_outdated).ok_or(AuthError::InvalidToken)
    }
}

impl AuthStore {
    /// Grants a permission as etcd does, which looks for one to replace only at the first with the
    /// same key.
    pub(crate) fn grant_as_etcd(
        &mut self,
        staged: &mut Staged,
        grant: &pb::AuthRoleGrantPermissionRequest,
        rules: EtcdRules,
    ) -> Result<(), AuthError> {
        let new = grant.perm.clone().ok_or(AuthError::PermissionNotGiven)?;
        let names_a_key = KeyRange::new(&new.key, &new.range_end).contains(&new.key);
        if !rules.grants_empty_ranges && (new.key.is_empty() || !names_a_key) {
            return Err(AuthError::InvalidManagement);
        }
        let mut role = self.copy_of_role(&grant.name)?;
        let all = &mut role.key_permission;
        let first = all.iter_mut().find(|old| old.key == new.key);
        if let Some(old) = first.filter(|old| old.range_end == new.range_end) {
            old.perm_type = new.perm_type;
        } else {
            self.check_room()?;
            all.insert(all.partition_point(|old| old.key <= new.key), new);
        }
        self.put_role(staged, role);
        self.revision = self.next_revision();
        self.put_head(staged);
        Ok(())
    }
}
