//! `history`: the changes of a key or a prefix, with who made each, when, and from where.
//!
//! A [`window`] collects the latest changes, and [`page`] prints them. Notes on standard error then
//! give the next command: the one that reads on in the archive, and the undos that an [`offer`]
//! chooses for the keys whose [`deletion`] stands.

mod deletion;
mod helm;
mod notes;
mod offer;
mod page;
#[cfg(test)]
mod tests;
mod window;

use std::ffi::OsString;

use clap::Args;
use quorate_cli_common::{CliError, output};
use quorate_etcd_common::cause_tag::CauseTag;
use quorate_etcd_kv::Timeline;
use quorate_etcd_proto::inspect::{HistoryRequest, RevisionAtRequest};

pub(super) use self::page::shown_author;
use self::{
    deletion::NAMESPACES,
    window::{Query, Window},
};
use super::{
    command::{self, operand},
    kv::is_serializable,
    moment::{Dating, HistoryReach, PointInTime},
};
use crate::{
    args::{bytes, prefix_range},
    backup_source::{SourceArgs, timeline_of},
    client::session::{CallError, Session},
    signals::StopSignals,
};

/// `history`
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// The key
    #[arg(value_name = "KEY")]
    name: OsString,
    /// Show all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Show only changes after this revision or time, such as "10m ago"
    #[arg(long, value_name = "REVISION|TIME", value_parser = PointInTime::parse)]
    since: Option<PointInTime>,
    /// Maximum number of changes, the latest first; 0 is all
    #[arg(long, default_value_t = 0)]
    limit: u32,
    /// Also print the values
    #[arg(long)]
    values: bool,
    /// Consistency: l (linearizable) or s (serializable)
    #[arg(long, default_value = "l")]
    consistency: String,
    #[command(flatten)]
    source: SourceArgs,
}

/// Prints the changes that the cluster has, or those in a backup.
pub(crate) async fn run(session: &Session, args: HistoryArgs) -> Result<(), CliError> {
    // Only a backup leaves files to remove.
    match args.source.from.is_some().then(StopSignals::listen).transpose()? {
        Some(mut stop) => stop.cancels(list(session, &args)).await,
        None => list(session, &args).await,
    }
}

async fn list(session: &Session, args: &HistoryArgs) -> Result<(), CliError> {
    // A backup is also read without a cluster.
    let mut own = None;
    if args.source.from.is_some()
        && let Ok(channel) = session.connect().await
        && let Ok(view) = channel.key_view().await
    {
        if let Some(mismatch) = view.mismatch_with_backups() {
            output::complain(format_args!("Warning: {mismatch}"));
        }
        own = timeline_of(session, &channel).await;
    }
    let query = args.query(session).await?;
    let marks = args.windows_of_marks(&query);
    let (mut window, marks) =
        args.read(session, own.clone(), Window::new(query.clone()), marks).await?;
    page::show(session, &window, true, args.values)?;

    let compacted = window.compact_revision;
    let mut notes = Vec::new();
    if compacted >= query.request.min_revision.max(2) {
        notes.push(args.note_of_reach(session, compacted).await);
    }
    if window.changes().next().is_none() && !args.prefix {
        let note = "no change of exactly this key; --prefix includes the keys below it";
        notes.insert(0, note.to_owned());
    }
    let marks = marks.iter().flat_map(Window::changes);
    let deletions = deletion::still_deleted(window.changes(), marks);
    notes.extend(notes::of_undos(session, args, &window, &deletions));

    while let Some(next) = window.next() {
        drop(window);
        window = args.read(session, own.clone(), next, Vec::new()).await?.0;
        page::show(session, &window, false, args.values)?;
    }
    for note in notes {
        output::complain(format_args!("note: {note}"));
    }
    Ok(())
}

impl HistoryArgs {
    async fn query(&self, session: &Session) -> Result<Query, CliError> {
        let serializable = is_serializable(&self.consistency)?;
        let key = bytes(self.name.clone());
        let range = if self.prefix { prefix_range(&key) } else { (key, <_>::default()) };
        // Without the time's revision, the changes are chosen by their own times.
        let (since, after_ms) = match self.since {
            None => (0, None),
            Some(PointInTime::Revision(revision)) => (revision, None),
            Some(PointInTime::Time(time_ms)) if self.source.from.is_some() => (0, Some(time_ms)),
            Some(PointInTime::Time(time_ms)) => {
                let channel = session.connect().await?;
                let response = channel.unary(&RevisionAtRequest { time_ms, serializable }).await;
                let tag = response.as_ref().err().and_then(CallError::tag);
                if matches!(tag, Some(CauseTag::TimeCompacted { .. } | CauseTag::TimeUnknown)) {
                    (0, Some(time_ms))
                } else {
                    let revision = response?.revision;
                    let dating = Dating::new(time_ms, revision);
                    dating.check(&channel, range.clone(), serializable).await?;
                    (revision, None)
                }
            }
        };
        let (key, range_end) = range;
        let request = HistoryRequest {
            key,
            range_end,
            from: None,
            limit: self.limit,
            with_values: self.values,
            min_revision: since.saturating_add(1),
            serializable,
        };
        Ok(Query { request, after_ms })
    }

    /// Windows for all versions of Kubernetes' namespaces, wherever `asked` may be about its keys,
    /// and for those of Helm's records in the range.
    fn windows_of_marks(&self, asked: &Query) -> Vec<Window> {
        let serializable = asked.request.serializable;
        let window = |root: String| {
            let (key, range_end) = prefix_range((root + NAMESPACES).as_bytes());
            let request = HistoryRequest {
                key,
                range_end,
                with_values: true,
                serializable,
                ..<_>::default()
            };
            Window::new(Query { request, after_ms: None })
        };
        let roots = deletion::possible_roots(self.name.as_encoded_bytes(), self.prefix);
        let is_record = |key: &[u8]| helm::release_of(key).is_some();
        let records = (!roots.is_empty()).then(|| Window::of_some_keys(asked, is_record));
        roots.into_iter().map(window).chain(records).collect()
    }

    /// Fills the windows from the cluster, or by one replay of the backup.
    async fn read(
        &self,
        session: &Session,
        own: Option<Timeline>,
        asked: Window,
        marks: Vec<Window>,
    ) -> Result<(Window, Vec<Window>), CliError> {
        let replay = self.source.replay(own, self.since, (asked, marks), |windows, state| {
            windows.0.read_backup(state)?;
            windows.1.iter_mut().try_for_each(|it| it.read_backup(state))
        });
        let ((mut asked, marks), backup) = replay.await?;
        if let Some(backup) = backup {
            for warning in &backup.keys.warnings {
                output::complain(format_args!("Warning: {warning}"));
            }
            return Ok((asked, marks));
        }
        let channel = session.connect().await?;
        asked.read_cluster(&channel).await?;
        // They serve only a note, and the user may lack the permission to read them.
        let mut read = Vec::new();
        if asked.changes().any(|it| it.is_deletion) {
            for mut window in marks {
                if window.narrow_to_deletions(&asked) && window.read_cluster(&channel).await.is_ok()
                {
                    read.push(window);
                }
            }
        }
        Ok((asked, read))
    }

    async fn note_of_reach(&self, session: &Session, compacted: i64) -> String {
        if self.source.from.is_some() {
            return format!(
                "changes before revision {compacted} are compacted in the full backup that was \
                 read, but for the last of each key that still existed"
            );
        }
        let mut words = vec!["history".to_owned()];
        words.extend(self.prefix.then(|| "--prefix".to_owned()));
        words.extend(self.since.map(|it| format!("--since {it}")));
        words.extend((self.limit > 0).then(|| format!("--limit {}", self.limit)));
        words.extend(self.values.then(|| "--values".to_owned()));
        words.extend(command::source_flags(&self.source));
        let program = command::program(session);
        let key = operand(self.name.as_encoded_bytes());
        let reach = HistoryReach::ask(session, Some(compacted)).await;
        reach.advice(|from| format!("{program} {} {from} {key}", words.join(" ")))
    }
}
