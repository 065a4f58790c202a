//! A membership change as it is forwarded to the leader, and its outcome.

use bytes::{Buf, BufMut, BytesMut};
use prost::Message as _;
use quorate_etcd_api::backend::{MembersChange, MembersError};
use quorate_etcd_kv::auth::Caller;
use quorate_etcd_proto::etcdserverpb::{MemberAddRequest, MemberUpdateRequest};
use quorate_raft::{Membership, NodeId};

/// The first byte of a call that names no caller.
pub(crate) const CALL_WITHOUT_CALLER: u8 = 3;

/// The first byte of a call that names its caller.
pub(crate) const CALL_WITH_CALLER: u8 = 6;

/// The byte of a removal. From feature level 5 on, the ids that it relies on follow.
const CHANGE_REMOVE: u8 = 2;

/// A change that the leader is asked to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ForwardedChange {
    /// The member that it is about.
    pub(crate) id: u64,
    pub(crate) change: MembersChange,
    pub(crate) requester: Requester,
    /// The members whose stores let the regions spare the one that leaves. The leader makes the
    /// change only while all are members. Only a removal carries them on the wire.
    pub(crate) relies_on: Vec<u64>,
}

/// On whose authority a change is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A client, which may be anonymous.
    Client(Option<Caller>),
    /// A member that has checked the client itself, or acts without one.
    Member(NodeId),
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct WireCaller {
    #[prost(message, optional, tag = "1")]
    caller: Option<Caller>,
}

impl ForwardedChange {
    /// Whether all members that it relies on are in `membership`.
    pub(crate) fn has_support_in(&self, membership: &Membership) -> bool {
        self.relies_on.iter().all(|id| membership.contains(NodeId(*id)))
    }

    /// The bytes that it holds on the heap, roughly.
    pub(crate) fn heap_bytes(&self) -> usize {
        let urls = match &self.change {
            MembersChange::Add { peer_urls, .. } | MembersChange::Update { peer_urls, .. } => {
                peer_urls.iter().map(|url| size_of::<String>() + url.len()).sum()
            }
            MembersChange::Remove(_) => size_of_val(self.relies_on.as_slice()),
            MembersChange::Demote(_) | MembersChange::Promote(_) | MembersChange::Replace(_) => 0,
        };
        match &self.requester {
            Requester::Client(Some(caller)) => urls + caller.user.len(),
            Requester::Client(None) | Requester::Member(_) => urls,
        }
    }

    /// The call's first byte, the caller if it has one, the id, and the change.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        match &self.requester {
            Requester::Member(_) => out.put_u8(CALL_WITHOUT_CALLER),
            Requester::Client(caller) => {
                out.put_u8(CALL_WITH_CALLER);
                let caller = WireCaller { caller: caller.clone() };
                out.put_slice(&caller.encode_length_delimited_to_vec());
            }
        }
        out.put_u64_le(self.id);
        put_change(&self.change, out);
        if matches!(self.change, MembersChange::Remove(_)) {
            for id in &self.relies_on {
                out.put_u64_le(*id);
            }
        }
    }

    /// Reads what follows the first byte, `kind`, in a call of `sender`.
    pub(crate) fn decode(sender: NodeId, kind: u8, mut body: &[u8]) -> Option<Self> {
        let requester = if kind == CALL_WITH_CALLER {
            Requester::Client(WireCaller::decode_length_delimited(&mut body).ok()?.caller)
        } else {
            Requester::Member(sender)
        };
        let id = body.try_get_u64_le().ok()?;
        let mut relies_on = Vec::new();
        if let Some((&[CHANGE_REMOVE], mut ids)) = body.split_first_chunk() {
            while ids.has_remaining() {
                relies_on.push(ids.try_get_u64_le().ok()?);
            }
        }
        Some(Self { id, change: change_of(id, body)?, requester, relies_on })
    }
}

/// A byte for what it is, then etcd's request for it, if it has one.
fn put_change(change: &MembersChange, out: &mut BytesMut) {
    let (kind, request) = match change {
        MembersChange::Add { peer_urls, is_learner, is_witness } => {
            let peer_ur_ls = peer_urls.clone();
            let is_learner = *is_learner;
            let is_witness = *is_witness;
            (1, MemberAddRequest { peer_ur_ls, is_learner, is_witness }.encode_to_vec())
        }
        MembersChange::Remove(_) => (CHANGE_REMOVE, Vec::new()),
        MembersChange::Update { id, peer_urls } => {
            let peer_ur_ls = peer_urls.clone();
            (3, MemberUpdateRequest { id: *id, peer_ur_ls }.encode_to_vec())
        }
        MembersChange::Promote(_) => (4, Vec::new()),
        MembersChange::Demote(_) => (6, Vec::new()),
        MembersChange::Replace(old) => (5, old.to_le_bytes().to_vec()),
    };
    out.put_u8(kind);
    out.put_slice(&request);
}

fn change_of(id: u64, mut body: &[u8]) -> Option<MembersChange> {
    match body.try_get_u8().ok()? {
        1 => {
            let MemberAddRequest { peer_ur_ls, is_learner, is_witness } =
                MemberAddRequest::decode(body).ok()?;
            Some(MembersChange::Add { peer_urls: peer_ur_ls, is_learner, is_witness })
        }
        CHANGE_REMOVE => Some(MembersChange::Remove(id)),
        3 => {
            let MemberUpdateRequest { id, peer_ur_ls } = MemberUpdateRequest::decode(body).ok()?;
            Some(MembersChange::Update { id, peer_urls: peer_ur_ls })
        }
        4 => body.is_empty().then_some(MembersChange::Promote(id)),
        6 => body.is_empty().then_some(MembersChange::Demote(id)),
        5 => body.try_into().ok().map(|old| MembersChange::Replace(u64::from_le_bytes(old))),
        _ => None,
    }
}

/// The outcome of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeOutcome {
    /// It is committed.
    Done,
    /// It was refused, and nothing changes.
    Refused(MembersError),
    /// Nothing changes, but a retry may succeed.
    TryAgain,
    /// The change may still happen.
    Unknown,
}

/// Each outcome's byte on the wire.
const CODES: [(u8, ChangeOutcome); 10] = [
    (0, ChangeOutcome::Done),
    (2, ChangeOutcome::Unknown),
    (3, ChangeOutcome::Refused(MembersError::NotFound)),
    (4, ChangeOutcome::Refused(MembersError::UrlExists)),
    (5, ChangeOutcome::Refused(MembersError::BadUrls)),
    (6, ChangeOutcome::Refused(MembersError::NotLearner)),
    (7, ChangeOutcome::Refused(MembersError::LearnerNotReady)),
    (8, ChangeOutcome::Refused(MembersError::TooManyLearners)),
    (9, ChangeOutcome::Refused(MembersError::NotEnoughStarted)),
    (10, ChangeOutcome::Refused(MembersError::TooManyWitnesses)),
];

impl ChangeOutcome {
    pub(crate) fn code(self) -> u8 {
        let known = CODES.iter().find(|(_, changed)| *changed == self);
        known.map_or(2, |(code, _)| *code)
    }

    pub(crate) fn of_code(code: u8) -> Option<Self> {
        CODES.iter().find(|(known, _)| *known == code).map(|(_, changed)| *changed)
    }
}
