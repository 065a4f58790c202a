//! A member's replies to stores that are not members: it admits them and describes the cluster.
//!
//! The peer port's TLS has authorised the caller. Every member answers, with or without `--tikv`.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use bytes::Bytes;
use prost::Message;
use quorate_cli_common::flags::values;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{JOINED_STORES_MAX, StoreTable};
use quorate_etcd_server::Handle;
use quorate_tasks::Runtime;
use quorate_tikv_lifecycle::{JoinDecision, JoinRequest, decide_join};
use quorate_tls::Tls;
use tokio::sync::{Semaphore, oneshot};

use super::{
    Confirmations, Regions,
    gate::Gate,
    member_certificates::own_certificate,
    need,
    questions::{
        ClusterView, LeasesAnswer, StoreAnswer, StoreAnswerFrame, StoreQuestion, UsersPage,
    },
    users::{Derived, UserList},
    view_leases::ViewLeases,
};
use crate::StoreDialer;

/// The time that a request waits for etcd's Raft group. The store's own timeout is longer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);
/// The longest peer URL of a joined store.
const PEER_URL_BYTES_MAX: usize = 512;
/// The bytes of the list of users in one answer: half of what the peer port takes.
const USERS_PAGE_BYTES: usize = 128 << 10;

/// Answers the questions about stores that reach a member's peer port.
#[derive(Debug)]
pub(crate) struct StoreAdmission {
    runtime: Runtime,
    handle: Handle,
    /// The gate of this member's own store.
    gate: Option<Arc<Gate>>,
    /// Each store has at most one request in flight.
    slots: Semaphore,
    client_tls: Option<Arc<Tls>>,
    /// The encoded [`UserList`].
    users: Derived<Bytes>,
    leases: Arc<ViewLeases>,
}

impl StoreAdmission {
    pub(crate) fn new(
        runtime: &Runtime,
        handle: Handle,
        regions: Option<&Regions>,
        client_tls: Option<Arc<Tls>>,
    ) -> Self {
        let gate = regions.map(|regions| Arc::clone(&regions.0.gate));
        Self {
            runtime: runtime.clone(),
            handle,
            gate,
            slots: Semaphore::new(JOINED_STORES_MAX),
            client_tls,
            users: Derived::new(),
            leases: Arc::new(ViewLeases::new(runtime.now())),
        }
    }

    /// The layer that waits for the stores which this member and the others have admitted.
    pub(crate) fn confirmations(&self, dialer: Arc<dyn StoreDialer>) -> Confirmations {
        Confirmations {
            runtime: self.runtime.clone(),
            handle: self.handle.clone(),
            dialer,
            leases: Arc::clone(&self.leases),
        }
    }

    /// The encoded answer to an encoded question. It takes a bounded time.
    pub(crate) async fn answer(&self, question: &[u8]) -> Vec<u8> {
        let answer = self.answer_in_time(question).await;
        let answer = answer.unwrap_or_else(|error| StoreAnswer::Later(format!("{error:#}")));
        StoreAnswerFrame { answer: Some(answer) }.encode_to_vec()
    }

    async fn answer_in_time(&self, question: &[u8]) -> anyhow::Result<StoreAnswer> {
        let question = StoreQuestion::decode(question)?;
        if question.wants_certificate {
            let own = own_certificate(self.client_tls.as_deref());
            return Ok(StoreAnswer::Certificate(own.unwrap_or_default()));
        }
        let _slot = self.slots.try_acquire().context("too many stores are asking")?;
        anyhow::ensure!(!self.handle.is_witness(), "a witness has no store table");
        anyhow::ensure!(self.handle.serves(), "the member is catching up");
        if question.about != 0 {
            let nonce = self.handle.reader().store_table()?.unwrap_or_default().nonce;
            return Ok(need::answer(self.gate.as_deref(), nonce, &question));
        }
        let settled = self.runtime.timeout(ANSWER_TIMEOUT, self.answer_from_table(&question)).await;
        settled.ok().context("a majority of the members does not answer")?
    }

    async fn answer_from_table(&self, question: &StoreQuestion) -> anyhow::Result<StoreAnswer> {
        let handle = &self.handle;
        let cluster_id = self.handle.membership().cluster_id;
        loop {
            handle.read_barrier().await?;
            let table = match handle.reader().store_table()? {
                Some(table) => table,
                None if question.store != 0 => return Ok(StoreAnswer::Foreign(cluster_id)),
                None => anyhow::bail!("the cluster has no stores yet: start members with --tikv"),
            };
            // After the barrier, so that every later view has the change that the caller awaits.
            if question.wants_leases {
                let remaining_ms = self.leases.remaining_ms(self.runtime.now(), &table);
                return Ok(StoreAnswer::Leases(LeasesAnswer { remaining_ms }));
            }
            if let Some(reason) = too_old(question, handle.reader().feature_level()?) {
                return Ok(StoreAnswer::Refused(reason));
            }
            match decide(&table, question) {
                JoinDecision::Change(change) => {
                    let (done, outcome) = oneshot::channel();
                    handle.change_stores(change, move || _ = done.send(()));
                    outcome.await?;
                }
                JoinDecision::Admit => {
                    if let Some(store) = table.of_directory(question.directory) {
                        self.leases.grant(self.runtime.now(), store.id);
                    }
                    let auth = handle.users();
                    if let Some(from) = question.users_from {
                        let list =
                            self.users.get(&auth, || UserList::of(&auth).encode_to_vec().into());
                        return Ok(StoreAnswer::Users(page(&list, auth.revision(), from)));
                    }
                    return Ok(StoreAnswer::View(ClusterView {
                        cluster_id,
                        table,
                        members: handle.members(),
                        is_auth_off: !auth.is_enabled(),
                        feature_level: handle.reader().feature_level()?.into(),
                        auth_revision: auth.revision(),
                        has_limits: auth.tenants().divides_resources(),
                        is_restoring: handle.unfinished_restore().stands(),
                    }));
                }
                JoinDecision::Refuse(reason) => return Ok(StoreAnswer::Refused(reason)),
                JoinDecision::Retired => return Ok(StoreAnswer::Retired(question.store)),
                JoinDecision::Foreign => return Ok(StoreAnswer::Foreign(cluster_id)),
            }
        }
    }
}

fn page(list: &Bytes, revision: u64, from: u64) -> UsersPage {
    let start = usize::try_from(from).map_or(list.len(), |from| from.min(list.len()));
    let end = list.len().min(start + USERS_PAGE_BYTES);
    UsersPage { revision, bytes: list.slice(start..end), is_last: end == list.len() }
}

/// The refusal of a store whose build could not read what the others send at this `level`.
fn too_old(question: &StoreQuestion, level: u8) -> Option<String> {
    let most = question.feature_level_max.max(quorate_etcd_kv::FEATURE_LEVEL_STORES.into());
    (most < level.into()).then(|| {
        format!(
            "it supports level {most} at most: start a build that supports feature level {level}"
        )
    })
}

fn decide(table: &StoreTable, question: &StoreQuestion) -> JoinDecision {
    let StoreQuestion { directory, nonce, store, is_starting, is_created, start, .. } = *question;
    let peer_url = &question.peer_url;
    let is_url = values::urls(peer_url).is_ok_and(|urls| urls.len() == 1);
    if !is_url || peer_url.len() > PEER_URL_BYTES_MAX {
        return JoinDecision::Refuse(format!(
            "its peer URL is not a URL of at most {PEER_URL_BYTES_MAX} bytes"
        ));
    }
    let request = JoinRequest { directory, nonce, store, peer_url, is_starting, is_created, start };
    decide_join(table, &request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_of_an_earlier_build_is_refused_once_the_level_has_risen() {
        let earlier = StoreQuestion::default();
        assert_eq!(too_old(&earlier, 4), None);
        assert!(too_old(&earlier, 5).unwrap().contains("supports feature level 5"));
        assert_eq!(too_old(&StoreQuestion { feature_level_max: 5, ..earlier }, 5), None);
    }

    #[test]
    fn long_list_of_users_goes_in_pages_that_the_peer_port_takes() {
        let list = Bytes::from(vec![0; USERS_PAGE_BYTES + 1]);
        let pages = [0, USERS_PAGE_BYTES as u64, u64::MAX].map(|from| page(&list, 1, from));
        let pages = pages.map(|page| (page.bytes.len(), page.is_last));
        assert_eq!(pages, [(USERS_PAGE_BYTES, false), (1, true), (0, true)]);
    }

    #[test]
    fn peer_url_of_a_joined_store_is_limited() {
        let long = format!("unix://{}", "a".repeat(PEER_URL_BYTES_MAX));
        for peer_url in [long, "http://a\n:1".into(), String::new()] {
            let question = StoreQuestion { peer_url, ..StoreQuestion::default() };
            let decision = decide(&StoreTable::default(), &question);
            assert!(
                matches!(decision, JoinDecision::Refuse(reason) if reason.contains("not a URL"))
            );
        }
    }
}
