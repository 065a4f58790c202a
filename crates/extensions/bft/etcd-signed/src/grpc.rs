//! etcd's calls by their paths, on encoded messages: the interface for `ctl` and the proxy.

use std::{collections::VecDeque, pin::Pin};

use bytes::Bytes;
use prost::Message;
use quorate_calls::Signing;
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::{Command, auth::AuthChange, check};
use quorate_etcd_proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt, wrappers::ReceiverStream};
use tonic::Status;

use crate::{
    calls::{decode, refused},
    client::{Client, WEIGHT_MAX, internal},
    wire::Action,
};

/// The renewals of one stream that are in flight; further ones are not read.
const RENEWALS_MAX: usize = 4_096;

/// The encoded messages of one direction of a call.
pub type Messages = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

/// The name of a method that the client confirms. Those names are unique.
fn method(path: &str) -> Option<&'static str> {
    let method = Method::from_path(path).filter(|it| it.rules().signing == Signing::Confirms)?;
    Some(method.names().1)
}

impl Client {
    /// Makes a call of any kind. Dropping the responses ends it.
    pub async fn call(&self, path: &str, mut requests: Messages) -> Result<Messages, Status> {
        match method(path) {
            Some("Watch") => {
                let responses = self.watch(requests.map(|request| decode(request?)));
                return Ok(Box::pin(responses.map(|it| Ok(encoded(&it?)))));
            }
            Some("LeaseKeepAlive") => return Ok(self.keep_alive(requests)),
            _ => {}
        }
        let request =
            requests.next().await.ok_or_else(|| internal("the call has no request"))??;
        if method(path) == Some("Observe") {
            return Ok(Box::pin(self.observe(&decode(request)?).map(|it| Ok(encoded(&it?)))));
        }
        Ok(Box::pin(tokio_stream::once(Ok(self.unary(path, request).await?))))
    }

    /// Makes a call with one request and one response.
    pub async fn unary(&self, path: &str, request: Bytes) -> Result<Bytes, Status> {
        match method(path).unwrap_or_default() {
            "Range" => self.range(decode(request)?).await,
            "Put" => self.put(decode(request)?).await,
            "DeleteRange" => self.delete(decode(request)?).await,
            "Txn" => self.txn(decode(request)?).await,
            // Boxed, so that they do not make the future of a put larger.
            name => Box::pin(self.rare(name, request)).await,
        }
    }

    async fn rare(&self, name: &str, request: Bytes) -> Result<Bytes, Status> {
        let change = |change| self.change_auth(change);
        let action = match name {
            "RangeStream" => {
                let request = decode(request)?;
                check::range_stream(&request).map_err(refused)?;
                let range_response = Some(decode(self.range(request).await?)?);
                return Ok(encoded(&pb::RangeStreamResponse { range_response }));
            }
            // It goes alone, since members may refuse its whole envelope.
            "Compact" => {
                return self.command(Command::Compaction(decode(request)?), WEIGHT_MAX).await;
            }
            "LeaseGrant" => return self.grant(decode(request)?).await,
            "LeaseRevoke" => return self.command(Command::LeaseRevoke(decode(request)?), 0).await,
            "Alarm" => return self.command(Command::Alarm(decode(request)?), 0).await,
            "AuthEnable" => return change(AuthChange::Enable(true)).await,
            "AuthDisable" => return change(AuthChange::Enable(false)).await,
            "UserAdd" => return self.add_user(decode(request)?).await,
            "UserChangePassword" => return self.change_password(decode(request)?).await,
            // A `String` decodes from a message whose first field is the name.
            "UserDelete" => return change(AuthChange::UserDelete(decode(request)?)).await,
            "RoleAdd" => return change(AuthChange::RoleAdd(decode(request)?)).await,
            "RoleDelete" => return change(AuthChange::RoleDelete(decode(request)?)).await,
            "UserGrantRole" => return change(AuthChange::UserGrantRole(decode(request)?)).await,
            "UserRevokeRole" => return change(AuthChange::UserRevokeRole(decode(request)?)).await,
            "RoleGrantPermission" => {
                return change(AuthChange::RoleGrantPermission(decode(request)?)).await;
            }
            "RoleRevokePermission" => {
                return change(AuthChange::RoleRevokePermission(decode(request)?)).await;
            }
            "Lock" => return Ok(encoded(&self.lock(decode(request)?).await?)),
            "Unlock" => return Ok(encoded(&self.unlock(decode(request)?).await?)),
            "Campaign" => return Ok(encoded(&self.campaign(decode(request)?).await?)),
            "Proclaim" => return Ok(encoded(&self.proclaim(decode(request)?).await?)),
            "Leader" => return Ok(encoded(&self.leader(&decode(request)?).await?)),
            "Resign" => return Ok(encoded(&self.resign(decode(request)?).await?)),
            "LeaseTimeToLive" => Action::LeaseTimeToLive(decode(request)?),
            "LeaseLeases" => Action::LeaseLeases(()),
            "AuthStatus" => Action::AuthStatus(()),
            "UserGet" => Action::UserGet(decode(request)?),
            "UserList" => Action::UserList(()),
            "RoleGet" => Action::RoleGet(decode(request)?),
            "RoleList" => Action::RoleList(()),
            "MemberList" => Action::MemberList(()),
            "MemberAdd" => Action::MemberAdd(decode(request)?),
            "MemberRemove" => Action::MemberRemove(decode::<pb::MemberRemoveRequest>(request)?.id),
            "MemberUpdate" => Action::MemberUpdate(decode(request)?),
            "MemberPromote" => {
                return Err(ServerError::Unimplemented("--consensus bft has no learners").into());
            }
            _ => return Err(Status::unimplemented("the method cannot be signed")),
        };
        self.submit(action, WEIGHT_MAX).await
    }

    /// Renews leases concurrently, so that they share signatures, and answers in order.
    fn keep_alive(&self, mut requests: Messages) -> Messages {
        let client = self.clone();
        let (sender, responses) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut renewals = VecDeque::new();
            let mut is_open = true;
            while is_open || !renewals.is_empty() {
                let has_room = is_open && renewals.len() < RENEWALS_MAX;
                let oldest = async {
                    match renewals.front_mut() {
                        Some(renewal) => renewal.await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    () = sender.closed() => return,
                    answer = oldest => {
                        renewals.pop_front();
                        let answer: Result<Result<Bytes, Status>, _> = answer;
                        let answer = answer.map_err(internal).flatten();
                        let is_last = answer.is_err();
                        if sender.send(answer).await.is_err() || is_last {
                            return;
                        }
                    }
                    request = requests.next(), if has_room => match request {
                        Some(request) => {
                            renewals.push_back(tokio::spawn(client.clone().renew(request)));
                        }
                        None => is_open = false,
                    },
                }
            }
        });
        Box::pin(ReceiverStream::new(responses))
    }

    async fn renew(self, request: Result<Bytes, Status>) -> Result<Bytes, Status> {
        let pb::LeaseKeepAliveRequest { id } = decode(request?)?;
        self.submit(Action::LeaseKeepAlive(id), 1).await
    }
}

fn encoded(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}
