//! The keys at which a region may begin.

use bytes::Bytes;
use quorate_tikv_region::BOUNDARY_BYTES_MAX;
use quorate_tikv_store::RegionStatus;
use quorate_tikv_txn::memcomparable;

use super::{Core, PdAgent};
use crate::PdError;

/// The most keys in a client's split.
const REQUESTED_SPLIT_KEYS_MAX: usize = 16_384;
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
