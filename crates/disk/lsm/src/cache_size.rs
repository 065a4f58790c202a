//! The bound of the block cache: a share of the data, and more while lists repeat.
//!
//! A block outside the cache is read, checked and expanded for each list. But one pass over the
//! data, such as a client's first list, gains nothing from a larger cache. So the cache grows only
//! once lists have taken several times all data from the files, and then by what they take.
//!
//! The engine has no clock. Each change of its files, such as a flush, ages both amounts.

use crate::LsmConfig;

/// Lists read the data this many times before the cache grows for them.
pub(crate) const LIST_PASSES: u64 = 3;
/// A change of the files takes this fraction off the lists' amounts.
const AGING_SHARE: u64 = 8;

#[derive(Default)]
#[expect(clippy::struct_field_names, reason = "a size ends in its unit")]
pub(crate) struct CacheSize {
    data_bytes: u64,
    /// The cache's share of the data.
    share_bytes: u64,
    /// The values that lists have lately found outside the cache.
    missed_bytes: u64,
    added_bytes: u64,
}

impl CacheSize {
    /// Takes note of new files that hold `data_bytes`, and returns the bound.
    pub(crate) fn files_changed(&mut self, data_bytes: u64, config: &LsmConfig) -> usize {
        self.data_bytes = data_bytes;
        self.share_bytes = data_bytes / config.cache_share;
        self.missed_bytes -= self.missed_bytes.div_ceil(AGING_SHARE);
        self.added_bytes -= self.added_bytes.div_ceil(AGING_SHARE);
        self.bound(config)
    }

    /// Takes note of values that a list has read from files, and returns the bound.
    pub(crate) fn list_missed(&mut self, bytes: u64, config: &LsmConfig) -> usize {
        let missed_bytes = self.missed_bytes + bytes;
        self.missed_bytes = missed_bytes.min(self.data_bytes.saturating_mul(LIST_PASSES));
        self.grow((missed_bytes - self.missed_bytes).min(bytes), config)
    }

    /// Adds `bytes` for lists, and returns the bound.
    pub(crate) fn grow(&mut self, bytes: u64, config: &LsmConfig) -> usize {
        self.added_bytes = (self.added_bytes + bytes).min(config.grown_cache_bytes as u64);
        self.bound(config)
    }

    /// The part of the bound that the data and its lists account for, without the minimum.
    pub(crate) fn earned_bytes(&self) -> usize {
        usize::try_from(self.share_bytes + self.added_bytes).unwrap_or(usize::MAX)
    }

    fn bound(&self, config: &LsmConfig) -> usize {
        let usual = config.cache_bytes_for(self.data_bytes);
        let added = usize::try_from(self.added_bytes).unwrap_or(usize::MAX);
        usual.saturating_add(added).min(config.grown_cache_bytes).max(usual)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_returns_what_lists_have_earned_once_they_end() {
        let config = LsmConfig { grown_cache_bytes: 1 << 30, ..LsmConfig::default() };
        let mut size = CacheSize::default();
        let usual = size.files_changed(1_000, &config);
        assert_eq!(size.list_missed(LIST_PASSES * 1_000, &config), usual);
        assert_eq!(size.list_missed(800, &config), usual + 800);
        assert_eq!(size.files_changed(1_000, &config), usual + 700);
        let aged = (0..100).map(|_| size.files_changed(1_000, &config));
        assert_eq!(aged.reduce(|_, bound| bound), Some(usual));
        // The earlier passes are forgotten too.
        assert_eq!(size.list_missed(LIST_PASSES * 1_000, &config), usual);
    }
}
