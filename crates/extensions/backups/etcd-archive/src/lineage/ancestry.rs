//! Decides for which backups without a timeline a timeline stands.
//!
//! Only a recorded fact links the two: a common data directory or schedule, a restore, or a claim.
//! A token, a cluster id, an address or a lower revision does not, since a cluster that is
//! bootstrapped anew has them all. Every other backup that may have the token is a rival.

use quorate_etcd_kv::Timeline;

use super::{Backup, Inventory, Owner, Record, Series, legacy};

impl Inventory {
    /// The records by which a running cluster adopts the backups that its members wrote without a
    /// timeline. `writers` are those of the members, as in [`Backup::writers`].
    pub fn adoptions(&self, own: &Timeline, writers: &[u64]) -> Vec<Record> {
        let has_written = |id: &&u64| self.legacy().any(|it| it.writers.contains(id));
        let adoption = |id: &u64| Record {
            series: Some(Series { id: *id, after_seconds: u64::MAX }),
            ..Record::of(own.clone())
        };
        writers.iter().filter(has_written).map(adoption).collect()
    }

    /// A backup without a timeline that a restore of a running cluster could not pass over: no fact
    /// links it to the cluster, or it is above the cluster's `revision`. No claim covers it.
    pub fn legacy_rival(&self, own: &Timeline, revision: i64) -> Option<&Backup> {
        let owner = self.owner_of(own.id, &own.token);
        let mut rivals = self.legacy_rivals(own, &own.token, Some(&owner));
        let ancestors = self.legacy_ancestors(own, &own.token).into_iter();
        rivals.extend(
            ancestors.filter(|it| it.end.revision > revision && !self.is_claimed(it, &own.token)),
        );
        rivals.into_iter().max_by_key(|it| it.end.revision)
    }

    /// The backups without a timeline that may be of the cluster of `owner`, and for which no
    /// timeline stands. `token` has selected `production`.
    pub(super) fn legacy_rivals(
        &self,
        production: &Timeline,
        token: &str,
        owner: Option<&Owner>,
    ) -> Vec<&Backup> {
        let of_token = legacy::of_token(self, &self.owner_of(production.id, token));
        let mut rivals = legacy::of_cluster(self, owner);
        rivals.retain(|it| !has(&of_token, it));
        rivals.extend(of_token.into_iter().filter(|it| !self.is_claimed(it, token)));
        // The ledger judges between timelines, so a backup of any of them is no rival by itself.
        let selected = self.ledger.selected(Some(token));
        for timeline in self.ledger.selected(None).iter().filter_map(|id| self.ledger.timeline(*id))
        {
            if rivals.is_empty() {
                break;
            }
            let linked = if selected.contains(&timeline.id) {
                self.stood_for(timeline)
            } else {
                self.linked(timeline, false)
            };
            rivals.retain(|it| !has(&linked, it));
        }
        rivals
    }

    /// The backups without a timeline that hold the past of `production`.
    pub(super) fn legacy_ancestors(&self, production: &Timeline, token: &str) -> Vec<&Backup> {
        let mut ancestors = legacy::of_token(self, &self.owner_of(production.id, token));
        if !ancestors.is_empty() {
            let line = self.line(production, token).into_iter();
            let linked: Vec<_> = line.flat_map(|it| self.stood_for(it)).collect();
            ancestors.retain(|it| has(&linked, it));
        }
        ancestors
    }

    /// The timelines of the lineage of `production` that may hold its past, ascending.
    ///
    /// A restore of a backup without a timeline joins the lineage that its token selects, whatever
    /// cluster that is. The lower timelines count only if one of them stands for that backup.
    pub(super) fn line(&self, production: &Timeline, token: &str) -> Vec<&Timeline> {
        let remaining = self.ledger.remaining(token).into_iter();
        let of_lineage = remaining.filter(|id| id.lineage == production.id.lineage);
        let mut line: Vec<_> = of_lineage.filter_map(|id| self.ledger.timeline(id)).collect();
        let parents =
            std::iter::successors(Some(production), |it| self.ledger.timeline(it.parent?));
        // The bound ends a cycle in forged records.
        let root = parents.take(self.ledger.records().len()).last().unwrap_or(production);
        if root.parent.is_none() && root.id.lineage == production.id.lineage {
            let is_lower = |it: &Timeline| it.id.number < root.id.number;
            let has_source = |it: &Timeline| {
                is_lower(it) && self.stood_for(it).iter().any(|it| it.name == root.source)
            };
            if !line.iter().copied().any(has_source) {
                line.retain(|it| !is_lower(it));
            }
        }
        line
    }

    /// Whether a claim for the token has overruled this backup without a timeline.
    pub(super) fn is_claimed(&self, backup: &Backup, token: &str) -> bool {
        self.ledger.legacy_revision(token).is_some_and(|up_to| backup.end.revision <= up_to)
    }

    fn legacy(&self) -> impl Iterator<Item = &Backup> {
        self.backups.iter().filter(|it| it.timeline.is_none())
    }

    /// The backups of the timeline's own cluster, and of those from which it was restored. An
    /// earlier release cannot record a dispute, so a backup from after the restore counts as one.
    fn stood_for(&self, timeline: &Timeline) -> Vec<&Backup> {
        let own = self.linked(timeline, false);
        let has_outlived = |it: &Backup| {
            !it.is_of_stopped && timeline.begun_ms > 0 && it.complete_until_ms > timeline.begun_ms
        };
        let mut all = self.linked(timeline, true);
        all.retain(|it| has(&own, it) || !has_outlived(it));
        all
    }

    /// The backups without a timeline that a chain of facts links to `timeline`.
    fn linked(&self, timeline: &Timeline, follows_restores: bool) -> Vec<&Backup> {
        let records = self.ledger.records().iter().filter(|it| it.timeline.id == timeline.id);
        let mut writers: Vec<_> = records.filter_map(|it| Some(it.series?.id)).collect();
        let mut histories: Vec<&Backup> = Vec::new();
        let mut open: Vec<_> = self.legacy().collect();
        let mut linked = Vec::new();
        let mut found = self.of_timeline(timeline.id);
        loop {
            for backup in found {
                let new = backup.writers.iter().filter(|id| !writers.contains(id));
                writers.extend(new.copied().collect::<Vec<_>>());
                histories.extend(backup.is_history.then_some(backup));
                linked.extend(backup.timeline.is_none().then_some(backup));
            }
            let is_linked = |backup: &Backup| {
                let is_among = |ids: &[u64]| backup.writers.iter().any(|id| ids.contains(id));
                // A cluster writes one history, so a second with its directories may be a clone's.
                let is_fork = backup.is_history && histories.iter().any(|it| is_among(&it.writers));
                let is_parent = histories.iter().filter_map(|it| it.parent.as_ref()).any(|it| {
                    let has_ended = backup.end.revision <= it.revision;
                    it.history == backup.name
                        && if it.is_restore { follows_restores } else { has_ended }
                });
                // A Byzantine-safe cluster has a random id, which serves as its nonce.
                backup.cluster_id == Some(timeline.id.nonce)
                    || (is_among(&writers) && !is_fork)
                    || is_parent
                    || (follows_restores && backup.name == timeline.source)
            };
            // Histories come one at a time, since each may show the next to be a fork.
            found = open.extract_if(.., |it| !it.is_history && is_linked(it)).collect();
            found.extend(open.iter().position(|it| is_linked(it)).map(|at| open.remove(at)));
            if found.is_empty() {
                return linked;
            }
        }
    }
}

pub(super) fn has(backups: &[&Backup], backup: &Backup) -> bool {
    backups.iter().any(|it| std::ptr::eq(*it, backup))
}
