//! Keys and half-open ranges of keys.

use std::cmp::Ordering;

use quorate_engine::{TableRange, VERSION_BYTES};

/// A half-open range of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span<'a> {
    pub(crate) start: &'a [u8],
    pub(crate) end: Option<&'a [u8]>,
}

impl<'a> Span<'a> {
    pub(crate) const ALL: Span<'static> = Span { start: &[], end: None };

    pub(crate) fn of(range: &'a TableRange) -> Self {
        Self { start: &range.start, end: range.end.as_deref() }
    }

    pub(crate) fn new(start: &'a [u8], end: &'a [u8]) -> Self {
        Self { start, end: Some(end) }
    }

    /// Whether `key` lies before the end.
    #[inline]
    pub(crate) fn ends_after(self, key: &[u8]) -> bool {
        self.end.is_none_or(|end| compare(key, end).is_lt())
    }

    pub(crate) fn contains(self, key: &[u8]) -> bool {
        compare(self.start, key).is_le() && self.ends_after(key)
    }

    pub(crate) fn is_empty(self) -> bool {
        !self.ends_after(self.start)
    }

    pub(crate) fn intersect(self, other: Self) -> Self {
        let end = match (self.end, other.end) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        };
        Self { start: self.start.max(other.start), end }
    }

    pub(crate) fn to_buf(self) -> SpanBuf {
        SpanBuf { start: self.start.to_vec(), end: self.end.map(<[u8]>::to_vec) }
    }
}

/// A [`Span`] that owns its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SpanBuf {
    pub(crate) start: Vec<u8>,
    pub(crate) end: Option<Vec<u8>>,
}

impl SpanBuf {
    pub(crate) fn span(&self) -> Span<'_> {
        Span { start: &self.start, end: self.end.as_deref() }
    }
}

/// The same keys as ascending spans that are not empty and do not touch.
pub(crate) fn union<'a>(spans: impl Iterator<Item = Span<'a>>) -> Vec<SpanBuf> {
    let mut spans: Vec<_> = spans.filter(|span| !span.is_empty()).collect();
    spans.sort_by_key(|span| span.start);
    let mut joined: Vec<Span<'_>> = Vec::new();
    for span in spans {
        match joined.last_mut() {
            Some(last) if last.end.is_none_or(|end| span.start <= end) => {
                last.end = last.end.zip(span.end).map(|(one, other)| one.max(other));
            }
            Some(_) | None => joined.push(span),
        }
    }
    joined.into_iter().map(Span::to_buf).collect()
}

/// The smallest key above `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Whether one of the ascending, disjoint `spans` contains `key`.
#[inline]
pub(crate) fn covers(spans: &[SpanBuf], key: &[u8]) -> bool {
    let next = spans.get(spans.partition_point(|it| !it.span().ends_after(key)));
    next.is_some_and(|it| compare(&it.start, key).is_le())
}

/// As `partition_point`, in few steps if the answer is small, as it is for a short range's end.
#[inline]
pub(crate) fn count_leading<T>(items: &[T], holds: impl Fn(&T) -> bool) -> usize {
    let first = items.iter().take(2).position(|item| !holds(item));
    first.unwrap_or_else(|| items.partition_point(holds))
}

/// As `partition_point`, in a number of steps that follows the answer and not the length.
#[inline]
pub(crate) fn gallop<T>(items: &[T], holds: impl Fn(&T) -> bool) -> usize {
    let mut low = 0;
    let mut step = 1;
    while items.get(low + step - 1).is_some_and(&holds) {
        low += step;
        step *= 2;
    }
    let unknown = items.get(low..items.len().min(low + step - 1)).unwrap_or_default();
    low + unknown.partition_point(holds)
}

/// The first position below `count` for which `is_before` is false, or `count`. It takes few steps
/// if that is near `guess`. In memory that the processor has not cached, each step is a wait.
#[inline]
pub(crate) fn search_near(
    count: usize,
    guess: usize,
    is_before: impl Fn(usize) -> Option<bool>,
) -> Option<usize> {
    let mut low = 0;
    let mut high = count;
    let mut next = guess;
    let mut step = 1;
    // The steps grow until one leaves the bounds, and then the rest is halved.
    while low < high {
        if !(low..high).contains(&next) {
            next = low.midpoint(high);
            step = 0;
        }
        if is_before(next)? {
            low = next + 1;
            next += step;
        } else {
            high = next;
            next = next.wrapping_sub(step);
        }
        step *= 2;
    }
    Some(low)
}

/// The greatest key of at most `bytes` that is not above `key`.
pub(crate) fn lower_bound(key: &[u8], bytes: usize) -> &[u8] {
    key.get(..bytes).unwrap_or(key)
}

/// A key closely above `key`: its successor, or a short one if `key` has more than `bytes`. Only a
/// key that begins with that many bytes 0xff has no short bound.
pub(crate) fn upper_bound(key: &[u8], bytes: usize) -> Vec<u8> {
    if key.len() <= bytes {
        return successor(key);
    }
    let can_rise = |byte: &u8| *byte < u8::MAX;
    let last = key.iter().take(bytes).rposition(can_rise).or_else(|| key.iter().position(can_rise));
    match last.and_then(|last| key.get(..=last)?.split_last()) {
        Some((last, front)) => [front, &[last + 1]].concat(),
        None => successor(key),
    }
}

/// The part that all versions of `key` have in common.
#[inline]
pub(crate) fn stem(key: &[u8]) -> &[u8] {
    key.split_at(key.len().saturating_sub(VERSION_BYTES)).0
}

/// The [`stem`] of a key, as filters are asked for it.
#[derive(Clone, Copy)]
pub(crate) struct Stem {
    pub(crate) hash: u64,
    /// The length of the whole key.
    pub(crate) key_bytes: usize,
}

impl Stem {
    #[inline]
    pub(crate) fn of(key: &[u8]) -> Self {
        Self { hash: hash(stem(key)), key_bytes: key.len() }
    }
}

/// The order of byte strings. Most keys differ early, where words beat a call of `memcmp`.
#[inline]
pub(crate) fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let shared = shared_prefix(one, other);
    one.get(shared).cmp(&other.get(shared))
}

/// As `starts_with`, for keys that tend to differ near the end of `prefix`.
#[inline]
pub(crate) fn begins_with(key: &[u8], prefix: &[u8]) -> bool {
    key.get(..prefix.len())
        .is_some_and(|front| front.last_chunk::<8>() == prefix.last_chunk() && front == prefix)
}

/// The smallest key above all that begin with `prefix`, if there is one.
pub(crate) fn behind_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let (last, front) = prefix.get(..=last)?.split_last()?;
    Some([front, &[last + 1]].concat())
}

/// The length of the common prefix.
#[inline]
pub(crate) fn shared_prefix(one: &[u8], other: &[u8]) -> usize {
    if one.len() < STRIDE_BYTES { shared_words(one, other) } else { shared_strides(one, other) }
}

/// Long keys are compared by `memcmp`, this many bytes at a time.
const STRIDE_BYTES: usize = 1024;

#[cold]
fn shared_strides(one: &[u8], other: &[u8]) -> usize {
    let strides = one.as_chunks::<STRIDE_BYTES>().0.iter().zip(other.as_chunks::<STRIDE_BYTES>().0);
    let shared = STRIDE_BYTES * strides.take_while(|(one, other)| one == other).count();
    shared + shared_words(one.split_at(shared).1, other.split_at(shared).1)
}

#[inline]
fn shared_words(one: &[u8], other: &[u8]) -> usize {
    let mut shared = 0;
    for (one, other) in one.as_chunks::<8>().0.iter().zip(other.as_chunks::<8>().0) {
        let difference = u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other);
        if difference != 0 {
            return shared + difference.trailing_zeros() as usize / 8;
        }
        shared += 8;
    }
    while one.get(shared).is_some_and(|byte| other.get(shared) == Some(byte)) {
        shared += 1;
    }
    shared
}

/// The hash behind the filters. It is part of the file format.
#[inline]
pub(crate) fn hash(key: &[u8]) -> u64 {
    let (words, rest) = key.as_chunks::<8>();
    let tail = rest.iter().rev().fold(0, |tail, &byte| tail << 8 | u64::from(byte));
    let state = mix(key.len() as u64 + 1);
    mix(words.iter().fold(state, |state, word| mix(state ^ u64::from_le_bytes(*word))) ^ tail)
}

/// Folds the two halves of a 128-bit product.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
pub(crate) fn mix(word: u64) -> u64 {
    let product = u128::from(word ^ 0x2d35_8dcc_aa6c_78a5) * 0x9e37_79b9_7f4a_7c15;
    (product >> 64) as u64 ^ product as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_near_finds_the_position_from_any_guess_and_a_near_one_at_once() {
        for count in 0..40 {
            for (wanted, guess) in (0..=count).flat_map(|it| (0..45).map(move |guess| (it, guess)))
            {
                let steps = std::cell::Cell::new(0);
                let found = search_near(count, guess, |nth| {
                    assert!(nth < count);
                    steps.set(steps.get() + 1);
                    Some(nth < wanted)
                });
                assert_eq!(found, Some(wanted));
                let is_near = guess < count && (guess..=guess + 1).contains(&wanted);
                assert!(steps.get() <= if is_near { 2 } else { 11 }, "{count} {wanted} {guess}");
            }
        }
    }

    #[test]
    fn prefixes_are_compared_whole_and_have_a_successor() {
        let prefix = b"one common end";
        let keys: [&[u8]; 4] = [b"one common end!", b"two common end!", b"one common ENd", b"one"];
        assert_eq!(keys.map(|key| begins_with(key, prefix)), [true, false, false, false]);
        let prefixes: [&[u8]; 3] = [b"ab", b"a\xff\xff", b"\xff"];
        assert_eq!(prefixes.map(behind_prefix), [Some(b"ac".into()), Some(b"b".into()), None]);
    }
}
