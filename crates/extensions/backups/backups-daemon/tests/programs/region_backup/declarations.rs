//! The declarations of the stores' rows, against the files before a backup and after its restore.

use std::sync::Arc;

use quorate_engine::{Carry, ReplicatedRows, assert_carried};
use quorate_test_support::wait_until;
use quorate_tikv_api::TikvMachine;
use quorate_tikv_client::physical_ms;
use quorate_tikv_proto::pdpb;
use quorate_tikv_store::{ReplayedStore, StoppedStore};
use quorate_vfs::RealVfs;

use super::{
    archive::{archived_until, shown},
    cluster::Cluster,
    encrypted::run,
    populate,
};
use crate::process::text;

fn stopped(cluster: &mut Cluster) -> ReplayedStore {
    cluster.members.clear();
    let dir = cluster.data_dirs()[0].join("member/quorate/store");
    let store = StoppedStore::open(&(Arc::new(RealVfs) as _), &dir).unwrap();
    StoppedStore::replay_all(vec![store], &TikvMachine).unwrap().remove(0)
}

#[test]
fn backup_and_archive_carry_each_kind_of_row_as_declared() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let mut source = Cluster::start(1, &format!("--archive-to={}/archive", text(home)));
    populate(&source);
    source.ctl_at_last("settings set tikv-move-rate 7");
    let client = source.client();
    client.put("long", &"v".repeat(1_000));
    let external = pdpb::SetExternalTimestampRequest {
        header: client.inner.pd().header(),
        timestamp: client.now(),
    };
    client.pd::<()>("/pdpb.PD/SetExternalTimestamp", &external);
    // Raw keys are restored as of the last round before the goal, so a whole round must pass.
    let archived_point = || {
        let now_ms = physical_ms(client.now());
        let has_passed = |part| archived_until(home, part) > Some(now_ms);
        source.ctl_at_last("put etcd value");
        wait_until("a round is archived", || has_passed("regions") && has_passed("stretches"));
        now_ms
    };
    archived_point();
    let goal = shown(archived_point());
    assert!(client.prewrite(&client.begin("open", 60_000), "open", "value"));
    let dir = source.data_dirs().remove(0);
    source.members.clear();
    run(home, &format!("backup save saved --data-dir {}", text(&dir))).unwrap();
    let before = stopped(&mut source);

    let declared = [
        quorate_tikv_placement::REPLICATED,
        quorate_tikv_txn::REPLICATED,
        quorate_tikv_store::REPLICATED,
    ];
    let check = |restore: &str, way: fn(&ReplicatedRows) -> Carry| {
        let prepare = |member: &str| drop(run(home, &format!("{restore} {member}")).unwrap());
        let mut target = Cluster::start_on(1, "", prepare);
        let pending = target.data_dirs()[0].join("member/quorate/restore.regions");
        wait_until("the regions are loaded", || !pending.exists());
        let after = stopped(&mut target);
        let unchecked = assert_carried(&declared.concat(), way, &*before.view, &*after.view);
        // The scheduler writes these only if the run is long enough for a merge.
        for name in unchecked.unwrap() {
            assert!(["PLAN_INDEX_ROW", "PLAN_ROWS", "DEPARTED_REGIONS"].contains(&name), "{name}");
        }
    };
    check("backup restore saved", |rows| rows.backup);
    check(&format!("archive restore archive --to-time {goal} --accept-older"), |rows| rows.archive);
}
