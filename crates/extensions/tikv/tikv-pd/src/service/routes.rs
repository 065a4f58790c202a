//! The table of HTTP routes, with the query parameters that each takes. Any other is refused.

use http::{Method, StatusCode, request::Parts};

use super::request::{Failure, bad_request, pairs};

/// One row of [`ROUTES`].
pub(crate) struct RouteSpec {
    route: HttpRoute,
    pub(crate) method: &'static str,
    /// Relative to `/pd/api/`, or absolute. `*` stands for one step, and `**` for the rest.
    pub(crate) paths: &'static [&'static str],
    pub(crate) parameters: &'static [&'static str],
}

/// The routes whose parameter may be given more than once.
const REPEATABLE: [HttpRoute; 4] =
    [HttpRoute::Stores, HttpRoute::CheckStores, HttpRoute::Operators, HttpRoute::HotRegions];

macro_rules! routes {
    ($($route:ident: $method:literal $($path:literal)|+ $(, $($parameter:literal)+)?;)*) => {
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub(super) enum HttpRoute {
            $($route),*
        }

        pub(crate) const ROUTES: &[RouteSpec] = &[$(RouteSpec {
            route: HttpRoute::$route,
            method: $method,
            paths: &[$($path),+],
            parameters: &[$($($parameter),+)?],
        }),*];
    };
}

routes! {
    Ping: "GET" "/pd/ping" | "v1/ping" | "/status";
    Ready: "GET" "v2/ready", "verbose";
    Version: "GET" "v1/version" | "v1/status";
    Health: "GET" "v1/health" | "/pd/health";
    Cluster: "GET" "v1/cluster";
    ClusterStatus: "GET" "v1/cluster/status";
    Members: "GET" "v1/members";
    Leader: "GET" "v1/leader";
    MoveLeader: "POST" "v1/leader/resign" | "v1/leader/transfer/*";
    Config: "GET" "v1/config" | "v1/config/*";
    SetConfig: "POST" "v1/config" | "v1/config/schedule" | "v1/config/replicate";
    Stores: "GET" "v1/stores", "state";
    CheckStores: "GET" "v1/stores/check", "state";
    Store: "GET" "v1/store/*";
    DeleteStore: "DELETE" "v1/store/*", "force";
    SetStoreState: "POST" "v1/store/*/state", "state";
    SetLabels: "POST" "v1/store/*/label";
    RemoveTombstones: "DELETE" "v1/stores/remove-tombstone";
    Limits: "GET" "v1/stores/limit", "type";
    SetLimits: "POST" "v1/stores/limit";
    Labels: "GET" "v1/labels";
    LabelledStores: "GET" "v1/labels/stores", "name" "value";
    Schedulers: "GET" "v1/schedulers", "status";
    AddScheduler: "POST" "v1/schedulers" | "v1/scheduler-config/evict-leader-scheduler/config";
    RemoveScheduler: "DELETE" "v1/schedulers/*";
    EvictedStores: "GET" "v1/scheduler-config/evict-leader-scheduler/list";
    EndEviction: "DELETE" "v1/scheduler-config/evict-leader-scheduler/delete/*";
    Operators: "GET" "v1/operators", "kind";
    Operator: "GET" "v1/operators/*";
    AddOperator: "POST" "v1/operators";
    CancelOperators: "DELETE" "v1/operators" | "v1/operators/*";
    Regions: "GET" "v1/regions";
    ScanRegions: "GET" "v1/regions/key", "key" "end_key" "limit" "format";
    StoreRegions: "GET" "v1/regions/store/*";
    CheckRegions: "GET" "v1/regions/check/*";
    RegionById: "GET" "v1/region/id/*";
    RegionByKey: "GET" "v1/region/key/**", "format";
    HotRegions: "GET" "v1/hotspot/regions/*", "store_id";
    HotStores: "GET" "v1/hotspot/stores";
    MinResolvedTs: "GET" "v1/min-resolved-ts", "scope";
    SafePoints: "GET" "v1/gc/safepoint";
    DeleteSafePoint: "DELETE" "v1/gc/safepoint/**";
    ResetTs: "POST" "v1/admin/reset-ts";
    Keyspaces: "GET" "v2/keyspaces", "page_token" "limit";
    CreateKeyspace: "POST" "v2/keyspaces";
    Keyspace: "GET" "v2/keyspaces/*", "force_refresh_group_id";
    KeyspaceById: "GET" "v2/keyspaces/id/*";
    SetKeyspaceState: "PUT" "v2/keyspaces/*/state";
    Load: "GET" "v1/quorate/load", "limit";
    Plans: "GET" "v1/quorate/plans";
    ApprovePlan: "POST" "v1/quorate/plans/*/approve";
    CancelPlan: "POST" "v1/quorate/plans/*/cancel";
    Origins: "GET" "v1/quorate/origins";
    PlanRecovery: "GET" "v1/quorate/recovery", "lost" "damaged" "keyspaces" "keep_safe_point";
    Recover: "POST" "v1/quorate/recovery", "lost" "damaged" "keyspaces" "keep_safe_point";
    Rules: "GET" "v1/quorate/rules";
    SetRules: "POST" "v1/quorate/rules";
    Settings: "GET" "v1/quorate/settings";
    SetSetting: "POST" "v1/quorate/settings";
    ReleaseSafePoint: "POST" "v1/quorate/safe-points/release";
    Scheduler: "GET" "v1/quorate/scheduler";
    SetScheduler: "POST" "v1/quorate/scheduler";
    DrainStatus: "GET" "v1/quorate/stores/*/drain";
    Drain: "POST" "v1/quorate/stores/*/drain";
    Undrain: "POST" "v1/quorate/stores/*/undrain";
    EvictionStatus: "GET" "v1/quorate/stores/*/evict";
    Evict: "POST" "v1/quorate/stores/*/evict";
    Unevict: "POST" "v1/quorate/stores/*/unevict";
}

/// The request's route, and the part of its path that a `*` stands for.
pub(super) fn find(head: &Parts) -> Result<(HttpRoute, &str), Failure> {
    let path = head.uri.path();
    let path = path.strip_prefix("/pd/api/").unwrap_or(path);
    let mut specs = ROUTES.iter().filter(|spec| head.method == spec.method);
    let found =
        specs.find_map(|spec| Some((spec, spec.paths.iter().find_map(|it| argument(it, path))?)));
    let (spec, argument) = found.ok_or_else(|| unserved(head, path))?;
    let mut seen = Vec::new();
    for (name, _) in pairs(head) {
        if !spec.parameters.contains(&name) {
            let known = spec.parameters;
            return Err(bad_request(format!(
                "the parameter {name:?} is not supported: this route takes {known:?}"
            )));
        }
        if !REPEATABLE.contains(&spec.route) && seen.contains(&name) {
            return Err(bad_request(format!("the parameter {name:?} is given twice")));
        }
        seen.push(name);
    }
    Ok((spec.route, argument))
}

fn argument<'p>(pattern: &str, path: &'p str) -> Option<&'p str> {
    match pattern.split_once('*') {
        None => (pattern == path).then_some(""),
        Some((before, "*")) => path.strip_prefix(before),
        Some((before, after)) => {
            let step = path.strip_prefix(before)?.strip_suffix(after)?;
            (!step.is_empty() && !step.contains('/')).then_some(step)
        }
    }
}

/// A change never gets 404, which tiup and tidb-operator take for "already removed".
fn unserved(head: &Parts, path: &str) -> Failure {
    let hints = [
        ("v1/members/", ": use `quorate ctl member`"),
        ("v1/store/", ": labels come from --tikv-labels, and all stores have one limit"),
        ("v1/schedulers/", ": use `quorate ctl region scheduler`"),
        ("v1/config/rule", ": use `quorate ctl place`"),
        ("v1/admin/unsafe/", ": use `quorate ctl store recover`"),
    ];
    let hint = hints.iter().find(|(prefix, _)| path.starts_with(prefix)).map_or("", |it| it.1);
    let is_read = head.method == Method::GET;
    let status = if is_read { StatusCode::NOT_FOUND } else { StatusCode::NOT_IMPLEMENTED };
    Failure(status, format!("Quorate does not serve {} {}{hint}", head.method, head.uri.path()))
}
