//! Whether the regions need a store. A member whose store is closed has no region table, so it asks
//! the stores that run, over their peer ports.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use prost::Message;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::StoreTable;
use quorate_etcd_server::Handle;
use quorate_host::dial_address;
use quorate_tikv_lifecycle::{StoreNeed, StorePresence};
use quorate_tikv_region::StoreId;

use super::{
    gate::Gate,
    questions::{NeedAnswer, StoreAnswer, StoreAnswerFrame, StoreQuestion},
    total_loss::LossRecovery,
};
use crate::StoreDialer;

/// The timeout for each step of a store's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The kind of answer of a member whose own store is missing. It is no verdict.
const OWN_STORE_MISSING: u32 = 5;

/// Asks the other stores of `table` about `store`, all at once.
pub(super) async fn ask(
    handle: &Handle,
    dialer: &dyn StoreDialer,
    table: &StoreTable,
    store: u32,
) -> StoreNeed {
    let read = |(_, answer)| {
        let StoreAnswer::Need(NeedAnswer { kind, reason }) = answer else { return None };
        let reason = reason.escape_debug().to_string();
        Some(match kind {
            1 => StoreNeed::Unused,
            2 => StoreNeed::Spare,
            3 => StoreNeed::Needed(reason),
            OWN_STORE_MISSING => return None,
            _ => StoreNeed::Unknown(reason),
        })
    };
    StoreNeed::combine(answers(handle, dialer, table, store).await.into_iter().filter_map(read))
}

/// The states of the other stores of `table` whose processes answer a question about `store`.
pub(super) async fn presences(
    handle: &Handle,
    dialer: &dyn StoreDialer,
    table: &StoreTable,
    store: u32,
) -> BTreeMap<u32, StorePresence> {
    let read = |(other, answer)| {
        let StoreAnswer::Need(NeedAnswer { kind, .. }) = answer else {
            return (other, StorePresence::Closed);
        };
        (
            other,
            if kind == OWN_STORE_MISSING { StorePresence::Missing } else { StorePresence::Open },
        )
    };
    answers(handle, dialer, table, store).await.into_iter().map(read).collect()
}

/// Each answer, with the store whose process gave it.
async fn answers(
    handle: &Handle,
    dialer: &dyn StoreDialer,
    table: &StoreTable,
    store: u32,
) -> Vec<(u32, StoreAnswer)> {
    let me = handle.membership().me.0;
    let members = handle.members();
    let others = members.iter().filter(|it| it.id != me);
    let urls = others.filter_map(|it| Some((table.of_member(it.id)?.id, it.peer_ur_ls.first()?)));
    let urls = urls.chain(table.joined.iter().map(|joined| (joined.id, &joined.peer_url)));
    // Release 0.1.4 refuses a question without a peer URL, and changes nothing.
    let question = StoreQuestion { nonce: table.nonce, about: store, ..StoreQuestion::default() };
    let ask_one = |(other, url): (u32, &String)| {
        (other, dialer.ask_store(dial_address(url), question.encode_to_vec(), REPLY_TIMEOUT))
    };
    let (stores, asking): (Vec<_>, Vec<_>) = urls.map(ask_one).unzip();
    let read = |(other, answer): (u32, anyhow::Result<Vec<u8>>)| {
        Some((other, StoreAnswerFrame::decode(answer.ok()?.as_slice()).ok()?.answer?))
    };
    stores.into_iter().zip(join_all(asking).await).filter_map(read).collect()
}

/// The reply of the store behind `gate`, whose id comes from the table with this `nonce`.
pub(super) fn answer(gate: Option<&Gate>, nonce: u64, question: &StoreQuestion) -> StoreAnswer {
    // A member without a gate has no files of a store either, or it would have refused to start.
    let is_missing = |gate: &Gate| gate.loss_in_charge().is_some_and(LossRecovery::is_missing);
    if question.nonce == nonce && gate.is_none_or(is_missing) {
        let reason = "no other running store answers".to_owned();
        return StoreAnswer::Need(NeedAnswer { kind: OWN_STORE_MISSING, reason });
    }
    let Some(agent) = gate.and_then(Gate::agent).filter(|_| question.nonce == nonce) else {
        return StoreAnswer::Later("no store of that cluster is open here".to_owned());
    };
    let (groups, is_complete) = agent.copies_on(StoreId(question.about));
    let (kind, reason) = match StoreNeed::of(question.about, &groups, is_complete) {
        StoreNeed::Unused => (1, String::new()),
        StoreNeed::Spare => (2, String::new()),
        StoreNeed::Needed(reason) => (3, reason),
        StoreNeed::Unknown(reason) => (4, reason),
    };
    StoreAnswer::Need(NeedAnswer { kind, reason })
}
