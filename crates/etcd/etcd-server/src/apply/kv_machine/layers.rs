//! The steps that optional features add after a run or a snapshot: accountable mode's hash chain,
//! the feed of archives and standbys, and a standby's new base.

use anyhow::Context;
use quorate_etcd_kv::{
    Applied, ApplyOutput, Committed, ReadError, Reader,
    feed::{FeedPosition, FeedSource},
};
use quorate_host::Run;
use quorate_node::{Entry, Envelope};

use super::KvMachine;
use crate::apply::publication::Publication;
use crate::directories;
use crate::extensions::{HAS_SITES, check_state};

impl KvMachine {
    /// Follows the commit of a run, before any of it is visible.
    pub(super) fn layers_applied(
        &mut self,
        run: &Run,
        committed: &[Committed<'_>],
        output: &ApplyOutput,
    ) -> anyhow::Result<()> {
        if let Some(chain) = &mut self.chain {
            // After a crash, the sites of a plain cluster may be only in its log.
            anyhow::ensure!(!self.store.reader().has_sites(), HAS_SITES);
            self.shared.publish_chain(&mut **chain);
        }
        self.feed(run, committed, output);
        Ok(())
    }

    /// Follows the installation of a snapshot, before it is visible.
    pub(super) fn layers_restored(&mut self, reader: &Reader) -> anyhow::Result<()> {
        let has_chain = reader.account_records().context("read the hash chain")?.chain.is_some();
        check_state(&self.shared.config, has_chain, reader.has_sites())?;
        crate::extensions::check_rows(&self.shared.config, reader)?;
        if let Some(chain) = &mut self.chain {
            chain.reload(reader).context("read the hash chain")?;
            self.shared.publish_chain(&mut **chain);
        }
        self.shared.feed.buffer().skip_to(FeedPosition::of(reader));
        Ok(())
    }

    /// Queues what a standby's commands have changed without events, in place of the run's own.
    pub(super) fn publish_rebase(
        &mut self,
        mut output: ApplyOutput,
    ) -> anyhow::Result<ApplyOutput> {
        if output.is_rebased {
            output.revisions.clear();
            self.purging = true;
            self.shared.keys.forget();
            self.publications.push(Publication::Restored(self.store.reader().revision()));
        }
        if output.reloads_leases {
            output.leases.clear();
            let leases = self.store.reader().leases().context("read the leases")?;
            self.publications.push(Publication::AllLeases(leases));
            if let Some(term) = self.leads.filter(|term| self.store.applied().term >= term.0) {
                self.publications.push(Publication::Promotion(term));
            }
        }
        Ok(output)
    }

    /// Passes the applied part of a run to the feed.
    fn feed(&self, run: &Run, committed: &[Committed<'_>], output: &ApplyOutput) {
        let Applied { index, term } = self.store.applied();
        let revision = self.store.revision();
        let applied = committed.iter().zip(run).take_while(|(it, _)| it.index <= index);
        let source = |it: &Committed<'_>, entry: &Entry| {
            let envelope = it.command.and_then(|_| Envelope::open(&entry.payload).ok());
            envelope.map(|it| FeedSource { id: it.sequence, time_ms: it.time_ms })
        };
        let entries = applied.map(|(it, (_, entry))| (*it, source(it, entry).unwrap_or_default()));
        let head = FeedPosition { index, term, revision, mark: 0 };
        self.shared.feed.record(entries, output, self.store.feature_level(), head);
    }

    /// Passes the members' committed directories to the host.
    pub(super) fn learn_directories(&self) -> anyhow::Result<()> {
        let reader = self.store.reader();
        if let Ok(infos) = reader.member_infos() {
            *self.shared.damage.member_infos.lock() = infos;
        }
        let agreed = match reader.member_directories() {
            // They are read again after the repair.
            Err(ReadError::Store(error)) if self.survives(&error) => return Ok(()),
            agreed => agreed.context("read the members")?,
        };
        if let Err(known) = directories::learn(&self.shared.host, &self.shared.config, &agreed) {
            self.shared.host.end(known.into());
        }
        Ok(())
    }
}
