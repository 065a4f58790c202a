//! [`Backend`] as a trait object.
//!
//! The handlers hold a `dyn DynBackend`, so they are compiled once, in this crate, for all kinds of
//! server. A put or a linearizable read pays one boxed future for it; a serializable read pays
//! only virtual calls.

use std::{fmt, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_etcd_kv::{
    Command, HashKv, Reader, Reply,
    auth::{AuthStore, Caller, Privilege},
};
use quorate_etcd_proto::{
    etcdserverpb::Member,
    inspect::{MemberBuild, RaftResponse},
};
use quorate_rpc::metrics::MetricsPage;

use crate::{
    Division,
    backend::{
        Admitted, Backend, Identity, LeaseTimeToLive, MembersChange, PeerView, Replication,
        ServerError, SnapshotStream, Status,
    },
    bugs::HandlerBug,
    open_views::OpenViews,
    watches::Watches,
};

/// The admission of a proposal. It is pinned in the handler's future, and needs no box of its own.
type Admit<'a> = Pin<&'a mut (dyn Future<Output = Result<Admitted, ServerError>> + Send)>;

/// Declares the trait, and forwards each method to the one of [`Backend`] with the same name.
macro_rules! dyn_backend {
    (
        $(fn $name:ident($($arg:ident: $kind:ty),*) -> $out:ty;)*
        ---
        $(async fn $a_name:ident($($a_arg:ident: $a_kind:ty),*) -> $a_out:ty;)*
    ) => {
        /// The object-safe form of [`Backend`]. Every backend implements it.
        #[allow(clippy::needless_lifetimes, clippy::elidable_lifetime_names, reason = "some methods' arguments need it")]
        pub trait DynBackend: Send + Sync {
            $(
                #[doc = concat!("See [`Backend::", stringify!($name), "`].")]
                fn $name(&self, $($arg: $kind),*) -> $out;
            )*
            $(
                #[doc = concat!("See [`Backend::", stringify!($a_name), "`].")]
                fn $a_name<'a>(&'a self, $($a_arg: $a_kind),*) -> BoxFuture<'a, $a_out>;
            )*
        }

        #[allow(clippy::needless_lifetimes, clippy::elidable_lifetime_names, reason = "some methods' arguments need it")]
        impl<B: Backend> DynBackend for B {
            $(fn $name(&self, $($arg: $kind),*) -> $out {
                Backend::$name(self, $($arg),*)
            })*
            $(fn $a_name<'a>(&'a self, $($a_arg: $a_kind),*) -> BoxFuture<'a, $a_out> {
                Box::pin(Backend::$a_name(self, $($a_arg),*))
            })*
        }
    };
}

dyn_backend! {
    fn identity() -> Identity;
    fn reader() -> Reader;
    fn makes(bug: HandlerBug) -> bool;
    fn raft_term() -> u64;
    fn note_call() -> ();
    fn catching_up() -> Option<String>;
    fn redirects() -> bool;
    fn read_refusal() -> Option<ServerError>;
    fn receives_snapshot() -> bool;
    fn status() -> Status;
    fn leaderless_for() -> Option<Duration>;
    fn is_witness() -> bool;
    fn members() -> Vec<Member>;
    fn limits() -> Option<Arc<AuthStore>>;
    fn division() -> Division;
    fn lease_count() -> usize;
    fn lease_count_of(user: &str) -> usize;
    fn alarms() -> Result<Vec<quorate_etcd_proto::etcdserverpb::AlarmMember>, ServerError>;
    fn key_count() -> Option<i64>;
    fn watches() -> &Arc<Watches>;
    fn views() -> &Arc<OpenViews>;
    fn layers() -> Option<&dyn crate::backend::layers::BackendLayers>;
    fn compaction_hash(revision: i64) -> Option<HashKv>;
    fn write_metrics(page: &mut MetricsPage) -> ();
    fn snapshot() -> Result<SnapshotStream, ServerError>;
    ---
    async fn ready() -> Result<(), ServerError>;
    async fn confirm_root(caller: Option<&'a Caller>) -> Result<(), ServerError>;
    async fn confirm(caller: Option<&'a Caller>, privilege: Privilege) -> Result<(), ServerError>;
    async fn propose(command: &'a Command, admit: Admit<'a>) -> Result<Reply, ServerError>;
    async fn read_barrier() -> Result<(), ServerError>;
    async fn consult_peer() -> Result<Option<PeerView>, ServerError>;
    async fn raft() -> Result<RaftResponse, ServerError>;
    async fn replication() -> Option<Replication>;
    async fn raft_of_witness(id: u64) -> Result<RaftResponse, ServerError>;
    async fn move_leader_for(caller: Option<&'a Caller>, to: u64) -> Result<(), ServerError>;
    async fn change_members_relying_on(
        caller: Option<&'a Caller>, change: MembersChange, relies_on: Vec<u64>
    ) -> Result<u64, ServerError>;
    async fn plan_replacement(
        old: u64, peer_urls: Vec<String>, is_forced: bool
    ) -> Result<MembersChange, ServerError>;
    async fn leases_renew(ids: Vec<i64>) -> Result<Vec<Option<i64>>, ServerError>;
    async fn lease_time_to_live(id: i64) -> Result<Option<LeaseTimeToLive>, ServerError>;
    async fn defragment_idle() -> ();
    async fn defragment() -> Result<(), ServerError>;
    async fn purged(revision: i64) -> Result<(), ServerError>;
    async fn examine_peer(member: u64, question: &'static [u8]) -> Option<Bytes>;
    async fn builds() -> Vec<MemberBuild>;
    async fn raise_level(caller: Option<&'a Caller>, level: u32) -> Result<(), ServerError>;
}

impl fmt::Debug for dyn DynBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Backend").field(&self.identity()).finish()
    }
}
