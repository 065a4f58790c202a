//! The progress of long operations can estimate the time left: it rises in several steps, and ends
//! near the announced total.

use std::sync::Arc;

use quorate_host::{Identity, MemberConfig};
use quorate_raft::NodeId;
use quorate_vfs::Vfs;

use super::*;
use crate::backup::{NewMember, Reached, Stage, StoppedMember, restore};

/// Restores a member of two, measures its backup and defragments it.
fn told(backup: &MemoryVfs) -> Vec<Reached> {
    let mut told = Vec::new();
    let disk = Arc::new(MemoryVfs::new()) as Arc<dyn Vfs>;
    let dir = Path::new("d");
    let meter = &mut |reached| told.push(reached);
    let member = |id| {
        let config =
            MemberConfig { id, name: format!("m{id}"), peer_urls: vec![format!("http://m{id}:1")] };
        (id, config)
    };
    let members = [NodeId(1), NodeId(2)].map(member).into();
    let identity = Identity { cluster_id: 1, me: NodeId(1), members };
    let load = |engine| Database::open(backup, Path::new(FILE))?.load(engine);
    restore(
        &disk,
        dir,
        NewMember { bump_revisions: 1 << 30, ..NewMember::new(identity) },
        load,
        meter,
    )
    .unwrap();
    let store = loaded(backup).unwrap();
    let mut export = Export::new(store.reader(), Provenance::default());
    export.measure(store.size().unwrap().in_use, meter).unwrap();
    StoppedMember::open(&disk, dir).unwrap().defragment(meter).unwrap();
    told
}

#[test]
fn every_stage_ends_near_its_total_whatever_the_sizes_of_keys_and_values() {
    for (key_bytes, value_bytes, count) in [(8, 8, 2400), (300, 0, 1400), (8, 100_000, 14)] {
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        let encode = |index| (index, put(&format!("{index:key_bytes$}"), value_bytes, 0).encode());
        let commands: Vec<_> = (1..=count).map(encode).collect();
        let entries = commands.iter().map(|(index, bytes)| Committed {
            index: *index,
            term: 2,
            command: Some(bytes),
            reply_bytes_max: 0,
        });
        store.apply(&entries.collect::<Vec<_>>(), Durability::Relaxed).unwrap();
        let told = told(&saved(store.reader(), 1));
        let stages: Vec<_> = told.chunk_by(|one, next| one.stage == next.stage).collect();
        let expected = [Stage::Fingerprint, Stage::Hash, Stage::Measure, Stage::Defragment];
        assert_eq!(stages.iter().map(|reports| reports[0].stage).collect::<Vec<_>>(), expected);
        for reports in stages {
            let last @ Reached { done, total, .. } = reports[reports.len() - 1];
            assert!(reports.len() > 2 && reports.is_sorted_by_key(|it| it.done), "{reports:?}");
            assert!(done.abs_diff(total) < total / 10, "{key_bytes}, {value_bytes}: {last:?}");
        }
    }
}
