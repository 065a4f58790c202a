//! `import` and `export`: copy all data of a stopped cluster, preserving its revisions.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use quorate_cli_common::{
    CliError,
    datadir::{etcd_dir::EtcdDir, holds_member, member_dir::restore},
    output,
    progress::{
        files::{self, Metered, Traffic},
        stages,
    },
};
use quorate_engine::Engine;
use quorate_etcd_disk::backup::{Database, Export, Provenance, Restored, hash_kv};
use quorate_etcd_kv::{Applied, HashKv, Store};
use quorate_etcd_proto::etcdserverpb::RangeRequest;
use quorate_text::FileKind;
use quorate_vfs::{RealVfs, Vfs};
use tempfile::TempDir;

use super::restore::{MemberArgs, log_members};
use crate::{
    Program,
    args::Global,
    backup_file,
    backup_keys::{EncryptionArgs, Encryptor},
    client::session::Session,
    slot::{self, ABSENT, Slot},
    verbs::maintenance::snapshot,
};

pub(crate) static IMPORTERS: Slot<Vec<Importer>> = Slot::new();

/// A kind of source that an extension imports.
#[derive(Clone, Copy, Debug)]
pub struct Importer {
    /// Adds its flags to the grammar of `import`.
    pub flags: fn(Command) -> Command,
    /// Runs the import if the source is of this kind. Returns whether it is.
    pub run: fn(&ArgMatches, &Path, &Global) -> Result<bool, CliError>,
}

/// `import`
#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// A snapshot, a stopped etcd's data directory, or a running etcd's client URL. If --data-dir
    /// holds a stopped etcd member, the new member replaces it. Or `tikv://PD,PD`, a running TiKV
    /// whose keys are copied to --dest-endpoints. Or TiKV's or PD's FILE.toml, whose equivalent
    /// settings are printed
    source: PathBuf,
    /// The source etcd's --wal-dir, if it had one
    #[arg(long)]
    etcd_wal_dir: Option<PathBuf>,
    #[command(flatten)]
    member: MemberArgs,
    #[command(flatten)]
    client: Global,
    #[command(flatten)]
    added: AddedFlags,
}

/// The flags that extensions add to `import`. Each extension parses its own from the matches.
#[derive(Debug)]
struct AddedFlags(ArgMatches);

impl FromArgMatches for AddedFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.clone_from(matches);
        Ok(())
    }
}

impl Args for AddedFlags {
    fn augment_args(command: Command) -> Command {
        let stub = |name: &&'static str| Arg::new(*name).long(*name).num_args(0..=1).hide(true);
        let stubs = ABSENT.all().iter().flat_map(|it| it.import_flags).map(stub);
        IMPORTERS.all().iter().fold(command.args(stubs), |command, it| (it.flags)(command))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl AddedFlags {
    /// Fails if the source or a given flag belongs to an extension that this build lacks.
    fn refuse_absent(&self, source: &Path) -> Result<()> {
        let text = source.to_string_lossy().to_lowercase();
        let is_source = |sign: &&&str| {
            if sign.starts_with('.') { text.ends_with(**sign) } else { text.starts_with(**sign) }
        };
        for owner in ABSENT.all() {
            if let Some(sign) = owner.import_sources.iter().find(is_source) {
                return Err(owner.refusal(&format!("a source {sign}")));
            }
            if let Some(flag) = owner.import_flags.iter().find(|it| self.0.contains_id(it)) {
                return Err(owner.refusal(&format!("--{flag}")));
            }
        }
        Ok(())
    }
}

/// `export`
#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    /// The backup file to write
    file: PathBuf,
    /// The member's data directory
    #[arg(long)]
    data_dir: PathBuf,
    /// The member's --wal-dir, if it is an etcd member and had one
    #[arg(long)]
    etcd_wal_dir: Option<PathBuf>,
    /// The etcd version that will restore the backup; etcd rejects backups of later versions
    #[arg(long, value_parser = ["3.5", "3.6", "3.7"])]
    etcd_version: Option<String>,
    #[command(flatten)]
    encryption: EncryptionArgs,
}

#[allow(clippy::large_enum_variant, reason = "an import makes one")]
enum Source {
    File(Database),
    Directory(EtcdDir),
}

pub(super) fn import(args: ImportArgs) -> Result<(), CliError> {
    let ImportArgs { source, etcd_wal_dir, member, client, added } = args;
    added.refuse_absent(&source)?;
    for importer in IMPORTERS.all() {
        if (importer.run)(&added.0, &source, &client)? {
            return Ok(());
        }
    }
    let wal_dir = etcd_wal_dir.as_deref();
    let Some(url) = source.to_str().filter(|source| source.contains("://")) else {
        import_files(&source, wal_dir, &member)?;
        return Ok(());
    };
    let client = Global { endpoints: vec![url.to_owned()], ..client };
    let session = Session::new(Program::Quorate, client, "Password: ")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let data_dir = member.data_dir();
    let home = RealVfs.create_dir_all(&data_dir).and_then(|()| TempDir::new_in(&data_dir));
    let home = home.with_context(|| format!("write to {}", data_dir.display()))?;
    let file = home.path().join("snapshot.db");
    // After this linearizable read, the member has applied every acknowledged write.
    runtime.block_on(cluster_revision(&session))?;
    runtime.block_on(snapshot::save(&session, &file, None))?;
    let imported = import_files(&file, wal_dir, &member)?;
    let revision = runtime.block_on(cluster_revision(&session))?;
    if revision > imported {
        tracing::warn!(
            imported,
            revision,
            "the source is still written to: writes after the snapshot are not imported"
        );
    }
    Ok(())
}

async fn cluster_revision(session: &Session) -> Result<i64, CliError> {
    let request = RangeRequest { key: "\0".into(), count_only: true, ..RangeRequest::default() };
    Ok(session.unary(&request).await?.header.unwrap_or_default().revision)
}

/// Imports a snapshot or a data directory. Returns the imported revision.
fn import_files(path: &Path, wal_dir: Option<&Path>, member: &MemberArgs) -> Result<i64> {
    let shown = path.display();
    let source = if path.is_dir() && !path.join(backup_file::MANIFEST).is_file() {
        ensure!(!path.join("backupmeta").is_file(), "{shown} holds {}", FileKind::BrMetadata);
        let etcd = open_etcd(path, wal_dir)?;
        Source::Directory(etcd.with_context(|| {
            format!("{shown} holds no member of etcd; to copy a Quorate member, run quorate export and import that file")
        })?)
    } else {
        ensure!(
            path.exists(),
            "there is no file or directory {shown}; a running etcd is given by its URL, as http://HOST:2379"
        );
        let database = member.open(path)?;
        let target = super::shortfall::RestoreTarget::default();
        super::restore::warn(target.without_regions(database.had_regions(), false)?);
        Source::File(database)
    };
    let data_dir = member.data_dir();
    let load = |engine| source.load(engine);
    super::bft::refuse_member(&data_dir)?;
    let restored @ Restored { hash, .. } = if let Some(etcd) = EtcdDir::open(&data_dir, wal_dir)? {
        ensure!(
            member.initial_cluster.is_none(),
            "{} already lists the members: leave out --initial-cluster",
            data_dir.display()
        );
        source.check_covers(&etcd)?;
        etcd.replace(member.feature_level(), load)?
    } else {
        source.check_new_cluster(member)?;
        let member = member.new_member(0)?;
        stages::follow(|meter| restore(&super::disk(), &data_dir, member, load, meter))?
    };
    log_members(&restored);
    print_summary("Imported into", &data_dir, hash)?;
    Ok(hash.hash_revision)
}

impl Source {
    fn load(&self, engine: Box<dyn Engine>) -> Result<Store> {
        match self {
            Self::File(database) => super::load(database, engine),
            Self::Directory(etcd) => etcd.load(engine),
        }
    }

    fn origin(&self) -> (Applied, Provenance) {
        match self {
            Self::File(database) => (database.last(), database.provenance()),
            Self::Directory(etcd) => (etcd.member.last(), etcd.member.provenance()),
        }
    }

    /// Guards against a mistyped directory, which would turn one of several members into a cluster
    /// of its own that has the right hash and accepts writes.
    fn check_new_cluster(&self, member: &MemberArgs) -> Result<()> {
        let data_dir = member.data_dir();
        let members = self.origin().1.members.len();
        let shown = data_dir.display();
        ensure!(
            !(EtcdDir::is_in(&data_dir) && holds_member(&data_dir)),
            "data-dir \"{shown}\" not empty: its member of etcd is imported already"
        );
        ensure!(
            members <= 1 || member.initial_cluster.is_some(),
            "the source has {members} members, and {shown} holds none of them: give a member's directory as --data-dir, or name the \
             members of a new cluster by --initial-cluster, even if it is one"
        );
        Ok(())
    }

    /// Applies Raft's election restriction: data that is at least as up to date as a majority's has
    /// every committed entry.
    fn check_covers(&self, replaced: &EtcdDir) -> Result<()> {
        let (last, provenance) = self.origin();
        let ids = |of: Provenance| of.members.into_iter().map(|it| (it.id, it.is_learner));
        ensure!(
            ids(provenance).eq(ids(replaced.member.provenance())),
            "the source has other members than the etcd in --data-dir: import into an empty directory. A snapshot of etcd before 3.6 may \
             also name former members: then import a file of `quorate export`"
        );
        let Applied { index, term } = replaced.member.last();
        // A snapshot of etcd 3.4 has no term, and holds only committed entries.
        let covers = if last.term == 0 || term == 0 {
            last.index >= index
        } else {
            (last.term, last.index) >= (term, index)
        };
        ensure!(
            covers,
            "the etcd in --data-dir is at term {term}, index {index}, and the source at term {}, index {}: writes could be lost. Export this \
             member, and import that on all",
            last.term,
            last.index
        );
        Ok(())
    }
}

pub(super) fn export(
    ExportArgs { file, data_dir, etcd_wal_dir, etcd_version, encryption }: ExportArgs,
) -> Result<()> {
    let encryptor = encryption.encryptor()?;
    let encryptor = encryptor.as_deref();
    backup_file::check_target(&file)?;
    if super::bft::is_in(&data_dir) {
        return (super::bft::directories()?.export)(&data_dir, &|store, provenance, height| {
            let version = etcd_version.clone().unwrap_or_default();
            write_backup(store, Provenance { version, ..provenance }, &file, encryptor)?;
            let hash = stages::follow(|meter| hash_kv(store, 0, meter))?;
            print_summary(&format!("Exported height {height} to"), &file, hash)
        });
    }
    let (_home, engine) = scratch_for(&file, encryptor.is_some())?;
    let (store, provenance) = if let Some(etcd) = open_etcd(&data_dir, etcd_wal_dir.as_deref())? {
        (etcd.load(engine)?, etcd.member.provenance())
    } else {
        let member = super::open_stopped(&data_dir).map_err(|error| {
            if super::salvage_stopped(&data_dir).is_err() {
                return error;
            }
            error.context(
                "the log cannot be used: to save the state with the entries that are left, run \
                 `quorate backup save DIR --data-dir DATA-DIR --allow-incomplete`",
            )
        })?;
        (stages::follow(|meter| member.newest(engine, meter))?, Provenance::default())
    };
    let provenance =
        Provenance { version: etcd_version.unwrap_or(provenance.version), ..provenance };
    if store.reader().store_table()?.is_some() {
        slot::refuse_absent("--tikv").context("the member's cluster has regions")?;
        tracing::warn!("{}", backup_file::LACKS_REGIONS);
    }
    write_backup(&store, provenance, &file, encryptor)?;
    let Applied { index, term } = store.applied();
    let hash = stages::follow(|meter| hash_kv(&store, 0, meter))?;
    print_summary(&format!("Exported term {term}, index {index} to"), &file, hash)
}

/// An empty engine for a copy of the state that `file` is to hold.
pub fn scratch_for(file: &Path, is_encrypted: bool) -> Result<(TempDir, Box<dyn Engine>)> {
    // The copy is unencrypted, so keep it off the disk of an encrypted backup.
    let beside = || backup_file::directory_of(file).to_owned();
    super::scratch(&if is_encrypted { std::env::temp_dir() } else { beside() })
}

/// Writes a backup of etcd's keys, and renames it into place once it is complete and synced.
pub fn write_backup(
    store: &Store,
    provenance: Provenance,
    file: &Path,
    encryptor: Option<&dyn Encryptor>,
) -> Result<()> {
    anyhow::ensure!(
        store.reader().standby_refusal() != Some(quorate_etcd_kv::standby::StandbyRefusal::Loading),
        "this standby had not loaded its source's data yet: start it again, or back up the source"
    );
    let draft = backup_file::draft_of(file)?;
    let mut export = Export::new(store.reader(), provenance);
    let in_use_bytes = store.size()?.in_use;
    let size_bytes = stages::follow(|meter| export.measure(in_use_bytes, meter))?;
    files::measure_by(Traffic::Writes, "write backup", Some(size_bytes), || {
        if let Some(encryptor) = encryptor {
            let mut out = encryptor.begin(draft.as_file())?;
            export.write_to(&mut out)?;
            out.finish()?;
        } else {
            export.save(&Metered(RealVfs), draft.path())?;
        }
        anyhow::Ok(())
    })?;
    backup_file::publish(draft, file)
}

fn open_etcd(dir: &Path, wal_dir: Option<&Path>) -> Result<Option<EtcdDir>> {
    let Some(etcd) = EtcdDir::open(dir, wal_dir)? else { return Ok(None) };
    etcd.member.check_log()?;
    if !etcd.member.is_complete() {
        tracing::warn!(
            "this is one of several members: only the one with the highest term, and then index, is sure to have every write"
        );
    }
    Ok(Some(etcd))
}

fn print_summary(
    what: &str,
    path: &Path,
    HashKv { hash, compact_revision, hash_revision }: HashKv,
) -> Result<()> {
    let path = path.display();
    Ok(output::line(format_args!(
        "{what} {path}: revision {hash_revision}, compacted {compact_revision}, HashKV {hash}"
    ))?)
}
