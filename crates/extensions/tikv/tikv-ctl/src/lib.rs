//! The tools for TiKV's API: `ctl raw`, `region`, `store` and `transaction`, and `quorate import`
//! of TiKV's and PD's configuration files. `docs/book/tikv.md` shows them.

mod config_file;
pub mod dialer;
mod evict;
mod listing;
mod load;
mod plan;
mod raw;
mod recover;
pub mod region;
mod request;
mod safe_point;
mod store;
mod transaction;

use std::path::Path;

use clap::{ArgMatches, Subcommand};
use quorate_cli_common::{CliError, output};
use quorate_ctl::{
    Extension, Work,
    args::Global,
    client::session::Session,
    extension::{CtlVerbs, Hook, Importer, Place},
    verbs::remedies::{self, Needs},
};

/// The verbs for TiKV's API, and the import of its settings.
pub static EXTENSION: Extension = Extension {
    verbs: &[
        CtlVerbs::of::<Verb>(Place::Before("settings"), |line| line.run(dispatch)),
        CtlVerbs::of::<Transactional>(Place::Before("version"), |line| {
            line.run(|session, Transactional::Transaction(args)| {
                Box::pin(transaction::run(session, args))
            })
        }),
    ],
    hooks: &[Hook::Import(Importer { flags: std::convert::identity, run: import_settings })],
    ..Extension::EMPTY
};

#[derive(Debug, Subcommand)]
enum Verb {
    /// Read and write keys of TiKV's raw API
    Raw(raw::RawArgs),
    /// Show, split, merge, move and back up regions
    #[command(subcommand, alias = "re")]
    Region(region::RegionVerb),
    /// Show, drain and recover stores
    #[command(subcommand)]
    Store(store::StoreVerb),
}

#[derive(Debug, Subcommand)]
enum Transactional {
    /// Show a TiKV transaction by its start timestamp, or read transactional keys
    Transaction(transaction::TransactionArgs),
}

fn dispatch(session: &Session, verb: Verb) -> Work<'_> {
    match verb {
        Verb::Raw(args) => {
            remedies::on_failure(session, Needs::Regions, Box::pin(raw::run(session, args)))
        }
        Verb::Region(verb) => Box::pin(region::run(session, verb)),
        Verb::Store(verb) => Box::pin(store::run(session, verb)),
    }
}

fn import_settings(_: &ArgMatches, source: &Path, _: &Global) -> Result<bool, CliError> {
    let is_toml =
        source.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml"));
    if is_toml {
        output::line(config_file::translate_file(source)?)?;
    }
    Ok(is_toml)
}
