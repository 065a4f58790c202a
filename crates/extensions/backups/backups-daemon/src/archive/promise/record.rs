//! Reads and changes the promise. Below feature level 6 it is not replicated: each member has its
//! own in memory, with its own flags as the terms.

use anyhow::bail;
use bytes::Bytes;
use prost::Message;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_archive::promise::{PROMISE_SETTING, Promise};
use quorate_etcd_kv::{FEATURE_LEVEL_PROMISES, SettingChange};
use quorate_etcd_server::Handle;

/// The attempts of one change, if other members' changes overtake it.
const CHANGE_ATTEMPTS: usize = 4;

pub(super) struct Record {
    handle: Handle,
    local: Promise,
}

impl Record {
    pub(super) fn new(handle: Handle) -> Self {
        Self { handle, local: Promise::default() }
    }

    pub(super) fn is_replicated(&self) -> anyhow::Result<bool> {
        Ok(self.handle.reader().feature_level()? >= FEATURE_LEVEL_PROMISES)
    }

    pub(super) fn read(&self) -> anyhow::Result<Promise> {
        if self.is_replicated()? {
            Ok(Promise::read(&self.handle.reader())?)
        } else {
            Ok(self.local.clone())
        }
    }

    /// Drops the local knowledge of the target, since another leader expires by its own flags.
    pub(super) fn forget_target(&mut self) {
        let leader_recipients = std::mem::take(&mut self.local.leader_recipients);
        self.local = Promise { leader_recipients, ..Promise::default() };
    }

    /// Applies `change`, perhaps several times, and returns the promise that is then in force.
    pub(super) async fn update(
        &mut self,
        change: impl Fn(&mut Promise),
    ) -> anyhow::Result<Promise> {
        if !self.is_replicated()? {
            change(&mut self.local);
            return Ok(self.local.clone());
        }
        for _ in 0..CHANGE_ATTEMPTS {
            let setting = self.handle.reader().setting(PROMISE_SETTING)?;
            let before = Promise::parse(&setting.value);
            let mut promise = before.clone();
            change(&mut promise);
            if !promise.is_news_after(&before) {
                return Ok(before);
            }
            let name = PROMISE_SETTING.to_owned();
            let value = Bytes::from(promise.encode_to_vec());
            let change = SettingChange { name, version: setting.version, value: value.clone() };
            anyhow::ensure!(change.fits(), "the promise has grown to {} bytes", value.len());
            self.handle.change_setting(change).await?;
            if self.handle.reader().setting(PROMISE_SETTING)?.value == value {
                return Ok(promise);
            }
        }
        bail!("other members keep changing the promise")
    }
}
