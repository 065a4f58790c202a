//! `tikv-auth` in clusters that an earlier release has left without a choice.

use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{
    Command, FEATURE_LEVEL_PROMISES, FEATURE_LEVEL_TIKV_AUTH, StoreChange, StoreCommand,
    StoreFounding,
    auth::{AuthChange, Caller, ROOT, tikv_opt_out},
};

use crate::testing::{Cluster, at_level};

const LEVEL_BEFORE: u8 = FEATURE_LEVEL_TIKV_AUTH - 1;

fn all_serve(cluster: &Cluster) -> bool {
    (0..3).all(|number| cluster.handle(number).serves())
}

fn as_root(cluster: &mut Cluster, command: Command) {
    let leader = cluster.leader();
    cluster.propose(leader, &Command::By(Caller::certified(ROOT), Box::new(command))).unwrap();
}

fn earlier_cluster(level: u8, has_stores: bool, has_auth: bool) -> Cluster {
    let mut cluster = Cluster::new(3, &at_level(level));
    cluster.run_until(all_serve);
    let leader = cluster.leader();
    if has_stores {
        let members = vec![cluster.handle(leader).membership().me.0];
        let change = Some(StoreChange::Found(StoreFounding { cluster_id: 1, nonce: 1, members }));
        cluster.propose(leader, &Command::Stores(StoreCommand { change })).unwrap();
    }
    while let Some(change) = cluster.handle(leader).users().next_to_enable().filter(|_| has_auth) {
        cluster.propose(leader, &change.into()).unwrap();
    }
    cluster
}

/// Returns whether `tikv-auth` is on afterwards, or the refusal.
fn finalize(cluster: &mut Cluster, level: u8) -> Result<bool, String> {
    let leader = cluster.leader();
    let handle = cluster.handle(leader);
    let raised = cluster.wait(handle.raise_level(Some(&Caller::certified(ROOT)), level.into()));
    raised.map(|()| handle.users().tenants().tikv_auth()).map_err(|error| error.to_string())
}

#[test]
fn finalize_asks_only_a_cluster_with_authentication_and_stores() {
    for (has_stores, has_auth) in [(true, false), (false, true)] {
        let mut cluster = earlier_cluster(LEVEL_BEFORE, has_stores, has_auth);
        assert_eq!(finalize(&mut cluster, FEATURE_LEVEL_TIKV_AUTH), Ok(true));
    }
    for is_on in [false, true] {
        let mut cluster = earlier_cluster(FEATURE_LEVEL_PROMISES, true, true);
        let refusal = finalize(&mut cluster, FEATURE_LEVEL_TIKV_AUTH).unwrap_err();
        assert!(refusal.contains("`quorate ctl upgrade finalize 8` first"), "{refusal}");
        assert_eq!(cluster.handle(0).reader().feature_level().unwrap(), FEATURE_LEVEL_PROMISES);
        assert_eq!(finalize(&mut cluster, LEVEL_BEFORE), Ok(false));
        let refusal = finalize(&mut cluster, FEATURE_LEVEL_TIKV_AUTH).unwrap_err();
        assert!(refusal.contains("tikv-auth off") && !refusal.contains("first"), "{refusal}");
        let on = AuthChange::TikvAuth(true).into();
        as_root(&mut cluster, if is_on { on } else { Command::Setting(tikv_opt_out(0)) });
        assert_eq!(finalize(&mut cluster, FEATURE_LEVEL_TIKV_AUTH), Ok(is_on));
    }
}

#[test]
fn initial_auth_protects_existing_stores_only_if_it_turns_authentication_on() {
    for had_auth in [false, true] {
        let mut cluster = earlier_cluster(LEVEL_BEFORE, true, had_auth);
        for number in 0..3 {
            cluster.config_mut(number).has_initial_auth = true;
        }
        cluster.crash_all();
        cluster.run_until(all_serve);
        let leader = cluster.leader();
        let auth = cluster.handle(leader).users();
        assert!(auth.is_enabled());
        assert_eq!(auth.tenants().tikv_auth(), !had_auth);
    }
}
