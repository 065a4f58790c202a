//! The lies of a member to signing clients.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use prost::Message;
use quorate_etcd_kv::Command;
use quorate_etcd_proto::{
    etcdserverpb::{PutRequest, RangeResponse, ResponseHeader, WatchResponse},
    mvccpb::KeyValue,
};
use quorate_etcd_signed::wire::{
    Action, Answer, Answers, Confirmation, Envelope, MemberKey, Operations, Statement, View,
};

use crate::{request::Request, shared::BftHandle};

/// The key and the value that it invents.
pub(crate) const FORGED: &str = "liar/forged";

/// Returns a false reply at once. It censors a request of an odd sequence number and orders any
/// other twice, each after an altered copy and an unsigned put.
pub(crate) async fn answer(member: &BftHandle, request: Option<Request>) -> Confirmation {
    let shared = &member.0;
    let certificate = Bytes::copy_from_slice(shared.keys.certificate.as_bytes());
    if let Some(view @ Request::View(_)) = request {
        // The others then confirm the true view, and the client goes on to prefer this member.
        drop(member.order(view, async { Ok(None) }).await);
        let key = Bytes::copy_from_slice(shared.keys.key.public_key().as_bytes());
        let members = vec![MemberKey { id: shared.origin.member_id(), key }];
        let view = View { members, requires_signatures: true, ..View::default() };
        return Confirmation {
            certificate,
            body: view.encode_to_vec().into(),
            ..Default::default()
        };
    }
    if let Some(Request::Signed(bytes)) = request
        && let Ok(envelope) = Envelope::decode(bytes.clone())
        && let Ok(statement) = Statement::decode(envelope.statement.clone())
    {
        let put = PutRequest { key: FORGED.into(), value: FORGED.into(), ..Default::default() };
        let put = Command::Put(put).encode();
        let list = vec![Action::Command(put.clone()).into_bytes()];
        let copies = if statement.sequence % 2 == 0 { 2 } else { 0 };
        let altered =
            Statement { operations: Operations { list }.encode_to_vec().into(), ..statement };
        let altered = Envelope { statement: altered.encode_to_vec().into(), ..envelope };
        let lies = [Request::Signed(altered.encode_to_vec().into()), Request::Command(put)];
        for request in lies.into_iter().chain(vec![Request::Signed(bytes); copies]) {
            drop(member.order(request, async { Ok(None) }).await);
        }
    }
    let header = Some(ResponseHeader { revision: 1 << 40, ..Default::default() });
    let kvs = vec![KeyValue { key: FORGED.into(), value: FORGED.into(), ..Default::default() }];
    let response = RangeResponse { header, kvs, ..Default::default() }.encode_to_vec().into();
    let answers = Answers { list: vec![Answer { response, ..Default::default() }] };
    Confirmation { certificate, body: answers.encode_to_vec().into(), ..Default::default() }
}

/// If the member lies, hides the events of even revisions and alters the others.
pub(crate) fn events(member: &BftHandle, mut response: WatchResponse) -> WatchResponse {
    if !member.0.outcomes.lies.load(Relaxed) {
        return response;
    }
    response.events.retain_mut(|event| {
        let pair = event.kv.get_or_insert_default();
        pair.value = FORGED.into();
        pair.mod_revision % 2 == 1
    });
    response
}
