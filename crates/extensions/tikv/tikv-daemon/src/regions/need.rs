//! Whether the regions need a store. A member whose store is closed has no region table, so it asks
//! the stores that run, over their peer ports.

use std::time::Duration;

use futures_util::future::join_all;
use prost::Message;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::StoreTable;
use quorate_etcd_server::Handle;
use quorate_host::dial_address;
use quorate_tikv_lifecycle::StoreNeed;
use quorate_tikv_region::StoreId;

use super::{
    gate::Gate,
    questions::{NeedAnswer, StoreAnswer, StoreAnswerFrame, StoreQuestion},
};
use crate::StoreDialer;

/// The timeout for each step of a store's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks the other stores of `table` about `store`, all at once.
pub(super) async fn ask(
    handle: &Handle,
    dialer: &dyn StoreDialer,
    table: &StoreTable,
    store: u32,
) -> StoreNeed {
    let me = handle.membership().me.0;
    let members = handle.members();
    let others = members.iter().filter(|it| it.id != me && table.of_member(it.id).is_some());
    let urls = others.filter_map(|member| member.peer_ur_ls.first());
    let urls = urls.chain(table.joined.iter().map(|joined| &joined.peer_url));
    // Release 0.1.4 refuses a question without a peer URL, and changes nothing.
    let question = StoreQuestion { nonce: table.nonce, about: store, ..StoreQuestion::default() };
    let ask_one =
        |url: &String| dialer.ask_store(dial_address(url), question.encode_to_vec(), REPLY_TIMEOUT);
    let asking: Vec<_> = urls.map(ask_one).collect();
    let read = |answer: anyhow::Result<Vec<u8>>| {
        let answer = StoreAnswerFrame::decode(answer.ok()?.as_slice()).ok()?.answer?;
        let StoreAnswer::Need(NeedAnswer { kind, reason }) = answer else { return None };
        let reason = reason.escape_debug().to_string();
        Some(match kind {
            1 => StoreNeed::Unused,
            2 => StoreNeed::Spare,
            3 => StoreNeed::Needed(reason),
            _ => StoreNeed::Unknown(reason),
        })
    };
    StoreNeed::combine(join_all(asking).await.into_iter().filter_map(read))
}

/// The reply of the store behind `gate`, whose id comes from the table with this `nonce`.
pub(super) fn answer(gate: Option<&Gate>, nonce: u64, question: &StoreQuestion) -> StoreAnswer {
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
