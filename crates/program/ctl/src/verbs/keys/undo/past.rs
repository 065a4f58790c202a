//! Finds the state that an undo goes back to, in the cluster's history or in a backup.

use quorate_cli_common::CliError;
use quorate_etcd_client::Cause;
use quorate_etcd_proto::{
    etcdserverpb::{MemberListRequest, RangeRequest, ResponseHeader},
    inspect::RevisionAtRequest,
};

use super::scan::Scan;
use crate::{
    args::{bad_arguments, coded},
    backup_source::{OpenBackup, Origin},
    client::channel::Channel,
    verbs::keys::moment::{Dating, Moment},
};

/// The keys of a range as they were.
pub(super) struct Past {
    pub(super) scan: Scan,
    pub(super) revision: i64,
    pub(super) warnings: Vec<String>,
}

impl Past {
    /// The cluster's own keys at `to`. `now` is the header of a fresh response.
    pub(super) async fn in_cluster(
        channel: &Channel,
        range: RangeRequest,
        to: Option<Moment>,
        now: &ResponseHeader,
    ) -> Result<Self, CliError> {
        let revision = match to {
            None => return Err(bad_arguments("give --to REVISION|TIME, or --from BACKUP")),
            Some(Moment::Revision(revision)) => revision,
            Some(Moment::Time(time_ms)) => {
                let revision = revision_at(channel, time_ms).await?;
                let keys = (range.key.clone(), range.range_end.clone());
                Dating::new(time_ms, revision).check(channel, keys, false).await?;
                revision
            }
        };
        if revision > now.revision && to == Some(Moment::Revision(revision)) {
            let text =
                format!("the cluster is only at revision {}: give an earlier one", now.revision);
            return Err(coded(1, text));
        }
        let scan = Scan::of_past(channel.clone(), RangeRequest { revision, ..range });
        Ok(Self { scan, revision, warnings: Vec::new() })
    }

    /// A backup's keys at its own moment, or at an earlier revision that it still has.
    pub(super) async fn in_backup(
        channel: &Channel,
        range: RangeRequest,
        to: Option<Moment>,
        now: &ResponseHeader,
        backup: &OpenBackup,
    ) -> Result<Self, CliError> {
        let reader = backup.keys.store.reader();
        let (first, last) = (reader.compact_revision().max(1), reader.revision());
        let revision = if let Some(Moment::Revision(revision)) = to { revision } else { last };
        if !(first..=last).contains(&revision) {
            let text = format!(
                "{} has the revisions {first} to {last}: give one of them, or leave out --to",
                backup.keys.name
            );
            return Err(coded(1, text));
        }
        let mut warnings = backup.keys.warnings.clone();
        warnings.extend(foreign(channel, now, &backup.keys.origin).await);
        let scan = Scan::of_backup(&reader, &RangeRequest { revision, ..range })?;
        Ok(Self { scan, revision, warnings })
    }
}

async fn revision_at(channel: &Channel, time_ms: u64) -> Result<i64, CliError> {
    match channel.unary(&RevisionAtRequest { time_ms, serializable: false }).await {
        Ok(response) => Ok(response.revision),
        Err(error) if error.cause == Cause::Unimplemented => {
            Err(coded(1, "this server does not record times: give --to a revision"))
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
        Origin::Cluster(id) => {
            return (*id != own).then(|| {
                format!(
                    "the backup is of ANOTHER CLUSTER: its id is {id:x}, and this one's is {own:x}"
                )
            });
        }
        Origin::Members(members) => members,
    };
    match channel.unary(&MemberListRequest::default()).await {
        Ok(list) if list.members.iter().any(|it| members.contains(&it.id)) => None,
        Ok(_) if !members.is_empty() => Some(
            "the backup is of ANOTHER CLUSTER, unless all members were replaced since: it names \
             none of this one's"
                .to_owned(),
        ),
        Ok(_) | Err(_) => Some("it is not known whether the backup is of this cluster".to_owned()),
    }
}
