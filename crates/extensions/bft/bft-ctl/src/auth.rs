//! An administrator's verbs: `auth require-signatures`, `auth revoke-key` and `upgrade finalize`.

use std::path::PathBuf;

use clap::Subcommand;
use quorate_cli_common::{CliError, output};
use quorate_ctl::{
    args::bad_arguments,
    client::session::{CallError, Session},
};
use quorate_keys::{
    pki::read_key_file,
    signing::{UserCertificate, UserClaims},
};

use crate::signed;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum AuthVerb {
    /// Make a Byzantine-safe cluster refuse unsigned changes, for good; needs an administrator's key
    RequireSignatures {
        /// Do not wait for all members to answer; one that runs an earlier release will stop
        #[arg(long)]
        force: bool,
    },
    /// Make a Byzantine-safe cluster refuse a user's signing key; needs an administrator's key
    RevokeKey {
        /// The key's certificate: signing.crt
        file: PathBuf,
    },
}

pub(crate) async fn run(session: &Session, verb: AuthVerb) -> Result<(), CliError> {
    // An unreachable cluster is reported as by the other verbs of `auth`.
    let _channel = session.connect().await?;
    match verb {
        AuthVerb::RequireSignatures { force } => {
            signer(session)?.require_signatures(force).await.map_err(CallError::from)?;
            Ok(output::line("The cluster takes only signed changes")?)
        }
        AuthVerb::RevokeKey { file } => {
            let certificate = read_key_file(&file, UserCertificate::from_pem);
            let certificate = certificate.map_err(anyhow::Error::from)?;
            let UserClaims { user, key, .. } = certificate.unverified_claims();
            signer(session)?.revoke_key(key).await.map_err(CallError::from)?;
            Ok(output::line(format_args!("Key of {user} revoked"))?)
        }
    }
}

pub(crate) async fn raise_level(session: &Session, level: u32) -> Result<(), CliError> {
    Ok(signer(session)?.raise_level(level).await.map_err(CallError::from)?)
}

fn signer(session: &Session) -> Result<&quorate_etcd_signed::Client, CliError> {
    signed::client(session).ok_or_else(|| {
        bad_arguments("give --signing-key-file: `quorate pki issue --administrator` makes the key")
    })
}
