//! The entry point of the fuzz target, which a seeded test calls too.

use std::sync::Arc;

use anyhow::{Result, ensure};
use bytes::Bytes;
use prost::Message;
use quorate_bft as bft;
use quorate_engine::{Engine, MemoryEngine};
use quorate_etcd_signed::wire::{
    Answers, Ask, Confirmation, DEADLINE_MS_MAX, Envelope, Statement, Submission, View,
};
use quorate_keys::signing::{KeyCertificate, MemberKeys, SignatureSuite, UserKeys};
use quorate_vfs::MemoryVfs;

use crate::{
    request::Request,
    simulated::{ReplyProgress, SimulatedBootstrap, SimulatedMember, SimulatedSnapshot},
    state::{BftDirectory, Layers, Machine, StateDigest, StateFiles},
    transfer::{Chunk, Download},
};

/// Reads `input` as a chunk of a snapshot, and as a block of requests, each prefixed with a
/// one-byte length. The block is applied at its origin and at another member. Then see
/// [`signed_messages`].
///
/// # Errors
/// The input stopped a member, made the two differ, or was accepted as a certified snapshot.
pub fn bft_member(input: &[u8]) -> Result<()> {
    let mut requests = Vec::new();
    let mut rest = input;
    while let Some((&len, tail)) = rest.split_first() {
        let (request, tail) = tail.split_at(tail.len().min(len.into()));
        requests.push(Bytes::copy_from_slice(request));
        rest = tail;
    }
    let state_at = |own| {
        let layers = Layers::new(MemoryEngine::new().view()?, StateDigest::default());
        let mut machine = Machine::open(layers, Arc::default())?;
        for height in 1..=4 {
            let batches = vec![bft::Batch { origin: 1, own, requests: requests.clone() }];
            let block =
                bft::Commit { height, time_ms: height * 1_000, batches, next_members: None };
            machine.apply(&block, 4, |_| 64)?;
        }
        let state = machine.checkpoint(4)?;
        Machine::open(machine.layers, Arc::default()).map(|_| state)
    };
    ensure!(state_at(true)? == state_at(false)?, "members differ");
    if let Ok(chunk) = Chunk::decode(input) {
        let directory = BftDirectory::open(Arc::new(MemoryVfs::new()), "/member".as_ref())?;
        let (files, _) = StateFiles::start(directory)?;
        let certified = bft::State { hash: [0; 32], bytes: 1 << 20 };
        let mut download = Download::new(1, Bytes::new(), certified, files.ingest_writer());
        ensure!(download.take(&chunk).is_err() || download.finish().is_err(), "it is accepted");
    }
    signed_messages(input).map(drop)
}

/// Reads `input` as a member's confirmation, and as a client's submission, envelope and statement,
/// which a block then holds. With an administrator's signature it is also a statement's operations,
/// whose answers are returned unless they wait for other members.
///
/// # Errors
/// The input stopped a member, passed for signed, or got an answer that a client cannot read.
pub fn signed_messages(input: &[u8]) -> Result<Option<Answers>> {
    let input = Bytes::copy_from_slice(input);
    let genesis = [7; 32];
    let keys = MemberKeys::for_tests("fuzz", "member", SignatureSuite::Ed25519)?;
    if let Ok(reply) = Confirmation::decode(input.clone()) {
        ensure!(!reply.is_signed(&keys.claims().key, &genesis, 0), "a confirmation is accepted");
        drop(
            KeyCertificate::from_bytes(&reply.certificate).map(|it| it.verify(&keys.root).is_ok()),
        );
        drop((View::decode(reply.body.clone()), Answers::decode(reply.body)));
    }
    let user = UserKeys::for_tests("fuzz", "administrator", true)?;
    let statement = Statement {
        certificate: Bytes::copy_from_slice(user.certificate.as_bytes()),
        genesis: genesis.to_vec().into(),
        session: vec![0; 16].into(),
        sequence: 1,
        deadline_ms: DEADLINE_MS_MAX,
        operations: input.clone(),
    };
    let signed = statement.seal(&user)?;
    // The input's fields replace those of a valid statement with the next sequence number.
    let altered = [&signed.statement[..], &[0x20, 2], &input].concat().into();
    let mut envelopes = vec![signed.clone(), Envelope { statement: altered, ..signed.clone() }];
    if let Ok(Submission { ask: Some(Ask::Order(envelope)) }) = Message::decode(input.clone()) {
        envelopes.push(envelope);
    }
    let envelopes = envelopes.iter().map(|it| Bytes::from(it.encode_to_vec())).chain([input]);
    let requests = envelopes.map(Request::Signed).chain([SimulatedMember::announcement()]);
    let requests = requests.map(|request| request.encode(1)).collect();
    let bootstrap = SimulatedBootstrap { genesis, keys, requires_signatures: true, bug: None };
    let mut member = SimulatedMember::start(&bootstrap, SimulatedSnapshot::default())?;
    let batches = vec![bft::Batch { origin: 1, own: true, requests }];
    let block =
        member.apply(&bft::Commit { height: 1, time_ms: 1, batches, next_members: None })?;
    ensure!(block.statements == [signed.id()], "another statement than the signed one ran");
    let ReplyProgress::Body(body) = member.reply(&signed.id()) else { return Ok(None) };
    Ok(Some(Answers::decode(body)?))
}
