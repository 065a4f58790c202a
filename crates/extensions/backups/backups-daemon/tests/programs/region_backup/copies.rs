//! Full copies in a repository hold the regions too.

use std::fs;

use quorate_test_support::wait_until;

use super::{cluster::Cluster, encrypted::run, whole::restored};
use crate::process::text;

#[test]
fn copies_by_hand_and_on_a_schedule_restore_both_apis() {
    let home = tempfile::tempdir().unwrap();
    let at = text(home.path());
    let home = home.path();
    run(home, "backup keygen a").unwrap();
    let flags = format!(
        "--backup-dir=file://{at}/scheduled --backup-interval=1s --backup-encrypt-to={at}/a.pub"
    );
    let refused = run(home, &format!("server {flags} --backup-regions-keep=3")).unwrap_err();
    assert!(refused.contains("drop --backup-regions-keep"), "{refused}");
    let source = Cluster::start(1, &flags);
    source.ctl_at_last("raw put raw value");
    source.ctl_at_last("put etcd value");
    let saved = run(home, &format!("backup save saved --endpoints {}", source.endpoints[0]));
    assert!(saved.as_ref().unwrap().contains("tikv.settings"), "{saved:?}");
    // The second copy from now on begins after the writes.
    let log = || fs::read_to_string(source.path("log")).unwrap();
    let count = || log().matches("saved a copy and read it back").count();
    let before = count();
    wait_until("two more copies", || count() >= before + 2);
    drop(source);
    for backup in ["saved", "scheduled --to-latest --decrypt-with a.key"] {
        let target = restored(home, 1, backup);
        assert_eq!(target.ctl_at_last("get etcd"), "etcd\nvalue\n");
        assert!(target.ctl_at_last("raw get raw").contains("value"), "{backup}");
    }
}
