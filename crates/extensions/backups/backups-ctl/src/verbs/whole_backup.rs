//! `backup save`: everything that a running cluster holds, in one directory or as one copy in a
//! repository.

use std::{
    fs::File,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, anyhow, bail};
use clap::Subcommand;
use quorate_age::{AgeFile, BackupRecipients, DecryptingVfs, ReadBackKey};
use quorate_cli_common::CliError;
use quorate_ctl::{
    Program,
    args::Global,
    backup_keys::EncryptionArgs,
    block_on,
    client::{
        health,
        pd_http::{PdError, PdHttp},
        session::Session,
    },
    signals::StopSignals,
    verbs::remedies::{self, Needs},
};
use quorate_duties::BackupPart;
use quorate_duties::codes::members::RESTORE_UNFINISHED;
use quorate_etcd_archive::{ClusterLabel, copies::FullCopy, lineage::MemberStart};
use quorate_etcd_disk::backup::{Database, Provenance};
use quorate_etcd_kv::TimelineRequest;
use quorate_etcd_proto::etcdserverpb::{Member, MemberListRequest};
use quorate_host::wall_clock_ms;
use quorate_tikv_ctl::dialer;
use quorate_vfs::RealVfs;
use tokio::{sync::oneshot, task::spawn_blocking};

use crate::{
    encryption::{Encrypt, save_snapshot},
    manifest::{WholeBackup, WholeBackupDraft},
    region_settings::RegionSettings,
    regions,
    upload::{CopyUpload, location, names_repository, staging_dir},
};

/// `backup`
#[derive(Debug, Subcommand)]
pub(crate) enum WholeBackupVerb {
    /// Save etcd's keys and any regions to a directory; `quorate backup restore` restores them
    Save {
        /// A new directory for the files, or a repository
        directory: PathBuf,
        #[command(flatten)]
        encryption: EncryptionArgs,
        #[command(flatten)]
        pace: regions::PaceArgs,
    },
}

/// Runs `ctl backup save`, which ignores `--command-timeout`.
pub(crate) async fn run(session: &Session, verb: WholeBackupVerb) -> Result<(), CliError> {
    let WholeBackupVerb::Save { directory, encryption, pace } = verb;
    let recipients = encryption.recipients()?;
    if names_repository(&directory) {
        let upload = CopyUpload { url: location(&directory)?, keep: None };
        return Box::pin(save_copy(session, upload, recipients, pace)).await;
    }
    let saved = Box::pin(save(session, &directory, recipients.as_ref(), pace)).await?;
    session.show(&saved.backup)
}

/// Runs `quorate backup save` on a running cluster.
pub(crate) fn save_running(
    global: Global,
    upload: CopyUpload,
    recipients: Option<BackupRecipients>,
    pace: regions::PaceArgs,
) -> Result<(), CliError> {
    let session = Session::new(Program::Quorate, global.for_backup(), "Password: ")?;
    let work = Box::pin(save_copy(&session, upload, recipients, pace));
    block_on(remedies::on_failure(&session, Needs::Backup, work))
}

async fn save_copy(
    session: &Session,
    upload: CopyUpload,
    recipients: Option<BackupRecipients>,
    pace: regions::PaceArgs,
) -> Result<(), CliError> {
    let is_encrypted = recipients.is_some();
    let upload = spawn_blocking(move || upload.check(is_encrypted).map(|()| upload));
    let upload = upload.await.context("check the target")??;
    let staging = staging_dir()?;
    let dir = staging.path().join("backup");
    let Saved { backup, facts, keys_key, mut stop } =
        Box::pin(save(session, &dir, recipients.as_ref(), pace)).await?;
    // The upload asks for the member's start once it has listed those in the repository.
    let (ask, asked) = oneshot::channel::<oneshot::Sender<Option<MemberStart>>>();
    let start = move || -> Option<MemberStart> {
        let (answer, answered) = oneshot::channel();
        ask.send(answer).ok()?;
        answered.blocking_recv().ok()?
    };
    let stored = spawn_blocking(move || {
        let keys = backup.file(BackupPart::Keys).context("the backup lacks etcd's keys")?;
        let facts = with_facts_of(&keys, keys_key.as_ref(), facts);
        upload.store(&backup, facts.context("read etcd's keys back")?, start)
    });
    let copy = stop.cancels(async {
        if let Ok(answer) = asked.await {
            // The upload waits for the answer, so it is still there.
            _ = answer.send(next_start(session).await);
        }
        Ok(stored.await.context("store the full backup")??)
    });
    session.show(&Box::pin(copy).await?)
}

/// Has a member count a start; `None` if it tells none, as earlier releases do.
async fn next_start(session: &Session) -> Option<MemberStart> {
    let request = TimelineRequest { counts_start: true, ..TimelineRequest::default() };
    MemberStart::from_reply(&session.unary(&request).await.ok()?.start)
}

/// Adds the facts in a file of etcd's keys. A snapshot's stream states none of them.
fn with_facts_of(
    path: &Path,
    key: Option<&ReadBackKey>,
    facts: FullCopy,
) -> anyhow::Result<FullCopy> {
    let database = match key {
        Some(key) => {
            let plaintext = AgeFile::read_back(Box::new(File::open(path)?), key)?;
            Database::open(&DecryptingVfs::new(path, plaintext), path)?
        }
        None => Database::open(&RealVfs, path)?,
    };
    let Provenance { members, timeline, .. } = database.provenance();
    let token = timeline.as_ref().map_or_default(|it| it.token.as_str());
    Ok(FullCopy {
        revision: database.revision()?,
        index: database.last().index,
        locations: database.locations().to_vec(),
        label: ClusterLabel::new(token, &members),
        timeline,
        ..facts
    })
}

/// A whole backup that was just written.
struct Saved {
    backup: WholeBackup,
    /// Its cluster and its times.
    facts: FullCopy,
    /// Reads the encrypted file of etcd's keys back.
    keys_key: Option<ReadBackKey>,
    /// The signals, which no longer end the process by themselves.
    stop: StopSignals,
}

async fn save(
    session: &Session,
    directory: &Path,
    recipients: Option<&BackupRecipients>,
    pace: regions::PaceArgs,
) -> Result<Saved, CliError> {
    let (cluster_id, endpoints) = all_endpoints(session).await?;
    // A member that has just started records its timeline first. Earlier releases lack the call.
    _ = session.unary(&TimelineRequest::default()).await;
    // From here on a signal removes the draft.
    let mut stop = StopSignals::listen()?;
    let mut draft = WholeBackupDraft::begin(directory, recipients.is_some())?;
    let warnings = &mut draft.manifest.warnings;
    let has_regions = stop.cancels(async {
        refuse_during_restore(session, &endpoints).await?;
        Ok(has_regions(session, &endpoints, warnings).await?)
    });
    let has_regions = Box::pin(has_regions).await?;
    let path = draft.path_of(BackupPart::Keys);
    let mut facts = FullCopy { cluster_id, keys_ms: wall_clock_ms(), ..FullCopy::default() };
    let keys_key = Box::pin(stop.cancels(save_keys(session, &path, recipients))).await?;
    if has_regions {
        facts.regions_ms = wall_clock_ms();
        let path = draft.path_of(BackupPart::Regions);
        let cluster = dialer::connect(&at(session, endpoints.clone())).await.context(
            "reach the regions (`quorate ctl snapshot save` saves etcd's keys alone, and `quorate \
             backup save --data-dir` reads stopped stores)",
        )?;
        let cluster = cluster.with_pace(pace.into());
        let scope = regions::SavedCluster::Whole;
        Box::pin(regions::save(&cluster, scope, &path, recipients, &mut stop)).await?;
        let warnings = &mut draft.manifest.warnings;
        let fetch =
            stop.cancels(async { Ok(region_settings(session, &endpoints, warnings).await) });
        if let Some(settings) = Box::pin(fetch).await? {
            let saved = settings.save(&draft.settings_path(), recipients);
            saved.context("save the regions' settings")?;
        }
    }
    facts.ended_ms = wall_clock_ms();
    Ok(Saved { backup: draft.publish()?, facts, keys_key, stop })
}

pub(super) fn at(session: &Session, endpoints: Vec<String>) -> Session {
    let mut session = session.clone();
    session.global = Arc::new(Global { endpoints, ..Global::clone(&session.global) });
    session
}

/// The cluster's id; and the given endpoints, then those of all members, since the given ones may
/// have no store.
async fn all_endpoints(session: &Session) -> Result<(u64, Vec<String>), CliError> {
    let listed = session.unary(&MemberListRequest::default()).await?;
    let mut endpoints = session.endpoints();
    for member in &listed.members {
        endpoints.extend(endpoint_of(session, member).filter(|it| !endpoints.contains(it)));
    }
    Ok((listed.header.map_or(0, |header| header.cluster_id), endpoints))
}

/// A member's first client URL. It keeps the given scheme, so that a member cannot turn TLS off.
pub(super) fn endpoint_of(session: &Session, member: &Member) -> Option<String> {
    let given = session.endpoints();
    let scheme = given.first().and_then(|first| first.split_once("://"));
    let scheme = scheme.filter(|it| it.0.starts_with("http")).map(|it| format!("{}://", it.0));
    let url = member.client_ur_ls.first()?;
    let address = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
    Some(format!("{}{address}", scheme.unwrap_or_default()))
}

/// Fails during a restore, since the backup would lack the regions that are not loaded yet.
async fn refuse_during_restore(session: &Session, endpoints: &[String]) -> anyhow::Result<()> {
    for endpoint in endpoints {
        let session = at(session, vec![endpoint.clone()]);
        if let Ok(channel) = session.connect().await
            && let Ok((report, _)) = health::report(&channel, None).await
            && report.health.findings.iter().any(|it| it.code == RESTORE_UNFINISHED.name)
        {
            bail!(
                "{endpoint} has not finished the restore of the regions: follow `quorate ctl \
                 doctor`, or save etcd's keys alone with `quorate ctl snapshot save`"
            );
        }
    }
    Ok(())
}

/// Whether a member lists regions among its parts, or serves TiKV's API, even if not to this
/// client. Release 0.1.4 lists no parts, and neither does a member whose store is not open.
async fn has_regions(
    session: &Session,
    endpoints: &[String],
    warnings: &mut Vec<String>,
) -> anyhow::Result<bool> {
    if let Ok(channel) = session.connect().await
        && let Ok((report, _)) = health::report(&channel, None).await
        && (report.backup_parts.contains(&BackupPart::Regions) || !report.joined_stores.is_empty())
    {
        return Ok(true);
    }
    let mut silent = Vec::new();
    for endpoint in endpoints {
        let ask = async {
            let pd = PdHttp::connect(&at(session, vec![endpoint.clone()])).await?;
            pd.get::<serde_json::Value>("stores").await
        };
        let Err(error) = ask.await else { return Ok(true) };
        match error.downcast_ref() {
            Some(PdError::NotServed) => {}
            Some(PdError::Rejected { .. }) => return Ok(true),
            None => silent.push((endpoint, format!("{error:#}"))),
        }
    }
    if let Some((_, why)) = silent.first().filter(|_| silent.len() == endpoints.len()) {
        bail!(
            "no member reports whether the cluster has regions ({why}): `quorate ctl snapshot save` \
             saves etcd's keys alone"
        );
    }
    warnings.extend(silent.iter().map(|(endpoint, _)| {
        format!(
            "{endpoint} did not answer: if only that member runs with --tikv, the backup lacks the regions"
        )
    }));
    Ok(false)
}

/// The settings and zone rules from the first endpoint that serves the rules. The data is worth
/// more, so a failure only adds a warning.
async fn region_settings(
    session: &Session,
    endpoints: &[String],
    warnings: &mut Vec<String>,
) -> Option<RegionSettings> {
    let mut problems = Vec::new();
    for endpoint in endpoints {
        let ask = async {
            let pd = PdHttp::connect(&at(session, vec![endpoint.clone()])).await?;
            anyhow::Ok((RegionSettings::with_rules(&pd).await?, pd))
        };
        match ask.await {
            Ok((mut settings, pd)) => {
                if let Err(error) = settings.fetch_settings(&pd).await {
                    warnings.push(format!("the regions' settings are left out: {error:#}"));
                }
                return Some(settings);
            }
            Err(error) => problems.push(format!("{endpoint}: {error:#}")),
        }
    }
    let problems = problems.join("; ");
    warnings.push(format!("the regions' settings and zone rules are left out: {problems}"));
    None
}

/// Saves etcd's keys from the first given endpoint that serves them.
async fn save_keys(
    session: &Session,
    path: &Path,
    recipients: Option<&BackupRecipients>,
) -> Result<Option<ReadBackKey>, CliError> {
    let mut problems = Vec::new();
    for endpoint in session.endpoints() {
        match save_snapshot(&at(session, vec![endpoint.clone()]), path, recipients).await {
            Ok(key) => return Ok(key),
            Err(error) => problems.push(format!("{endpoint}: {error:#}")),
        }
    }
    Err(anyhow!("save etcd's keys: {}", problems.join("; ")).into())
}
