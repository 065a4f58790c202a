//! The tools that bring a description of `quorate init` into force: `ctl apply` in a running
//! cluster, and `--description` in a restore. Both make the changes of [`reconcile`].

mod apply;

use std::{
    fs::File,
    io::{self, Read},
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
    /// Give the users the rights that `quorate init` has described, and record that description
    Apply {
        /// The description.yaml in the directory of `quorate init`
        file: PathBuf,
    },
}

fn read(file: &Path) -> anyhow::Result<Declaration> {
    let text = File::open(file)
        .and_then(|it| io::read_to_string(it.take(DECLARATION_BYTES_MAX as u64 + 1)));
    let text = text.with_context(|| format!("read {}", file.display()))?;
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
