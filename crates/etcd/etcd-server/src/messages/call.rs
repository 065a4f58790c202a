//! A call to another member, and its encoding.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;
use quorate_etcd_kv::repair::{ROWS_PAGE_BYTES, RowsRequest};
use quorate_raft::NodeId;

use super::consultation::{Consultation, SNAPSHOT_PAGE_BYTES};
use super::member_change::{CALL_WITH_CALLER, CALL_WITHOUT_CALLER, ForwardedChange};

/// A call to the leader, or to any member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// Renews these leases.
    Renew { ids: Arc<[i64]> },
    /// Asks for a lease's remaining time.
    TimeToLive { id: i64 },
    /// Change the members.
    Members(ForwardedChange),
    /// A question of the console. Needs no leader.
    Question(Bytes),
    /// The hash of the history up to this revision.
    Hash { revision: i64 },
    /// Asks for the member's Raft state. Needs no leader.
    Inspect,
    /// Asks a member of the cluster with this id for rows of its state. Needs no leader.
    Rows(u64, Box<RowsRequest>),
    /// Asks the leader for a snapshot, for a state machine that is stalled.
    Snapshot,
    /// The question of a member that has paused. Any member that serves answers it.
    Consult(Consultation),
}

/// The longest question that a member takes from another.
const QUESTION_BYTES_MAX: usize = 1024;

impl Call {
    pub(crate) fn is_frequent(&self) -> bool {
        matches!(self, Self::Renew { .. })
    }

    /// Whether a client takes the answer for the cluster's.
    pub(crate) fn is_for_client(&self) -> bool {
        matches!(
            self,
            Self::Renew { .. } | Self::TimeToLive { .. } | Self::Members(_) | Self::Consult(_)
        )
    }

    pub(crate) fn list_bytes(&self) -> usize {
        match self {
            Self::Renew { ids } => size_of_val(&**ids),
            Self::Question(question) => question.len(),
            Self::Members(change) => change.heap_bytes(),
            Self::Rows(_, request) => request.encoded_len() + ROWS_PAGE_BYTES,
            Self::Consult(asked) => asked.snapshot.map_or(0, |_| SNAPSHOT_PAGE_BYTES),
            Self::TimeToLive { .. } | Self::Hash { .. } | Self::Inspect | Self::Snapshot => 0,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::Renew { ids } => {
                out.put_u8(1);
                ids.iter().for_each(|id| out.put_i64_le(*id));
            }
            Self::TimeToLive { id } => {
                out.put_u8(2);
                out.put_i64_le(*id);
            }
            Self::Members(change) => change.encode(&mut out),
            Self::Hash { revision } => {
                out.put_u8(4);
                out.put_i64_le(*revision);
            }
            Self::Inspect => out.put_u8(5),
            Self::Rows(cluster_id, request) => {
                out.put_u8(22);
                out.put_u64_le(*cluster_id);
                out.put_slice(&request.encode_to_vec());
            }
            Self::Snapshot => out.put_u8(23),
            Self::Consult(asked) => {
                out.put_u8(24);
                out.put_slice(&asked.encode_to_vec());
            }
            Self::Question(question) => {
                out.put_u8(16);
                out.put_slice(question);
            }
        }
        out.freeze()
    }

    pub(crate) fn decode(sender: NodeId, mut body: &[u8]) -> Option<Self> {
        match body.try_get_u8().ok()? {
            1 => {
                let (ids, rest) = body.as_chunks();
                let ids = ids.iter().map(|id| i64::from_le_bytes(*id)).collect();
                rest.is_empty().then_some(Self::Renew { ids })
            }
            2 => {
                let id = body.try_get_i64_le().ok()?;
                body.is_empty().then_some(Self::TimeToLive { id })
            }
            kind @ (CALL_WITHOUT_CALLER | CALL_WITH_CALLER) => {
                ForwardedChange::decode(sender, kind, body).map(Self::Members)
            }
            4 => Some(Self::Hash { revision: i64::from_le_bytes(body.try_into().ok()?) }),
            5 => body.is_empty().then_some(Self::Inspect),
            22 => {
                let cluster_id = body.try_get_u64_le().ok()?;
                Some(Self::Rows(cluster_id, Box::new(RowsRequest::decode(body).ok()?)))
            }
            23 => body.is_empty().then_some(Self::Snapshot),
            24 => Consultation::decode(body).ok().map(Self::Consult),
            16 if body.len() <= QUESTION_BYTES_MAX => {
                Some(Self::Question(Bytes::copy_from_slice(body)))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_api::backend::MembersChange;
    use quorate_etcd_kv::auth::Caller;

    use super::*;
    use crate::messages::Requester;

    const SENDER: NodeId = NodeId(5);

    #[test]
    fn a_question_of_the_console_is_short() {
        let [longest, longer] =
            [0, 1].map(|more| Call::Question(vec![7; QUESTION_BYTES_MAX + more].into()));
        assert_eq!(Call::decode(SENDER, &longest.encode()), Some(longest));
        assert_eq!(Call::decode(SENDER, &longer.encode()), None);
    }

    #[test]
    fn calls_survive_the_wire() {
        let mut calls = vec![
            Call::Renew { ids: [-7, 8].into() },
            Call::Renew { ids: [].into() },
            Call::TimeToLive { id: 9 },
            Call::Hash { revision: 9 },
            Call::Rows(3, Box::new(RowsRequest { end: Some(Vec::new()), ..<_>::default() })),
            Call::Snapshot,
            Call::Consult(Consultation::default()),
        ];
        let changes = [
            MembersChange::Add { peer_urls: vec!["u".into()], is_learner: true, is_witness: true },
            MembersChange::Remove(7),
            MembersChange::Update { id: 7, peer_urls: vec!["u".into()] },
            MembersChange::Promote(7),
            MembersChange::Demote(7),
            MembersChange::Replace(6),
        ];
        let callers = [None, Some(Caller::default()), Some(Caller::certified("ann"))];
        let clients = callers.into_iter().map(Requester::Client);
        for requester in clients.chain([Requester::Member(SENDER)]) {
            let of = |change| ForwardedChange {
                id: 7,
                change,
                requester: requester.clone(),
                relies_on: Vec::new(),
            };
            calls.extend(changes.clone().map(of).map(Call::Members));
            let removal = of(MembersChange::Remove(7));
            calls.push(Call::Members(ForwardedChange { relies_on: vec![8, 9], ..removal }));
        }
        for call in calls {
            assert_eq!(Call::decode(SENDER, &call.encode()), Some(call));
        }
        assert_eq!(Call::decode(SENDER, &[]), None);
        assert_eq!(Call::decode(SENDER, &[9; 9]), None);
        assert_eq!(Call::decode(SENDER, &[2; 10]), None);
        assert_eq!(Call::decode(SENDER, &[1; 10]), None);
    }
}
