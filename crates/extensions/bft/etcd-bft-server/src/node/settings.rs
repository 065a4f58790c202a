//! The loop's part in this member's own settings: it stores a change, and then obeys it.

use std::collections::BTreeMap;

use anyhow::Result;
use quorate_etcd_kv::SettingChange;

use super::BftNode;
use crate::{
    settings::{SignedAt, unsigned},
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
