//! The protections that pass through a backup.

use std::{path::Path, sync::Arc};

use quorate_etcd_api::{
    backend::{Backend, ServerError},
    layers::BackendLayers,
};
use quorate_etcd_disk::backup::{Database, Export, NewMember, restore};
use quorate_etcd_kv::{COMMAND_VERSION, Command};
use quorate_etcd_server::{
    ServerConfig, identity,
    testing::{Cluster, Internals},
};
use quorate_vfs::MemoryVfs;

use super::{account, in_mode};

#[test]
fn restored_accountable_cluster_keeps_its_revocations_and_certifies_again() {
    use quorate_accountable::RegistryChange::{CertifyCommits, Register, Revoke};

    let fix_mode = |cluster: &mut Cluster| {
        cluster.leader();
        cluster.pass_ms(1_000);
        let handle = account(cluster, 0);
        cluster.wait(handle.raise_level(None, COMMAND_VERSION.into())).unwrap();
        cluster.propose(0, &Command::Accountable(Register(Vec::new()).encode().into())).unwrap();
        handle
    };
    let certifies = |cluster: &Cluster| cluster.handle(0).certifies_commits();
    let small = ServerConfig { wal_segment_bytes: Some(64 << 10), ..ServerConfig::default() };
    let mut cluster = Cluster::new(1, &in_mode(small));
    let old = fix_mode(&mut cluster);
    old.change_key_registry(&Revoke(vec![7]));
    old.change_key_registry(&CertifyCommits);
    cluster.run_until(certifies);
    let member = Internals(&old);
    // No accountant runs here, so the member would serve only the state before the switch.
    let state = quorate_etcd_kv::Reader::clone(&member.applied());
    let disk = MemoryVfs::new();
    let path = Path::new("backup");
    Export::new(state, old.provenance()).save(&disk, path).unwrap();
    let backup = Database::open(&disk, path).unwrap();
    let config = member.config();
    let initial_member =
        NewMember { bump_revisions: 0, ..NewMember::new(identity(config).unwrap()) };
    let load = |engine| backup.load(engine);
    restore(&(Arc::new(disk.clone()) as _), &config.data_dir, initial_member, load, &mut |_| {})
        .unwrap();
    cluster.put_back(0, disk);

    let new = account(&cluster, 0);
    assert_eq!(new.inherited_revocations(), [[7]]);
    cluster.pass_ms(5_000);
    new.change_key_registry(&Register(Vec::new()));
    cluster.pass_ms(1_000);
    // The replicated registry is that of a member of 0.2.0, which inherits nothing.
    assert!(new.key_registry().unwrap().revocations.is_empty());
    assert!(!certifies(&cluster));
    let refuses =
        || matches!(BackendLayers::admit_client(&*new), Err(ServerError::RestoreUnfinished(_)));
    assert!(refuses());
    new.resume_certified_commits();
    cluster.run_until(certifies);
    assert!(refuses(), "no majority has signed the state yet");
    new.certify(u64::MAX);
    assert!(!refuses());
}
