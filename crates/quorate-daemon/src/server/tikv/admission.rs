//! A member's answers to stores that are not members: it admits them and tells them the cluster.
//!
//! The peer port's TLS has authorised the caller. Every member answers, with or without `--tikv`.

use std::time::Duration;

use anyhow::Context;
use prost::Message;
use quorate_cli_common::flags::values;
use quorate_etcd::backend::Backend;
use quorate_kv::{JOINED_STORES_MAX, JoinedStore, StoreChange, StoreTable};
use quorate_region::StoreId;
use quorate_server::Handle;
use tokio::sync::{Semaphore, oneshot};

use super::questions::{ClusterView, StoreAnswer, StoreAnswerFrame, StoreQuestion};

/// A question waits this long for etcd's group. The store waits longer for the answer.
const ANSWER_PATIENCE: Duration = Duration::from_millis(1500);
/// The longest peer URL of a joined store.
const PEER_URL_BYTES_MAX: usize = 512;

/// Answers on the threads of the peer port.
#[derive(Debug)]
pub(crate) struct StoreAdmission {
    handle: Handle,
    /// A store asks one question at a time.
    slots: Semaphore,
}

/// What a question needs.
#[derive(Debug, PartialEq, Eq)]
enum Need {
    Change(StoreChange),
    View,
    Refusal(String),
    OtherCluster,
    Retirement,
}

impl StoreAdmission {
    pub(crate) fn new(handle: Handle) -> Self {
        Self { handle, slots: Semaphore::new(JOINED_STORES_MAX) }
    }

    /// The encoded answer to an encoded question. Blocks for a bounded time.
    pub(crate) fn answer(&self, question: &[u8]) -> Vec<u8> {
        let answer = self.answer_in_time(question);
        let answer = answer.unwrap_or_else(|error| StoreAnswer::Later(format!("{error:#}")));
        StoreAnswerFrame { answer: Some(answer) }.encode_to_vec()
    }

    fn answer_in_time(&self, question: &[u8]) -> anyhow::Result<StoreAnswer> {
        let question = StoreQuestion::decode(question)?;
        let _slot = self.slots.try_acquire().context("too many stores are asking")?;
        anyhow::ensure!(!self.handle.is_witness(), "a witness has no store table");
        anyhow::ensure!(self.handle.serves(), "the member is catching up");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let in_time = async { tokio::time::timeout(ANSWER_PATIENCE, self.settle(&question)).await };
        runtime.block_on(in_time).ok().context("a majority of the members does not answer")?
    }

    async fn settle(&self, question: &StoreQuestion) -> anyhow::Result<StoreAnswer> {
        let (handle, cluster_id) = (&self.handle, self.handle.membership().cluster_id);
        loop {
            handle.read_barrier().await?;
            let table = match handle.reader().store_table()? {
                Some(table) => table,
                None if question.store != 0 => return Ok(StoreAnswer::Foreign(cluster_id)),
                None => anyhow::bail!("the cluster has no stores yet: start members with --tikv"),
            };
            if let Some(reason) = too_old(question, handle.reader().feature_level()?) {
                return Ok(StoreAnswer::Refused(reason));
            }
            match need(&table, question) {
                Need::Change(change) => {
                    let (done, outcome) = oneshot::channel();
                    handle.change_stores(change, move || _ = done.send(()));
                    outcome.await?;
                }
                Need::View => {
                    let (members, is_auth_off) = (handle.members(), !handle.has_auth());
                    let feature_level = handle.reader().feature_level()?.into();
                    let view =
                        ClusterView { cluster_id, table, members, is_auth_off, feature_level };
                    return Ok(StoreAnswer::View(view));
                }
                Need::Refusal(reason) => return Ok(StoreAnswer::Refused(reason)),
                Need::Retirement => return Ok(StoreAnswer::Retired(question.store)),
                Need::OtherCluster => return Ok(StoreAnswer::Foreign(cluster_id)),
            }
        }
    }
}

/// The refusal of a store whose build could not read what the others send at this `level`.
fn too_old(question: &StoreQuestion, level: u8) -> Option<String> {
    let most = question.feature_level_max.max(quorate_kv::FEATURE_LEVEL_STORES.into());
    (most < level.into()).then(|| {
        format!(
            "it supports level {most} at most: start a build that supports feature level {level}"
        )
    })
}

fn need(table: &StoreTable, question: &StoreQuestion) -> Need {
    let StoreQuestion { directory, store, ref peer_url, .. } = *question;
    let is_url = values::urls(peer_url).is_ok_and(|urls| urls.len() == 1);
    if !is_url || peer_url.len() > PEER_URL_BYTES_MAX {
        return Need::Refusal(format!(
            "its peer URL is no URL of {PEER_URL_BYTES_MAX} bytes at most"
        ));
    }
    if store != 0 && (question.nonce != table.nonce || store > table.last_id) {
        return Need::OtherCluster;
    }
    let join = StoreChange::Join(JoinedStore { id: 0, directory, peer_url: peer_url.clone() });
    let refusal = match table.of_directory(directory) {
        None if store != 0 && table.store(store).is_none() => return Need::Retirement,
        known if store != 0 && known.is_none_or(|known| known.id != store) => {
            format!("store {store} belongs to another data directory")
        }
        None if table.joined.len() >= JOINED_STORES_MAX => {
            format!("the cluster has {JOINED_STORES_MAX} joined stores, which is the limit")
        }
        None if !StoreId(table.last_id.saturating_add(1)).is_valid() => {
            "the cluster has used up its store ids".to_owned()
        }
        None => return Need::Change(join),
        Some(known) if known.peer_url != *peer_url => {
            if question.is_starting {
                return Need::Change(join);
            }
            format!(
                "store {} was started at {}, from a copy of its files",
                known.id, known.peer_url
            )
        }
        Some(_) if question.is_created && table.store(store).is_some_and(|it| !it.is_created) => {
            return Need::Change(StoreChange::Created(store));
        }
        Some(_) => return Need::View,
    };
    Need::Refusal(refusal)
}

#[cfg(test)]
mod tests {
    use quorate_kv::StoreRow;

    use super::*;

    const URL: &str = "http://a:1";

    /// Directory 20 has store 2, and store 3 is retired.
    fn table() -> StoreTable {
        let row = |id, member| StoreRow { id, member, is_created: member != 0 };
        StoreTable {
            nonce: 6,
            last_id: 3,
            stores: vec![row(1, 10), row(2, 0)],
            joined: vec![JoinedStore { id: 2, directory: 20, peer_url: URL.into() }],
            ..StoreTable::default()
        }
    }

    fn question(directory: u64, store: u32) -> StoreQuestion {
        StoreQuestion { directory, nonce: 6, store, peer_url: URL.into(), ..Default::default() }
    }

    fn is_refused(table: &StoreTable, question: &StoreQuestion, words: &str) -> bool {
        matches!(need(table, question), Need::Refusal(reason) if reason.contains(words))
    }

    #[test]
    fn store_joins_once_and_moves_only_at_its_start() {
        let joins =
            |question| matches!(need(&table(), &question), Need::Change(StoreChange::Join(_)));
        assert!(joins(question(21, 0)));
        assert_eq!(need(&table(), &question(20, 0)), Need::View);
        let created = StoreQuestion { is_created: true, ..question(20, 2) };
        assert_eq!(need(&table(), &created), Need::Change(StoreChange::Created(2)));
        let moved = StoreQuestion { peer_url: "http://b:1".into(), ..question(20, 2) };
        assert!(is_refused(&table(), &moved, "from a copy"));
        assert!(joins(StoreQuestion { is_starting: true, ..moved }));
    }

    #[test]
    fn retired_and_foreign_stores_are_refused() {
        assert_eq!(need(&table(), &question(30, 3)), Need::Retirement);
        assert!(is_refused(&table(), &question(20, 1), "another data directory"));
        assert!(is_refused(&table(), &question(21, 2), "another data directory"));
        for foreign in [StoreQuestion { nonce: 7, ..question(20, 2) }, question(20, 4)] {
            assert_eq!(need(&table(), &foreign), Need::OtherCluster);
        }
    }

    #[test]
    fn store_of_an_earlier_build_is_refused_once_the_level_has_risen() {
        let earlier = question(20, 2);
        assert_eq!(too_old(&earlier, 4), None);
        assert!(too_old(&earlier, 5).unwrap().contains("supports feature level 5"));
        assert_eq!(too_old(&StoreQuestion { feature_level_max: 5, ..earlier }, 5), None);
    }

    #[test]
    fn joining_is_limited() {
        let long = format!("unix://{}", "a".repeat(PEER_URL_BYTES_MAX));
        for peer_url in [long, "http://a\n:1".into(), String::new()] {
            assert!(is_refused(&table(), &StoreQuestion { peer_url, ..question(21, 0) }, "no URL"));
        }
        let full =
            StoreTable { joined: vec![JoinedStore::default(); JOINED_STORES_MAX], ..table() };
        assert!(is_refused(&full, &question(21, 0), "the limit"));
        assert!(is_refused(&StoreTable { last_id: u32::MAX, ..table() }, &question(21, 0), "ids"));
    }
}
