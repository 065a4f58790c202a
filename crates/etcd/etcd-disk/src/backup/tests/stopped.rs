//! The directory of a stopped member is read only if it is complete and its parts belong together.

use std::sync::Arc;

use quorate_host::{Bootstrap, Identity, MemberConfig};
use quorate_raft::{EntryId, Index, NodeId, Term};
use quorate_vfs::Vfs;

use super::*;
use crate::backup::StoppedMember;

const DIR: &str = "d";

/// A member of three whose state has applied entry 1 of term 2. Its log continues behind `last`;
/// without that, the restore is unfinished.
fn member(last: Option<(u64, u64)>) -> Result<StoppedMember, crate::backup::Error> {
    let disk: Arc<dyn Vfs> = Arc::new(MemoryVfs::new());
    let (bootstrap, engine) = Bootstrap::begin(&disk, Path::new(DIR)).unwrap();
    let mut store = Store::open(engine).unwrap();
    let command = put("a", 1, 0).encode();
    let entry = Committed { index: 1, term: 2, command: Some(&command), reply_bytes_max: 0 };
    store.apply(&[entry], Durability::Durable).unwrap();
    drop(store);
    let config = |id| {
        let peer_urls = vec![format!("http://m{id}:1")];
        (id, MemberConfig { id, name: format!("m{id}"), peer_urls })
    };
    let members = [1, 2, 3].map(NodeId).map(config).into();
    if let Some((term, index)) = last {
        let identity = Identity { cluster_id: 1, me: NodeId(1), members };
        bootstrap.finish(&identity, EntryId { term: Term(term), index: Index(index) }).unwrap();
    }
    StoppedMember::open_read_only(&disk, Path::new(DIR))
}

#[test]
fn unfinished_restore_is_not_read() {
    assert_refused(member(None), "was not finished");
}

#[test]
fn state_that_its_log_does_not_continue_is_not_read() {
    for last in [(3, 1), (2, 5)] {
        assert_refused(member(Some(last)), "don't belong together");
    }
}

#[test]
fn absent_voters_are_named_if_they_are_a_majority() {
    let member = member(Some((2, 1))).unwrap();
    assert_eq!(member.absent_majority(&[1].into()), [2, 3]);
    assert_eq!(member.absent_majority(&[1, 3].into()), [0; 0]);
}
