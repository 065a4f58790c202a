//! The group's member records, and their removal.

use quorate_etcd_kv::{Command, MemberAttributes, MemberInfo};

use super::world::World;

/// A removed member's record stays cleared, unless a new cluster is forced from its directory.
#[test]
fn a_removed_member_can_be_known_again() {
    let mut world = World::new();
    let mut note = |said: MemberInfo| {
        world.apply(&Command::MemberInfo(said)).unwrap();
        let infos = world.store.reader().member_infos().unwrap();
        infos.into_iter().map(|info| (info.is_gone, info.attributes.is_some())).collect::<Vec<_>>()
    };
    let attributes = Some(MemberAttributes { name: "a".into(), client_urls: vec![] });
    let said = MemberInfo { id: 9, attributes, ..MemberInfo::default() };
    assert_eq!(note(said.clone()), [(false, true)]);
    assert_eq!(note(MemberInfo { id: 9, is_gone: true, ..MemberInfo::default() }), [(true, false)]);
    assert_eq!(note(said.clone()), [(true, false)]);
    assert_eq!(note(MemberInfo { is_back: true, ..said }), [(false, true)]);
}
