//! Authentication: `auth enable disable status` here, and the verbs [`user`] and [`role`].

pub(super) mod role;
pub(super) mod user;

use clap::Subcommand;
use prost::Message;
use quorate_cli_common::{CliError, output};
use quorate_etcd_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthStatusResponse, AuthUserGrantRoleRequest,
};
use serde::Serialize;

use crate::{
    client::session::{self, CallError, Session},
    print::{Answer, Lines, json},
};

/// The name of the superuser, and of its role.
pub(crate) const ROOT: &str = "root";

/// `auth`
#[derive(Clone, Copy, Debug, Subcommand)]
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
    let mut client = session::auth(session.connect().await?);
    match verb {
        AuthVerb::Enable => {
            match session.call(client.auth_enable(AuthEnableRequest {})).await {
                Err(error) if error.text == "etcdserver: root user does not have root role" => {
                    grant_root(session).await?;
                    session.call(client.auth_enable(AuthEnableRequest {})).await?
                }
                outcome => outcome?,
            };
            Ok(output::line("Authentication Enabled")?)
        }
        AuthVerb::Disable => {
            session.call(client.auth_disable(AuthDisableRequest {})).await?;
            Ok(output::line("Authentication Disabled")?)
        }
        AuthVerb::Status => {
            session.show(&session.call(client.auth_status(AuthStatusRequest {})).await?)
        }
    }
}

async fn grant_root(session: &Session) -> Result<(), CallError> {
    let mut client = session::auth(session.connect().await?);
    session.call(client.role_add(AuthRoleAddRequest { name: ROOT.into() })).await?;
    let grant = AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
    session.call(client.user_grant_role(grant)).await.map(drop)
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
