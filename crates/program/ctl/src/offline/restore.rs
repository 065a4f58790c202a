//! `snapshot restore`, and the flags that describe the restored member.

use std::{
    collections::BTreeSet,
    ops::RangeInclusive,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, ensure};
use clap::{Args, builder::BoolishValueParser};
use quorate_cli_common::{
    CliError,
    configured_member::ConfiguredMember,
    datadir::{
        etcd_dir::EtcdDir,
        holds_member,
        member_dir::{refuse_joined_store, restore},
    },
    flags, logging,
    output::{self, listed},
    progress::{files, stages},
};
use quorate_engine::Engine;
use quorate_etcd_disk::{
    backup::{Database, NewMember, Restored},
    identity::initial_identity,
};
use quorate_etcd_kv::{
    COMMAND_VERSION, FEATURE_LEVEL_FIRST, FEATURE_LEVEL_PROMISES, FEATURE_LEVEL_RECOVERY,
    FEATURE_LEVEL_RESTORE_GATE, FEATURE_LEVEL_STORES, FEATURE_LEVEL_TENANTS, Store, StoredSetting,
    Timeline,
    auth::{AuthChange, AuthStore},
    transfer::Loader,
};

use super::shortfall::RestoreTarget;
use crate::{
    args::bad_arguments,
    backup_keys::DecryptionArgs,
    backup_scratch::Reserve,
    slot::{self, Slot},
};

pub use quorate_etcd_disk::backup::BUMP_REVISIONS_DEFAULT;
/// The feature levels that this build runs.
const FEATURE_LEVELS: RangeInclusive<i64> = FEATURE_LEVEL_FIRST as i64..=COMMAND_VERSION as i64;
const ACCOUNTABLE_FLAG: &str = "--consensus accountable";
/// A drill's configuration may have production's token with this ending, by which hosts tell the
/// two clusters apart.
const DRILL_TOKEN_SUFFIX: &str = "-drill";
const DESCRIPTION_FLAG: &str = "--description";

pub(crate) static KEY_REGISTRY: Slot<CertifiesCommits> = Slot::new();
pub(crate) static DESCRIPTION: Slot<ReconcileAuth> = Slot::new();

/// Returns the changes that give a backup's users and roles the rights of the description in a
/// file, or refuses that description.
pub type ReconcileAuth = fn(&Path, &AuthStore, RestoreTerms) -> anyhow::Result<Vec<AuthChange>>;

/// The flags of a restore that bear on its description.
#[derive(Clone, Copy, Debug)]
pub struct RestoreTerms {
    /// `--check-repository`
    pub checks_repository: bool,
    /// Whether the new cluster has the feature level of quotas, rates and built-in roles.
    pub has_tenants: bool,
}

/// Whether an encoded key registry says that its cluster certifies commits.
pub type CertifiesCommits = fn(&[u8]) -> bool;

/// `snapshot restore`
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The backup to restore
    pub file: Vec<PathBuf>,
    /// The member to create.
    #[command(flatten)]
    pub member: MemberArgs,
    /// Advance the revision by this much and compact there, so that clients that saw later data
    /// resync; 0 keeps the revisions and history
    #[arg(long, default_value_t = BUMP_REVISIONS_DEFAULT)]
    bump_revision: u64,
    /// The --consensus of the new cluster; only bft needs a different kind of data directory
    #[arg(long, default_value = "raft", value_parser = ["raft", "accountable", "bft"])]
    consensus: String,
    /// Forget the backup's revoked keys, and that it required signatures or certified commits.
    /// Also allow a --feature-level whose release ignores tikv-auth
    #[arg(long)]
    drop_protections: bool,
    /// Turn authentication on if the backup has it off, with root identified by its client
    /// certificate. Use it for members without --initial-auth
    #[arg(long)]
    enable_auth: bool,
    /// Whether TiKV's API enforces users and roles. A backup of an earlier release needs it, if it
    /// has authentication and regions, and tikv-auth was off
    #[arg(long, value_name = "on|off", value_parser = ["on", "off"], hide_possible_values = true)]
    tikv_auth: Option<String>,
    /// Leave out this user, such as one that was deleted after the backup; may be repeated
    #[arg(long, value_name = "NAME")]
    drop_user: Vec<String>,
    /// Make a cluster for a restore drill: it begins a new lineage, and its members write no backups
    #[arg(long)]
    drill: bool,
    #[command(flatten)]
    described: DescriptionArgs,
    /// `backup restore --others-join`
    #[arg(skip)]
    pub others_join: bool,
    /// The member id that the configured peer certificate binds.
    #[arg(skip)]
    certified_id: Option<u64>,
    #[arg(skip)]
    target: RestoreTarget,
    /// Implied whenever --bump-revision is above 0
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    mark_compacted: Option<bool>,
    /// No effect: the log is in the data directory
    #[arg(long, hide = true, default_value = "")]
    wal_dir: String,
    /// No effect: nothing is memory-mapped
    #[arg(long = "initial-memory-map-size", hide = true)]
    _map_bytes: Option<u64>,
}

/// The flags by which the steps of `quorate init` bring their description into force.
#[derive(Debug, Args)]
struct DescriptionArgs {
    /// Give the users the rights in this description.yaml, which `quorate init` wrote. Refuse it
    /// if the backup or a repository shows a later description
    #[arg(long, value_name = "FILE")]
    description: Option<PathBuf>,
    /// Refuse a backup whose cluster wrote to a repository other than the one in --description
    #[arg(long, requires = "description")]
    check_repository: bool,
}

/// The server's flags of the same names, and the flags for reading a backup.
#[derive(Debug, Args)]
pub struct MemberArgs {
    /// The data directory to create [default: NAME.etcd]
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// The member's name
    #[arg(long, default_value = "default")]
    name: String,
    /// The new cluster's members, as comma-separated NAME=URL [default: only this member]
    #[arg(long)]
    pub initial_cluster: Option<String>,
    /// Token that distinguishes clusters with the same addresses
    #[arg(long, default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    /// For a drill, the token of the cluster whose backups are meant.
    #[arg(skip)]
    source_token: Option<String>,
    /// This member's peer URLs
    #[arg(long, default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// The new cluster's feature level, the same for all members; a lower one lets an earlier
    /// release run it [default: the newest]
    #[arg(long, value_parser = clap::value_parser!(u8).range(FEATURE_LEVELS))]
    feature_level: Option<u8>,
    /// Accept a file whose hash is missing or wrong, such as a copy of etcd's member/snap/db
    #[arg(long)]
    skip_hash_check: bool,
    /// The key of an encrypted backup.
    #[command(flatten)]
    pub decryption: DecryptionArgs,
}

pub(super) fn run(args: &RestoreArgs) -> Result<(), CliError> {
    let file = super::only(&args.file, "restore")?;
    let data_dir = args.member.data_dir();
    let member = args.new_member()?;
    tracing::info!(path = %file.display(), "data-dir" = %data_dir.display(), "restoring snapshot");
    let database = args.member.open(file)?;
    args.check_without_regions(database.had_regions(), false)?;
    let timeline = Timeline::after(database.provenance().timeline.as_ref());
    let had_regions = database.had_regions() == Some(true);
    let load = |engine| super::load(&database, engine);
    Ok(args.make_member(file, member, timeline, had_regions, load)?)
}

impl RestoreArgs {
    /// Checks the flags, and returns the member that they name.
    pub fn new_member(&self) -> Result<NewMember, CliError> {
        slot::refuse_absent(&format!("--consensus {}", self.consensus))?;
        if let Some(file) = &self.described.description {
            // A file that cannot be used is refused before the backup is loaded.
            DESCRIPTION.require(DESCRIPTION_FLAG)?(file, &AuthStore::default(), self.terms())?;
        }
        if self.mark_compacted == Some(true) && self.bump_revision == 0 {
            return Err(bad_arguments("--mark-compacted needs --bump-revision above 0"));
        }
        if self.mark_compacted == Some(false) && self.bump_revision > 0 {
            output::complain(
                "warning: --mark-compacted=false has no effect without --bump-revision 0",
            );
        }
        if self.is_for_bft() && self.member.feature_level.is_some() {
            return Err(bad_arguments("--consensus bft has no levels: leave out --feature-level"));
        }
        if !self.wal_dir.is_empty() {
            tracing::warn!("--wal-dir has no effect: the log is in --data-dir");
        }
        let member = self.member.new_member(self.bump_revision)?;
        if self.others_join && self.is_for_bft() {
            return Err(bad_arguments(
                "with --consensus bft no member may vouch for the data alone: leave out \
                 --others-join, and restore every host",
            ));
        }
        if self.others_join && !member.has_gate() {
            return Err(bad_arguments(format!(
                "--others-join needs feature level {FEATURE_LEVEL_RESTORE_GATE}: leave out \
                 --feature-level, or restore every host without --others-join"
            )));
        }
        Ok(NewMember { raises_term: true, others_join: self.others_join, ..member })
    }

    /// Takes the place of the flags that a server reads from its configuration file. An
    /// `--initial-cluster` prevails: a server ignores its own once the directory exists.
    pub fn configure(&mut self, file: ConfiguredMember) {
        self.target = RestoreTarget::of(&file);
        let peers = file.initial_cluster.iter();
        let peers = listed(
            peers.flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}"))),
        );
        let member = &mut self.member;
        member.initial_cluster =
            member.initial_cluster.take().or((!peers.is_empty()).then_some(peers));
        member.initial_advertise_peer_urls = listed(&file.peer_urls);
        let of_production = file.initial_cluster_token.strip_suffix(DRILL_TOKEN_SUFFIX);
        member.source_token = of_production.filter(|_| self.drill).map(str::to_owned);
        member.initial_cluster_token = file.initial_cluster_token;
        (member.name, member.data_dir) = (file.name, Some(file.data_dir));
        self.certified_id = file.certified_id;
        file.consensus.clone_into(&mut self.consensus);
        if let Some(dir) = file.wal_dir {
            self.wal_dir = dir.display().to_string();
        }
    }

    /// Refuses a directory that holds a member, before a long download would precede that refusal.
    pub fn check_vacant(&self) -> anyhow::Result<()> {
        let data_dir = self.member.data_dir();
        ensure!(
            !holds_member(&data_dir),
            "data-dir \"{}\" not empty: it holds a member. Stop it and move the directory away, or \
             give another",
            data_dir.display()
        );
        refuse_joined_store(&data_dir)
    }

    /// Refuses a feature level at which the backup's regions cannot be loaded.
    pub fn check_level_for_regions(&self) -> Result<(), CliError> {
        if self.member.feature_level() < FEATURE_LEVEL_STORES {
            return Err(bad_arguments(format!(
                "the backup has regions: give --feature-level {FEATURE_LEVEL_STORES} or more"
            )));
        }
        Ok(())
    }

    /// The file of `--description`.
    pub fn description_file(&self) -> Option<&Path> {
        self.described.description.as_deref()
    }

    /// Warns of a restore that brings no regions although the backup's cluster `had_regions`. It
    /// refuses one for a member with a store, unless the operator `skips` them.
    pub fn check_without_regions(
        &self,
        had_regions: Option<bool>,
        skips: bool,
    ) -> anyhow::Result<()> {
        warn(self.target.without_regions(had_regions, skips)?);
        Ok(())
    }

    fn warn_of_quota(&self, loaded: Store) -> anyhow::Result<Store> {
        let has_settings =
            !self.is_for_bft() && self.member.feature_level() >= FEATURE_LEVEL_PROMISES;
        let stored = if has_settings {
            loaded.reader().storage_settings().quota
        } else {
            StoredSetting::Unset
        };
        let is_accountable = self.consensus == "accountable";
        warn(self.target.beyond_quota(loaded.size()?.in_use, stored, is_accountable));
        Ok(loaded)
    }

    /// Whether the new cluster runs `--consensus bft`.
    pub fn is_for_bft(&self) -> bool {
        self.consensus == "bft"
    }

    fn with_chosen_auth(&self, loaded: Store) -> anyhow::Result<Store> {
        if !self.enable_auth && self.drop_user.is_empty() {
            return Ok(loaded);
        }
        for name in self.drop_user.iter().filter(|it| loaded.reader().auth().user(it).is_none()) {
            output::complain(format_args!("Warning: --drop-user: the backup has no user {name:?}"));
        }
        let applied = loaded.applied();
        let mut loader = Loader::open(loaded.into_engine())?;
        if self.enable_auth {
            loader
                .enable_auth()?
                .context("the user root cannot be added: restore without --enable-auth")?;
        }
        for name in &self.drop_user {
            let dropped = loader.drop_user(name)?;
            dropped.with_context(|| {
                format!("the user {name:?} must stay: leave out its --drop-user")
            })?;
        }
        Ok(loader.finish(applied)?)
    }

    fn with_timeline(&self, loaded: Store, timeline: Timeline) -> anyhow::Result<Store> {
        let timeline = Timeline { parent_revision: loaded.revision(), ..timeline };
        let applied = loaded.applied();
        let mut loader = Loader::open(loaded.into_engine())?;
        loader.leave_timeline(&if self.drill { timeline.into_drill() } else { timeline })?;
        Ok(loader.finish(applied)?)
    }

    fn terms(&self) -> RestoreTerms {
        RestoreTerms {
            checks_repository: self.described.check_repository,
            has_tenants: !self.is_for_bft() && self.member.feature_level() >= FEATURE_LEVEL_TENANTS,
        }
    }

    fn with_description(&self, mut loaded: Store) -> anyhow::Result<Store> {
        let Some(file) = &self.described.description else { return Ok(loaded) };
        let reconcile = DESCRIPTION.require(DESCRIPTION_FLAG)?;
        let applied = loaded.applied();
        if self.terms().has_tenants {
            // A backup has no level, and its limits show only from this one on.
            let mut loader = Loader::open(loaded.into_engine())?;
            loader.raise_level(FEATURE_LEVEL_TENANTS)?;
            loaded = loader.finish(applied)?;
        }
        let changes = reconcile(file, loaded.reader().auth(), self.terms())?;
        let mut loader = Loader::open(loaded.into_engine())?;
        loader.change_auth(changes)?.with_context(|| format!("apply {}", file.display()))?;
        Ok(loader.finish(applied)?)
    }

    /// Records `--tikv-auth`. Without a choice the new cluster turns it on, so one is required if
    /// the backup's cluster `had_clients` of TiKV's API under authentication.
    fn with_tikv_auth(&self, loaded: Store, had_clients: bool) -> anyhow::Result<Store> {
        let Some(choice) = &self.tikv_auth else {
            let reader = loaded.reader();
            ensure!(
                !had_clients || !reader.auth().tenants().is_tikv_auth_unset(),
                "the backup's cluster had authentication on and tikv-auth off. Turning that on \
                 would stop these clients of TiKV's API: {}. Choose: add `--tikv-auth on`, and \
                 grant the clients their keys afterwards, or leave all keys open to them with \
                 `--tikv-auth off`",
                reader.auth().clients_stopped_by_tikv_auth(&BTreeSet::new())
            );
            return Ok(loaded);
        };
        let applied = loaded.applied();
        let mut loader = Loader::open(loaded.into_engine())?;
        loader.change_auth(vec![AuthChange::TikvAuth(choice == "on")])??;
        Ok(loader.finish(applied)?)
    }

    /// The purpose of a lower level is an earlier release, which would let every client in.
    fn check_level_for_tikv_auth(&self, loaded: Store) -> anyhow::Result<Store> {
        let is_at_risk = self.member.feature_level() < FEATURE_LEVEL_TENANTS
            && loaded.reader().auth().tenants().tikv_auth();
        ensure!(
            !is_at_risk || self.drop_protections,
            "the backup has tikv-auth on. A release without feature level {FEATURE_LEVEL_TENANTS} \
             ignores that setting, and lets every client certificate read and write all keys of \
             TiKV's API: leave out --feature-level, or add --drop-protections to accept that"
        );
        Ok(loaded)
    }

    /// It is no refusal, since the new certificate may be installed after the restore.
    fn warn_of_certificate(&self, restored: &Restored) {
        let own = restored.identity.me.0;
        if let Some(bound) = self.certified_id.filter(|it| *it != own) {
            output::complain(format_args!(
                "warning: the configured peer certificate is for the member {bound:x}, and the \
                 restored member is {own:x}, so its peers would refuse it. Unless the steps of \
                 `quorate init` replace it, issue another before the start: quorate pki issue \
                 DIRECTORY --member {} --renew --member-id {own:x}",
                self.member.name
            ));
        }
    }

    fn with_chosen_protections(&self, loaded: Store) -> anyhow::Result<Store> {
        if loaded.reader().protections()?.is_empty() {
            return Ok(loaded);
        }
        if !self.drop_protections {
            let registry = loaded.reader().inherited_registry()?;
            let certifies_commits = match registry {
                Some(registry) => {
                    let unread =
                        "the backup has a key registry, which --drop-protections would forget";
                    KEY_REGISTRY.require(ACCOUNTABLE_FLAG).context(unread)?(&registry)
                }
                None => false,
            };
            ensure!(
                !certifies_commits || self.member.feature_level() >= FEATURE_LEVEL_RECOVERY,
                "the backup has certified commits, which need feature level \
                 {FEATURE_LEVEL_RECOVERY}: leave out --feature-level, or add --drop-protections"
            );
            tracing::warn!(
                "the backup's revoked keys, required signatures and certified commits are kept, \
                 but are enforced only under the --consensus of the cluster that set them"
            );
            return Ok(loaded);
        }
        let applied = loaded.applied();
        let mut loader = Loader::open(loaded.into_engine())?;
        loader.drop_protections()?;
        Ok(loader.finish(applied)?)
    }

    /// Creates the directory of `member`, with the data that `load` reads from the backup at
    /// `path`. The new cluster begins `timeline`. `had_regions`: the backup's cluster is known to
    /// have had regions, whether or not they are restored.
    pub fn make_member(
        &self,
        path: &Path,
        member: NewMember,
        timeline: Timeline,
        had_regions: bool,
        load: impl FnOnce(Box<dyn Engine>) -> anyhow::Result<Store>,
    ) -> anyhow::Result<()> {
        let data_dir = self.member.data_dir();
        let bump_revisions = member.bump_revisions;
        let load = |engine| self.with_timeline(load(engine)?, timeline);
        let load = |engine| {
            let loaded = self.with_chosen_protections(load(engine)?)?;
            let had_clients =
                had_regions && !self.is_for_bft() && loaded.reader().auth().is_enabled();
            let loaded = self.with_description(self.with_chosen_auth(loaded)?)?;
            self.check_level_for_tikv_auth(self.with_tikv_auth(loaded, had_clients)?)
        };
        let load = |engine| self.warn_of_quota(load(engine)?);
        if self.is_for_bft() {
            let revision =
                (super::bft::directories()?.restore)(&data_dir, bump_revisions, Box::new(load))?;
            tracing::info!(path = %path.display(), "data-dir" = %data_dir.display(), revision, "restored snapshot");
            return Ok(());
        }
        super::bft::refuse_member(&data_dir)?;
        let others = member.identity.members.values().filter(|it| it.id != member.identity.me);
        let joiners: BTreeSet<_> =
            others.filter(|_| member.others_join).map(|it| &it.name).collect();
        let joiners = listed(joiners);
        let disk = Reserve::of_restore(&data_dir).disk();
        let restored = stages::follow(|meter| restore(&disk, &data_dir, member, load, meter))?;
        let revision = restored.hash.hash_revision;
        if bump_revisions > 0 {
            tracing::info!(
                "bump-amount" = bump_revisions,
                "new-latest-revision" = revision,
                "bumping latest revision"
            );
            tracing::info!(revision, "marking revision compacted");
        }
        log_members(&restored);
        warn_of_other_owner(&data_dir);
        self.warn_of_certificate(&restored);
        if !joiners.is_empty() {
            output::complain(format_args!(
                "Start this member, and then the others ({joiners}) with empty data directories and \
                 --initial-cluster-state existing. Clients are let in once a majority has the data."
            ));
        }
        tracing::info!(path = %path.display(), "data-dir" = %data_dir.display(), revision, "restored snapshot");
        Ok(())
    }
}

pub(super) fn warn(warning: Option<impl std::fmt::Display>) {
    if let Some(warning) = warning {
        output::complain(format_args!("Warning: {warning}"));
    }
}

/// Root can restore into a service's directory, and leaves files that the service cannot open.
fn warn_of_other_owner(data_dir: &Path) {
    let owner = |path: &Path| path.metadata().ok().map(|it| it.uid());
    if let Some((own, other)) = owner(data_dir).zip(owner(&data_dir.join("member")))
        && own != other
        && own != 0
    {
        let shown = data_dir.display();
        output::complain(format_args!(
            "warning: {shown} belongs to the user {own}, which cannot open the restored files: run chown -R {own} on it"
        ));
    }
}

/// Opens a backup of etcd's keys.
pub fn open_keys(
    file: &Path,
    decryption: &DecryptionArgs,
    skips_hash_check: bool,
) -> anyhow::Result<Database> {
    let disk = decryption.disk_of_keys(file)?;
    let open = if skips_hash_check { Database::open } else { Database::open_backup };
    Ok(files::measure("verify checksum", files::size_bytes(file), || open(&*disk, file))?)
}

pub(super) fn log_members(Restored { identity, .. }: &Restored) {
    logging::names::learn_first(identity);
    for member in identity.members.values() {
        tracing::info!(
            "cluster-id" = format!("{:x}", identity.cluster_id),
            "added-peer-id" = format!("{:x}", member.id.0),
            "added-peer-peer-urls" = member.peer_urls.join(","),
            "added member"
        );
    }
}

impl MemberArgs {
    /// `--data-dir`, or its default.
    pub fn data_dir(&self) -> PathBuf {
        self.data_dir.clone().unwrap_or_else(|| format!("{}.etcd", self.name).into())
    }

    /// The token that selects the backups: `--initial-cluster-token`, or production's for a drill.
    pub fn token(&self) -> &str {
        self.source_token.as_ref().unwrap_or(&self.initial_cluster_token)
    }

    pub(super) fn feature_level(&self) -> u8 {
        self.feature_level.unwrap_or(COMMAND_VERSION)
    }

    /// Opens a backup of etcd's keys as these flags ask.
    pub fn open(&self, file: &Path) -> anyhow::Result<Database> {
        open_keys(file, &self.decryption, self.skip_hash_check)
    }

    /// The member that a server with these flags would be.
    pub fn new_member(&self, bump_revisions: u64) -> anyhow::Result<NewMember> {
        let data_dir = self.data_dir();
        ensure!(
            !EtcdDir::is_in(&data_dir),
            "data-dir \"{}\" not empty: it holds files of etcd",
            data_dir.display()
        );
        let own = &self.initial_advertise_peer_urls;
        let all = self.initial_cluster.as_deref();
        let members = flags::first_members(&self.name, own, all).map_err(|text| anyhow!(text))?;
        let identity = initial_identity(&self.name, &members, &self.initial_cluster_token)?;
        let feature_level = self.feature_level();
        Ok(NewMember { bump_revisions, feature_level, ..NewMember::new(identity) })
    }
}
