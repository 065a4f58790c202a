//! `snapshot save`: saves one member's backup, and renames it into place once it is complete and
//! synced.

use std::{
    any::Any,
    io::Write,
    path::{Path, PathBuf},
    pin::Pin,
};

use anyhow::{anyhow, ensure};
use clap::Subcommand;
use quorate_cli_common::{
    CliError, output,
    progress::{ProgressReporter, ProgressUnit, files::Metered},
};
use quorate_etcd_proto::etcdserverpb::SnapshotRequest;
use quorate_vfs::RealVfs;

use crate::{
    Program,
    args::{bad_arguments, coded},
    backup_file::{LACKS_REGIONS, check_hash, check_target, draft_of, publish},
    backup_keys::{EncryptionArgs, Encryptor, TrailingHash},
    client::{
        pd_http,
        session::{CallError, Session},
    },
    exit,
};

/// `snapshot`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SnapshotVerb {
    /// Save a backup from one member to a file
    Save {
        /// The file to write
        arguments: Vec<PathBuf>,
        #[command(flatten)]
        encryption: EncryptionArgs,
    },
}

/// # Errors
/// With etcdctl's exit code.
pub(crate) async fn run(session: &Session, verb: SnapshotVerb) -> Result<(), CliError> {
    let SnapshotVerb::Save { arguments, encryption } = verb;
    let [path] = arguments.as_slice() else {
        return Err(bad_arguments("snapshot save expects one argument <filename>"));
    };
    let (version, _) = save(session, path, encryption.encryptor()?.as_deref())
        .await
        .map_err(|error| coded(exit::INTERRUPTED, format!("{error:#}")))?;
    output::line(format_args!("Snapshot saved at {}", path.display()))?;
    if !version.is_empty() {
        output::line(format_args!("Server version {version}"))?;
    }
    if session.program == Program::Quorate && pd_http::is_served(session).await {
        output::complain(LACKS_REGIONS);
    }
    Ok(())
}

/// Saves the snapshot of the session's endpoint, and verifies its hash.
///
/// # Errors
/// The call or the write fails. `path` is then unchanged.
pub fn save<'a>(
    session: &'a Session,
    path: &'a Path,
    encryptor: Option<&'a dyn Encryptor>,
) -> Pin<Box<dyn Future<Output = anyhow::Result<Saved>> + 'a>> {
    Box::pin(download(session, path, encryptor))
}

/// The server's version, and the key that reads an encrypted file back.
pub type Saved = (String, Option<Box<dyn Any>>);

async fn download(
    session: &Session,
    path: &Path,
    encryptor: Option<&dyn Encryptor>,
) -> anyhow::Result<Saved> {
    let endpoints = session.endpoints();
    ensure!(
        endpoints.len() == 1,
        "snapshot must be requested to one selected node, not multiple [{}]",
        endpoints.join(" ")
    );
    check_target(path)?;
    let failed = |error: CallError| anyhow!(error.text);
    let channel = session.connect().await.map_err(failed)?;
    let progress = ProgressReporter::begin("save snapshot", ProgressUnit::Bytes, None);
    let mut saved_bytes = 0;
    let mut pieces =
        channel.request(&SnapshotRequest {}).await.map_err(|status| failed(status.into()))?;
    let draft = draft_of(path)?;
    let mut version = String::new();
    let encrypted = encryptor.map(|it| it.begin(draft.as_file())).transpose()?;
    let mut encrypted = encrypted.map(|out| (out, TrailingHash::default()));
    while let Some(piece) = pieces.message().await.map_err(|status| failed(status.into()))? {
        if let Some((out, hash)) = &mut encrypted {
            hash.update(&piece.blob);
            out.write_all(&piece.blob)?;
        } else {
            draft.as_file().write_all(&piece.blob)?;
        }
        saved_bytes += piece.blob.len() as u64;
        progress.set(saved_bytes, saved_bytes.saturating_add(piece.remaining_bytes));
        version = piece.version;
    }
    progress.finish();
    let key = encrypted.map(|(out, hash)| hash.check().and_then(|()| out.finish())).transpose()?;
    if key.is_none() {
        ensure!(check_hash(&Metered(RealVfs), draft.path())?, "sha256 checksum not found");
    }
    publish(draft, path)?;
    Ok((version, key))
}
