//! Holds back the reply to a change that restricts access, until the joined stores follow it.
//!
//! The member that has applied the change asks each joined store until it confirms. A store that
//! does not answer is dead or cut off. One that is cut off refuses the clients that depend on its
//! view once that view's lease has ended, so the member then asks all members for the store's
//! leases, and waits for the last. A store that has been down for longer causes no wait.
//!
//! No lease limits how long a store serves certificates while it believes that `tikv-auth` is off.
//! So a change that puts that setting in force succeeds only if every store confirms it.
//!
//! The stores of members are not asked: they use their member's state, as serializable reads do.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use prost::Message;
use quorate_etcd_api::{
    JoinedStores,
    backend::{Backend, ServerError, layers::LayerFuture},
};
use quorate_etcd_kv::{
    StoreTable,
    auth::{AuthChange, TikvGrant},
};
use quorate_etcd_server::Handle;
use quorate_host::dial_address;
use quorate_raft::NodeId;
use quorate_tasks::{Moment, Runtime};

use super::{
    questions::{AccessVersion, StoreAnswer, StoreAnswerFrame, StoreQuestion},
    view_leases::{VIEW_LEASE, ViewLeases},
};
use crate::StoreDialer;

/// The longest wait. The reply must arrive within the 5 s that etcdctl and `ctl` allow by default.
const WAIT_MAX: Duration = Duration::from_secs(4);
/// The pause between two rounds of questions.
const ASK_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for each step of a reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// From this feature level on, every joined store runs a release that confirms.
const FEATURE_LEVEL_CONFIRMATIONS: u8 = 8;

/// The stores that have not confirmed, each with the latest end of its lease.
type Unconfirmed = BTreeMap<u32, Moment>;

/// Asks the joined stores to confirm a member's changes of users and roles.
pub(crate) struct Confirmations {
    pub(super) runtime: Runtime,
    pub(super) handle: Handle,
    pub(super) dialer: Arc<dyn StoreDialer>,
    pub(super) leases: Arc<ViewLeases>,
}

impl fmt::Debug for Confirmations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Confirmations").field("leases", &self.leases).finish_non_exhaustive()
    }
}

impl JoinedStores for Confirmations {
    fn confirm<'a>(&'a self, change: &'a AuthChange) -> LayerFuture<'a, ()> {
        Box::pin(self.wait(change))
    }
}

impl Confirmations {
    /// Notes a removal of a member, whose leases can no longer be asked for.
    pub(crate) fn tick(&self) {
        self.leases.note_members(self.runtime.now(), self.handle.member_ids());
    }

    async fn wait(&self, change: &AuthChange) -> Result<(), ServerError> {
        let auth = self.handle.users();
        if !auth.is_enabled() || !may_restrict(change) {
            return Ok(());
        }
        let table = self.handle.reader().store_table()?.unwrap_or_default();
        let began = self.runtime.now();
        // Any other store serves only after a later view, which has the change.
        let serving = table.stores.iter().filter(|row| row.member == 0 && row.is_created);
        let mut unconfirmed: Unconfirmed =
            serving.map(|row| (row.id, began + VIEW_LEASE)).collect();
        if unconfirmed.is_empty() {
            return Ok(());
        }
        let awaited = AccessVersion { revision: auth.revision(), is_enabled: true };
        let enforces_roles = auth.tenants().tikv_auth()
            && matches!(change, AuthChange::Enable(_) | AuthChange::TikvAuth(_));
        let deadline = began + WAIT_MAX;
        let mut asks_members = !enforces_roles;
        loop {
            let is_any_silent = self.ask_stores(&table, awaited, &mut unconfirmed, deadline).await;
            if is_any_silent && std::mem::take(&mut asks_members) {
                self.ask_members(&table, &mut unconfirmed, deadline).await;
            }
            let now = self.runtime.now();
            if now >= deadline || unconfirmed.values().all(|end| *end <= now) {
                return outcome(&unconfirmed, now, enforces_roles);
            }
            self.runtime.sleep(ASK_INTERVAL).await;
        }
    }

    /// Removes the stores that confirm. Returns whether any store has failed to answer.
    async fn ask_stores(
        &self,
        table: &StoreTable,
        awaited: AccessVersion,
        unconfirmed: &mut Unconfirmed,
        deadline: Moment,
    ) -> bool {
        let mut stores = Vec::new();
        let mut questions = Vec::new();
        for store in &table.joined {
            if unconfirmed.contains_key(&store.id) {
                let question = StoreQuestion {
                    directory: store.directory,
                    nonce: table.nonce,
                    awaited: Some(awaited),
                    ..StoreQuestion::default()
                };
                stores.push(store.id);
                questions.push((store.peer_url.clone(), question));
            }
        }
        let answers = self.ask_all(questions, deadline).await;
        let level = self.handle.reader().feature_level();
        let may_be_earlier = level.is_ok_and(|level| level < FEATURE_LEVEL_CONFIRMATIONS);
        let mut is_any_silent = false;
        for (store, answer) in stores.into_iter().zip(answers) {
            match answer {
                Some(StoreAnswer::Confirmed(false)) => {}
                Some(StoreAnswer::Confirmed(true)) => {
                    unconfirmed.remove(&store);
                }
                // Waiting for its lease would fail most changes during an upgrade.
                Some(StoreAnswer::Later(_)) if may_be_earlier => {
                    tracing::warn!(store, "this store's release cannot confirm a change of access");
                    unconfirmed.remove(&store);
                }
                Some(_) | None => is_any_silent = true,
            }
        }
        is_any_silent
    }

    /// Lowers the ends of the leases to what the members have given, if all of them answer.
    async fn ask_members(
        &self,
        table: &StoreTable,
        unconfirmed: &mut Unconfirmed,
        deadline: Moment,
    ) {
        let me = self.handle.membership().me.0;
        let mut questions = Vec::new();
        for member in self.handle.members() {
            if member.id != me && !NodeId(member.id).is_witness() {
                // An earlier release refuses a question without a peer URL, and changes nothing.
                let question = StoreQuestion { wants_leases: true, ..StoreQuestion::default() };
                questions.push((member.peer_ur_ls.first().cloned().unwrap_or_default(), question));
            }
        }
        // After the list is read, so that a member which it lacks is known as removed.
        self.tick();
        let mut records = Vec::new();
        for answer in self.ask_all(questions, deadline).await {
            let Some(StoreAnswer::Leases(leases)) = answer else { return };
            records.push(leases.remaining_ms);
        }
        let now = self.runtime.now();
        records.push(self.leases.remaining_ms(now, table));
        for (store, end) in unconfirmed {
            let each = records.iter().map(|it| it.get(store).copied().unwrap_or(u64::MAX));
            let longest = Duration::from_millis(each.max().unwrap_or(u64::MAX));
            *end = (*end).min(now + longest.min(VIEW_LEASE));
        }
    }

    /// Sends each question to its peer URL, all at once. The answers are in the same order.
    async fn ask_all(
        &self,
        questions: Vec<(String, StoreQuestion)>,
        deadline: Moment,
    ) -> Vec<Option<StoreAnswer>> {
        let mut asked = Vec::new();
        for (url, question) in questions {
            let address = dial_address(&url);
            asked.push(self.dialer.ask_store(address, question.encode_to_vec(), REPLY_TIMEOUT));
        }
        let mut answers = Vec::new();
        for answer in asked {
            let answer = self.runtime.timeout(deadline.since(self.runtime.now()), answer).await;
            let bytes = answer.ok().and_then(Result::ok).unwrap_or_default();
            answers.push(StoreAnswerFrame::decode(bytes.as_slice()).ok().and_then(|it| it.answer));
        }
        answers
    }
}

/// Whether the change can take a right from a client of TiKV's API.
fn may_restrict(change: &AuthChange) -> bool {
    match change {
        AuthChange::Enable(is_on) | AuthChange::TikvAuth(is_on) => *is_on,
        AuthChange::UserDelete(_)
        | AuthChange::UserRetire(_)
        | AuthChange::UserRevokeRole(_)
        | AuthChange::RoleDelete(_)
        | AuthChange::RoleRevokePermission(_) => true,
        // It replaces the permission for the same keys, which may have been wider.
        AuthChange::RoleGrantPermission(it) => it.perm.as_ref().and_then(TikvGrant::of).is_some(),
        AuthChange::TokenKey(_)
        | AuthChange::UserAdd(_)
        | AuthChange::UserChangePassword(_)
        | AuthChange::UserGrantRole(_)
        | AuthChange::UserGrantBuiltIn(_)
        | AuthChange::RoleAdd(_)
        | AuthChange::QuotaSet(_)
        | AuthChange::QuotaRemove(_)
        | AuthChange::RateSet(_) => false,
    }
}

/// The reply when the wait ends. `enforces_roles`: the change has put `tikv-auth` in force.
fn outcome(
    unconfirmed: &Unconfirmed,
    now: Moment,
    enforces_roles: bool,
) -> Result<(), ServerError> {
    if unconfirmed.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = unconfirmed.keys().map(|store| format!("joined store {store}")).collect();
    let stores = names.join(", ");
    tracing::warn!(stores, "a change of access is not confirmed by every store");
    let risk = if enforces_roles {
        "ignores tikv-auth until it reaches a member: reconnect or stop it"
    } else if unconfirmed.values().any(|end| *end > now) {
        "may go by the earlier rules for one more second"
    } else {
        return Ok(());
    };
    Err(ServerError::Applied(format!(
        "no confirmation from {stores}. A store that is cut off and still runs {risk}"
    )))
}

#[cfg(test)]
mod tests;
