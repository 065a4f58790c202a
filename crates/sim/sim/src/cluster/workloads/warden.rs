//! Turns authentication on, then grants a guest one key after another and takes it away again. The
//! guest tries each time, at any member.

use quorate_check::Outcome;
use quorate_etcd_api::{
    Front,
    backend::ServerError,
    handle::{auth, kv},
};
use quorate_etcd_kv::{
    RequestError,
    auth::{AuthChange, AuthError, Caller, ROOT},
};
use quorate_etcd_proto::{
    authpb::{Permission, User},
    etcdserverpb::{self as pb, request_op::Request},
};

use super::{Heard, Who, Workload};
use crate::cluster::{
    call::{Answer, Ask},
    history::History,
};

const GUEST: &str = "guest";

/// The stages for one key, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Grant,
    Granted,
    Revoke,
    Revoked,
}

/// Checks that every member honours each acknowledged grant and revocation.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Warden {
    /// The number of [`preparations`] that are done.
    prepared: usize,
    /// The current key. No key is granted twice, since a change with an unknown outcome may still
    /// apply.
    key: u64,
    stage: Stage,
}

impl Workload for Warden {
    fn ask(&mut self, who: &mut Who, _: u64) -> Ask {
        if let Some(change) = preparations().into_iter().nth(self.prepared) {
            return Ask::Auth(change);
        }
        let role = GUEST.to_owned();
        let key = format!("guarded{}", self.key).into();
        match self.stage {
            Stage::Grant => {
                let perm = Some(Permission { key, ..Permission::default() });
                Ask::Auth(AuthChange::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                    name: role,
                    perm,
                }))
            }
            Stage::Revoke => {
                Ask::Auth(AuthChange::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
                    role,
                    key,
                    ..Default::default()
                }))
            }
            Stage::Granted | Stage::Revoked => {
                // A nested transaction goes through the log, and changes nothing.
                let nested =
                    pb::RequestOp { request: Some(Request::RequestTxn(pb::TxnRequest::default())) };
                let success = who.rng.chance(500_000).then_some(nested).into_iter().collect();
                let compare = vec![pb::Compare { key, ..pb::Compare::default() }];
                Ask::AsGuest(pb::TxnRequest { compare, success, failure: Vec::new() })
            }
        }
    }

    fn hear(&mut self, _: &mut Who, heard: &Heard<'_>, history: &mut History) -> Option<u64> {
        let is_answered = matches!(heard.outcome, Outcome::Ok(_));
        if self.prepared < preparations().len() {
            self.prepared += usize::from(is_answered);
            return None;
        }
        if let Outcome::Ok(Answer::Permitted(was)) = heard.outcome
            && *was != (self.stage == Stage::Granted)
        {
            history
                .misjudges(format!("key {} is {:?}, and permitted: {was}", self.key, self.stage));
        }
        self.stage = match self.stage {
            Stage::Grant if is_answered => Stage::Granted,
            Stage::Granted => Stage::Revoke,
            Stage::Revoke if is_answered => Stage::Revoked,
            Stage::Grant | Stage::Revoke | Stage::Revoked => {
                self.key += 1;
                Stage::Grant
            }
        };
        None
    }
}

/// The changes that set up authentication. Each is safe to repeat.
pub(in crate::cluster) fn preparations() -> [AuthChange; 6] {
    let user =
        |name: &'static str| AuthChange::UserAdd(User { name: name.into(), ..User::default() });
    let grant = |name: &str| {
        AuthChange::UserGrantRole(pb::AuthUserGrantRoleRequest {
            user: name.into(),
            role: name.into(),
        })
    };
    [
        user(ROOT),
        grant(ROOT),
        user(GUEST),
        AuthChange::RoleAdd(GUEST.into()),
        grant(GUEST),
        AuthChange::Enable(true),
    ]
}

/// Changes users or roles, and succeeds if an earlier attempt already has.
pub(in crate::cluster) async fn change(
    front: &Front,
    change: AuthChange,
) -> Result<Answer, ServerError> {
    match auth::change(front, change).await {
        Ok(_)
        | Err(ServerError::Request(RequestError::Auth(
            AuthError::UserExists | AuthError::RoleExists,
        ))) => Ok(Answer::Done),
        Err(error) => Err(error),
    }
}

/// Runs a transaction as the guest, and returns whether it was allowed.
pub(in crate::cluster) async fn as_guest(
    front: &Front,
    txn: pb::TxnRequest,
) -> Result<Answer, ServerError> {
    match kv::txn(&front.for_caller(Some(Caller::certified(GUEST))), txn).await {
        Ok(_) => Ok(Answer::Permitted(true)),
        Err(ServerError::Request(RequestError::Auth(_))) => Ok(Answer::Permitted(false)),
        Err(error) => Err(error),
    }
}
