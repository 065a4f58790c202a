//! The proof that a member has signed a false reply, and its verification. Nothing here does IO.
//!
//! A liar can relay and rearrange whatever honest members sign, and may write the proof itself. So
//! a proof accepts only differences that two honest members never have:
//! - It holds the statement, since members answer one request for the view differently.
//! - Both bodies are [`Answers`](crate::wire::Answers), since a member also signs a watch's first
//!   response, and a key's revocation, under a statement's id.
//! - A refusal counts only if the key space decides it, since a member also refuses an operation of
//!   a later release, and a new member that has shown it another key.
//! - A range with `keys_only` does not count, since release 0.2.0 leaves its leases out.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::{
    Message,
    encoding::{DecodeContext, WireType, decode_key, message, skip_field},
};
use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb::{TxnRequest, request_op::Request};
use quorate_keys::signing::{KeyCertificate, RootPublicKey};
use tonic::Code;

use crate::{
    quorum::faulty,
    signers::{Signers, VIEW_BYTES_MAX},
    wire::{
        Action, Answer, Confirmation, ENVELOPE_OPERATIONS_MAX, Envelope, Operation, Operations,
        Statement, View, view_id,
    },
};

/// The start of a proof's file. Its version follows in one byte.
pub const LIE_MAGIC: &[u8] = b"QLIE";
const VERSION: u8 = 1;
/// The most fields of a proof. Two bytes of a file would become a hundred in memory.
const PROOF_FIELDS_MAX: usize = 1_024;
/// The longest time between a proof's view and its statement's deadline. An older view would let
/// removed members testify.
pub(crate) const VIEW_DISTANCE_MS_MAX: u64 = 300_000;
/// The refusals that depend on the replicated state alone.
const VERDICTS: [Code; 3] = [Code::NotFound, Code::OutOfRange, Code::PermissionDenied];

/// One member's signed reply, beside the other reply that f+1 members have signed.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LieProof {
    /// The nonce of a request for the view.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) nonce: Bytes,
    /// The equal replies of 2f+1 members to it, with their certificates.
    #[prost(message, repeated, tag = "2")]
    pub(crate) views: Vec<Confirmation>,
    /// The encoded [`Statement`].
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) statement: Bytes,
    /// The confirmed body.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) truth: Bytes,
    /// Its confirmations, without the body.
    #[prost(message, repeated, tag = "5")]
    pub(crate) confirmations: Vec<Confirmation>,
    #[prost(message, optional, tag = "6")]
    pub(crate) lie: Option<Confirmation>,
}

/// The facts that a proof establishes.
#[derive(Debug, PartialEq, Eq)]
pub struct ProvedLie {
    /// The cluster's name in the members' certificates.
    pub cluster: String,
    /// The cluster's id.
    pub cluster_id: u64,
    /// The liar's id.
    pub member: u64,
    /// The ids of the members that it contradicts.
    pub contradicted: Vec<u64>,
    /// The number of the cluster's members.
    pub members: usize,
}

/// Verifies a proof's file, given only the root's key. No revoked key's signature counts.
///
/// # Errors
/// The reason why it proves nothing.
pub fn verify_lie(file: &[u8], root: &RootPublicKey) -> Result<ProvedLie, String> {
    let content = match file.strip_prefix(LIE_MAGIC) {
        Some([VERSION, content @ ..]) => content,
        Some([version, ..]) => return Err(format!("its version {version} needs a later release")),
        Some([]) | None => return Err("it is no proof of a false reply".to_owned()),
    };
    let mut rest = content;
    for _ in 0..PROOF_FIELDS_MAX {
        let Ok((tag, wire_type)) = decode_key(&mut rest) else { break };
        skip_field(wire_type, tag, &mut rest, DecodeContext::default()).map_err(text)?;
    }
    require(rest.is_empty(), "it is malformed, or has too many fields")?;
    LieProof::decode(content).map_err(text)?.verify(root)
}

impl LieProof {
    pub(crate) fn to_file(&self) -> Vec<u8> {
        [LIE_MAGIC, &[VERSION], &self.encode_to_vec()].concat()
    }

    pub(crate) fn verify(&self, root: &RootPublicKey) -> Result<ProvedLie, String> {
        let (cluster, view, signers) = self.certified_view(root)?;
        let statement = Statement::decode(self.statement.clone()).map_err(text)?;
        require(statement.genesis == view.genesis, "its request is for another cluster")?;
        let is_near = statement.deadline_ms.abs_diff(view.clock_ms) <= VIEW_DISTANCE_MS_MAX;
        require(is_near, "its list of members is not from the time of its request")?;
        let id = Envelope { statement: self.statement.clone(), signature: Vec::new() }.id();
        let lie = self.lie.as_ref().ok_or("it lacks the false reply")?;
        require(signers.check(lie, &id).is_ok(), "the accused member did not sign the reply")?;
        let mut contradicted = BTreeSet::new();
        for reply in &self.confirmations {
            let whole = Confirmation { body: self.truth.clone(), ..reply.clone() };
            require(signers.check(&whole, &id).is_ok(), "a confirmation's signature is wrong")?;
            contradicted.insert(reply.member);
        }
        require(contradicted.len() >= signers.needed, "fewer than f+1 members confirm a reply")?;
        let is_lie = contradicts(&self.statement, &lie.body, &self.truth);
        require(is_lie, "honest members can sign both replies")?;
        Ok(ProvedLie {
            cluster,
            cluster_id: view.cluster_id,
            member: lie.member,
            contradicted: contradicted.into_iter().collect(),
            members: view.members.len(),
        })
    }

    /// The cluster's name, the view and its keys, by the rule for a client's first view.
    fn certified_view(&self, root: &RootPublicKey) -> Result<(String, View, Signers), String> {
        let body = &self.views.first().ok_or("it lacks the list of members")?.body;
        require(body.len() <= VIEW_BYTES_MAX, "its list of members is too long")?;
        let view = View::decode(body.clone()).map_err(text)?;
        let signers = Signers::of(&view, 0, root).map_err(text)?;
        let mut cluster = None;
        let mut keys = BTreeSet::new();
        for reply in &self.views {
            let certificate = KeyCertificate::from_bytes(&reply.certificate).map_err(text)?;
            let claims = certificate.verify(root).map_err(text)?;
            let is_valid = reply.body == *body
                && *cluster.get_or_insert_with(|| claims.cluster.clone()) == claims.cluster
                && signers.key(reply.member) == Some(&claims.key)
                && reply.is_signed(&claims.key, &view_id(&self.nonce), 0);
            require(is_valid, "a signature of its list of members is wrong")?;
            keys.insert(claims.key.fingerprint());
        }
        let is_certified = keys.len() > 2 * faulty(view.members.len());
        require(is_certified, "fewer than 2f+1 members confirm its list of members")?;
        Ok((cluster.unwrap_or_default(), view, signers))
    }
}

/// Whether at most one of two replies to a statement can be an honest member's.
pub(crate) fn contradicts(statement: &Bytes, one: &Bytes, other: &Bytes) -> bool {
    let Some((one, other)) = answers(one).zip(answers(other)) else { return false };
    let differ = |(one, other): (&Answer, &Answer)| match (one.code, other.code) {
        (0, 0) => one.response != other.response,
        (0, code) | (code, 0) => VERDICTS.contains(&Code::from_i32(code)),
        _ => false,
    };
    let decoded = Statement::decode(statement.clone());
    let Ok(Operations { list }) = decoded.and_then(|it| Operations::decode(it.operations)) else {
        return false;
    };
    let mut pairs = one.iter().zip(&other).enumerate();
    one.len() != other.len()
        || pairs.any(|(at, pair)| differ(pair) && !list.get(at).is_some_and(depends_on_release))
}

/// Whether two releases that may share a cluster give an operation different responses.
fn depends_on_release(operation: &Bytes) -> bool {
    fn has_keys_only(txn: &TxnRequest) -> bool {
        txn.success.iter().chain(&txn.failure).any(|it| match &it.request {
            Some(Request::RequestRange(range)) => range.keys_only,
            Some(Request::RequestTxn(nested)) => has_keys_only(nested),
            Some(_) | None => false,
        })
    }
    match Operation::decode(operation.clone()).ok().and_then(|it| it.action) {
        Some(Action::Range(range)) => range.keys_only,
        Some(Action::Command(command)) => {
            matches!(Command::decode(&command), Ok(Command::Txn(txn)) if has_keys_only(&txn))
        }
        Some(_) | None => false,
    }
}

/// The answers in a body that has nothing else.
fn answers(body: &Bytes) -> Option<Vec<Answer>> {
    let mut rest = body.clone();
    let mut list = Vec::new();
    while !rest.is_empty() {
        let wire_type = WireType::LengthDelimited;
        if decode_key(&mut rest).ok()? != (1, wire_type) || list.len() == ENVELOPE_OPERATIONS_MAX {
            return None;
        }
        message::merge_repeated(wire_type, &mut list, &mut rest, DecodeContext::default()).ok()?;
    }
    Some(list)
}

fn require(holds: bool, otherwise: &str) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| otherwise.to_owned())
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
