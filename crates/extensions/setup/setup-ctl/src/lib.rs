//! The tools that bring a description of `quorate init` into force: `ctl apply` in a running
//! cluster, and `--description` in a restore. Both make the changes of [`reconcile`].

mod apply;

use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow};
use clap::Subcommand;
use quorate_ctl::{
    Extension,
    extension::{CtlVerbs, Hook, Place},
    offline::restore::RestoreTerms,
};
use quorate_description::{Access, DECLARATION_BYTES_MAX, Declaration, reconcile};
use quorate_etcd_kv::auth::{AuthChange, AuthStore};

/// `ctl apply`, and a restore's `--description`.
pub static EXTENSION: Extension = Extension {
    verbs: &[CtlVerbs::of::<Verb>(Place::Before("user"), |line| {
        line.run(|session, Verb::Apply { file }| Box::pin(apply::run(session, file)))
    })],
    hooks: &[Hook::Description(reconcile_backup)],
    ..Extension::EMPTY
};

#[derive(Debug, Subcommand)]
enum Verb {
    /// Apply the users and rights of a description.yaml from `quorate init`, and record it in the
    /// cluster
    Apply {
        /// The description.yaml in the directory of `quorate init`
        file: PathBuf,
    },
}

/// Reads a `description.yaml`.
///
/// # Errors
/// The file cannot be read, or is another file.
pub fn read(file: &Path) -> anyhow::Result<Declaration> {
    let context = || format!("read {}", file.display());
    let mut bytes = Vec::new();
    File::open(file)
        .and_then(|it| it.take(DECLARATION_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .with_context(context)?;
    // The parser refuses a file that is too large, which decoding could shorten.
    let text = if bytes.len() > DECLARATION_BYTES_MAX {
        String::from_utf8_lossy(&bytes).into_owned()
    } else {
        quorate_text::decode(&bytes).with_context(context)?
    };
    Declaration::parse(&text).map_err(|why| anyhow!("{}: {why}", file.display()))
}

fn reconcile_backup(
    file: &Path,
    backup: &AuthStore,
    terms: RestoreTerms,
) -> anyhow::Result<Vec<AuthChange>> {
    let declared = read(file)?;
    let mut access = Access::from(backup);
    access.limits = terms.has_tenants.then(|| access.limits.take().unwrap_or_default());
    if terms.checks_repository {
        declared.check_repository(&access)?;
    }
    Ok(reconcile(&declared, &access)?)
}
