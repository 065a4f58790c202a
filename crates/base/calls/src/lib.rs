//! The rules that every RPC and HTTP route declares.
//!
//! A [`MethodSpec`] and a row of a table of routes cannot be made without [`Rules`], which have no
//! default. Servers, the proxy and `ctl` read them, and keep no lists of paths.

mod method;

pub use method::{MethodKind, MethodSpec, split_path};

/// How each mode treats one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The caller that it needs while authentication is on.
    pub permission: Permission,
    /// Its lines in the audit log.
    pub audit: Audit,
    /// Its handling by a client with a signing key.
    pub signing: Signing,
    /// Its handling by a proxy with `--namespace`.
    pub namespace: Namespace,
    /// Its handling by a witness.
    pub witness: Witness,
    /// Its handling by a site or a parent.
    pub site: Site,
    /// What it counts as against its user's rate.
    pub rate: Rate,
}

/// Makes [`Rules`] from one variant for each field, in the fields' order.
#[macro_export]
macro_rules! rules {
    ($permission:ident $audit:ident $signing:ident $(($why:expr))? $namespace:ident $witness:ident
     $site:ident $rate:ident) => {
        $crate::Rules {
            permission: $crate::Permission::$permission,
            audit: $crate::Audit::$audit,
            signing: $crate::Signing::$signing $(($why))?,
            namespace: $crate::Namespace::$namespace,
            witness: $crate::Witness::$witness,
            site: $crate::Site::$site,
            rate: $crate::Rate::$rate,
        }
    };
}

/// Makes the [`Rules`] of a call of TiKV's or PD's API. Regions are outside etcd's key space, so
/// these calls differ only in their permission, their audit and, if they name keys, their rate.
#[macro_export]
macro_rules! store_rules {
    ($permission:ident $audit:ident) => {
        $crate::store_rules!($permission $audit Exempt)
    };
    ($permission:ident $audit:ident $rate:ident) => {
        $crate::rules!($permission $audit Believes NotProxied Refuses Local $rate)
    };
}

/// The requirement that a call puts on its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// None; a token is ignored.
    Anybody,
    /// Any user.
    User,
    /// The role `root`.
    Root,
    /// `root`, or the built-in role for backups.
    Backup,
    /// `root`, or the built-in role for maintenance.
    Maintenance,
    /// `root`, or any built-in role. The handler requires `root` for a request that changes state.
    Monitoring,
    /// It depends on the keys, lease, user, site or signature in the request: the handler checks.
    ByRequest,
    /// Admission to TiKV's API: a certificate, which must be a user's while `tikv-auth` is on.
    StoreClient,
    /// The same, for a read of placement that a member without a leader still answers.
    StoreLookup,
    /// Such a read about all tenants. While `tikv-auth` is on it needs a built-in role.
    StoreMonitor,
    /// Admission, and the rights for the keys or the safe point that the request names.
    StoreByRequest,
    /// Admission, and while `tikv-auth` is on, the built-in role for maintenance.
    StoreMaintenance,
    /// Admission as a member, or with the built-in role for backups.
    StoreBackup,
}

/// The calls of a method or route that leave a line in the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audit {
    /// None.
    Never,
    /// Those that are refused, and those whose handler names a change.
    Changes,
    /// Those too, and every one that succeeds.
    Always,
}

/// The handling of a call by a client that trusts no single member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signing {
    /// It signs the request, and takes the reply on which f+1 members agree.
    Confirms,
    /// It asks one member, and warns of that.
    Believes,
    /// It asks no member, and fails with this text.
    Refuses(&'static str),
}

/// The handling of a call by a proxy that confines its clients' keys to a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namespace {
    /// Keys get the prefix in the request, and lose it in the response.
    Prefixed,
    /// It concerns the whole cluster, and passes unchanged.
    Passed,
    /// It is refused, since the response names other namespaces' keys.
    Refused,
    /// No proxy serves it, with or without a namespace.
    NotProxied,
}

/// The handling of a call by a member that has neither keys nor users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Witness {
    /// It answers any caller.
    Serves,
    /// It refuses, so that the client asks another member.
    Refuses,
}

/// The handling of a call where prefixes belong to different clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Site {
    /// It takes a consistency level, which may involve the owner of its keys.
    Levels,
    /// It takes no level: the cluster that is asked answers, within the grants that it holds.
    Local,
}

/// What a call counts as against the rate of its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rate {
    /// Nothing: it has no user, keeps a session alive, or is the way to change a rate.
    Exempt,
    /// One request.
    Request,
    /// One request, and its size as written bytes.
    Write,
    /// A write if it may put a key, and otherwise a request.
    ByRequest,
}
