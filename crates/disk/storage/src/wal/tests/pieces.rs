//! A start reads a segment in pieces, and finds batches and witnesses across their bounds.

use super::*;
use crate::wal::window::{PIECE_BYTES, Window};

/// A log of one segment, with a batch for each size, and the batches' ends.
fn log_of(sizes: &[usize]) -> (MemoryVfs, Vec<usize>) {
    let vfs = MemoryVfs::new();
    let (mut wal, _) = open_with(&vfs, config()).unwrap();
    let mut ends = Vec::new();
    for (index, bytes) in (1..).zip(sizes) {
        append(&mut wal, &[save(0, index.into(), vec![entry(1, index, *bytes)])]).unwrap();
        wal.sync().unwrap();
        ends.push(usize::try_from(wal.end).unwrap());
    }
    drop(wal);
    (vfs, ends)
}

fn config() -> WalConfig {
    WalConfig { segment_bytes: 6 * PIECE_BYTES as u64, ..WalConfig::default() }
}

#[test]
fn batches_across_and_beyond_a_piece_are_replayed() {
    let sizes = [PIECE_BYTES * 2 / 3, PIECE_BYTES * 2 / 3, 9, PIECE_BYTES * 3 / 2, 9];
    let (vfs, _) = log_of(&sizes);
    let (_, groups) = open_with(&vfs, config()).unwrap();
    let found = groups[&GroupId(0)].entries.iter().map(|entry| entry.payload.len());
    assert_eq!(found.collect::<Vec<_>>(), sizes);
}

#[test]
fn witness_is_found_at_any_distance_from_the_damage() {
    let (_, ends) = log_of(&[8, PIECE_BYTES / 2]);
    let frame_bytes = ends[1] - ends[0] - PIECE_BYTES / 2;
    for distance in [PIECE_BYTES - 16, PIECE_BYTES + 16, 2 * PIECE_BYTES + 800] {
        let (vfs, ends) = log_of(&[8, distance - frame_bytes, 8]);
        assert_eq!(ends[1] - ends[0], distance);
        let path = dir().join(segments::file_name(1));
        let mut image = vfs.content(&path).unwrap();
        image[ends[0]] ^= 1;
        vfs.put(&path, &image);
        let marks = dir().join(marks::FILE_NAME);
        vfs.put(&marks, &vec![0; vfs.content(&marks).unwrap().len()]);
        let refusal = open_with(&vfs, config()).map(|_| ()).unwrap_err().to_string();
        assert!(refusal.contains("in an acknowledged batch"), "{distance}: {refusal}");
    }
}

#[test]
fn window_holds_a_piece_and_not_the_file() {
    let (vfs, _) = log_of(&[8]);
    let (wal, _) = open_with(&vfs, config()).unwrap();
    let segment = wal.segments.get(1).unwrap();
    let mut window = Window::default();
    assert_eq!(window.at(segment, 0, 1).unwrap().len(), PIECE_BYTES);
    assert_eq!(window.at(segment, 6 * PIECE_BYTES - 5, 9).unwrap().len(), 5);
    assert_eq!(window.at(segment, 7 * PIECE_BYTES, 9).unwrap().len(), 0);
}
