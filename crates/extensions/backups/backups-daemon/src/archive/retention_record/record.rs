//! Reads and changes the retention record. Below feature level 6 it is not replicated: each member
//! has its own in memory, with its own flags as the terms.

use anyhow::bail;
use bytes::Bytes;
use prost::Message;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_archive::retention_record::{RETENTION_RECORD_SETTING, RetentionRecord};
use quorate_etcd_kv::{FEATURE_LEVEL_PROMISES, SettingChange};
use quorate_etcd_server::Handle;

/// The attempts of one change, if other members' changes overtake it.
const CHANGE_ATTEMPTS: usize = 4;

pub(super) struct Record {
    handle: Handle,
    local: RetentionRecord,
}

impl Record {
    pub(super) fn new(handle: Handle) -> Self {
        Self { handle, local: RetentionRecord::default() }
    }

    pub(super) fn is_replicated(&self) -> anyhow::Result<bool> {
        Ok(self.handle.reader().feature_level()? >= FEATURE_LEVEL_PROMISES)
    }

    pub(super) fn read(&self) -> anyhow::Result<RetentionRecord> {
        if self.is_replicated()? {
            Ok(RetentionRecord::read(&self.handle.reader())?)
        } else {
            Ok(self.local.clone())
        }
    }

    /// Drops the local knowledge of the target, since another leader expires by its own flags.
    pub(super) fn forget_target(&mut self) {
        let leader_recipients = std::mem::take(&mut self.local.leader_recipients);
        self.local = RetentionRecord { leader_recipients, ..RetentionRecord::default() };
    }

    /// Applies `change`, perhaps several times, and returns the retention record that is then in
    /// force.
    pub(super) async fn update(
        &mut self,
        change: impl Fn(&mut RetentionRecord),
    ) -> anyhow::Result<RetentionRecord> {
        if !self.is_replicated()? {
            change(&mut self.local);
            return Ok(self.local.clone());
        }
        for _ in 0..CHANGE_ATTEMPTS {
            let setting = self.handle.reader().setting(RETENTION_RECORD_SETTING)?;
            let before = RetentionRecord::parse(&setting.value);
            let mut retention_record = before.clone();
            change(&mut retention_record);
            if !retention_record.is_news_after(&before) {
                return Ok(before);
            }
            let name = RETENTION_RECORD_SETTING.to_owned();
            let value = Bytes::from(retention_record.encode_to_vec());
            let change = SettingChange { name, version: setting.version, value: value.clone() };
            anyhow::ensure!(
                change.fits(),
                "the retention record has grown to {} bytes",
                value.len()
            );
            self.handle.change_setting(change).await?;
            if self.handle.reader().setting(RETENTION_RECORD_SETTING)?.value == value {
                return Ok(retention_record);
            }
        }
        bail!("other members keep changing the retention record")
    }
}
