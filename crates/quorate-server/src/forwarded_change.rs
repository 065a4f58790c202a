//! A membership change on its way to the leader, and the leader's check of its caller.
//!
//! Membership entries name no user, so the state machine cannot check them as it checks writes. The
//! leader does: after confirming its leadership it requires the role `root` in its own state.
//!
//! Release 91dd2a3 neither sends a caller nor understands one. During a rolling upgrade:
//!
//! - a follower asks its leader whether it [checks callers](checks_callers). If not, the
//!   follower checks after a linearizable read and sends the older message;
//! - a leader accepts the older message only from a member whose log holds the latest change of
//!   users and roles, since that member's own check is the only one.

use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use parking_lot::Mutex;
use prost::Message as _;
use quorate_etcd::backend::{MembersChange, ServerError};
use quorate_host::{Error, Inspection, Waiter};
use quorate_kv::{
    ReadError, Reader, RequestError,
    auth::{AuthError, Caller},
};
use quorate_proto::etcdserverpb::{MemberAddRequest, MemberUpdateRequest};
use quorate_raft::{Index, NodeId};

use crate::{
    bugs::Bug,
    leader_rpc::Answer,
    member_changes::{self, Changed},
    shared::Shared,
};

/// The first byte of a call that names no caller.
pub(crate) const CALL_WITHOUT_CALLER: u8 = 3;
/// The first byte of a call that names its caller.
pub(crate) const CALL_WITH_CALLER: u8 = 6;

/// The refusals of a caller, by their byte on the wire.
const DENIALS: [(u8, AuthError); 4] = [
    (0, AuthError::PermissionDenied),
    (1, AuthError::UserEmpty),
    (2, AuthError::InvalidToken),
    (3, AuthError::UserNotFound),
];

const SENDER_LAGS: &str = "this member lacks the latest users and roles, and its release does not \
                           tell the leader who calls: ask another member";

/// A change that the leader is asked to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ForwardedChange {
    /// The member that it is about.
    pub(crate) id: u64,
    pub(crate) change: MembersChange,
    pub(crate) requester: Requester,
}

/// On whose authority a change is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A client, which may be anonymous.
    Client(Option<Caller>),
    /// A member that has checked the client itself, or acts without one.
    Member(NodeId),
}

impl Requester {
    /// Whether this is a client that lacks the role `root` in the newest state here.
    pub(crate) fn has_lost_right(&self, shared: &Shared) -> bool {
        let Self::Client(caller) = self else { return false };
        !shared.makes(Bug::ForwardedCallerTrusted)
            && require_root(&shared.state.reader.load(), caller.as_ref()).is_err()
    }
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct WireCaller {
    #[prost(message, optional, tag = "1")]
    caller: Option<Caller>,
}

/// Follows the `RaftResponse` in the answer to `Call::Inspect`. Its tags lie far above that
/// message's, so each decoder skips the other's fields.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Capabilities {
    #[prost(bool, tag = "1000")]
    checks_callers: bool,
}

impl Capabilities {
    /// Those of this build.
    pub(crate) const OWN: Self = Self { checks_callers: true };
}

/// Whether the member that gave this answer to `Call::Inspect` understands [`CALL_WITH_CALLER`].
pub(crate) fn checks_callers(inspected: Answer) -> Option<bool> {
    let Answer::Inspected(encoded) = inspected else { return None };
    Some(Capabilities::decode(encoded).ok()?.checks_callers)
}

/// An upper bound on the log index of the latest change of users and roles.
#[derive(Debug, Default)]
pub(crate) struct AuthIndex(Mutex<Option<((bool, u64), Index)>>);

impl AuthIndex {
    /// The bound, given the newest state. The more often it is called, the tighter that is.
    pub(crate) fn observe(&self, reader: &Reader) -> Index {
        let version = (reader.auth().is_enabled(), reader.auth().revision());
        let mut known = self.0.lock();
        known.take_if(|(seen, _)| *seen != version);
        known.get_or_insert((version, Index(reader.applied().index))).1
    }
}

impl ForwardedChange {
    /// Checks the requester and makes the change. Leadership has just been confirmed, so the state
    /// holds every change of permissions that was acknowledged before the call.
    pub(crate) fn perform(self, shared: &Arc<Shared>, done: impl FnOnce(Answer) + Send + 'static) {
        let reader = shared.state.reader.load_full();
        match &self.requester {
            Requester::Client(_) if shared.makes(Bug::ForwardedCallerTrusted) => {
                self.make(shared, done);
            }
            Requester::Client(caller) => match require_root(&reader, caller.as_ref()) {
                Ok(()) => self.make(shared, done),
                Err(ServerError::Request(RequestError::Auth(why))) => done(Answer::Denied(why)),
                Err(error) => done(Answer::Failed(error.to_string())),
            },
            Requester::Member(_) if !reader.auth().is_enabled() => self.make(shared, done),
            &Requester::Member(sender) => {
                let (server, needed) = (Arc::clone(shared), shared.auth_index.observe(&reader));
                let then = move |seen: Result<Inspection, Error>| {
                    let Ok(seen) = seen else { return done(Answer::TryAgain) };
                    if seen.peers.iter().any(|it| it.node == sender && it.match_index >= needed) {
                        self.make(&server, done);
                    } else {
                        done(Answer::Failed(SENDER_LAGS.to_owned()));
                    }
                };
                shared.replica.inspect(Waiter::Call(Box::new(then)));
            }
        }
    }

    fn make(self, shared: &Arc<Shared>, done: impl FnOnce(Answer) + Send + 'static) {
        let Self { id, change, requester } = self;
        let then = |changed| match changed {
            Changed::TryAgain => done(Answer::TryAgain),
            Changed::Done | Changed::Refused(_) | Changed::Unknown => {
                done(Answer::Members(changed));
            }
        };
        member_changes::make(shared, id, change, requester, then);
    }

    /// The bytes that it holds on the heap, roughly.
    pub(crate) fn heap_bytes(&self) -> usize {
        let urls = match &self.change {
            MembersChange::Add { peer_urls, .. } | MembersChange::Update { peer_urls, .. } => {
                peer_urls.iter().map(|url| size_of::<String>() + url.len()).sum()
            }
            MembersChange::Remove(_) | MembersChange::Promote(_) | MembersChange::Replace(_) => 0,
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
    }

    /// Reads what follows the first byte, `kind`, in a call of `sender`.
    pub(crate) fn decode(sender: NodeId, kind: u8, mut body: &[u8]) -> Option<Self> {
        let requester = if kind == CALL_WITH_CALLER {
            Requester::Client(WireCaller::decode_length_delimited(&mut body).ok()?.caller)
        } else {
            Requester::Member(sender)
        };
        let id = body.try_get_u64_le().ok()?;
        Some(Self { id, change: change_of(id, body)?, requester })
    }
}

/// Whether `caller` has the role `root` in this state, or authentication is off.
pub(crate) fn require_root(reader: &Reader, caller: Option<&Caller>) -> Result<(), ServerError> {
    let check = || -> Result<(), ReadError> { reader.access(caller)?.root() };
    Ok(check()?)
}

/// The byte of a refusal.
pub(crate) fn denial_code(why: AuthError) -> u8 {
    DENIALS.iter().find(|(_, known)| *known == why).map_or(0, |(code, _)| *code)
}

/// The refusal of a byte. An unknown one is a refusal too.
pub(crate) fn denial_of(code: u8) -> AuthError {
    DENIALS.iter().find(|(known, _)| *known == code).map_or(AuthError::PermissionDenied, |it| it.1)
}

/// A byte for what it is, then etcd's request for it, if it has one.
fn put_change(change: &MembersChange, out: &mut BytesMut) {
    let (kind, request) = match change {
        MembersChange::Add { peer_urls, is_learner, is_witness } => {
            let peer_ur_ls = peer_urls.clone();
            let (is_learner, is_witness) = (*is_learner, *is_witness);
            (1, MemberAddRequest { peer_ur_ls, is_learner, is_witness }.encode_to_vec())
        }
        MembersChange::Remove(_) => (2, Vec::new()),
        MembersChange::Update { id, peer_urls } => {
            let peer_ur_ls = peer_urls.clone();
            (3, MemberUpdateRequest { id: *id, peer_ur_ls }.encode_to_vec())
        }
        MembersChange::Promote(_) => (4, Vec::new()),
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
        2 => body.is_empty().then_some(MembersChange::Remove(id)),
        3 => {
            let MemberUpdateRequest { id, peer_ur_ls } = MemberUpdateRequest::decode(body).ok()?;
            Some(MembersChange::Update { id, peer_urls: peer_ur_ls })
        }
        4 => body.is_empty().then_some(MembersChange::Promote(id)),
        5 => body.try_into().ok().map(|old| MembersChange::Replace(u64::from_le_bytes(old))),
        _ => None,
    }
}
