//! The loop's part in the settings: it stores this member's own, and publishes the replicated ones.

use std::collections::BTreeMap;

use anyhow::Result;
use quorate_etcd_kv::{COMPACTION_SETTING, Setting, SettingChange};

use super::BftNode;
use crate::{
    members::is_finalized,
    request::Request,
    settings::{NAMES, SignedAt, check, unsigned},
    shared::Answerer,
    state::{Executed, Outcome, Step},
};

impl BftNode {
    /// Takes the changes that this member's own clients ask for.
    pub(super) fn take_settings(&self, asked: Vec<(SettingChange, Answerer)>) -> Result<()> {
        for (change, answerer) in asked {
            // The adoption may have run since the caller checked.
            if self.machine.requires_signatures() {
                drop(answerer.send(Err(unsigned())));
            } else {
                self.store_setting(&change, None)?;
                drop(answerer.send(Ok(Outcome::Done)));
            }
        }
        Ok(())
    }

    /// Takes the changes that administrators have signed in the block at `height`.
    pub(super) fn take_signed_settings(&self, executed: &[Executed], height: u64) -> Result<()> {
        let mut last = BTreeMap::new();
        for request in executed {
            for step in request.statement.iter().flat_map(|(_, steps)| steps) {
                if let Step::Setting(change) = step {
                    last.insert((request.deadline_ms, &change.name), change);
                }
            }
        }
        last.into_iter().try_for_each(|((deadline_ms, _), change)| {
            self.store_setting(change, Some((deadline_ms, height)))
        })
    }

    /// Lets the replicated settings override this member's own.
    pub(super) fn publish_settings(&self) {
        let shared = &self.handle.0;
        let agreed = self.machine.settings.values();
        if shared.settings.lock().agreed != agreed {
            shared.settings.lock().agreed = agreed;
            shared.log_settings();
        }
    }

    /// Votes for a value that this member kept below the feature level, until the members agree.
    pub(super) fn replicate_own_settings(&mut self) {
        let shared = &self.handle.0;
        self.setting_vote.take_if(|number| !self.waiters.is_pending(*number));
        let may_vote = *shared.is_ready.borrow() && self.removed_at.is_none();
        if self.setting_vote.is_some() || !may_vote || !is_finalized(&self.members) {
            return;
        }
        let vote = |name: &str| {
            let Setting { version, value } = shared.settings.lock().get(name);
            let change = SettingChange { name: name.to_owned(), version, value };
            let is_own = version == 0 && !change.value.is_empty() && check(&change).is_ok();
            let has_voted = self.machine.settings.has_voted(name, shared.origin.member_id());
            (is_own && !has_voted).then_some(Request::Setting(change))
        };
        let vote = NAMES.into_iter().find_map(vote);
        self.setting_vote = vote.map(|vote| self.waiters.admit_own(vote));
    }

    /// The request for an automatic compaction that the settings in force have made due.
    pub(super) fn auto_compaction(&self, revision: i64) -> Request {
        if !is_finalized(&self.members) {
            return Request::compaction(revision);
        }
        let version = self.machine.settings.version(COMPACTION_SETTING);
        Request::AutoCompaction { version, revision }
    }

    /// The next tick announces a new quota, and tells the compactor.
    fn store_setting(&self, change: &SettingChange, signed_at: Option<SignedAt>) -> Result<()> {
        let shared = &self.handle.0;
        let mut next = shared.settings.lock().clone();
        if let Some(record) = next.change(change, signed_at) {
            self.files.store_setting(&change.name, record)?;
            *shared.settings.lock() = next;
            shared.log_settings();
        }
        Ok(())
    }
}
