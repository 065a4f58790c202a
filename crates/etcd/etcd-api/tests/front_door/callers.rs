//! A member without sockets whose users are known by their certificates, and their calls.

use std::{
    pin::Pin,
    sync::{Arc, mpsc},
};

use bytes::{Buf, BufMut};
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType, skip_field},
};
use quorate_etcd_api::{
    Front, Limits, Settings,
    auth::AuthSettings,
    backend::Backend,
    in_process::{self, Replies},
};
use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::{
    Command,
    auth::{AuthChange, Caller, ROOT},
    watch::WatchLimits,
};
use quorate_etcd_proto::{
    authpb::{Permission, User, permission::Type},
    etcdserverpb as pb,
};
use tokio::runtime::{Builder, Runtime};
use tonic::Status;

use crate::{auth::as_root, server::Memory};

pub(crate) const DENIED: &str = "etcdserver: permission denied";
/// It may read and write the prefix `ann/`.
pub(crate) const ANN: &str = "ann";
/// It may read and write the prefix `bob/`.
pub(crate) const BOB: &str = "bob";

/// A member at `level`, with authentication on, and the users `root`, [`ANN`] and [`BOB`].
pub(crate) fn member_at(level: u8) -> Memory {
    member_with(level, WatchLimits::default())
}

pub(crate) fn member_with(level: u8, limits: WatchLimits) -> Memory {
    with_users(Memory::new(limits), level)
}

pub(crate) fn with_users(server: Memory, level: u8) -> Memory {
    server.apply(&Command::RaiseLevel(level)).unwrap();
    for name in [ROOT, ANN, BOB] {
        let perm = Some(Permission {
            perm_type: Type::Readwrite.into(),
            key: format!("{name}/").into(),
            range_end: format!("{name}0").into(),
        });
        let permit = pb::AuthRoleGrantPermissionRequest { name: name.into(), perm };
        as_root(&server, AuthChange::UserAdd(User { name: name.into(), ..User::default() }));
        as_root(&server, AuthChange::RoleAdd(name.into()));
        as_root(&server, AuthChange::RoleGrantPermission(permit));
        grant(&server, name, name);
    }
    as_root(&server, AuthChange::Enable(true));
    server
}

pub(crate) fn grant(server: &Memory, user: &str, role: &str) {
    let request = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    as_root(server, server.reader().auth().proposed_form(AuthChange::UserGrantRole(request)));
}

/// Settings with these limits, and the cheapest hashes of passwords.
pub(crate) fn settings(limits: Limits) -> Settings {
    let auth = AuthSettings { bcrypt_cost: 4, ..AuthSettings::default() };
    Settings { limits, auth, ..Settings::default() }
}

pub(crate) fn front(server: &Memory) -> Front {
    Front::new(server.clone(), settings(Limits::default()), Arc::default())
}

/// The front of one call by `user`, on a connection of its own.
pub(crate) fn front_of(front: &Front, user: &str) -> Front {
    front.for_client().for_caller(Some(Caller::certified(user)))
}

/// A message that is encoded already.
#[derive(Clone, Debug, Default)]
pub(crate) struct Encoded(Vec<u8>);

impl Encoded {
    pub(crate) fn of(message: &impl Message) -> Self {
        Self(message.encode_to_vec())
    }
}

impl Message for Encoded {
    fn encode_raw(&self, out: &mut impl BufMut) {
        out.put_slice(&self.0);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        kind: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        skip_field(kind, tag, from, context)
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

pub(crate) type Call<'a> = Pin<Box<dyn Future<Output = Result<Replies, Status>> + 'a>>;

/// A call by `user` with one message, up to the head of its response.
pub(crate) fn call<'a>(
    front: &'a Front,
    user: &'a str,
    method: Method,
    message: &impl Message,
) -> Call<'a> {
    let messages = tokio_stream::once(Encoded::of(message));
    Box::pin(in_process::call(front, method.path(), Some(user), messages))
}

/// The text of the error with which a call is refused; empty if it is served.
pub(crate) async fn error_of(call: Call<'_>) -> String {
    call.await.err().map_or_default(|status| status.message().to_owned())
}

/// A runtime with one thread for blocking work, which [`occupy_blocking_thread`] can take.
pub(crate) fn narrow_runtime() -> Runtime {
    Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap()
}

/// Blocking work waits until the result is dropped.
pub(crate) fn occupy_blocking_thread() -> mpsc::Sender<()> {
    let (release, released) = mpsc::channel();
    tokio::task::spawn_blocking(move || released.recv());
    release
}
