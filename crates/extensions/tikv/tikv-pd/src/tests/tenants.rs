//! What a user whose roles are enforced can make placement do.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use quorate_rpc::{ClientConnection, ClientInfo, ClientTransport, Code, Status};
use quorate_tikv_proto::pdpb;

use super::{
    cluster::{Cluster, boundary},
    duties::examine,
};
use crate::{
    ClientRights, Duty, RateLimit, RoleGrants, SettingName, StoreAccess,
    service::{
        bounds::ClientView,
        permissions::{self, Guarded},
        regions,
    },
};

/// Every client has these rights.
#[derive(Debug)]
struct FixedAccess(Result<Option<Arc<ClientRights>>, &'static str>);

impl StoreAccess for FixedAccess {
    fn rights(&self, _: &ClientInfo) -> Result<Option<Arc<ClientRights>>, Status> {
        self.0.clone().map_err(Status::permission_denied)
    }

    fn is_member<'a>(&'a self, _: &'a ClientInfo) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }
}

impl From<ClientRights> for FixedAccess {
    fn from(rights: ClientRights) -> Self {
        Self(Ok(Some(Arc::new(rights))))
    }
}

/// Admits work of placement while it has counted none.
#[derive(Debug, Default)]
struct Counter(Arc<AtomicU64>);

impl RateLimit for Counter {
    fn admit(&self, _: Option<u64>) -> bool {
        false
    }

    fn admit_logged(&self, _: u64) -> bool {
        false
    }

    fn admit_placement(&self, requests: u64) -> bool {
        self.0.fetch_add(requests, Relaxed) == 0
    }
}

/// May write the keys that begin with "t".
fn tenant() -> ClientRights {
    let writable = [(Bytes::from("t"), Bytes::from("u"))].into_iter().collect();
    let role = RoleGrants { writable, ..RoleGrants::default() };
    ClientRights { grants: Some(vec![Arc::new(role)]), ..ClientRights::default() }
}

fn with_rate(counted: &Arc<AtomicU64>) -> ClientRights {
    ClientRights { rate: Some(Box::new(Counter(Arc::clone(counted)))), ..tenant() }
}

/// A raw client and a transaction of `user` use one connection to store 1.
fn share(cluster: &mut Cluster, user: &str, access: FixedAccess) -> Arc<ClientConnection> {
    let info = ClientInfo { common_name: Some(user.into()), ..ClientInfo::default() };
    let connection = Arc::new(ClientTransport::default()).connect(info);
    let view = ClientView::new(&connection, &(Arc::new(access) as _));
    let core = cluster.core(1);
    let request = pdpb::GetRegionRequest { header: None, region_key: "t".into() };
    cluster.run(regions::get_region(&core, &view, request)).unwrap();
    view.note_timestamp(&core);
    connection
}

#[test]
fn shared_connection_of_a_tenant_is_reported_and_changes_no_setting() {
    for trusted in [FixedAccess(Ok(None)), ClientRights::default().into()] {
        let mut cluster = Cluster::at_level(5, 3, 2, |_| {});
        cluster.run(cluster.core(1).refresh()).unwrap();
        let red = share(&mut cluster, "red", tenant().into());
        let _gone = share(&mut cluster, "gone", FixedAccess(Err("deleted")));
        cluster.pass(5);
        let splits = |cluster: &Cluster| cluster.core(1).known_setting(SettingName::RawSplits);
        assert_eq!(splits(&cluster), 1);
        assert!(examine(&cluster, 1).1.contains(r#"to PD: "gone", "red"."#));
        drop(red);
        assert!(examine(&cluster, 1).1.contains(r#"to PD: "gone"."#));

        share(&mut cluster, "root", trusted);
        cluster.until("the setting", |it| splits(it) == 0);
        assert!(!examine(&cluster, 1).1.contains("gone"));
    }
}

#[test]
fn store_remembers_the_newest_shared_connections() {
    let cluster = Cluster::new(1, 1);
    let transport = Arc::new(ClientTransport::default());
    let connect = |nth: usize| {
        let common_name = Some(nth.to_string().into());
        let connection = transport.connect(ClientInfo { common_name, ..ClientInfo::default() });
        cluster.core(1).note_shared_connection_of_tenant(Arc::downgrade(&connection));
        connection
    };
    let _open: Vec<_> = (0..=256).map(connect).collect();
    let users = cluster.core(1).tenants_that_share();
    assert!(users.len() == 256 && users.contains("\"256\""));
}

#[test]
fn regions_and_large_batches_of_timestamps_count_against_the_rate() {
    let cluster = Cluster::new(1, 1);
    let counted = Arc::<AtomicU64>::default();
    let access = FixedAccess::from(with_rate(&counted));
    let client = ClientInfo::default();
    let check = |request: &dyn Guarded| {
        let checked = permissions::check(&access, &cluster.running[&1].agent, &client, request);
        checked.now_or_never().unwrap().err().map(|status| status.code())
    };
    let split_keys = vec![boundary("t1"), boundary("t2"), boundary("t3")];
    let split = pdpb::SplitRegionsRequest { split_keys: split_keys.clone(), ..<_>::default() };
    let both = pdpb::SplitAndScatterRegionsRequest { split_keys, ..<_>::default() };
    let one = pdpb::ScatterRegionRequest::default();
    let two = pdpb::ScatterRegionRequest { regions_id: vec![7, 8], ..<_>::default() };
    for (request, cost) in [(&split as &dyn Guarded, 3), (&both, 6), (&one, 1), (&two, 2)] {
        counted.store(0, Relaxed);
        assert_ne!(check(request), Some(Code::ResourceExhausted));
        assert_eq!(counted.load(Relaxed), cost);
        assert_eq!(check(request), Some(Code::ResourceExhausted));
    }
    assert_eq!(check(&pdpb::UpdateGcSafePointRequest::default()), None);

    counted.store(0, Relaxed);
    let is_granted = |count| {
        let request = pdpb::TsoRequest { count, ..<_>::default() };
        permissions::charge_timestamps(&access, &client, request).is_ok()
    };
    assert!(is_granted(u32::MAX));
    assert_eq!(counted.load(Relaxed), 512);
    assert!(is_granted(255) && !is_granted(256));
}

#[test]
fn tenant_with_a_rate_splits_its_keys_into_at_most_1024_regions() {
    let mut cluster = Cluster::new(1, 1);
    cluster.timestamp(1);
    cluster.run(cluster.core(1).split(&["s", "t0", "tz"].map(boundary))).unwrap();
    cluster.until("the regions", |it| it.table(1).is_some_and(|all| all.len() > 3));
    let may_split = |rights: ClientRights, count| {
        let bounds: Vec<_> = (0..count).map(|nth| boundary(&format!("t{nth}"))).collect();
        rights.require_split(&cluster.running[&1].agent, &bounds).is_ok()
    };
    let rated = || with_rate(&Arc::default());
    assert!(may_split(rated(), 1_023) && !may_split(rated(), 1_024));
    assert!(may_split(tenant(), 2_000));
    assert!(may_split(ClientRights { duties: vec![Duty::Maintenance], ..rated() }, 2_000));
}

#[test]
fn tenant_splits_and_scatters_only_regions_with_a_bound_of_its_own() {
    let mut cluster = Cluster::new(1, 1);
    cluster.timestamp(1);
    let bounds = ["r", "s", "t5", "v"].map(boundary);
    cluster.run(cluster.core(1).split(&bounds)).unwrap();
    cluster.until("the regions", |it| it.table(1).is_some_and(|all| all.len() > 4));
    let may = |request: &dyn Guarded| request.permit(&tenant(), &cluster.running[&1].agent).is_ok();
    let table = cluster.table(1).unwrap();
    let id = |start: &Bytes| table.iter().find(|it| it.region.start == start).unwrap().region.id.0;
    let one = |start| may(&pdpb::ScatterRegionRequest { region_id: id(start), ..<_>::default() });
    assert_eq!(bounds.each_ref().map(one), [false, true, true, false]);
    for (starts, is_own) in [(&bounds[1..3], true), (&bounds[1..], false)] {
        let regions_id = starts.iter().map(id).collect();
        assert_eq!(may(&pdpb::ScatterRegionRequest { regions_id, ..<_>::default() }), is_own);
    }
    for (key, is_own) in [("t1", true), ("u", false)] {
        let keys = || vec![boundary("t0"), boundary(key)];
        let split = pdpb::SplitRegionsRequest { split_keys: keys(), ..<_>::default() };
        let both = pdpb::SplitAndScatterRegionsRequest { split_keys: keys(), ..<_>::default() };
        assert_eq!([may(&split), may(&both)], [is_own; 2]);
    }
}

#[test]
fn service_safe_points_need_the_role_that_fits_their_name() {
    let cluster = Cluster::new(1, 1);
    let may = |duty, name: &'static str| {
        let rights = ClientRights { duties: vec![duty], ..tenant() };
        let request =
            pdpb::UpdateServiceGcSafePointRequest { service_id: name.into(), ..<_>::default() };
        request.permit(&rights, &cluster.running[&1].agent).is_ok()
    };
    let names = |duty| ["job", "gc_worker", "quorate-archive"].map(|name| may(duty, name));
    assert_eq!(names(Duty::Monitoring), [false; 3]);
    assert_eq!(names(Duty::Maintenance), [true, true, false]);
    assert_eq!(names(Duty::Backup), [true, false, true]);
}
