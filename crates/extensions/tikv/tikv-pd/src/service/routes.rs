//! The table of HTTP routes, with the rules and the query parameters of each. Any other is refused.

use http::{Method, StatusCode, header::ORIGIN, request::Parts};
use quorate_calls::{Rules, store_rules};

use super::request::{Failure, bad_request, pairs};

/// One HTTP route of PD's API.
#[derive(Debug)]
pub struct RouteSpec {
    route: HttpRoute,
    /// Its name in the log.
    pub name: &'static str,
    /// Its HTTP method.
    pub method: &'static str,
    /// Relative to `/pd/api/`, or absolute. `*` stands for one step, and `**` for the rest.
    pub paths: &'static [&'static str],
    pub(crate) parameters: &'static [&'static str],
    /// The store's gate enforces them.
    pub rules: Rules,
}

/// The routes whose parameter may be given more than once.
const REPEATABLE: [HttpRoute; 4] =
    [HttpRoute::Stores, HttpRoute::CheckStores, HttpRoute::Operators, HttpRoute::HotRegions];

macro_rules! routes {
    ($($route:ident: $method:literal $($path:literal)|+ $(, $($parameter:literal)+)?
       [$($rule:tt)+];)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum HttpRoute {
            $($route),*
        }

        /// Every HTTP route of PD's API.
        pub const ROUTES: &[RouteSpec] = &[$(RouteSpec {
            route: HttpRoute::$route,
            name: stringify!($route),
            rules: store_rules!($($rule)+),
            method: $method,
            paths: &[$($path),+],
            parameters: &[$($($parameter),+)?],
        }),*];
    };
}

// In brackets: permission, audit.
routes! {
    Ping: "GET" "/pd/ping" | "v1/ping" | "/status" [StoreLookup Never];
    Ready: "GET" "v2/ready", "verbose" [StoreLookup Never];
    Version: "GET" "v1/version" | "v1/status" [StoreLookup Never];
    Health: "GET" "v1/health" | "/pd/health" [StoreLookup Never];
    Cluster: "GET" "v1/cluster" [StoreLookup Never];
    ClusterStatus: "GET" "v1/cluster/status" [StoreLookup Never];
    Members: "GET" "v1/members" [StoreLookup Never];
    Leader: "GET" "v1/leader" [StoreLookup Never];
    MoveLeader: "POST" "v1/leader/resign" | "v1/leader/transfer/*" [Maintenance Always];
    Config: "GET" "v1/config" | "v1/config/*" [StoreLookup Never];
    SetConfig: "POST" "v1/config" | "v1/config/schedule" | "v1/config/replicate" [Root Always];
    Stores: "GET" "v1/stores", "state" [StoreLookup Never];
    CheckStores: "GET" "v1/stores/check", "state" [StoreLookup Never];
    Store: "GET" "v1/store/*" [StoreLookup Never];
    DeleteStore: "DELETE" "v1/store/*", "force" [Root Always];
    SetStoreState: "POST" "v1/store/*/state", "state" [Root Always];
    SetLabels: "POST" "v1/store/*/label" [Root Always];
    RemoveTombstones: "DELETE" "v1/stores/remove-tombstone" [Root Always];
    Limits: "GET" "v1/stores/limit", "type" [StoreLookup Never];
    SetLimits: "POST" "v1/stores/limit" [Root Always];
    Labels: "GET" "v1/labels" [StoreLookup Never];
    LabelledStores: "GET" "v1/labels/stores", "name" "value" [StoreLookup Never];
    Schedulers: "GET" "v1/schedulers", "status" [StoreLookup Never];
    AddScheduler: "POST" "v1/schedulers" | "v1/scheduler-config/evict-leader-scheduler/config"
        [Maintenance Always];
    RemoveScheduler: "DELETE" "v1/schedulers/*" [Maintenance Always];
    EvictedStores: "GET" "v1/scheduler-config/evict-leader-scheduler/list" [StoreLookup Never];
    EndEviction: "DELETE" "v1/scheduler-config/evict-leader-scheduler/delete/*"
        [Maintenance Always];
    Operators: "GET" "v1/operators", "kind" [StoreMonitor Never];
    Operator: "GET" "v1/operators/*" [StoreLookup Never];
    AddOperator: "POST" "v1/operators", "force" [Root Always];
    CancelOperators: "DELETE" "v1/operators" | "v1/operators/*" [Maintenance Always];
    Regions: "GET" "v1/regions" [StoreMonitor Never];
    ScanRegions: "GET" "v1/regions/key", "key" "end_key" "limit" "format" [StoreLookup Never];
    StoreRegions: "GET" "v1/regions/store/*", "type" [StoreMonitor Never];
    CheckRegions: "GET" "v1/regions/check/*" [StoreMonitor Never];
    RegionById: "GET" "v1/region/id/*" [StoreLookup Never];
    RegionByKey: "GET" "v1/region/key/**", "format" [StoreLookup Never];
    HotRegions: "GET" "v1/hotspot/regions/*", "store_id" [StoreMonitor Never];
    HotStores: "GET" "v1/hotspot/stores" [StoreMonitor Never];
    MinResolvedTs: "GET" "v1/min-resolved-ts", "scope" [StoreLookup Never];
    SafePoints: "GET" "v1/gc/safepoint" [StoreLookup Never];
    DeleteSafePoint: "DELETE" "v1/gc/safepoint/**" [Root Always];
    ResetTs: "POST" "v1/admin/reset-ts" [Root Always];
    Keyspaces: "GET" "v2/keyspaces", "page_token" "limit" [StoreLookup Never];
    CreateKeyspace: "POST" "v2/keyspaces" [Root Always];
    Keyspace: "GET" "v2/keyspaces/*", "force_refresh_group_id" [StoreLookup Never];
    KeyspaceById: "GET" "v2/keyspaces/id/*" [StoreLookup Never];
    SetKeyspaceState: "PUT" "v2/keyspaces/*/state" [Root Always];
    Load: "GET" "v1/quorate/load", "limit" [StoreMonitor Never];
    Plans: "GET" "v1/quorate/plans" [StoreMonitor Never];
    ApprovePlan: "POST" "v1/quorate/plans/*/approve" [Maintenance Always];
    CancelPlan: "POST" "v1/quorate/plans/*/cancel" [Maintenance Always];
    Origins: "GET" "v1/quorate/origins" [StoreMonitor Never];
    PlanRecovery: "GET" "v1/quorate/recovery", "lost" "damaged" "keyspaces" "keep_safe_point"
        [StoreMonitor Never];
    Recover: "POST" "v1/quorate/recovery", "lost" "damaged" "keyspaces" "keep_safe_point"
        [Root Always];
    Rules: "GET" "v1/quorate/rules" [StoreLookup Never];
    SetRules: "POST" "v1/quorate/rules", "force" [Root Always];
    Settings: "GET" "v1/quorate/settings" [StoreLookup Never];
    SetSetting: "POST" "v1/quorate/settings" [Root Always];
    ReleaseSafePoint: "POST" "v1/quorate/safe-points/release" [Root Always];
    ResumeGc: "POST" "v1/quorate/safe-points/resume" [Root Always];
    Scheduler: "GET" "v1/quorate/scheduler" [StoreLookup Never];
    SetScheduler: "POST" "v1/quorate/scheduler" [Maintenance Always];
    DrainStatus: "GET" "v1/quorate/stores/*/drain" [StoreLookup Never];
    Drain: "POST" "v1/quorate/stores/*/drain" [Root Always];
    Undrain: "POST" "v1/quorate/stores/*/undrain" [Root Always];
    EvictionStatus: "GET" "v1/quorate/stores/*/evict" [StoreLookup Never];
    Evict: "POST" "v1/quorate/stores/*/evict" [Maintenance Always];
    Unevict: "POST" "v1/quorate/stores/*/unevict" [Maintenance Always];
}

impl RouteSpec {
    /// The request's route, and the part of its path that a `*` stands for.
    pub fn find(head: &Parts) -> Option<(&'static Self, &str)> {
        let path = relative_path(head);
        let mut specs = ROUTES.iter().filter(|spec| head.method == spec.method);
        specs.find_map(|spec| Some((spec, spec.paths.iter().find_map(|it| argument(it, path))?)))
    }
}

fn relative_path(head: &Parts) -> &str {
    let path = head.uri.path();
    path.strip_prefix("/pd/api/").unwrap_or(path)
}

/// [`RouteSpec::find`], with a check of the request's origin and of the query's parameters.
pub(super) fn find(head: &Parts) -> Result<(HttpRoute, &str), Failure> {
    if head.method != Method::GET && head.headers.contains_key(ORIGIN) {
        let why = "a web page may not change the cluster through PD's routes";
        return Err(Failure(StatusCode::FORBIDDEN, why.into()));
    }
    let (spec, argument) = RouteSpec::find(head).ok_or_else(|| unserved(head))?;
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
fn unserved(head: &Parts) -> Failure {
    let path = relative_path(head);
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
