//! `ctl support-bundle` saves the file that a member's console gathers.

use std::{
    io::Write,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, bail};
use clap::Args;
use hyper::StatusCode;
use quorate_cli_common::{CliError, output};
use quorate_etcd_common::BUNDLE_CALL;
use quorate_etcd_proto::inspect::AdviceRequest;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    backup_file,
    client::{console, session::Session},
    print::{Answer, Lines},
};

/// The size limit of the member's response.
const BUNDLE_BYTES_MAX: usize = 32 << 20;
/// The least timeout. The member waits for each of the others that hangs.
const BUNDLE_TIMEOUT_MIN: Duration = Duration::from_mins(1);

/// `support-bundle`
#[derive(Debug, Args)]
pub(crate) struct SupportBundleArgs {
    /// The JSON file to write
    file: PathBuf,
}

/// The console's answer, or its refusal.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Gathered {
    file: String,
    missing: Vec<String>,
    message: String,
}

impl Gathered {
    fn of(status: StatusCode, body: &[u8]) -> anyhow::Result<Self> {
        let gathered: Self = serde_json::from_slice(body).unwrap_or_default();
        if status == StatusCode::OK && !gathered.file.is_empty() {
            return Ok(gathered);
        }
        if !gathered.message.is_empty() && status != StatusCode::NOT_FOUND {
            bail!("the member gathers no support bundle: {}", gathered.message.escape_debug());
        }
        if body.starts_with(b"CommonName") {
            bail!(
                "this member takes no certificate with a common name at its console: upgrade it, \
                 or give --user and a certificate of `quorate pki issue --proxy`"
            );
        }
        bail!(
            "this endpoint serves no console (HTTP status {status}): name a Quorate member's URL \
             that serves /ui, or use `quorate ctl doctor --full -w json`"
        )
    }
}

#[derive(Debug, Serialize)]
struct Saved {
    file: String,
    missing: Vec<String>,
}

/// Saves a bundle. One with missing parts is a success, since it is made for a cluster in trouble.
pub(crate) async fn run(session: &Session, args: SupportBundleArgs) -> Result<(), CliError> {
    backup_file::check_target(&args.file)?;
    let channel = session.connect().await?;
    let timeout = session.global.command_timeout.max(BUNDLE_TIMEOUT_MIN);
    let call = json!("support_bundle");
    let (status, body) = console::post(&channel, &call, timeout, BUNDLE_BYTES_MAX).await?;
    let mut gathered = Gathered::of(status, &body);
    if status == StatusCode::BAD_REQUEST || status.is_server_error() {
        // Only over gRPC does a certificate name a user. The console refuses a caller without a
        // token, and fails if it has no quorum to confirm that.
        let request = AdviceRequest { member: 0, call: BUNDLE_CALL.to_owned() };
        match channel.unary_within(timeout, &request).await {
            Ok(it) => gathered = Gathered::of(StatusCode::OK, it.answer.as_bytes()),
            Err(error) if error.cause.is_access_denied() => return Err(error.into()),
            // Release 0.2.0 lacks this call, so the console's refusal says more.
            Err(error) => session.debug(format_args!("no bundle over gRPC: {}", error.text)),
        }
    }
    let Gathered { file, missing, .. } = gathered?;
    save(&args.file, &file)?;
    for part in &missing {
        output::complain(format_args!(
            "the bundle lacks {}",
            part.replace(quorate_cli_common::go::is_invisible, " ")
        ));
    }
    session.show(&Saved { file: args.file.display().to_string(), missing })
}

fn save(path: &Path, text: &str) -> anyhow::Result<()> {
    let mut draft = backup_file::draft_of(path)?;
    draft.write_all(text.as_bytes()).with_context(|| format!("write {}", path.display()))?;
    backup_file::publish(draft, path)
}

impl Answer for Saved {
    fn simple(&self, out: &mut Lines) {
        out.line(format_args!("Support bundle saved at {}", self.file));
    }

    fn fields(&self, out: &mut Lines) {
        out.quoted("File", self.file.as_bytes());
        out.names("Missing", &self.missing);
    }

    fn json(&self) -> impl Serialize {
        self
    }
}
