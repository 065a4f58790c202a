//! The split key of a hot region: the median of the keys that were sampled from its requests.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_sorted::SharedSort;

/// The most keys of a region that are sampled in one window.
pub const WINDOW_SAMPLES_MAX: usize = 64;
/// The most windows of samples that are kept.
const SAMPLED_WINDOWS_MAX: usize = 4;
/// Fewer samples are not representative.
const SAMPLES_MIN: usize = 32;
/// Each side of a split has at least one in this many requests.
const SIDE_DIVISOR: usize = 8;

/// The sampled keys of one range, as boundaries, by window.
#[derive(Clone, Debug, Default)]
pub struct KeySamples(VecDeque<Vec<Bytes>>);

impl KeySamples {
    /// Adds the keys of a window, evenly thinned if there are too many.
    pub fn add_window(&mut self, keys: Vec<Bytes>) {
        let stride = keys.len().div_ceil(WINDOW_SAMPLES_MAX).max(1);
        self.0.push_back(keys.into_iter().step_by(stride).collect());
        if self.0.len() > SAMPLED_WINDOWS_MAX {
            self.0.pop_front();
        }
    }

    /// The boundary that divides the samples most evenly.
    ///
    /// There is none unless it divides the oldest window and the newest as well. So neither a
    /// single hot key nor the moving end of sequential writes is split again and again.
    pub fn median(&self) -> Option<Bytes> {
        let mut keys: Vec<&Bytes> = self.0.iter().flatten().collect();
        if keys.len() < SAMPLES_MIN || self.0.len() < 2 {
            return None;
        }
        keys.shared_sort();
        let starts = keys.iter().zip(keys.iter().skip(1)).zip(1_usize..);
        let starts = starts.filter(|((before, key), _)| before != key);
        let ((_, cut), _) = starts.min_by_key(|(_, below)| (2 * below).abs_diff(keys.len()))?;
        let divides = |window: &Vec<Bytes>| {
            let below = window.iter().filter(|key| key < cut).count();
            below.min(window.len() - below) * SIDE_DIVISOR >= window.len().max(1)
        };
        (self.0.front().is_some_and(divides) && self.0.back().is_some_and(divides))
            .then(|| Bytes::clone(cut))
    }
}
