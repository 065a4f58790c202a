//! etcd's requests as operations. The client does what a Raft member does before it proposes,
//! since no single member is trusted with it: it checks limits, picks lease ids and hashes
//! passwords.

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use prost::Message;
use quorate_etcd_api::{auth::PASSWORD_BYTES_MAX, backend::ServerError};
use quorate_etcd_kv::{
    Command, RequestError,
    auth::{AuthChange, AuthError},
    check,
};
use quorate_etcd_proto::{
    authpb::User,
    etcdserverpb::{self as pb, request_op::Request},
};
use tonic::Status;

use crate::{
    client::{Client, WEIGHT_MAX, internal, random},
    wire::Action,
};

/// The weight of a pair in a response. A full envelope of the largest usual pairs fits its reply.
const PAIR_WEIGHT: usize = 16;
/// The comparisons and operations that weigh 1. A full envelope fits a block's allowance.
const OPERATIONS_PER_WEIGHT: usize = 16;
/// etcd's default of `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(internal)
}

pub(crate) fn refused(error: impl Into<RequestError>) -> Status {
    ServerError::Request(error.into()).into()
}

/// The weight of the pairs in a response.
fn pairs_weight(returns_pairs: bool, range_end: &[u8]) -> usize {
    match (returns_pairs, range_end) {
        (false, _) => 0,
        (true, []) => PAIR_WEIGHT,
        (true, _) => WEIGHT_MAX,
    }
}

fn txn_weight(txn: &pb::TxnRequest) -> usize {
    let weight = |operation: &pb::RequestOp| match &operation.request {
        Some(Request::RequestRange(range)) => pairs_weight(true, &range.range_end),
        Some(Request::RequestPut(put)) => pairs_weight(put.prev_kv, &[]),
        Some(Request::RequestDeleteRange(delete)) => {
            pairs_weight(delete.prev_kv, &delete.range_end)
        }
        Some(Request::RequestTxn(nested)) => txn_weight(nested),
        None => 0,
    };
    let sum = |list: &[pb::RequestOp]| list.iter().map(weight).sum::<usize>();
    sum(&txn.success).max(sum(&txn.failure))
}

/// The responses of these methods are encoded.
impl Client {
    pub(crate) async fn range(&self, request: pb::RangeRequest) -> Result<Bytes, Status> {
        check::range(&request).map_err(refused)?;
        if request.encoded_len() > self.view().await?.max_request_bytes {
            return Err(ServerError::RequestTooLarge.into());
        }
        let weight = pairs_weight(true, &request.range_end);
        self.submit(Action::Range(request), weight).await
    }

    pub(crate) async fn put(&self, request: pb::PutRequest) -> Result<Bytes, Status> {
        check::put(&request).map_err(refused)?;
        let weight = pairs_weight(request.prev_kv, &[]);
        self.command(Command::Put(request), weight).await
    }

    pub(crate) async fn delete(&self, request: pb::DeleteRangeRequest) -> Result<Bytes, Status> {
        check::delete_range(&request).map_err(refused)?;
        let weight = pairs_weight(request.prev_kv, &request.range_end);
        self.command(Command::DeleteRange(request), weight).await
    }

    pub(crate) async fn txn(&self, request: pb::TxnRequest) -> Result<Bytes, Status> {
        check::txn(&request, self.view().await?.max_txn_ops).map_err(refused)?;
        let weight = txn_weight(&request);
        self.command(Command::Txn(request), weight).await
    }

    pub(crate) async fn grant(&self, mut request: pb::LeaseGrantRequest) -> Result<Bytes, Status> {
        check::lease_grant(&request).map_err(refused)?;
        if request.id == 0 {
            request.id = (i64::from_be_bytes(random()?) & i64::MAX).max(1);
        }
        self.command(Command::LeaseGrant(request), 0).await
    }

    pub(crate) async fn add_user(&self, request: pb::AuthUserAddRequest) -> Result<Bytes, Status> {
        let options = request.options.unwrap_or_default();
        let password = if options.no_password {
            Bytes::new()
        } else {
            hash(request.password, &request.hashed_password).await?
        };
        let name = request.name.into();
        let options = Some(options);
        self.change_auth(AuthChange::UserAdd(User { name, password, options, roles: vec![] })).await
    }

    /// As in etcd, an empty password disables logins.
    pub(crate) async fn change_password(
        &self,
        request: pb::AuthUserChangePasswordRequest,
    ) -> Result<Bytes, Status> {
        let password = if request.password.is_empty() && request.hashed_password.is_empty() {
            Bytes::new()
        } else {
            hash(request.password, &request.hashed_password).await?
        };
        let user = User { name: request.name.into(), password, ..User::default() };
        self.change_auth(AuthChange::UserChangePassword(user)).await
    }

    pub(crate) async fn change_auth(&self, change: AuthChange) -> Result<Bytes, Status> {
        self.command(change.into(), WEIGHT_MAX).await
    }

    pub(crate) async fn command(&self, command: Command, weight: usize) -> Result<Bytes, Status> {
        if command.record_len() > self.view().await?.max_request_bytes {
            return Err(ServerError::RequestTooLarge.into());
        }
        let encoded = command.encode();
        let weight = weight.max(Command::operations(&encoded).div_ceil(OPERATIONS_PER_WEIGHT));
        self.submit(Action::Command(encoded), weight).await
    }
}

/// The hash of a password, or the one that the request brings.
async fn hash(password: String, brought: &str) -> Result<Bytes, Status> {
    if password.is_empty() && !brought.is_empty() {
        let hash = BASE64_STANDARD.decode(brought).ok().and_then(|it| String::from_utf8(it).ok());
        let hash = hash.filter(|hash| hash.parse::<bcrypt::HashParts>().is_ok());
        return hash.map(Bytes::from).ok_or_else(|| refused(AuthError::NoPasswordUser));
    }
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(refused(AuthError::PasswordTooLong));
    }
    let salt = random()?;
    let parts =
        tokio::task::spawn_blocking(move || bcrypt::hash_with_salt(password, BCRYPT_COST, salt));
    let parts = parts.await.map_err(internal)?.map_err(internal)?;
    Ok(parts.format_for_version(bcrypt::Version::TwoA).into())
}
