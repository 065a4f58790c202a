//! Authentication: the verbs of `auth` here, and the verbs [`user`] and [`role`].

pub(super) mod quota;
pub(super) mod role;
mod tikv_keys;
pub(super) mod user;

use clap::Subcommand;
use prost::Message;
use quorate_cli_common::{CliError, output};
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_kv::auth::ROOT;
use quorate_etcd_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthStatusResponse, AuthUserGrantRoleRequest,
};
use serde::Serialize;

use crate::{
    client::session::{CallError, Session},
    print::{Answer, Lines, json},
};

/// `auth`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum AuthVerb {
    /// Enable authentication; the user root must exist, and is granted the role root
    Enable,
    /// Disable authentication
    Disable,
    /// Show whether authentication is enabled
    Status,
}

/// Runs a verb of `auth`.
pub(crate) async fn run(session: &Session, verb: AuthVerb) -> Result<(), CliError> {
    let client = session.connect().await?;
    match verb {
        AuthVerb::Enable => {
            match client.unary(&AuthEnableRequest {}).await {
                Err(error) if error.cause == Cause::Etcd(EtcdError::RootRoleNotExist) => {
                    grant_root(session).await?;
                    client.unary(&AuthEnableRequest {}).await?
                }
                outcome => outcome?,
            };
            Ok(output::line("Authentication Enabled")?)
        }
        AuthVerb::Disable => {
            client.unary(&AuthDisableRequest {}).await?;
            Ok(output::line("Authentication Disabled")?)
        }
        AuthVerb::Status => session.show(&client.unary(&AuthStatusRequest {}).await?),
    }
}

async fn grant_root(session: &Session) -> Result<(), CallError> {
    let client = session.connect().await?;
    client.unary(&AuthRoleAddRequest { name: ROOT.into() }).await?;
    let grant = AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
    client.unary(&grant).await.map(drop)
}

impl Answer for AuthStatusResponse {
    fn simple(&self, out: &mut Lines) {
        out.line(format_args!("Authentication Status: {}", self.enabled));
        out.line(format_args!("AuthRevision: {}", self.auth_revision));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        out.field("Enabled", self.enabled);
        out.field("AuthRevision", self.auth_revision);
    }

    fn json(&self) -> impl Serialize {
        json::message("etcdserverpb.AuthStatusResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
