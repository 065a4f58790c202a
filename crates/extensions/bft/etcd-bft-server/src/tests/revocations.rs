//! Root files that revoke more members than the cluster can do without.

use std::{collections::BTreeSet, sync::Arc};

use quorate_bft::{Member, protocol::liars_tolerated};
use quorate_etcd_api::backend::Backend;
use quorate_keys::signing::{MemberKeys, RootPublicKey};
use quorate_random::SplitMix64;
use quorate_test_support::wait_until;
use quorate_vfs::MemoryVfs;

use super::{
    cluster::{Link, NAMES, Network, Running, config, keys, origin_with},
    put,
    recovery::revocation,
};
use crate::{BftDirectory, BftNode, members::Listing, revocations::Revocations};

/// The keys of `name`, under a root's file that revokes the members with these letters.
fn keys_under(name: &str, revoked: &str) -> MemberKeys {
    let own = keys(name);
    let sections = revoked.chars().map(|it| revocation(0, &it.to_string(), 1).to_pem());
    let file: String = [own.root.to_pem()].into_iter().chain(sections).collect();
    let root = RootPublicKey::from_pem(&file).unwrap();
    MemberKeys::new(Arc::into_inner(own.key).unwrap(), own.certificate, root, false).unwrap()
}

/// Members with the ids 0, 1 and so on.
fn members(names: &[&str]) -> Vec<Member> {
    let member = |(id, name): (u64, &&str)| {
        let listing = Listing { name: (*name).into(), ..Listing::default() };
        listing.into_member(id, keys(name).key.public_key().as_bytes())
    };
    (0..).zip(names).map(member).collect()
}

#[test]
fn no_order_of_root_files_and_revocations_costs_the_quorum() {
    for seed in 0..60 {
        let mut random = SplitMix64::new(seed);
        let names = &["a", "b", "c", "d", "e", "f", "g"][..if seed % 4 == 0 { 7 } else { 4 }];
        let members = members(names);
        let tolerated = liars_tolerated(names.len());
        let mut pick = |bound: usize| usize::try_from(random.below(bound as u64)).unwrap();
        let mut files = vec![String::new(); names.len()];
        let mut keys: Vec<_> = names.iter().map(|it| keys(it)).collect();
        let mut states = vec![Revocations::default(); names.len()];
        let tell = |states: &mut [Revocations], from: usize, to: usize, keys: &MemberKeys| {
            for revocation in states[from].list.clone() {
                states[to].hear(from as u64, revocation, keys).unwrap();
                states[to].settle(&members, keys);
                assert!(states[to].in_force.len() <= tolerated, "seed {seed}");
            }
        };
        for _ in 0..=pick(10) {
            let at = pick(names.len());
            if pick(2) == 0 {
                tell(&mut states, pick(names.len()), at, &keys[at]);
                continue;
            }
            files[at] = (0..pick(tolerated + 3)).map(|_| names[pick(names.len())]).collect();
            keys[at] = keys_under(names[at], &files[at]);
            states[at] = Revocations::salvage(&states[at].encode(), |_| true).0;
            states[at].settle(&members, &keys[at]);
        }
        for _ in names {
            for (to, keys) in keys.iter().enumerate() {
                (0..names.len()).for_each(|from| tell(&mut states, from, to, keys));
            }
        }
        // A quorum of members is refused by none of them.
        let is_quorum = |set: u32| {
            let inside = || states.iter().enumerate().filter(move |it| set >> it.0 & 1 == 1);
            inside().count() >= names.len() - tolerated
                && inside().flat_map(|it| &it.1.in_force).all(|id| set >> id & 1 == 0)
        };
        assert!((0..1 << names.len()).any(is_quorum), "seed {seed}");
        for (state, file) in states.iter().zip(&files) {
            let mut named = state.revoked(&members);
            named.extend(file.bytes().map(|it| u64::from(it - b'a')));
            assert_eq!(&state.in_force | &state.waiting, named, "seed {seed}");
        }
    }
}

#[test]
fn revocation_in_force_outlasts_a_further_one_which_waits_for_a_replacement() {
    let before = members(&NAMES);
    let mut state = Revocations::default();
    let decided = |state: &Revocations| (state.in_force.clone(), state.waiting.clone());
    state.settle(&before, &keys_under("a", "d"));
    let keys = keys_under("a", "dcx");
    state.settle(&before, &keys);
    state.hear(3, revocation(0, "c", 1), &keys).unwrap();
    state.settle(&before, &keys);
    assert_eq!((decided(&state), state.list.len()), (([3].into(), [2].into()), 2));
    state.settle(&members(&["a", "b", "c", "e"]), &keys);
    assert_eq!(decided(&state), ([2].into(), BTreeSet::new()));
}

#[tokio::test]
async fn members_serve_and_report_under_revocations_of_two_of_four() {
    for (files, stored) in [(["dc"; 4], 0), (["c", "d", "", ""], 2)] {
        let network = Network::default();
        let disks = NAMES.map(|_| Arc::new(MemoryVfs::new()));
        let node = |at: usize, file: &str| {
            let name = NAMES[at];
            let disk = Arc::clone(&disks[at]);
            let directory = BftDirectory::open(disk, "/member".as_ref()).unwrap();
            let origin = origin_with(name, config);
            let link = Arc::new(Link(origin.member_id(), Arc::clone(&network)));
            let keys = keys_under(name, file);
            BftNode::start(&config(name), keys, origin, directory, link, Arc::default()).unwrap()
        };
        // The second start is with the old file again.
        for (files, waiting) in [(files, 2), ([""; 4], stored)] {
            let nodes = [0, 1, 2, 3].map(|at| node(at, files[at]));
            let running = nodes.map(|it| Running::run(it, &network));
            for Running(member, _) in &running {
                wait_until("the findings", || {
                    let findings = member.0.metrics.subsystems.examine().findings;
                    findings.iter().filter(|it| it.what.contains("not in force")).count() == waiting
                });
                assert_eq!(member.revoked_keys().len(), stored);
            }
            running[0].0.ready().await.unwrap();
            running[0].0.order(put("k", "v", 0), async { Ok(None) }).await.unwrap();
            if stored > 0 {
                let refusal = running[0].0.revoke_key(&revocation(0, "c", 1).to_pem()).await;
                assert!(refusal.unwrap_err().to_string().contains("replace one first"));
            }
            for member in running {
                member.stop(&network);
            }
        }
    }
}

#[test]
fn certificate_of_a_removed_member_is_forgotten() {
    let keys = keys("a");
    let mut state = Revocations::default();
    state.settle(&members(&NAMES), &keys);
    assert!(state.shown.contains_key(&0));
    state.settle(&members(&NAMES)[1..], &keys);
    assert!(state.shown.is_empty());
}
