//! Certified commits and signed directories at whole members. The test acts as the accountant.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use quorate_accountable::RegistryChange;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::Command;
use quorate_etcd_server::testing::{Cluster, Internals, UNCERTIFIED_LIMITS, at_level};
use quorate_node::{Admission, DirectoryId, PeerInfo};
use quorate_raft::NodeId;

use super::{account, in_mode, put};
use crate::AccountHandle;

fn change(change: &RegistryChange) -> Command {
    Command::Accountable(change.encode().into())
}

/// One member at feature level 4, whose mode is fixed.
fn fixed() -> (Cluster, AccountHandle) {
    let config = in_mode(at_level(2));
    let mut cluster = Cluster::new(1, &config);
    let leader = cluster.leader();
    let handle = account(&cluster, leader);
    let fix = change(&RegistryChange::Register(Vec::new()));
    for command in [Command::RaiseLevel(3), Command::RaiseLevel(4), fix] {
        cluster.propose(0, &command).unwrap();
    }
    (cluster, handle)
}

fn certifying() -> (Cluster, AccountHandle) {
    let (mut cluster, handle) = fixed();
    cluster.propose(0, &Command::RaiseLevel(5)).unwrap();
    handle.change_key_registry(&RegistryChange::CertifyCommits);
    cluster.run_until(|it| it.handle(0).certifies_commits());
    (cluster, handle)
}

/// Returns the write's index, and whether it has been answered.
fn write(cluster: &mut Cluster, bytes: usize) -> (u64, Arc<AtomicBool>) {
    let handle = cluster.handle(0);
    let is_answered = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_answered);
    let member = Internals(&handle);
    let revision = member.applied().revision();
    member.propose(&put("k", bytes), move |is_ok| flag.store(is_ok, SeqCst));
    cluster.run_until(|_| member.applied().revision() > revision);
    (member.applied().applied().index, is_answered)
}

#[test]
fn commits_are_not_certified_below_feature_level_5() {
    let (mut cluster, handle) = fixed();
    cluster.propose(0, &change(&RegistryChange::CertifyCommits)).unwrap_err();
    assert_eq!(handle.key_registry().unwrap().certifies_from, None);
    cluster.propose(0, &put("k", 1)).unwrap();
}

#[test]
fn clients_see_a_write_only_with_its_certificate() {
    let (mut cluster, handle) = certifying();
    let first = write(&mut cluster, 1);
    let second = write(&mut cluster, 1);
    let seen = || (handle.reader().revision(), first.1.load(SeqCst), second.1.load(SeqCst));
    assert_eq!(seen(), (1, false, false));
    handle.certify(first.0);
    assert_eq!(seen(), (2, true, false));
    cluster.wait(handle.read_barrier()).unwrap_err();
    handle.certify(second.0);
    assert_eq!(seen(), (3, true, true));
    cluster.wait(handle.read_barrier()).unwrap();
}

#[test]
fn results_without_a_certificate_are_bounded() {
    let megabyte = 1 << 20;
    let (results_max, bytes_max) = UNCERTIFIED_LIMITS;
    for (bytes, count) in [(1, results_max / 3), (megabyte, bytes_max >> 20)] {
        let (mut cluster, handle) = certifying();
        let writes: Vec<_> = (0..count + 2).map(|_| write(&mut cluster, bytes)).collect();
        assert!(Internals(&handle).uncertified_results() < count, "{bytes} bytes");
        let (index, is_answered) = writes.last().unwrap();
        handle.certify(*index);
        assert!(is_answered.load(SeqCst) && !writes[0].1.load(SeqCst), "{bytes} bytes");
        assert_eq!(handle.reader().applied().index, *index);
    }
}

#[test]
fn signed_directory_decides_a_first_contact_only() {
    let (_cluster, handle) = fixed();
    let admits = |peer, directory| {
        let peer_info = PeerInfo { directory: DirectoryId(directory), command_version: 4 };
        handle.admits(NodeId(peer), peer_info)
    };
    assert_eq!(admits(1, 10), Admission::Admitted);
    handle.set_signed_directories([(1, [11].into()), (2, [20].into())].into());
    assert_eq!(admits(1, 10), Admission::Admitted);
    assert_eq!([admits(2, 21), admits(2, 20)], [Admission::OtherDirectory, Admission::Admitted]);
}
