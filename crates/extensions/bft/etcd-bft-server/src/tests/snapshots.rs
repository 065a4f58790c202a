//! The state's files, and snapshots from honest and from lying senders.

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use anyhow::Result;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorate_engine::{Batch, Engine};
use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb::CompactionRequest;
use quorate_lsm::{LsmMonitor, LsmResources, RateLimiter};
use quorate_test_support::wait_until;
use quorate_vfs::MemoryVfs;

use super::{apply, empty_machine, put, request};
use crate::{
    state::{BftDirectory, Certified, StateDigest, StateFiles},
    transfer::{CHUNK_BYTES, Chunk, Download, Fetch, Row, Senders, Uploads},
};

/// Downloads a state of two chunks, in which keys were overwritten and purged, through `lie`.
fn download(lie: impl Fn(&mut Chunk)) -> Result<Certified> {
    let mut machine = empty_machine();
    apply(&mut machine, 1, 0, &[put("a", "old", 0), put("b", vec![7; CHUNK_BYTES], 0)]);
    let compaction =
        request(&Command::Compaction(CompactionRequest { revision: 4, physical: true }));
    apply(&mut machine, 1, 0, &[put("a", "new", 0), compaction]);
    let state = machine.checkpoint(2)?;
    let anchor = Bytes::from_static(b"anchor");
    let digest = machine.layers.changes_up_to(2).unwrap().1;
    let view = machine.layers.view()?;
    let sender = Certified { height: 2, anchor: Some(anchor.clone()), digest, view, file_bytes: 0 };
    let directory = BftDirectory::open(Arc::new(MemoryVfs::new()), "/member".as_ref())?;
    let (files, _) = StateFiles::start(directory)?;
    let mut download = Download::new(2, anchor.clone(), state, files.ingest_writer());
    let mut uploads = Uploads::default();
    let mut fetch = Fetch::default();
    loop {
        let mut chunk = uploads.serve(9, &fetch, &sender)?.unwrap();
        lie(&mut chunk);
        fetch = download.take(&chunk)?;
        if chunk.is_last {
            let (digest, ingested) = download.finish()?;
            assert_eq!(digest, sender.digest);
            return files.install(2, &anchor, &digest, ingested);
        }
    }
}

fn edit(chunk: &mut Chunk, change: impl Fn(&mut Vec<Row>)) {
    let mut rows = Vec::new();
    while !chunk.rows.is_empty() {
        rows.push(Row::decode_length_delimited(&mut chunk.rows).unwrap());
    }
    change(&mut rows);
    chunk.rows = rows.iter().flat_map(Row::encode_length_delimited_to_vec).collect();
}

#[test]
fn only_the_certified_state_is_installed() {
    assert_eq!(download(|_| {}).unwrap().height, 2);
    let refusal =
        |change: fn(&mut Vec<Row>)| download(|chunk| edit(chunk, change)).unwrap_err().to_string();
    let altered = |rows: &mut Vec<Row>| rows[0].value = vec![9; rows[0].value.len()].into();
    assert_eq!(refusal(altered), "its digest is not the certified one");
    assert_eq!(refusal(|rows| drop(rows.remove(0))), "its digest is not the certified one");
    assert_eq!(refusal(|rows| rows.insert(0, rows[0].clone())), "keys are out of order");
    assert_eq!(refusal(|rows| rows.truncate(1)), "a chunk is too short");
    assert_eq!(refusal(|rows| rows[0].table = 99), "an unknown table");
    let padded = |rows: &mut Vec<Row>| rows[0].value = vec![0; 2 * CHUNK_BYTES].into();
    assert_eq!(refusal(padded), "it is larger than certified");
}

#[test]
fn a_sender_keeps_a_rate_that_only_f_plus_one_slow_ones_lower() {
    let mut senders = Senders::default();
    let is_slow = [0, 1, 2].map(|too_slow| {
        senders.too_slow = too_slow;
        senders.is_slow(80 << 20, Duration::from_secs(25), 1)
    });
    assert_eq!(is_slow, [true, true, false]);
}

#[test]
fn liars_that_time_their_failures_do_not_get_every_turn() {
    let mut senders = Senders::default();
    senders.note_begun(1);
    assert_eq!([1, 2].map(|member| senders.may_ask(member)), [false, true]);
    senders.note_begun(2);
    assert_eq!([1, 2, 3].map(|member| senders.may_ask(member)), [false, false, true]);
    assert!(senders.may_ask(1), "the third did not answer");
}

/// Reports that a compaction writes, and holds it until the other end is dropped.
struct Held(Mutex<(mpsc::Sender<()>, mpsc::Receiver<()>)>);

impl RateLimiter for Held {
    fn wait(&self, _: usize) {
        let (has_begun, release) = &*self.0.lock();
        let _ = (has_begun.send(()), release.recv());
    }
}

#[test]
fn checkpoints_are_stored_while_a_compaction_is_held_up() {
    let (has_begun, begun) = mpsc::channel();
    let (holder, release) = mpsc::channel();
    let monitor = LsmMonitor::with_limiter(Arc::new(Held(Mutex::new((has_begun, release)))));
    let resources = LsmResources { monitor, ..LsmResources::default() };
    let directory =
        BftDirectory::open_shrunk(Arc::new(MemoryVfs::new()), "/member".as_ref(), 1, &resources);
    let (files, _) = StateFiles::start(directory.unwrap()).unwrap();
    let store = |height| {
        files.store(height, b"anchor", (Batch::new(), StateDigest::default()));
        wait_until("the checkpoint is written", || {
            files.written().unwrap().is_some_and(|written| written.height >= height)
        });
    };
    // Level 0 is due, and not so far behind that the pace is lifted.
    (1..=4).for_each(store);
    begun.recv().unwrap();
    (5..=9).for_each(store);
    drop(holder);
}
