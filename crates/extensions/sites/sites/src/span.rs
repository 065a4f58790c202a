//! Ranges of keys, and how they relate to prefixes.

use bytes::Bytes;

/// The keys from `start` up to and without `end`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SiteSpan {
    /// The first key.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// `None`: there is no end.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub end: Option<Bytes>,
}

impl SiteSpan {
    /// The span that etcd's `key` and `range_end` name. An empty range counts as its first key.
    pub fn new(key: &Bytes, range_end: &Bytes) -> Self {
        let end = match &range_end[..] {
            [0] => None,
            end if end > &key[..] => Some(range_end.clone()),
            _ => Some([key, &[0][..]].concat().into()),
        };
        Self { start: key.clone(), end }
    }

    /// One key.
    pub fn key(key: &Bytes) -> Self {
        Self::new(key, &Bytes::new())
    }

    /// All keys with this prefix.
    pub fn prefix(prefix: &Bytes) -> Self {
        Self { start: prefix.clone(), end: prefix_end(prefix) }
    }

    /// Whether `key` lies before its end.
    pub fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    /// Whether it holds a key with this prefix.
    pub fn overlaps(&self, prefix: &[u8]) -> bool {
        self.start.starts_with(prefix) || (&self.start[..] < prefix && self.ends_after(prefix))
    }

    /// Whether it holds `key`.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        &self.start[..] <= key && self.ends_after(key)
    }

    /// Whether a key lies in both.
    pub(crate) fn meets(&self, other: &Self) -> bool {
        self.ends_after(&other.start) && other.ends_after(&self.start)
    }

    /// The keys that lie in both, if there are any.
    pub(crate) fn shared_with(&self, other: &Self) -> Option<Self> {
        let start = (&self.start).max(&other.start).clone();
        let end = self.end.iter().chain(&other.end).min().cloned();
        Some(Self { start, end }).filter(|shared| shared.ends_after(&shared.start))
    }

    /// Its parts outside all `holes`, in order.
    pub(crate) fn without<'a>(&self, holes: impl IntoIterator<Item = &'a Self>) -> Vec<Self> {
        let cut = |part: Self, hole: &Self| {
            if !part.meets(hole) {
                return [Some(part), None];
            }
            let before = Self { start: part.start.clone(), end: Some(hole.start.clone()) };
            let behind = hole.end.clone().filter(|end| part.ends_after(end));
            [
                (part.start < hole.start).then_some(before),
                behind.map(|start| Self { start, ..part }),
            ]
        };
        holes.into_iter().fold(vec![self.clone()], |parts, hole| {
            parts.into_iter().flat_map(|part| cut(part, hole)).flatten().collect()
        })
    }

    /// Whether all its keys have this prefix.
    pub fn is_within(&self, prefix: &[u8]) -> bool {
        let ends_within = |end: &Bytes| end.starts_with(prefix);
        self.start.starts_with(prefix)
            && (self.end.as_ref().is_some_and(ends_within) || self.end == prefix_end(prefix))
    }
}

/// The first key behind all keys with this prefix, if there is one.
pub fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return Some(end.into());
        }
    }
    None
}

/// A key for a message: quoted, escaped, and cut after 256 bytes.
pub fn shown(key: &[u8]) -> String {
    format!("\"{}\"", key.get(..crate::PREFIX_BYTES_MAX).unwrap_or(key).escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_overlap_and_lie_within_prefixes() {
        for (key, end, overlaps, is_within) in [
            ("b/x", "", true, true),
            ("b/", "b0", true, true),
            ("b/", "b1", true, false),
            ("a", "b/", false, false),
            ("a", "b/\0", true, false),
            ("\0", "\0", true, false),
            ("b0", "\0", false, false),
            ("b/x", "a", true, true),
            ("b", "", false, false),
        ] {
            let span = SiteSpan::new(&key.into(), &end.into());
            assert_eq!(
                (span.overlaps(b"b/"), span.is_within(b"b/")),
                (overlaps, is_within),
                "{span:?}"
            );
        }
    }
}
