//! The keys at which a region may begin.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use quorate_rpc::ClientConnection;
use quorate_tikv_placement::{SettingName, SettingSeed};
use quorate_tikv_region::BOUNDARY_BYTES_MAX;
use quorate_tikv_store::RegionStatus;
use quorate_tikv_txn::memcomparable;

use super::{Core, PdAgent, task};
use crate::PdError;

/// The most keys in a client's split.
const REQUESTED_SPLIT_KEYS_MAX: usize = 16_384;
/// The most shared connections of tenants that a store remembers for the doctor.
const SHARED_CONNECTIONS_MAX: usize = 256;
/// The feature level from which all stores round plain bounds for the clients that decode them.
const PLAIN_BOUNDS_LEVEL: u8 = 5;

impl PdAgent {
    /// Whether a region may begin at a key that is not memcomparable.
    pub fn has_plain_bounds(&self) -> bool {
        self.core.has_plain_bounds()
    }

    /// Refuses the keys of a split that no repetition would make possible.
    pub fn check_split_keys(&self, keys: &[Bytes]) -> Result<(), PdError> {
        self.core.check_split_keys(keys)
    }
}

impl Core {
    fn has_plain_bounds(&self) -> bool {
        self.store().is_ok_and(|store| store.feature_level() >= PLAIN_BOUNDS_LEVEL)
    }

    pub(super) fn check_split_keys(&self, keys: &[Bytes]) -> Result<(), PdError> {
        if !(1..=REQUESTED_SPLIT_KEYS_MAX).contains(&keys.len()) {
            let why = format!("a split takes 1 to {REQUESTED_SPLIT_KEYS_MAX} keys");
            return Err(PdError::Invalid(why));
        }
        if keys.iter().any(|key| !(1..=BOUNDARY_BYTES_MAX).contains(&key.len())) {
            let why =
                format!("a split key is not empty, and has at most {BOUNDARY_BYTES_MAX} bytes");
            return Err(PdError::Invalid(why));
        }
        for key in keys.iter().filter(|key| memcomparable::decode(key).is_none()) {
            let why = if !self.has_plain_bounds() {
                "is not memcomparable, which needs feature level 5: finalize the cluster's upgrade"
            } else if memcomparable::without_suffix(key) != key {
                "would separate a memcomparable key from its versions: leave out what follows that"
            } else {
                continue;
            };
            return Err(PdError::Invalid(format!(
                "the split key \"{}\" {why}",
                key.escape_ascii()
            )));
        }
        Ok(())
    }

    /// Notes that raw clients of API V1 and transactions share a connection to this store.
    pub(crate) fn note_shared_connection(&self) {
        self.has_shared_connection.store(true, Relaxed);
    }

    /// The same for a user that may change no setting. The operator decides.
    pub(crate) fn note_shared_connection_of_tenant(&self, connection: Weak<ClientConnection>) {
        let mut all = self.shared_by_tenants.lock();
        all.retain(|it| it.strong_count() > 0);
        if all.len() >= SHARED_CONNECTIONS_MAX {
            all.remove(0);
        }
        all.push(connection);
    }

    /// The users of those connections that are still open, as printable text.
    pub(crate) fn tenants_that_share(&self) -> BTreeSet<String> {
        let all = self.shared_by_tenants.lock().clone();
        let names = all.iter().filter_map(|it| it.upgrade()?.info.common_name.clone());
        names.map(|name| crate::shown_key(name.as_bytes())).collect()
    }

    /// This store's seeds. A cluster that is upgraded under a shared connection begins without raw
    /// splits.
    pub(super) fn seeds(&self) -> BTreeMap<SettingName, SettingSeed> {
        let mut seeds = self.config.seeds();
        if self.has_shared_connection.load(Relaxed) {
            let off = SettingSeed { is_of_member: true, is_given: true, value: 0 };
            seeds.insert(SettingName::RawSplits, off);
        }
        seeds
    }

    /// Turns raw splits off for the cluster, once for each shared connection.
    pub(super) fn tick_raw_splits(self: &Arc<Self>) {
        let is_seeded = self.state.lock().settings.revision > 0;
        if !is_seeded
            || !self.has_shared_connection.swap(false, Relaxed)
            || self.known_setting(SettingName::RawSplits) == 0
        {
            return;
        }
        let core = Arc::clone(self);
        task::spawn(async move {
            match core.cluster_settings([(SettingName::RawSplits, 0)].into()).await {
                Ok(_) => tracing::warn!(
                    "raw and transactional clients share a connection to PD, so tikv-raw-splits is \
                     now 0: raw keys with the same first eight bytes are no longer split apart"
                ),
                Err(_) => core.note_shared_connection(),
            }
        });
    }

    /// `status` with a split key that the feature level allows.
    pub(super) fn with_allowed_split_key(&self, status: &RegionStatus) -> RegionStatus {
        let mut status = status.clone();
        if let Some(key) = status.split_key.take_if(|_| !self.has_plain_bounds()) {
            let rounded = Bytes::from(memcomparable::ceiling(&key));
            status.split_key = Some(rounded).filter(|key| status.descriptor.contains(key));
        }
        status
    }
}
