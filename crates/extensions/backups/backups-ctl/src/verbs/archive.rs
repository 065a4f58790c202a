//! `archive status` and `archive accept-loss`: the cluster's retention record.

use std::{path::PathBuf, time::Duration};

use anyhow::anyhow;
use clap::Subcommand;
use prost::Message;
use quorate_cli_common::{CliError, go};
use quorate_ctl::{
    backup_source::ClusterArchive,
    client::{
        channel::Channel,
        session::{Pending, Session},
    },
    print::{Answer, Done, Lines, shown_time},
};
use quorate_etcd_archive::retention_record::{
    RETENTION_RECORD_SETTING, Range, RetentionRecord, Terms,
};
use quorate_etcd_kv::{Setting, SettingRequest};
use serde::Serialize;

/// The attempts to accept a loss, if the leader changes the retention record meanwhile.
const ACCEPT_ATTEMPTS: usize = 5;

/// `archive`
#[derive(Debug, Subcommand)]
pub(crate) enum ArchiveVerb {
    /// Show the archive's recorded target, retention and restore points, and what the target has
    /// lost
    Status,
    /// Accept the loss of restore points and damaged objects, so that the doctor stops reporting it
    AcceptLoss,
    /// Declare this cluster to be production, so that restores skip the backups of conflicting
    /// clusters
    Claim {
        /// A repository of `quorate backup save` [default: those that the members write to]
        repository: Option<PathBuf>,
    },
}

/// Runs a verb of `archive`.
pub(crate) async fn run(session: &Session, verb: ArchiveVerb) -> Result<(), CliError> {
    if let ArchiveVerb::Claim { repository } = verb {
        return Box::pin(super::claim::run(session, repository)).await;
    }
    let client = session.connect().await?;
    let request = |replace| SettingRequest { name: RETENTION_RECORD_SETTING.to_owned(), replace };
    let mut setting = client.unary(&request(None)).await?;
    if matches!(verb, ArchiveVerb::Status) {
        return session.show(&Status::of(&RetentionRecord::parse(&setting.value)));
    }
    for _ in 0..ACCEPT_ATTEMPTS {
        let mut retention_record = RetentionRecord::parse(&setting.value);
        let losses = Status::of(&retention_record).losses();
        if losses.is_empty() {
            let text = "The leader has found no loss and no damage.".to_owned();
            return session.show(&Done { text, header: None });
        }
        retention_record.accept_losses();
        let accepted =
            Setting { version: setting.version, value: retention_record.encode_to_vec().into() };
        setting = client.unary(&request(Some(accepted.clone()))).await?;
        if setting.value == accepted.value {
            let text = format!("Accepted:\n{}", losses.join("\n"));
            return session.show(&Done { text, header: None });
        }
    }
    Err(anyhow!(
        "the retention record keeps changing: see `quorate ctl archive status`, and try again"
    )
    .into())
}

/// See [`FindArchive`](quorate_ctl::backup_source::FindArchive).
pub(crate) fn find(channel: &Channel) -> Pending<'_, Option<ClusterArchive>> {
    Box::pin(async move {
        let request = SettingRequest { name: RETENTION_RECORD_SETTING.to_owned(), replace: None };
        let retention_record = RetentionRecord::parse(&channel.unary(&request).await.ok()?.value);
        let history = retention_record.history().map(str::to_owned);
        let Terms { target, recipients, .. } = retention_record.terms.filter(Terms::has_target)?;
        Some(ClusterArchive { target, history, is_encrypted: !recipients.is_empty() })
    })
}

#[derive(Serialize)]
struct Status {
    terms: Option<ShownTerms>,
    members: Vec<MemberRow>,
    history: Option<String>,
    promised: Vec<RangeRow>,
    lost: Vec<RangeRow>,
    damaged: Vec<String>,
}

#[derive(Serialize)]
struct ShownTerms {
    target: String,
    retention: String,
    recipients: String,
}

#[derive(Serialize)]
struct MemberRow {
    id: u64,
    terms: Option<ShownTerms>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RangeRow {
    part: &'static str,
    from_time: String,
    to_time: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    revisions: Option<[i64; 2]>,
}

impl ShownTerms {
    fn of(terms: &Terms) -> Option<Self> {
        let retention = match terms.retention_ms {
            u64::MAX => "forever".to_owned(),
            ms => go::duration(Duration::from_millis(ms)),
        };
        let target = terms.target.clone();
        let recipients = terms.recipients.clone();
        terms.has_target().then_some(Self { target, retention, recipients })
    }

    fn text(terms: Option<&Self>) -> String {
        let Some(Self { target, retention, recipients }) = terms else {
            return "no archive".to_owned();
        };
        let keys = if recipients.is_empty() { "not encrypted" } else { "encrypted to " };
        format!("{target}, retention {retention}, {keys}{recipients}")
    }
}

impl RangeRow {
    fn all(keys: &[Range], regions: &[Range]) -> Vec<Self> {
        let row = |part, Range { from, to }: &Range| Self {
            part,
            from_time: shown_time(from.time_ms),
            to_time: shown_time(to.time_ms),
            revisions: (part == "keys").then_some([from.revision, to.revision]),
        };
        let keys = keys.iter().map(|it| row("keys", it));
        keys.chain(regions.iter().map(|it| row("regions", it))).collect()
    }

    fn text(&self, kind: &str) -> String {
        let Self { part, from_time, to_time, revisions } = self;
        let revisions = revisions.map(|[from, to]| format!("  revision {from} to {to}"));
        format!("{kind:8}  {part:7}  {from_time} to {to_time}{}", revisions.unwrap_or_default())
    }
}

impl Status {
    fn of(retention_record: &RetentionRecord) -> Self {
        let members = retention_record.flags.iter();
        let members =
            members.map(|it| MemberRow { id: it.member, terms: ShownTerms::of(&it.terms) });
        Self {
            terms: retention_record.terms.as_ref().and_then(ShownTerms::of),
            members: members.collect(),
            history: retention_record.history().map(str::to_owned),
            promised: RangeRow::all(
                &retention_record.keys.promised,
                &retention_record.regions.promised,
            ),
            lost: RangeRow::all(&retention_record.keys.lost, &retention_record.regions.lost),
            damaged: retention_record.unaccepted_damage().map(str::to_owned).collect(),
        }
    }

    fn losses(&self) -> Vec<String> {
        let damaged = self.damaged.iter().map(|object| format!("damaged   {object}"));
        self.lost.iter().map(|it| it.text("lost")).chain(damaged).collect()
    }
}

impl Answer for Status {
    fn simple(&self, out: &mut Lines) {
        out.line(format_args!("cluster   {}", ShownTerms::text(self.terms.as_ref())));
        for MemberRow { id, terms } in &self.members {
            out.line(format_args!("member    {id:x}: {}", ShownTerms::text(terms.as_ref())));
        }
        if let Some(history) = &self.history {
            out.line(format_args!("history   {history}"));
        }
        for line in self.promised.iter().map(|it| it.text("promised")).chain(self.losses()) {
            out.line(line);
        }
    }

    fn fields(&self, out: &mut Lines) {
        if let Some(ShownTerms { target, retention, recipients }) = &self.terms {
            out.quoted("Target", target.as_bytes());
            out.quoted("Retention", retention.as_bytes());
            out.quoted("Recipients", recipients.as_bytes());
        }
        out.field("Lost", self.lost.len());
        out.field("Damaged", self.damaged.len());
    }

    fn json(&self) -> impl Serialize {
        self
    }
}
