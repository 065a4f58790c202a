//! The keys and values of a load, for either API.

use std::ops::Range;

use anyhow::{Result, ensure};
use bytes::Bytes;
use tokio::task::JoinSet;

use crate::{
    client::{all_succeed, patiently},
    load::{Kind, Workload},
    writers::Writers,
};

pub(crate) const KEY_BYTES: usize = 64;
/// The room that a key has beside its number.
const PREFIX_BYTES_MAX: usize = KEY_BYTES - 11;
/// The number of concurrent requests that fill a cluster.
const FILLERS: usize = 16;
/// Above any number of keys, so that multiplying by it permutes them.
const SCATTERING_PRIME: u64 = 2_654_435_761;

/// Parses `--prefix`.
pub(crate) fn prefix(text: &str) -> Result<String> {
    ensure!(
        (1..=PREFIX_BYTES_MAX).contains(&text.len()),
        "a prefix has 1 to {PREFIX_BYTES_MAX} bytes"
    );
    Ok(text.into())
}

impl Workload {
    /// The key with this number. Keys sort in the order of their numbers.
    pub(crate) fn key(&self, number: u32) -> Bytes {
        let mut key = Vec::with_capacity(KEY_BYTES);
        key.extend_from_slice(self.prefix.as_bytes());
        key.extend((0..10).rev().map(|place| b'0' + (number / 10_u32.pow(place) % 10) as u8));
        key.push(b'/');
        key.resize(KEY_BYTES, b'k');
        key.into()
    }

    pub(crate) fn whole_prefix(&self) -> Range<Bytes> {
        self.prefix.clone().into()..[self.prefix.as_bytes(), &[0xff]].concat().into()
    }

    /// A random, incompressible value.
    pub(crate) fn value(&self) -> Bytes {
        let mut value = vec![0; self.value_bytes as usize];
        fastrand::Rng::new().fill(&mut value);
        value.into()
    }

    /// Whether a client's request of that `turn` puts a random key.
    pub(crate) fn is_put(&self, turn: u32) -> bool {
        self.kind == Kind::Put
            || (matches!(self.kind, Kind::Mixed | Kind::Count) && turn.is_multiple_of(10))
    }

    /// The number of the key that the request of this `turn` puts, or at which its range begins.
    pub(crate) fn random_key(&self, turn: u32) -> u32 {
        fastrand::u32(..=self.keys - if self.is_put(turn) { 1 } else { self.span_keys })
    }

    /// The number of the key that a fill of `keys` keys writes at `position`. Neighbours lie far
    /// apart in an aged store's history.
    pub(crate) fn scattered(&self, position: u32, keys: u32) -> u32 {
        let number = u64::from(position) * SCATTERING_PRIME % u64::from(keys);
        if self.is_aged() { number.try_into().unwrap_or(position) } else { position }
    }

    /// Writes `keys` keys once, with one call of `write` for each batch of their positions.
    pub(crate) async fn fill<F>(
        &self,
        writers: &Writers,
        keys: u32,
        write: impl Fn(Range<u32>) -> F,
    ) -> Result<()>
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let batch = ((1 << 19) / self.value_bytes).clamp(1, 100);
        let mut writes = JoinSet::new();
        for first in (0..keys).step_by(batch as usize) {
            if writes.len() == FILLERS {
                writes.join_next().await.transpose()?.transpose()?;
            }
            writes.spawn(writers.spawn(patiently(write(first..keys.min(first + batch)))));
        }
        all_succeed(writes).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Scope;

    #[test]
    fn aged_fill_writes_each_key_once_and_few_beside_their_neighbours() {
        let load = Workload::parse_all(&["put".into()], "p/", Scope::STARTED).unwrap().remove(0);
        for keys in [5_000, 10_000, 200_000] {
            let mut order: Vec<_> = (0..keys).map(|at| load.scattered(at, keys)).collect();
            assert!(order.windows(2).all(|pair| pair[0].abs_diff(pair[1]) > 100));
            order.sort_unstable();
            assert!(order.into_iter().eq(0..keys));
        }
    }

    #[test]
    fn key_is_prefix_number_and_padding() {
        let load = Workload::parse_all(&["put".into()], "p/", Scope::STARTED).unwrap().remove(0);
        for number in [0, 1_203, u32::MAX] {
            assert_eq!(load.key(number), format!("p/{number:010}/{}", "k".repeat(51)));
        }
    }
}
