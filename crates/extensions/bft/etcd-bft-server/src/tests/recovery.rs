//! Second bootstraps, old copies, backups, revocations and missed removals, with whole members.

use std::{path::Path, sync::Arc, thread};

use quorate_engine::MemoryEngine;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_disk::backup::{Database, Export, Provenance};
use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_keys::signing::{KeyRevocation, RevokedKey, RootAlgorithm, RootKey};
use quorate_vfs::{MemoryVfs, OverlayVfs, Vfs};

use super::{
    cluster::{Link, NAMES, Network, Running, config, keys},
    put, request,
};
use crate::{
    BftBootstrap, BftDirectory, BftHandle, BftNode, BftOrigin, StoppedBftMember,
    members::Listing,
    request::Request,
    revocations::{REVOCATIONS_MAX, Revocations},
};

type Disk = Arc<dyn Vfs>;

fn disks() -> [Disk; 4] {
    NAMES.map(|_| Arc::new(MemoryVfs::new()) as Disk)
}

fn directory(disk: &Disk) -> BftDirectory {
    BftDirectory::open(Arc::clone(disk), Path::new("/member")).unwrap()
}

pub(super) fn restored(disk: &Disk, export: Export) -> BftDirectory {
    let path = Path::new("/backup");
    export.save(&**disk, path).unwrap();
    let load = || Ok(Database::open_backup(&**disk, path)?.load(Box::new(MemoryEngine::new()))?);
    let mut directory = directory(disk);
    directory.restore(100, load).unwrap();
    directory
}

fn bootstrap(name: &str, nonce: u8, restored: Option<[u8; 32]>) -> BftBootstrap {
    BftBootstrap::new(&config(name), &keys(name), [nonce; 32], restored).unwrap()
}

/// The origins of initial members with these nonces and data.
fn origins(nonces: [u8; 4], restored: [Option<[u8; 32]>; 4]) -> [BftOrigin; 4] {
    let initial_member = |at: usize| bootstrap(NAMES[at], nonces[at], restored[at]);
    [0, 1, 2, 3].map(|at| {
        let mut own = initial_member(at);
        for other in (0..4).filter(|other| *other != at) {
            own.take(NAMES[other], &initial_member(other).hello().unwrap()).unwrap();
        }
        own.origin().unwrap().unwrap()
    })
}

fn bootstrap_cluster(disks: &[Disk; 4]) {
    let restored = disks.each_ref().map(|disk| directory(disk).restored().unwrap());
    for (origin, disk) in origins([1; 4], restored).iter().zip(disks) {
        origin.store(&mut directory(disk)).unwrap();
    }
}

fn node(at: usize, disk: &Disk, network: &Network) -> anyhow::Result<BftNode> {
    let name = NAMES[at];
    let directory = directory(disk);
    let origin = BftOrigin::stored(&directory, &keys(name))?.unwrap();
    let link = Arc::new(Link(origin.member_id(), Arc::clone(network)));
    BftNode::start(&config(name), keys(name), origin, directory, link, Arc::default())
}

fn start(at: usize, disk: &Disk, network: &Network) -> Running {
    let node = node(at, disk, network).unwrap();
    network.lock().insert(node.handle().identity().member_id, node.handle());
    Running(node.handle(), thread::spawn(move || node.run()))
}

async fn order(member: &BftHandle, request: Request) {
    member.ready().await.unwrap();
    member.order(request, async { Ok(None) }).await.unwrap();
}

fn codes(member: &BftHandle) -> Vec<String> {
    member.0.metrics.subsystems.examine().findings.into_iter().map(|it| it.code).collect()
}

pub(super) fn revocation(seed: u8, member: &str, serial: u64) -> KeyRevocation {
    let key = RevokedKey { cluster: "etcd-cluster".into(), member: member.into(), serial };
    RootKey::from_seed(RootAlgorithm::Ed25519, &[seed; 32]).unwrap().revoke(key).unwrap()
}

#[test]
fn each_initial_members_nonce_changes_the_genesis_and_an_earlier_genesis_is_refused() {
    let earlier = origins([1; 4], [None; 4]);
    assert!(earlier.iter().all(|origin| origin.genesis == earlier[0].genesis));
    for at in 0..4 {
        let mut nonces = [1; 4];
        nonces[at] = 2;
        let [later, ..] = origins(nonces, [None; 4]);
        assert_ne!(later.cluster_id(), earlier[0].cluster_id());
        assert_ne!(later.genesis.members, earlier[0].genesis.members);
    }
    // Hellos that were recorded before any member had served.
    let mut later = bootstrap("a", 2, None);
    for at in 1..3 {
        let hello = earlier[at].hello(&keys(NAMES[at]), Vec::new(), 0, &[]).unwrap();
        later.take(NAMES[at], &hello).unwrap();
    }
    assert!(
        later.origin().unwrap_err().to_string().contains("bootstrapped with another directory")
    );
}

#[test]
fn initial_members_with_different_data_do_not_bootstrap() {
    let mut own = bootstrap("a", 1, Some([7; 32]));
    for name in ["b", "c"] {
        own.take(name, &bootstrap(name, 1, Some([7; 32])).hello().unwrap()).unwrap();
    }
    for other in [None, Some([8; 32])] {
        let refusal = own.take("d", &bootstrap("d", 1, other).hello().unwrap()).unwrap_err();
        assert!(refusal.to_string().contains("restore the same backup"));
        assert!(own.origin().unwrap().is_none());
    }
}

#[tokio::test]
async fn member_on_an_old_copy_reports_it_and_its_acknowledged_put_runs() {
    let network = Network::default();
    let disks = disks();
    bootstrap_cluster(&disks);
    let others = [0, 1, 2].map(|at| start(at, &disks[at], &network));
    // Only the first of these starts reaches the disk.
    let overlay = || Arc::new(OverlayVfs::new(Arc::clone(&disks[3]))) as Disk;
    for (revision, is_copy) in [(2, false), (3, true), (4, true)] {
        let disk = if is_copy { overlay() } else { Arc::clone(&disks[3]) };
        let member = start(3, &disk, &network);
        order(&member.0, put("k", "v", 0)).await;
        others[0].0.read_barrier().await.unwrap();
        assert_eq!(others[0].0.reader().revision(), revision);
        assert_eq!(codes(&member.0).contains(&"entries-lost".into()), revision == 4);
        member.stop(&network);
    }
    for member in others {
        member.stop(&network);
    }
}

#[tokio::test]
async fn survivors_data_bootstraps_a_new_cluster_in_which_its_leases_end() {
    let network = Network::default();
    let old = disks();
    let new = disks();
    bootstrap_cluster(&old);
    let members = [0, 1, 2].map(|at| start(at, &old[at], &network));
    while members[0].0.report().certified_height == 0 {
        order(&members[0].0, put("early", "v", 0)).await;
    }
    order(&members[0].0, request(&Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 3, id: 7 })))
        .await;
    order(&members[0].0, put("leased", "v", 7)).await;
    let revision = members[0].0.reader().revision();
    for member in members {
        member.stop(&network);
    }

    let open = |disk: &Disk| StoppedBftMember::open(Arc::clone(disk), Path::new("/member"));
    let survivors = [open(&old[1]).unwrap(), open(&old[2]).unwrap()];
    let newest = StoppedBftMember::newest(&survivors).unwrap();
    assert_eq!((newest.lacking(&survivors), newest.lacking(&survivors[..1])), (0, 1));
    let file = MemoryVfs::new();
    let path = Path::new("/backup");
    Export::new(newest.store().reader(), Provenance::default()).save(&file, path).unwrap();
    let load = || Ok(Database::open_backup(&file, path)?.load(Box::new(MemoryEngine::new()))?);
    for disk in &new {
        assert!(directory(disk).restore(100, || anyhow::bail!("interrupted")).is_err());
        assert!(directory(disk).restored().unwrap_err().to_string().contains("did not finish"));
        assert_eq!(directory(disk).restore(100, load).unwrap(), revision + 100);
        assert!(directory(disk).restore(100, load).unwrap_err().to_string().contains("not empty"));
    }

    bootstrap_cluster(&new);
    let members = [0, 1, 2].map(|at| start(at, &new[at], &network));
    let member = &members[0].0;
    member.ready().await.unwrap();
    while member.report().certified_height == 0 {
        member.read_barrier().await.unwrap();
    }
    // Each barrier is a block, and more blocks do not end the lease sooner.
    let mut polls = tokio::time::interval(std::time::Duration::from_millis(100));
    while member.reader().lease(7).unwrap().is_some() {
        polls.tick().await;
        member.read_barrier().await.unwrap();
    }
    assert_eq!((member.key_count(), member.reader().revision()), (Some(1), revision + 101));
    // The late initial member checks the snapshot against the digest that the restore began.
    let late = start(3, &new[3], &network);
    late.0.ready().await.unwrap();
    assert_eq!(late.0.key_count(), Some(1));
    for member in members.into_iter().chain([late]) {
        member.stop(&network);
    }
}

#[tokio::test]
async fn revocation_spreads_and_survives_a_restart() {
    let network = Network::default();
    let disks = disks();
    bootstrap_cluster(&disks);
    let [a, b, c, d] = [0, 1, 2, 3].map(|at| start(at, &disks[at], &network));
    a.0.ready().await.unwrap();
    let refusal = async |revocation: KeyRevocation| {
        a.0.revoke_key(&revocation.to_pem()).await.unwrap_err().to_string()
    };
    assert!(refusal(revocation(9, "d", 1)).await.contains("not signed by the trusted root"));
    assert!(refusal(revocation(0, "a", 1)).await.contains("ask another member"));
    a.0.revoke_key(&revocation(0, "d", 1).to_pem()).await.unwrap();
    assert!(refusal(revocation(0, "c", 1)).await.contains("leaves no quorum"));
    let is_refused = |it: &&Running| it.0.0.revocations.lock().in_force.len() == 1;
    quorate_test_support::wait_until("the revocation", || [&a, &b, &c, &d].iter().all(is_refused));
    assert!(codes(&d.0).contains(&"peer-refused".into()));
    d.stop(&network);
    order(&b.0, put("k", "v", 0)).await;
    for member in [a, b, c] {
        member.stop(&network);
    }
    let alone = start(1, &disks[1], &network);
    assert_eq!(alone.0.revoked_keys().len(), 1);
    alone.stop(&network);
}

#[tokio::test]
async fn restored_cluster_refuses_the_members_that_its_own_root_has_revoked() {
    let network = Network::default();
    let old = disks();
    bootstrap_cluster(&old);
    let member = start(0, &old[0], &network);
    member.0.revoke_key(&revocation(0, "d", 1).to_pem()).await.unwrap();
    let mut provenance = member.0.provenance().unwrap();
    member.stop(&network);
    let stopped = StoppedBftMember::open(Arc::clone(&old[0]), Path::new("/member")).unwrap();
    assert_eq!(
        stopped.provenance(&[], &mut Vec::new()).unwrap().protections,
        provenance.protections
    );
    let mut of_another_root = Revocations::default();
    of_another_root.list.push(revocation(9, "c", 1));
    provenance.protections.extend(of_another_root.protections());

    let new = disks();
    for disk in &new {
        restored(disk, Export::new(stopped.store().reader(), provenance.clone()));
    }
    bootstrap_cluster(&new);
    assert_eq!(node(2, &new[2], &network).unwrap().handle().revoked_keys().len(), 1);
    assert!(node(3, &new[3], &network).unwrap_err().to_string().contains("key is revoked"));
}

#[tokio::test]
async fn bad_revocations_of_one_survivor_cost_neither_the_backup_nor_good_ones() {
    let network = Network::default();
    let disks = disks();
    bootstrap_cluster(&disks);
    let mut lists = [Revocations::default(), Revocations::default()];
    lists[0].list = vec![revocation(0, "d", 1)];
    lists[1].list = vec![revocation(9, "a", 1), revocation(0, "c", 1)];
    let with_garbage = [&[0x0a, 1, 7][..], &lists[1].encode()].concat();
    let stored = [lists[0].encode(), with_garbage, vec![0xff]];
    let survivors = [0, 1, 2].map(|at| {
        start(at, &disks[at], &network).stop(&network);
        let directory = BftDirectory::open(Arc::clone(&disks[at]), Path::new("/member")).unwrap();
        let (files, _) = crate::state::StateFiles::start(directory).unwrap();
        files.store_revocations(stored[at].clone()).unwrap();
        drop(files);
        StoppedBftMember::open(Arc::clone(&disks[at]), Path::new("/member")).unwrap()
    });
    lists[0].list.push(revocation(0, "c", 1));
    for newest in &survivors {
        let mut warnings = Vec::new();
        let provenance = newest.provenance(&survivors, &mut warnings).unwrap();
        assert_eq!((provenance.protections, warnings.len()), (lists[0].protections(), 2));
    }
}

#[test]
fn revocations_are_bounded_and_spare_a_member_that_shows_another_serial() {
    let own = keys("a");
    let mut revocations = Revocations::default();
    let listing = Listing { name: "b".into(), ..Listing::default() };
    let member = listing.into_member(2, keys("b").key.public_key().as_bytes());
    for serial in 2..2 + REVOCATIONS_MAX as u64 {
        revocations.add(revocation(0, "b", serial), &own).unwrap();
    }
    assert!(revocations.add(revocation(0, "c", 1), &own).is_err());
    assert!(revocations.show(&member, keys("c").certificate, &own).is_err());
    assert!(revocations.is_revoked(&member));
    revocations.show(&member, keys("b").certificate, &own).unwrap();
    assert!(!revocations.is_revoked(&member));
}

#[test]
fn removal_is_believed_only_from_enough_members_of_a_later_epoch() {
    let network = Network::default();
    let disks = disks();
    bootstrap_cluster(&disks);
    let nodes = [0, 1, 2, 3].map(|at| node(at, &disks[at], &network).unwrap());
    let all = nodes[0].handle().0.origin.genesis.members.clone();
    let tell = |at: usize, epoch, members: &[_]| {
        let handle = nodes[at].handle();
        network.lock().insert(handle.identity().member_id, handle.clone());
        let mut published = handle.0.published.lock();
        (published.members_epoch, published.members) = (epoch, members.to_vec());
    };
    tell(3, 1, &all);
    tell(0, 2, &all[..3]);
    for (epoch, members, is_removed) in [(1, 3, false), (2, 4, false), (2, 3, true)] {
        tell(1, epoch, &all[..members]);
        assert_eq!(nodes[3].handle().ask_if_removed(), is_removed);
    }
    network.lock().clear();
}
