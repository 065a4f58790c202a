//! Users and roles in the engine. Three tables match etcd's buckets byte for byte; the fourth, for
//! tokens, is Quorate's own.

use std::{ops::Bound, sync::Arc};

use bytes::{Buf, Bytes};
use prost::Message;
use quorate_engine::{Direction, Staged, Table, View};
use quorate_etcd_proto::authpb;

use super::{AuthStore, Lookups, MergedGrants, Role, Tenants, User};
use crate::{
    Error, FEATURE_LEVEL_RECOVERY,
    cluster::feature_level,
    lease,
    schema::{self, AUTH, AUTH_ROLE, AUTH_TOKEN, AUTH_USER},
};

const ENABLED: &[u8] = schema::AUTH_ENABLED_ROW.prefix;
const REVISION: &[u8] = schema::AUTH_REVISION_ROW.prefix;
const TOKEN_KEY: &[u8] = b"key";
const TOKENS_FROM: &[u8] = b"from";

impl AuthStore {
    /// Loads all users and roles. A state restored from a backup has no token records, so all
    /// tokens of earlier revisions are invalid.
    pub(crate) fn load(view: &dyn View) -> Result<Self, Error> {
        let revision = number(view, AUTH, REVISION)?.unwrap_or(0).max(1);
        let mut store = Self {
            is_enabled: view.get(AUTH, ENABLED)?.is_some_and(|flag| *flag == [1]),
            revision,
            tokens_from: number(view, AUTH_TOKEN, TOKENS_FROM)?.unwrap_or(revision),
            token_key: view.get(AUTH_TOKEN, TOKEN_KEY)?,
            tenants: Tenants::load(view)?,
            ..Self::default()
        };
        store.note_level(feature_level::read(view)?);
        for record in records::<authpb::User>(view, AUTH_USER)? {
            let tokens_from = number(view, AUTH_TOKEN, &tokens_of(&record.name))?.unwrap_or(0);
            store.users.insert(record.name.clone(), Arc::new(User { record, tokens_from }));
        }
        for record in records::<authpb::Role>(view, AUTH_ROLE)? {
            let role = Role::new(record, store.ignores_empty_keys);
            store.roles.insert(role.record.name.clone(), Arc::new(role));
        }
        Ok(store)
    }

    /// Takes on the rules of a feature level that the group has reached.
    pub(crate) fn note_level(&mut self, level: u8) {
        self.tenants.note_level(level);
        self.lookups = Lookups::default();
        if level >= FEATURE_LEVEL_RECOVERY && !self.ignores_empty_keys {
            self.ignores_empty_keys = true;
            self.merged = MergedGrants::default();
            for role in self.roles.values_mut() {
                *role = Arc::new(Role::new(role.record.clone(), true));
            }
        }
    }

    /// Advances the revision, and invalidates all tokens of earlier revisions.
    pub(crate) fn skip_revisions(&mut self, staged: &mut Staged, revisions: u64) {
        self.revision = self.revision.saturating_add(revisions);
        self.tokens_from = self.revision;
        self.put_head(staged);
    }

    /// Ends the tokens that members have issued. The revision stays, since the feed does not carry
    /// this change, and a replay must reach the same revisions without it.
    pub(crate) fn discard_token_key(&mut self, staged: &mut Staged) {
        if self.token_key.take().is_some() {
            staged.delete(AUTH_TOKEN, TOKEN_KEY);
        }
    }

    /// Writes everything except users and roles.
    pub(super) fn put_head(&self, staged: &mut Staged) {
        staged.put(AUTH, ENABLED, vec![u8::from(self.is_enabled)]);
        staged.put(AUTH, REVISION, self.revision.to_be_bytes());
        staged.put(AUTH_TOKEN, TOKENS_FROM, self.tokens_from.to_be_bytes());
        match &self.token_key {
            Some(key) => staged.put(AUTH_TOKEN, TOKEN_KEY, key.clone()),
            None => staged.delete(AUTH_TOKEN, TOKEN_KEY),
        }
    }

    pub(super) fn put_user(&mut self, staged: &mut Staged, user: User) {
        let name = user.record.name.clone();
        staged.put(AUTH_USER, name.clone(), user.record.encode_to_vec());
        staged.put(AUTH_TOKEN, tokens_of(&name), user.tokens_from.to_be_bytes());
        self.users.insert(name, Arc::new(user));
    }

    pub(super) fn remove_user(&mut self, staged: &mut Staged, name: Bytes) {
        self.users.remove(&name);
        staged.delete(AUTH_TOKEN, tokens_of(&name));
        staged.delete(AUTH_USER, name);
    }

    pub(super) fn put_role(&mut self, staged: &mut Staged, record: authpb::Role) {
        staged.put(AUTH_ROLE, record.name.clone(), record.encode_to_vec());
        self.roles
            .insert(record.name.clone(), Arc::new(Role::new(record, self.ignores_empty_keys)));
    }

    pub(super) fn remove_role(&mut self, staged: &mut Staged, name: Bytes) {
        self.roles.remove(&name);
        staged.delete(AUTH_ROLE, name);
    }
}

fn tokens_of(user: &[u8]) -> Vec<u8> {
    [TOKENS_FROM, b"/", user].concat()
}

fn number(view: &dyn View, table: Table, key: &[u8]) -> Result<Option<u64>, Error> {
    let found = view.get(table, key)?.map(|mut bytes| bytes.try_get_u64());
    found.transpose().map_err(|_| schema::malformed(table, "revision", key))
}

fn records<M: Message + Default>(view: &dyn View, table: Table) -> Result<Vec<M>, Error> {
    let mut all = Ok(Vec::new());
    view.scan(
        table,
        (Bound::Unbounded, Bound::Unbounded),
        Direction::Forward,
        &mut |key, value| {
            lease::push(
                &mut all,
                M::decode(value).map_err(|_| schema::malformed(table, "record", key)),
            )
        },
    )?;
    all
}
