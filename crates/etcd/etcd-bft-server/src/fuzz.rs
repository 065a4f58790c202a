//! The entry point of the fuzz target, which a seeded test calls too.

use std::sync::Arc;

use anyhow::{Result, ensure};
use bytes::Bytes;
use prost::Message;
use quorate_bft as bft;
use quorate_engine::{Engine, MemoryEngine};
use quorate_vfs::MemoryVfs;

use crate::{
    state::{BftDirectory, Layers, Machine, StateDigest, StateFiles},
    transfer::{Chunk, Download},
};

/// Reads `input` as a chunk of a snapshot, and as a block of requests, each prefixed with a
/// one-byte length. The block is applied at its origin and at another member.
///
/// # Errors
/// The input stopped a member, made the two differ, or was accepted as a certified snapshot.
pub fn bft_member(input: &[u8]) -> Result<()> {
    let (mut requests, mut rest) = (Vec::new(), input);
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
    Ok(())
}
