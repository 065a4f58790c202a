//! The tools for backups: `quorate backup` and `archive`, `ctl backup`, `archive` and `region
//! backup`, encryption, `--from BACKUP`, and `quorate import` from a running TiKV.
//!
//! | Module | Holds |
//! |---|---|
//! | `verbs` | the verbs that call a running cluster |
//! | `offline` | the verbs on repositories, archives and stopped members |
//! | `regions` | saving, restoring and importing the regions |
//! | `encryption` | the readers and writers that `--encrypt-to` and `--decrypt-with` select |
//! | `fetch`, `upload` | fetching a full copy from a repository, and storing one |
//! | `manifest` | the directory of a whole backup |
//! | `region_settings` | the regions' settings and zone rules in a whole backup |

mod encryption;
mod fetch;
mod loader;
mod manifest;
mod offline;
mod region_settings;
mod regions;
mod upload;
mod verbs;

use clap::Args;
use quorate_ctl::{
    Extension,
    extension::{CtlVerbs, Hook, Importer, Place},
};

use self::regions::import::{self, TikvImportArgs};

/// The verbs for backups, and their hooks.
pub static EXTENSION: Extension = Extension {
    verbs: &[
        CtlVerbs::of::<verbs::Verb>(Place::Before("snapshot"), verbs::run),
        CtlVerbs::of::<regions::RegionCommand>(Place::Below("region"), |line| {
            line.run(|session, verb| Box::pin(regions::run(session, verb)))
        }),
    ],
    file_verbs: offline::VERBS,
    hooks: &[
        Hook::Encryption(encryption::HOOK),
        Hook::RestoreKeys(offline::restore_keys),
        Hook::FindArchive(verbs::archive::find),
        Hook::Import(Importer { flags: TikvImportArgs::augment_args, run: import::run }),
    ],
    ..Extension::EMPTY
};
