//! The interface through which an extension adds to the tools.
//!
//! An extension's crate exports one [`Extension`], and the program passes all of them to
//! [`install`] before it runs a command. The core declares the flags that extensions give to its
//! own verbs, and a [`Hook`] implements them. Without that hook the flag is refused.

use std::{ffi::OsString, sync::Once};

use quorate_cli_common::{CliError, help::Group};
use quorate_etcd_kv::sites::SiteRules;

use crate::{args, backup_keys, backup_source, client, log, offline, slot, verbs};
pub use crate::{
    args::consistency::Consistency,
    backup_keys::Encryption,
    backup_source::{FindArchive, RestoreKeys},
    client::signer::OpenSigner,
    log::protojson::DescribeCommand,
    offline::{
        FileInvocation, FileVerbs,
        bft::BftDirectories,
        import_export::Importer,
        restore::{CertifiesCommits, ReconcileAuth},
    },
    slot::Footprint,
    verb_table::{Place, VerbTable},
    verbs::{CtlVerbs, Invocation, keys::kv::VerifiedRange, settings::MemberSettings},
};

/// Everything that one extension adds to the tools.
#[derive(Debug)]
pub struct Extension {
    /// Its verbs of `quorate ctl`.
    pub verbs: &'static [CtlVerbs],
    /// Its verbs on files, which are commands of `quorate` and of `etcdutl`.
    pub file_verbs: &'static [FileVerbs],
    /// Its commands of `quorate` that parse their own arguments.
    pub commands: &'static [ProgramCommand],
    /// Its parts of the core's verbs.
    pub hooks: &'static [Hook],
}

impl Extension {
    /// An extension that adds nothing, as the base of a declaration.
    pub const EMPTY: Self = Self { verbs: &[], file_verbs: &[], commands: &[], hooks: &[] };
}

/// A command of `quorate` itself.
#[derive(Debug)]
pub struct ProgramCommand {
    /// The word after `quorate`.
    pub name: &'static str,
    /// Returns its grammar, for completions and the manual.
    pub grammar: fn() -> clap::Command,
    /// Runs it with the arguments after its name.
    pub run: fn(Vec<OsString>) -> Result<(), CliError>,
}

/// An extension's part of a verb of the core. Only [`Hook::Import`] may occur more than once in a
/// build.
#[derive(Clone, Copy, Debug)]
pub enum Hook {
    /// `--encrypt-to` and `--decrypt-with`.
    Encryption(Encryption),
    /// `--from BACKUP` of `history` and `undo`.
    RestoreKeys(RestoreKeys),
    /// The archive that they name when the history is compacted.
    FindArchive(FindArchive),
    /// A further kind of source for `import`.
    Import(Importer),
    /// `--consistency-level` and `--session-file`.
    Consistency(Consistency),
    /// The rules that replay the commands of sites in a stopped member's log.
    SiteRules(&'static SiteRules),
    /// The description of those commands in `quorate log`.
    SiteCommands(DescribeCommand),
    /// The check of a backup's key registry in a restore.
    KeyRegistry(CertifiesCommits),
    /// `--description` of a restore.
    Description(ReconcileAuth),
    /// `--signing-key-file` and its companions.
    Signer(OpenSigner),
    /// `get --verify`.
    VerifiedRange(VerifiedRange),
    /// `settings`, where each member keeps its own.
    MemberSettings(MemberSettings),
    /// Restores and exports of the directories of `--consensus bft`.
    BftDirectories(BftDirectories),
}

/// Installs the extensions that this build has, the footprints of those that it lacks, and the
/// headings of `ctl --help`. Later calls have no effect.
pub fn install(
    present: &[&'static Extension],
    absent: &[&'static Footprint],
    headings: &'static [Group<'static>],
) {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        slot::ABSENT.fill(absent.to_vec());
        verbs::HEADINGS.fill(headings);
        verbs::TABLES.fill(present.iter().flat_map(|it| it.verbs).collect());
        offline::TABLES.fill(present.iter().flat_map(|it| it.file_verbs).collect());
        let mut importers = Vec::new();
        for hook in present.iter().flat_map(|it| it.hooks) {
            match *hook {
                Hook::Encryption(it) => backup_keys::ENCRYPTION.fill(it),
                Hook::RestoreKeys(it) => backup_source::RESTORE_KEYS.fill(it),
                Hook::FindArchive(it) => backup_source::FIND_ARCHIVE.fill(it),
                Hook::Import(it) => importers.push(it),
                Hook::Consistency(it) => args::consistency::CONSISTENCY.fill(it),
                Hook::SiteRules(it) => offline::SITE_RULES.fill(it),
                Hook::SiteCommands(it) => log::protojson::SITE_COMMANDS.fill(it),
                Hook::KeyRegistry(it) => offline::restore::KEY_REGISTRY.fill(it),
                Hook::Description(it) => offline::restore::DESCRIPTION.fill(it),
                Hook::Signer(it) => client::signer::SIGNER.fill(it),
                Hook::VerifiedRange(it) => verbs::keys::kv::VERIFIED_RANGE.fill(it),
                Hook::MemberSettings(it) => verbs::settings::MEMBER_SETTINGS.fill(it),
                Hook::BftDirectories(it) => offline::bft::DIRECTORIES.fill(it),
            }
        }
        offline::import_export::IMPORTERS.fill(importers);
    });
}
