//! rustdoc's descriptions of the libraries, as JSON.
//!
//! That form is not stable, so rustdoc needs `RUSTC_BOOTSTRAP`. Build scripts watch that variable,
//! and everything would be rebuilt if cargo saw it. So cargo is given this program as its rustdoc,
//! and only the real one behind it gets the variable.

use std::{
    env, fs,
    path::PathBuf,
    process::{Command, ExitCode},
};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::cargo;

/// Set where this program stands in for rustdoc.
const STANDS_IN: &str = "XTASK_IS_RUSTDOC";

/// Runs rustdoc with this program's arguments, if cargo has called it for that.
pub(crate) fn stand_in() -> Option<ExitCode> {
    env::var_os(STANDS_IN)?;
    let mut rustdoc = Command::new("rustdoc");
    let status = rustdoc.args(env::args_os().skip(1)).env("RUSTC_BOOTSTRAP", "1").status();
    Some(if status.is_ok_and(|it| it.success()) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The folder with a current description of each library.
pub(super) struct Descriptions(PathBuf);

impl Descriptions {
    pub(super) fn write() -> Result<Self> {
        let mut command = cargo::command(&cargo::DOC);
        for library in super::LIBRARIES {
            command.args(["--package", library]);
        }
        command.env("RUSTDOC", env::current_exe()?).env(STANDS_IN, "1");
        let flags = "-Z unstable-options --output-format json";
        cargo::run(command.env("RUSTDOCFLAGS", flags))?;
        let metadata: Value = serde_json::from_str(&cargo::metadata()?)?;
        let target = metadata.get("target_directory").and_then(Value::as_str);
        Ok(Self(PathBuf::from(target.context("cargo names no target directory")?).join("doc")))
    }

    /// One line for each public item, sorted, without the items that every type has or derives.
    pub(super) fn listing(&self, library: &str) -> Result<Vec<String>> {
        let api = public_api::Builder::from_rustdoc_json(self.path(library))
            .sorted(true)
            .omit_blanket_impls(true)
            .omit_auto_trait_impls(true)
            .omit_auto_derived_impls(true)
            .build()
            .with_context(|| format!("read the description of {library}"))?;
        Ok(api.items().map(ToString::to_string).collect())
    }

    pub(super) fn json(&self, library: &str) -> Result<Value> {
        let path = self.path(library);
        let bytes = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        Ok(serde_json::from_slice(&bytes)?)
    }

    fn path(&self, library: &str) -> PathBuf {
        self.0.join(format!("{}.json", library.replace('-', "_")))
    }
}
