//! The limits of the key space that a seed draws.

use quorate_etcd_kv::StoreLimits;

use super::plan::one_of;
use crate::rng::Rng;

pub(super) fn draw(rng: &mut Rng) -> StoreLimits {
    let mut size = |of: &[u64]| usize::try_from(one_of(rng, of)).unwrap_or(1);
    let limits = StoreLimits {
        run_bytes_max: size(&[1, 2_000, 8 << 20]),
        listed_deletions_max: size(&[0, 2, 20_000]),
        count_span_steps: size(&[1, 3, 256]),
        count_bytes_max: size(&[400, 8 << 20]),
        ..StoreLimits::default()
    };
    // One key in each shard, or none, or all. A draw of its own would change every seed's run.
    let key_cache_bytes_max = match limits.count_span_steps {
        1 => 20 << 10,
        3 if limits.listed_deletions_max == 0 => 0,
        _ => limits.key_cache_bytes_max,
    };
    StoreLimits { key_cache_bytes_max, ..limits }
}
