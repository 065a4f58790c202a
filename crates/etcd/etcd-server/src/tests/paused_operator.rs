//! The operator's calls at a member that has paused.

use quorate_etcd_api::backend::{Backend, PeerView, ServerError, SnapshotPage};
use quorate_etcd_kv::{Command, auth::AuthChange};
use quorate_etcd_proto::etcdserverpb::{AlarmRequest, PutRequest};

use super::redirect::with_ports;
use super::room::{FULL, pause};
use crate::testing::Cluster;

/// A cluster whose snapshot has several pages, a member that serves, and one that has paused.
fn with_pause() -> (Cluster, usize, usize) {
    let (mut cluster, [leader, _, full]) = with_ports();
    pause(&mut cluster, full, FULL);
    let value = vec![7; 600_000].into();
    let put = PutRequest { key: "later".into(), value, ..PutRequest::default() };
    cluster.propose(leader, &Command::Put(put)).unwrap();
    let handle = cluster.handle(full);
    cluster.run_until(|_| handle.0.redirect.facts.lock().consultable.is_some());
    (cluster, leader, full)
}

fn consult(cluster: &mut Cluster, number: usize) -> Result<PeerView, ServerError> {
    cluster.wait(cluster.handle(number).consult_peer()).map(Option::unwrap)
}

fn page(cluster: &mut Cluster, view: &PeerView, number: u64) -> Result<SnapshotPage, String> {
    cluster.wait((view.snapshot)(number)).map_err(|error| error.to_string())
}

#[test]
fn paused_member_tells_what_was_written_since_its_pause() {
    let (mut cluster, leader, full) = with_pause();
    let alarm = AlarmRequest { action: 1, member_id: 9, alarm: 1 };
    cluster.propose(leader, &Command::Alarm(alarm)).unwrap();
    let view = consult(&mut cluster, full).unwrap();
    assert_eq!(view.members.len(), 3);
    assert_eq!(view.alarms[0].member_id, 9);
    let mut bytes = 0;
    for number in 0.. {
        let page = page(&mut cluster, &view, number).unwrap();
        bytes += page.bytes.len() as u64;
        if page.is_last {
            assert_eq!(bytes, page.size_bytes);
            break;
        }
    }
    assert!(bytes > 600_000);
    assert!(cluster.wait(cluster.handle(leader).consult_peer()).unwrap().is_none());
}

#[test]
fn paused_member_with_outdated_users_is_told_nothing() {
    let (mut cluster, leader, full) = with_pause();
    let view = consult(&mut cluster, full).unwrap();
    page(&mut cluster, &view, 0).unwrap();
    cluster.propose(leader, &AuthChange::RoleAdd("new".into()).into()).unwrap();
    let refusal = consult(&mut cluster, full).unwrap_err().to_string();
    assert!(refusal.contains("disk is full, and users or roles have changed"), "{refusal}");
    assert!(page(&mut cluster, &view, 1).unwrap_err().contains("have changed"));
}

#[test]
fn relayed_snapshots_are_few_and_end_without_their_clients() {
    let (mut cluster, _, full) = with_pause();
    let views = [(); 3].map(|()| consult(&mut cluster, full).unwrap());
    assert!(page(&mut cluster, &views[0], 0).is_ok() && page(&mut cluster, &views[1], 0).is_ok());
    assert!(page(&mut cluster, &views[2], 0).unwrap_err().contains("2 snapshots already"));
    assert!(page(&mut cluster, &views[1], 2).unwrap_err().contains("dropped"), "a page is lost");
    cluster.pass_ms(31_000);
    assert!(page(&mut cluster, &views[0], 1).unwrap_err().contains("dropped"));
}
