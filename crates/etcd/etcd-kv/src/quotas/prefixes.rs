//! Finds the prefix of a key among thousands. Every put does that, so the search compares numbers,
//! and in most cases the bytes of only one prefix.

/// Values by prefix. No prefix begins with another.
#[derive(Debug)]
pub(crate) struct PrefixMap<T> {
    /// Ascending by prefix.
    values: Vec<T>,
    /// The length of the start that all prefixes have in common.
    common_bytes: usize,
    /// The [`head`] of the rest of each prefix. They ascend too.
    heads: Vec<u128>,
}

/// A value that has a prefix.
pub(crate) trait Prefixed {
    fn prefix(&self) -> &[u8];
}

impl<T> Default for PrefixMap<T> {
    fn default() -> Self {
        Self { values: Vec::new(), common_bytes: 0, heads: Vec::new() }
    }
}

impl<T: Prefixed> PrefixMap<T> {
    /// `values` ascend by prefix.
    pub(crate) fn new(values: Vec<T>) -> Self {
        let ends = values.first().zip(values.last());
        let common_bytes = ends.map_or(0, |(first, last)| {
            first.prefix().iter().zip(last.prefix()).take_while(|(one, other)| one == other).count()
        });
        let rest = |value: &T| head(value.prefix().get(common_bytes..).unwrap_or_default());
        Self { heads: values.iter().map(rest).collect(), common_bytes, values }
    }

    /// The position of the value whose prefix `key` has.
    pub(crate) fn position(&self, key: &[u8]) -> Option<usize> {
        let own = head(key.get(self.common_bytes..)?);
        let holds =
            |at: &usize| self.values.get(*at).is_some_and(|it| key.starts_with(it.prefix()));
        // Only the last prefix before the key can hold it.
        let last = self.heads.partition_point(|it| *it <= own).checked_sub(1)?;
        if holds(&last) {
            return Some(last);
        }
        // Prefixes with the key's own head may lie on either side of it.
        self.heads.get(last).filter(|it| **it == own)?;
        self.values.partition_point(|it| it.prefix() <= key).checked_sub(1).filter(holds)
    }

    pub(crate) fn values(&self) -> &[T] {
        &self.values
    }

    /// Their prefixes must stay as they are.
    pub(crate) fn values_mut(&mut self) -> &mut [T] {
        &mut self.values
    }

    pub(crate) fn into_values(self) -> Vec<T> {
        self.values
    }
}

/// The first 16 bytes, filled up with zeros. Bytes that sort later never have a smaller head.
fn head(bytes: &[u8]) -> u128 {
    if let Some(first) = bytes.first_chunk() {
        return u128::from_be_bytes(*first);
    }
    let mut padded = [0; 16];
    padded.iter_mut().zip(bytes).for_each(|(place, byte)| *place = *byte);
    u128::from_be_bytes(padded)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Prefixed for Vec<u8> {
        fn prefix(&self) -> &[u8] {
            self
        }
    }

    #[test]
    fn search_finds_the_prefix_that_a_scan_finds() {
        let mut found = 0;
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let parts: [&[u8]; 4] = [b"\0", b"a", b"\xff", b"/longer-than-a-head/"];
            let common = vec![b'/'; rng.usize(..3)];
            let mut word = || -> Vec<u8> {
                let rest = (0..rng.usize(1..6)).flat_map(|_| parts[rng.usize(..4)]);
                common.iter().chain(rest).copied().collect()
            };
            let mut prefixes: Vec<_> = (0..seed % 20).map(|_| word()).collect();
            prefixes.sort();
            prefixes.dedup_by(|later, kept| later.starts_with(kept));
            let map = PrefixMap::new(prefixes.clone());
            for key in (0..50).flat_map(|_| [word(), word().split_off(1)]) {
                let expected = prefixes.iter().position(|prefix| key.starts_with(prefix));
                assert_eq!(map.position(&key), expected, "seed {seed}, {key:?}");
                found += usize::from(expected.is_some());
            }
        }
        assert!(found > 1_000);
    }
}
