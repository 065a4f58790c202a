//! The messages between a signing client and the members.

use bytes::Bytes;
use prost::{Message, Oneof};
use quorate_etcd_kv::SettingChange;
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_keys::signing::{SigningError, SigningKey, UserKeys, VerifyingKey, sha256};

/// The unary method that takes a [`Submission`] and returns a [`Confirmation`].
pub const SUBMIT_PATH: &str = "/quorate.Signed/Submit";
/// The method that takes an [`Envelope`] with one [`Action::Watch`], and streams a [`Confirmation`]
/// for each watch response.
pub const WATCH_PATH: &str = "/quorate.Signed/Watch";

/// The most operations under one signature.
pub const ENVELOPE_OPERATIONS_MAX: usize = 512;
/// The most bytes of the responses to one envelope.
pub const REPLY_BYTES_MAX: usize = 64 << 20;
/// How far a deadline may be ahead of the cluster's clock, in ms.
pub const DEADLINE_MS_MAX: u64 = 60_000;
/// The length of [`Statement::session`] for [`WATCH_PATH`]. Such a statement never runs in a block.
pub const STREAM_SESSION_BYTES: usize = 32;
/// The name under which a [`SettingOperation`] raises the feature level.
pub const LEVEL_SETTING: &str = "feature-level";

/// The body that replaces [`Answers`] if the statement's key is revoked, and the statement has not
/// run: `{2: true}`.
pub const REVOKED_BODY: &[u8] = &[0x10, 1];
/// The error for a revoked key, and the reason with which its watches are canceled.
pub const REVOKED_TEXT: &str =
    "etcdserver: an administrator has revoked the user's key: `quorate pki issue` makes another";

const REQUEST_CONTEXT: &str = "quorate/signed/request/1";
const VIEW_CONTEXT: &str = "quorate/signed/view/1";
const REPLY_CONTEXT: &str = "quorate/signed/reply/1";

/// The hash that identifies a [`Statement`], or a request for the [`View`].
pub type RequestId = [u8; 32];

/// The id of the request for the view with this nonce.
pub fn view_id(nonce: &[u8]) -> RequestId {
    sha256(&[VIEW_CONTEXT.as_bytes(), nonce])
}

/// The content that a client signs.
#[derive(Clone, PartialEq, Message)]
pub struct Statement {
    /// The user's certificate.
    #[prost(bytes = "bytes", tag = "1")]
    pub certificate: Bytes,
    /// [`View::genesis`].
    #[prost(bytes = "bytes", tag = "2")]
    pub genesis: Bytes,
    /// 16 random bytes, or [`STREAM_SESSION_BYTES`].
    #[prost(bytes = "bytes", tag = "3")]
    pub session: Bytes,
    /// It runs only if no statement of the session with this or a higher number has run.
    #[prost(uint64, tag = "4")]
    pub sequence: u64,
    /// It does not run after this time on the clock of [`View::clock_ms`].
    #[prost(uint64, tag = "5")]
    pub deadline_ms: u64,
    /// Encoded [`Operations`]. Members decode them only after they have verified the signature.
    #[prost(bytes = "bytes", tag = "6")]
    pub operations: Bytes,
}

impl Statement {
    /// Signs it.
    pub fn seal(&self, keys: &UserKeys) -> Result<Envelope, SigningError> {
        let mut envelope = Envelope { statement: self.encode_to_vec().into(), signature: vec![] };
        envelope.signature = keys.key.sign(REQUEST_CONTEXT, &envelope.id())?;
        Ok(envelope)
    }
}

/// A statement with its signature.
#[derive(Clone, PartialEq, Message)]
pub struct Envelope {
    /// An encoded [`Statement`].
    #[prost(bytes = "bytes", tag = "1")]
    pub statement: Bytes,
    /// The signature of the statement's id.
    #[prost(bytes = "vec", tag = "2")]
    pub signature: Vec<u8>,
}

impl Envelope {
    /// The id of its statement. It leaves out the signature and the envelope's encoding, which a
    /// member could alter.
    pub fn id(&self) -> RequestId {
        sha256(&[REQUEST_CONTEXT.as_bytes(), &self.statement])
    }

    /// The id, if `key` has signed it.
    pub fn verify(&self, key: &VerifyingKey) -> Result<RequestId, SigningError> {
        let id = self.id();
        key.verify(REQUEST_CONTEXT, &id, &self.signature).map(|()| id)
    }
}

/// The operations of a statement.
#[derive(Clone, PartialEq, Message)]
pub struct Operations {
    /// Each is an encoded [`Operation`].
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub list: Vec<Bytes>,
}

/// An [`Action`] as a message.
#[derive(Clone, PartialEq, Message)]
pub struct Operation {
    /// `None` if it is of a later release.
    #[prost(oneof = "Action", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17")]
    pub action: Option<Action>,
}

/// One request of a client. Its response is that of etcd's call of the same name.
#[derive(Clone, PartialEq, Oneof)]
pub enum Action {
    /// An encoded command of the key space, without a caller.
    #[prost(bytes = "bytes", tag = "1")]
    Command(Bytes),
    /// Renews this lease.
    #[prost(int64, tag = "2")]
    LeaseKeepAlive(i64),
    /// Reads keys.
    #[prost(message, tag = "3")]
    Range(pb::RangeRequest),
    /// Reads a lease.
    #[prost(message, tag = "4")]
    LeaseTimeToLive(pb::LeaseTimeToLiveRequest),
    /// Lists the leases.
    #[prost(message, tag = "5")]
    LeaseLeases(()),
    /// Reads whether authentication is on.
    #[prost(message, tag = "6")]
    AuthStatus(()),
    /// Reads the user of this name.
    #[prost(string, tag = "7")]
    UserGet(String),
    /// Lists the users.
    #[prost(message, tag = "8")]
    UserList(()),
    /// Reads the role of this name.
    #[prost(string, tag = "9")]
    RoleGet(String),
    /// Lists the roles.
    #[prost(message, tag = "10")]
    RoleList(()),
    /// Lists the members.
    #[prost(message, tag = "11")]
    MemberList(()),
    /// Adds a member.
    #[prost(message, tag = "12")]
    MemberAdd(pb::MemberAddRequest),
    /// Removes the member with this id.
    #[prost(uint64, tag = "13")]
    MemberRemove(u64),
    /// Changes a member's peer URLs.
    #[prost(message, tag = "14")]
    MemberUpdate(pb::MemberUpdateRequest),
    /// In a block, checks the permission for a watch and returns a header. See also [`WATCH_PATH`].
    #[prost(message, tag = "15")]
    Watch(WatchStart),
    /// Makes the cluster refuse unsigned changes from now on. Returns a header.
    #[prost(message, tag = "16")]
    RequireSignatures(()),
    /// Refuses the user's key with this fingerprint from now on. Returns a header.
    #[prost(bytes = "bytes", tag = "17")]
    RevokeKey(Bytes),
}

impl Action {
    /// Its entry in [`Operations`].
    pub fn into_bytes(self) -> Bytes {
        Operation { action: Some(self) }.encode_to_vec().into()
    }
}

/// An entry of [`Operations`] that changes a setting of each member, and nothing that is
/// replicated. Returns a header.
///
/// It is no [`Action`], since bytes that have both must run as in release 0.2.0, which knows only
/// the action.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SettingOperation {
    /// Its version is ignored.
    #[prost(message, optional, tag = "18")]
    pub change: Option<SettingChange>,
}

/// The start of one watch at one member.
#[derive(Clone, PartialEq, Message)]
pub struct WatchStart {
    /// The keys, the first revision and the options.
    #[prost(message, optional, tag = "1")]
    pub create: Option<pb::WatchCreateRequest>,
    /// If positive, the member reports its progress once it has reached this revision.
    #[prost(int64, tag = "2")]
    pub progress_at: i64,
}

/// An [`Ask`] as a message.
#[derive(Clone, PartialEq, Message)]
pub struct Submission {
    /// `None` if it is of a later release.
    #[prost(oneof = "Ask", tags = "1, 2, 3")]
    pub ask: Option<Ask>,
}

/// A client's request to one member.
#[derive(Clone, PartialEq, Oneof)]
pub enum Ask {
    /// Order this envelope, and confirm its [`Answers`].
    #[prost(message, tag = "1")]
    Order(Envelope),
    /// Order a request for the [`View`] with this nonce of 32 bytes, and confirm it.
    #[prost(bytes = "bytes", tag = "2")]
    OrderView(Bytes),
    /// Confirm the request with this id, which another member orders.
    #[prost(bytes = "bytes", tag = "3")]
    Await(Bytes),
}

/// One member's signed reply.
#[derive(Clone, PartialEq, Message)]
pub struct Confirmation {
    /// The member's id.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// The member's key certificate, with a view.
    #[prost(bytes = "bytes", tag = "2")]
    pub certificate: Bytes,
    /// Encoded [`Answers`], a [`View`] or a watch response.
    #[prost(bytes = "bytes", tag = "3")]
    pub body: Bytes,
    /// The member's `--max-request-bytes`, with a view.
    #[prost(uint64, tag = "4")]
    pub max_request_bytes: u64,
    /// The member's `--max-txn-ops`, with a view.
    #[prost(uint64, tag = "5")]
    pub max_txn_ops: u64,
    /// See [`Self::sign`].
    #[prost(bytes = "vec", tag = "6")]
    pub signature: Vec<u8>,
}

impl Confirmation {
    /// Signs it as the reply with this `index`, from 0, to the request `id`.
    pub fn sign(self, key: &SigningKey, id: &RequestId, index: u64) -> Result<Self, SigningError> {
        Ok(Self { signature: key.sign(REPLY_CONTEXT, &self.hash(id, index))?, ..self })
    }

    /// Whether `key` has signed it as that reply.
    pub fn is_signed(&self, key: &VerifyingKey, id: &RequestId, index: u64) -> bool {
        key.verify(REPLY_CONTEXT, &self.hash(id, index), &self.signature).is_ok()
    }

    /// The id for the next reply of a stream, after this one had `id`. Anybody who sees a watch's
    /// envelope can open it twice at a member, which may divide the events differently each time.
    /// Without this chain, parts of both streams would make one that lacks events.
    pub fn next_id(&self, id: &RequestId) -> RequestId {
        sha256(&[id, &self.signature])
    }

    fn hash(&self, id: &RequestId, index: u64) -> [u8; 32] {
        let numbers = [index, self.member, self.max_request_bytes, self.max_txn_ops];
        sha256(&[id, numbers.map(u64::to_be_bytes).as_flattened(), &self.body])
    }
}

/// The facts that a client needs before it can sign, as of the end of one block.
#[derive(Clone, PartialEq, Message)]
pub struct View {
    /// The SHA-256 of the cluster's genesis.
    #[prost(bytes = "bytes", tag = "1")]
    pub genesis: Bytes,
    /// The replicated clock on which leases and deadlines run.
    #[prost(uint64, tag = "2")]
    pub clock_ms: u64,
    /// The revision of the key space.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// Whether the cluster has adopted signed requests.
    #[prost(bool, tag = "4")]
    pub requires_signatures: bool,
    /// The members.
    #[prost(message, repeated, tag = "5")]
    pub members: Vec<MemberKey>,
    /// The cluster's id in response headers.
    #[prost(uint64, tag = "6")]
    pub cluster_id: u64,
}

/// A member in a [`View`].
#[derive(Clone, PartialEq, Message)]
pub struct MemberKey {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Its public key; empty if the root has revoked it.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
}

/// The results of a statement's operations, in their order.
#[derive(Clone, PartialEq, Message)]
pub struct Answers {
    /// One for each operation.
    #[prost(message, repeated, tag = "1")]
    pub list: Vec<Answer>,
}

/// The result of one operation.
#[derive(Clone, PartialEq, Message)]
pub struct Answer {
    /// The gRPC status code.
    #[prost(int32, tag = "1")]
    pub code: i32,
    /// The error's text.
    #[prost(string, tag = "2")]
    pub error: String,
    /// The encoded response. Its header names the member that ordered the request, and no term.
    #[prost(bytes = "bytes", tag = "3")]
    pub response: Bytes,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_streams_of_one_watch_cannot_be_spliced() {
        let keys = UserKeys::for_tests("etcd-cluster", "member", false).unwrap();
        let stream = |bodies: [&'static str; 2]| {
            let mut id = [7; 32];
            let mut replies = Vec::new();
            for (index, body) in (0..).zip(bodies) {
                let reply = Confirmation { body: body.into(), ..Default::default() };
                let reply = reply.sign(&keys.key, &id, index).unwrap();
                id = reply.next_id(&id);
                replies.push(reply);
            }
            replies
        };
        let one = stream(["5", "6 7"]);
        let other = stream(["5 6", "7"]);
        let id = one[0].next_id(&[7; 32]);
        assert!(one[1].is_signed(&keys.claims().key, &id, 1));
        assert!(!other[1].is_signed(&keys.claims().key, &id, 1));
    }
}
