//! The callers' requests, as gRPC calls that take the same path into a member as those from a
//! socket.

use std::{
    path::Path,
    pin::Pin,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll},
};

use prost::Message;
use quorate_etcd_api::{
    Front,
    in_process::{self, Code, Replies, Status},
};
use quorate_etcd_disk::backup::Database;
use quorate_etcd_proto::{
    authpb::{Permission, UserAddOptions},
    etcdserverpb::{self as pb, watch_request::RequestUnion},
};
use quorate_vfs::{MemoryVfs, Open, Vfs};
use tokio_stream::Stream;

use super::rules::{Change, Need, key_range};
use crate::cluster::member::peer_urls;

/// A call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Read {
        prefix: u8,
        serializable: bool,
    },
    /// Deletes a key that is not there: it goes through the log, and no history has to know of it.
    Write(u8),
    /// Watches a prefix from the current revision on.
    Watch(u8),
    Status,
    MemberList,
    Hash,
    UserList,
    Backup,
    /// Gives a member the peer URL that it has: the leader makes the change, and the cluster stays
    /// as it is.
    UpdateMember {
        id: u64,
        number: usize,
    },
    Change(Change),
}

/// A caller's reply. Errors unrelated to permissions are left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Refused,
    Done,
    /// Success, from a state at this revision.
    Shown {
        revision: i64,
    },
    /// A whole backup, of the state at this index.
    Backup {
        index: u64,
    },
    /// The last event of a response to a watch.
    Event {
        revision: i64,
    },
}

impl Request {
    pub(super) fn need(self) -> Need {
        match self {
            Self::Read { prefix, .. } | Self::Watch(prefix) => Need::Read(prefix),
            Self::Write(prefix) => Need::Write(prefix),
            Self::Status | Self::MemberList => Need::Name,
            Self::Hash
            | Self::UserList
            | Self::Backup
            | Self::UpdateMember { .. }
            | Self::Change(_) => Need::Root,
        }
    }

    /// Whether the call must see everything committed before it, rather than only its member's
    /// state.
    pub(super) fn is_linearizable(self) -> bool {
        match self {
            Self::Read { serializable, .. } => !serializable,
            Self::Watch(_) | Self::Status | Self::MemberList | Self::Hash => false,
            Self::Write(_)
            | Self::UserList
            | Self::Backup
            | Self::UpdateMember { .. }
            | Self::Change(_) => true,
        }
    }
}

/// The state shared by the world and a call in flight.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    /// Whether the message has been sent. The world polls the call when it sets this.
    pub(super) is_sent: AtomicBool,
    replies: Mutex<Vec<Reply>>,
}

impl Exchange {
    /// Takes the replies received since the last call.
    pub(super) fn take_replies(&self) -> Vec<Reply> {
        std::mem::take(&mut *self.replies.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn hear(&self, reply: Reply) {
        self.replies.lock().unwrap_or_else(PoisonError::into_inner).push(reply);
    }
}

/// The one message of a call, which may follow its headers much later.
struct HeldMessage<M>(Option<M>, Arc<Exchange>);

impl<M: Unpin> Stream for HeldMessage<M> {
    type Item = M;

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<M>> {
        if self.1.is_sent.load(SeqCst) { Poll::Ready(self.0.take()) } else { Poll::Pending }
    }
}

/// One caller at one member.
pub(super) struct Client {
    pub(super) front: Arc<Front>,
    pub(super) user: Option<&'static str>,
    pub(super) exchange: Arc<Exchange>,
}

impl Client {
    /// Makes a call, and leaves its replies in the exchange.
    ///
    /// # Errors
    /// A backup that was sent in full can't be read.
    pub(super) async fn run(self, request: Request) -> anyhow::Result<()> {
        let reply = match request {
            Request::Read { prefix, serializable } => self.read(prefix, serializable).await,
            Request::Write(prefix) => {
                let key = vec![prefix, b'-'].into();
                let delete = pb::DeleteRangeRequest { key, ..Default::default() };
                self.unary("KV/DeleteRange", delete).await
            }
            Request::Watch(prefix) => self.watch(prefix).await,
            Request::Status => self.unary("Maintenance/Status", ()).await,
            Request::MemberList => self.unary("Cluster/MemberList", ()).await,
            Request::Hash => self.unary("Maintenance/HashKV", ()).await,
            Request::UserList => self.unary("Auth/UserList", ()).await,
            Request::Backup => match self.backup().await {
                Ok(file) => Ok(Some(Reply::Backup { index: applied_index(&file)? })),
                Err(status) => Err(status),
            },
            Request::UpdateMember { id, number } => {
                let update = pb::MemberUpdateRequest { id, peer_ur_ls: peer_urls(number) };
                self.unary("Cluster/MemberUpdate", update).await
            }
            Request::Change(change) => self.change(change).await,
        };
        let refusal = |status: Status| {
            let is_refusal = status.code() == Code::PermissionDenied || refuses(status.message());
            is_refusal.then_some(Reply::Refused)
        };
        if let Some(reply) = reply.unwrap_or_else(refusal) {
            self.exchange.hear(reply);
        }
        Ok(())
    }

    async fn open<M: Message + Unpin + 'static>(
        &self,
        method: &str,
        message: M,
    ) -> Result<Replies, Status> {
        let held = HeldMessage(Some(message), Arc::clone(&self.exchange));
        in_process::call(&self.front, &format!("/etcdserverpb.{method}"), self.user, held).await
    }

    async fn unary<M: Message + Unpin + 'static>(&self, method: &str, message: M) -> Outcome {
        Ok(self.open(method, message).await?.message::<()>().await?.map(|()| Reply::Done))
    }

    async fn read(&self, prefix: u8, serializable: bool) -> Outcome {
        let (key, range_end) = key_range(prefix);
        let range = pb::RangeRequest { key, range_end, serializable, ..Default::default() };
        let response = self.open("KV/Range", range).await?.message::<pb::RangeResponse>().await?;
        Ok(response.and_then(|it| it.header).map(|it| Reply::Shown { revision: it.revision }))
    }

    async fn watch(&self, prefix: u8) -> Outcome {
        let (key, range_end) = key_range(prefix);
        let create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut replies = self.open("Watch/Watch", request).await?;
        while let Some(response) = replies.message::<pb::WatchResponse>().await? {
            if response.canceled {
                return Ok(refuses(&response.cancel_reason).then_some(Reply::Refused));
            }
            if let Some(header) = response.header.filter(|_| response.created) {
                self.exchange.hear(Reply::Shown { revision: header.revision });
            }
            if let Some(pair) = response.events.last().and_then(|event| event.kv.as_ref()) {
                self.exchange.hear(Reply::Event { revision: pair.mod_revision });
            }
        }
        Ok(None)
    }

    async fn backup(&self) -> Result<Vec<u8>, Status> {
        let mut replies = self.open("Maintenance/Snapshot", ()).await?;
        let mut file = Vec::new();
        while let Some(piece) = replies.message::<pb::SnapshotResponse>().await? {
            file.extend_from_slice(&piece.blob);
        }
        Ok(file)
    }

    async fn change(&self, change: Change) -> Outcome {
        match change {
            Change::Enable(true) => self.unary("Auth/AuthEnable", ()).await,
            Change::Enable(false) => self.unary("Auth/AuthDisable", ()).await,
            Change::AddUser(name) => {
                let name = name.into();
                let options = Some(UserAddOptions { no_password: true });
                let add = pb::AuthUserAddRequest { name, options, ..Default::default() };
                self.unary("Auth/UserAdd", add).await
            }
            Change::DeleteUser(name) => {
                self.unary("Auth/UserDelete", pb::AuthUserDeleteRequest { name: name.into() }).await
            }
            Change::AddRole(name) => {
                self.unary("Auth/RoleAdd", pb::AuthRoleAddRequest { name: name.into() }).await
            }
            Change::DeleteRole(role) => {
                self.unary("Auth/RoleDelete", pb::AuthRoleDeleteRequest { role: role.into() }).await
            }
            Change::GrantRole { user, role } => {
                let grant = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
                self.unary("Auth/UserGrantRole", grant).await
            }
            Change::RevokeRole { user, role } => {
                let revoke = pb::AuthUserRevokeRoleRequest { name: user.into(), role: role.into() };
                self.unary("Auth/UserRevokeRole", revoke).await
            }
            Change::Grant { role, prefix, kind } => {
                let (key, range_end) = key_range(prefix);
                let perm = Some(Permission { perm_type: kind.into(), key, range_end });
                let grant = pb::AuthRoleGrantPermissionRequest { name: role.into(), perm };
                self.unary("Auth/RoleGrantPermission", grant).await
            }
            Change::Revoke { role, prefix } => {
                let role = role.into();
                let (key, range_end) = key_range(prefix);
                let revoke = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
                self.unary("Auth/RoleRevokePermission", revoke).await
            }
        }
    }
}

/// The last reply of a call, if it has one.
type Outcome = Result<Option<Reply>, Status>;

/// Whether an error's text says that the caller lacks a permission or a user name.
fn refuses(text: &str) -> bool {
    text.ends_with("permission denied") || text.ends_with("user name is empty")
}

/// The last entry that was applied to the state in a backup.
fn applied_index(backup: &[u8]) -> anyhow::Result<u64> {
    let disk = MemoryVfs::with_seed(0);
    let path = Path::new("backup");
    disk.open(path, Open::Create)?.write_all_at(backup, 0)?;
    Ok(Database::open_backup(&disk, path)?.last().index)
}
