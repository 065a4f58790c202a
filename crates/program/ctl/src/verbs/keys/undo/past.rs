//! Finds the state that an undo goes back to, in the cluster's history or in a backup.

use anyhow::Context;
use bytes::Bytes;
use quorate_cli_common::{CliError, output};
use quorate_etcd_client::Cause;
use quorate_etcd_common::{cause_tag::CauseTag, errors::EtcdError};
use quorate_etcd_proto::{
    etcdserverpb::{MemberListRequest, RangeRequest, ResponseHeader},
    inspect::RevisionAtRequest,
    mvccpb::KeyValue,
};
use quorate_undo::kubernetes::is_terminating;

use super::{
    UndoArgs,
    scan::{Compacted, Scan},
    scope::Scope,
};
use crate::{
    args::{bad_arguments, coded},
    backup_source::{OpenBackup, Origin, Reach, timeline_of},
    client::{channel::Channel, session::Session},
    print::shown_text,
    verbs::keys::moment::{Dating, PointInTime},
};

const ENCRYPTED_NAMESPACE: &str = "the namespace is encrypted, so nothing shows whether it is \
    terminating. If it was at --to, or is now and --only-deleted leaves it so, Kubernetes DELETES ALL \
    OF IT AGAIN: check `kubectl get namespace` before and after. Its encrypted volumes are not \
    included: undo those by their keys";

/// The keys as they were, and the cluster that they are compared with.
pub(super) struct Past {
    pub(super) channel: Channel,
    /// The header of a fresh response.
    pub(super) header: ResponseHeader,
    pub(super) backup: Option<OpenBackup>,
    pub(super) revision: i64,
    /// The namespace was terminating at the given moment, so the revision is an earlier one.
    pub(super) is_rewound: bool,
    /// Whether terminating objects return. Those whose deletion began before their namespace's
    /// were deleted on purpose.
    pub(super) rewinds_objects: bool,
    pub(super) warnings: Vec<String>,
}

enum Lookup {
    Found(KeyValue),
    Absent,
    Compacted,
}

impl Past {
    /// The state at `--to`, or for a Kubernetes namespace the last one before its deletion began.
    pub(super) async fn find(
        session: &Session,
        scope: &Scope,
        args: &UndoArgs,
    ) -> Result<Self, CliError> {
        let mut past = Self::open(session, scope, args, args.to).await?;
        let Scope::Kubernetes(namespace) = scope else { return Ok(past) };
        let key = Bytes::from(namespace.key());
        let given = past.revision;
        let then = loop {
            let mut then = match past.get(&key, past.revision).await? {
                Lookup::Found(then) => then,
                Lookup::Compacted => {
                    return Err(Compacted(PointInTime::Revision(past.revision)).into());
                }
                Lookup::Absent => {
                    let text = format!(
                        "{} did not exist at revision {}: `ctl history` of that key shows when it \
                         did. If kube-apiserver has another --etcd-prefix, give it as --prefix",
                        shown_text(&key),
                        past.revision
                    );
                    return Err(coded(1, text));
                }
            };
            past.revision = past.rewind(&mut then).await?.unwrap_or(past.revision);
            if !is_terminating(&then.value) {
                break then;
            }
            // An archive also has the revisions that were compacted by then.
            drop(past);
            let earlier = PointInTime::Revision(then.mod_revision - 1);
            past = Self::open(session, scope, args, Some(earlier)).await.inspect_err(|_| {
                let revision = then.mod_revision;
                output::complain(format_args!(
                    "The namespace was already terminating at revision {revision}."
                ));
            })?;
        };
        let now = past.channel.unary(&RangeRequest { key, ..<_>::default() }).await?.kvs.pop();
        let is_ending = now.as_ref().is_some_and(|it| is_terminating(&it.value));
        if is_ending && args.uses_api_server() {
            let text = "the namespace is still terminating, and kube-apiserver creates nothing in \
                        it: wait until `kubectl get namespace` no longer lists it. Without \
                        --kubeconfig and --only-deleted, an undo can end its deletion";
            return Err(coded(1, text));
        }
        if is_ending && args.only_deleted {
            let text = "the namespace is still terminating, so its objects would be deleted \
                        again: leave out --only-deleted, which also ends its deletion";
            return Err(coded(1, text));
        }
        if then.value.starts_with(b"k8s:enc:") && !args.uses_api_server() {
            past.warnings.push(ENCRYPTED_NAMESPACE.to_owned());
        }
        past.is_rewound = past.revision != given;
        past.rewinds_objects =
            !is_ending && now.is_some_and(|it| it.create_revision == then.create_revision);
        Ok(past)
    }

    async fn open(
        session: &Session,
        scope: &Scope,
        args: &UndoArgs,
        to: Option<PointInTime>,
    ) -> Result<Self, CliError> {
        let range = scope.range();
        let has_backup = args.source.from.is_some();
        let mut own = None;
        if has_backup {
            // A wrong endpoint or a missing permission must not wait for a long restore.
            let (channel, _) = connect(session, &range, has_backup).await?;
            own = timeline_of(session, &channel).await;
        }
        let backup = args.source.open(own, Reach::State(to)).await?;
        let (channel, header) = connect(session, &range, has_backup).await?;
        let mut warnings = Vec::new();
        let revision = if let Some(backup) = &backup {
            warnings.clone_from(&backup.keys.warnings);
            warnings.extend(foreign(&channel, &header, &backup.keys.origin).await);
            revision_in_backup(backup, to)?
        } else {
            revision_in_cluster(&channel, range, to, header.revision).await?
        };
        Ok(Self {
            channel,
            header,
            backup,
            revision,
            is_rewound: false,
            rewinds_objects: true,
            warnings,
        })
    }

    /// From where to where an undo goes, for its first line.
    pub(super) fn span(&self) -> String {
        let of =
            |it: &OpenBackup| format!(" of the backup {}", shown_text(it.keys.name.as_bytes()));
        format!(
            "from revision {} to revision {}{}{}",
            self.header.revision,
            self.revision,
            self.backup.as_ref().map_or_default(of),
            if self.is_rewound { ", the last before its deletion began" } else { "" }
        )
    }

    pub(super) fn scan(&self, range: RangeRequest) -> anyhow::Result<Scan> {
        self.scan_at(range, self.revision)
    }

    /// Whether the key existed.
    pub(super) async fn has(&self, key: &Bytes) -> Result<bool, CliError> {
        Ok(matches!(self.get(key, self.revision).await?, Lookup::Found(_)))
    }

    /// The range at an earlier revision.
    pub(super) fn scan_at(&self, range: RangeRequest, revision: i64) -> anyhow::Result<Scan> {
        let range = RangeRequest { revision, ..range };
        match &self.backup {
            Some(backup) => Scan::of_backup(&backup.keys.store.reader(), &range),
            None => Ok(Scan::of_past(self.channel.clone(), range)),
        }
    }

    /// Replaces a terminating object by its last version before that, or by its earliest that can
    /// be read. If it did, returns the last revision at which that version was current.
    pub(super) async fn rewind(&self, pair: &mut KeyValue) -> Result<Option<i64>, CliError> {
        let mut reached = None;
        while is_terminating(&pair.value) {
            let Some(earlier) = self.version_before(pair).await? else { break };
            reached = Some(pair.mod_revision - 1);
            *pair = earlier;
        }
        Ok(reached)
    }

    /// The version that preceded `pair`, unless that is compacted.
    pub(super) async fn version_before(
        &self,
        pair: &KeyValue,
    ) -> Result<Option<KeyValue>, CliError> {
        Ok(match self.get(&pair.key, pair.mod_revision - 1).await? {
            Lookup::Found(earlier) => Some(earlier),
            Lookup::Absent | Lookup::Compacted => None,
        })
    }

    async fn get(&self, key: &Bytes, revision: i64) -> Result<Lookup, CliError> {
        let request = RangeRequest { key: key.clone(), revision, ..RangeRequest::default() };
        let response = match self.backup.as_ref().map(|it| it.keys.store.reader()) {
            Some(reader) if revision < reader.compact_revision() => return Ok(Lookup::Compacted),
            Some(reader) => reader.range(&request).context("read the backup")?,
            None => match self.channel.unary(&request).await {
                Err(error) if error.cause == Cause::Etcd(EtcdError::Compacted) => {
                    return Ok(Lookup::Compacted);
                }
                response => response?,
            },
        };
        // Revision 0 reads the present, and a walk back must end.
        let found = response.kvs.into_iter().find(|it| it.mod_revision <= revision);
        Ok(found.map_or(Lookup::Absent, Lookup::Found))
    }
}

/// Connects, and checks that the range can be read, and means the same keys as in a backup.
async fn connect(
    session: &Session,
    range: &RangeRequest,
    has_backup: bool,
) -> Result<(Channel, ResponseHeader), CliError> {
    let channel = session.connect().await?;
    let probe = RangeRequest { limit: 1, keys_only: true, ..range.clone() };
    let header = channel.unary(&probe).await?.header.unwrap_or_default();
    if has_backup && let Some(refusal) = channel.key_view().await?.mismatch_with_backups() {
        return Err(coded(1, refusal));
    }
    Ok((channel, header))
}

async fn revision_in_cluster(
    channel: &Channel,
    range: RangeRequest,
    to: Option<PointInTime>,
    newest: i64,
) -> Result<i64, CliError> {
    match to {
        None => Err(bad_arguments("give --to REVISION|TIME, or --from BACKUP")),
        Some(PointInTime::Revision(revision)) if revision > newest => {
            Err(coded(1, format!("the cluster is only at revision {newest}: give an earlier one")))
        }
        Some(PointInTime::Revision(revision)) => Ok(revision),
        Some(PointInTime::Time(time_ms)) => {
            let revision = revision_at(channel, time_ms).await?;
            let keys = (range.key, range.range_end);
            Dating::new(time_ms, revision).check(channel, keys, false).await?;
            Ok(revision)
        }
    }
}

/// A backup's own revision, or an earlier one that it still has.
fn revision_in_backup(backup: &OpenBackup, to: Option<PointInTime>) -> Result<i64, CliError> {
    let reader = backup.keys.store.reader();
    let first = reader.compact_revision().max(1);
    let last = reader.revision();
    let revision = if let Some(PointInTime::Revision(revision)) = to { revision } else { last };
    if !(first..=last).contains(&revision) {
        let text = format!(
            "{} has the revisions {first} to {last}: give one of them, or leave out --to",
            backup.keys.name
        );
        return Err(coded(1, text));
    }
    Ok(revision)
}

async fn revision_at(channel: &Channel, time_ms: u64) -> Result<i64, CliError> {
    match channel.unary(&RevisionAtRequest { time_ms, serializable: false }).await {
        Ok(response) => Ok(response.revision),
        Err(error) if error.cause == Cause::Unimplemented => {
            Err(coded(1, "this server does not record times: give --to a revision"))
        }
        Err(error) if matches!(error.tag(), Some(CauseTag::TimeCompacted { .. })) => {
            Err(Compacted(PointInTime::Time(time_ms)).into())
        }
        Err(error) if error.cause == Cause::Other && !error.is_transient => {
            Err(coded(1, format!("{} with --from BACKUP", error.text)))
        }
        Err(error) => Err(error.into()),
    }
}

/// A warning, unless the backup is known to be of this cluster.
async fn foreign(channel: &Channel, now: &ResponseHeader, origin: &Origin) -> Option<String> {
    let own = now.cluster_id;
    let members = match origin {
        Origin::Own => return None,
        Origin::Other(timeline) => {
            return Some(format!(
                "the backup is of ANOTHER CLUSTER: this one did not come from that state of the \
                 timeline {timeline}"
            ));
        }
        Origin::Cluster(id) => {
            return (*id != own).then(|| {
                format!(
                    "the backup is of ANOTHER CLUSTER, unless this one was restored since: its id is \
                     {id:x}, and this one's is {own:x}"
                )
            });
        }
        Origin::Members(members) => members,
    };
    match channel.unary(&MemberListRequest::default()).await {
        Ok(list) if list.members.iter().any(|it| members.contains(&it.id)) => None,
        Ok(_) if !members.is_empty() => Some(
            "the backup is of ANOTHER CLUSTER, unless all members were replaced or restored since: \
             it names none of this one's"
                .to_owned(),
        ),
        Ok(_) | Err(_) => Some("it is not known whether the backup is of this cluster".to_owned()),
    }
}
