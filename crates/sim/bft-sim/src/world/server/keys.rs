//! The real keys of a run's users and members, and the statements that they sign.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorate_bft as bft;
use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_etcd_signed::wire::{Action, Confirmation, Envelope, Operations, RequestId, Statement};
use quorate_keys::signing::{MemberKeys, SignatureSuite, SigningError, UserKeys};

/// The hash of the genesis, which clients sign.
pub(super) const GENESIS: [u8; 32] = [7; 32];
const CLUSTER_NAME: &str = "simulated";

#[derive(Debug)]
pub(super) struct Keys {
    /// For replies. The engines use stand-ins.
    members: BTreeMap<bft::MemberId, MemberKeys>,
    pub(super) administrator: UserKeys,
    /// The honest clients' user, who has the role root.
    pub(super) user: UserKeys,
    /// The liars hold it. Its user has the role root, and is no administrator.
    pub(super) privileged: UserKeys,
    /// The liars hold it. Its user has no role.
    pub(super) unprivileged: UserKeys,
    /// The liars hold it. Its user has the role root, and the administrator revokes it.
    pub(super) stolen: UserKeys,
    /// An administrator of another cluster under the same root.
    pub(super) foreign: UserKeys,
}

impl Keys {
    pub(super) fn new(members: &[bft::Member]) -> Result<Self, SigningError> {
        let user = |name| UserKeys::for_tests(CLUSTER_NAME, name, false);
        let member = |it: &bft::Member| {
            let name = format!("member{}", it.id);
            Ok((it.id, MemberKeys::for_tests(CLUSTER_NAME, &name, SignatureSuite::Ed25519)?))
        };
        Ok(Self {
            members: members.iter().map(member).collect::<Result<_, SigningError>>()?,
            administrator: UserKeys::for_tests(CLUSTER_NAME, "administrator", true)?,
            user: user("user")?,
            privileged: user("privileged")?,
            unprivileged: user("unprivileged")?,
            stolen: user("stolen")?,
            foreign: UserKeys::for_tests("other", "user", true)?,
        })
    }

    pub(super) fn member(&self, id: bft::MemberId) -> Result<&MemberKeys, String> {
        self.members.get(&id).ok_or_else(|| format!("keys: no member {id}"))
    }

    /// The reply of `member` to the request `id`.
    pub(super) fn confirm(
        &self,
        member: bft::MemberId,
        id: &RequestId,
        body: Bytes,
    ) -> Result<Confirmation, String> {
        let reply = Confirmation { member, body, ..Confirmation::default() };
        reply.sign(&self.member(member)?.key, id, 0).map_err(|error| format!("keys: {error}"))
    }

    /// Whether the member that it names has signed it.
    pub(super) fn is_signed(&self, reply: &Confirmation, id: &RequestId) -> bool {
        self.member(reply.member).is_ok_and(|keys| reply.is_signed(&keys.claims().key, id, 0))
    }
}

/// The first statement of a session.
pub(super) fn statement(
    signer: &UserKeys,
    session: u64,
    deadline_ms: u64,
    actions: Vec<Action>,
) -> Statement {
    let list = actions.into_iter().map(Action::into_bytes).collect();
    Statement {
        certificate: Bytes::copy_from_slice(signer.certificate.as_bytes()),
        genesis: GENESIS.to_vec().into(),
        session: u128::from(session).to_be_bytes().to_vec().into(),
        sequence: 1,
        deadline_ms,
        operations: Operations { list }.encode_to_vec().into(),
    }
}

pub(super) fn seal(statement: &Statement, signer: &UserKeys) -> Result<Envelope, String> {
    statement.seal(signer).map_err(|error| format!("keys: {error}"))
}

pub(super) fn action(command: impl Into<Command>) -> Action {
    Action::Command(command.into().encode())
}

pub(super) fn put(key: Bytes, value: Bytes) -> Command {
    Command::Put(pb::PutRequest { key, value, ..pb::PutRequest::default() })
}

pub(super) fn compaction(revision: i64) -> Command {
    Command::Compaction(pb::CompactionRequest { revision, physical: false })
}

pub(super) fn member_update(id: bft::MemberId, peer_url: String) -> Action {
    Action::MemberUpdate(pb::MemberUpdateRequest { id, peer_ur_ls: vec![peer_url] })
}
