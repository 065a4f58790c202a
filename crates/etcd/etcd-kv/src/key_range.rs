//! etcd's way to name keys: a key alone, a half-open range, everything from a key on.

use bytes::Bytes;

/// The keys that a `key` and a `range_end` name together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRange<'a> {
    start: &'a [u8],
    end: End<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End<'a> {
    /// `start` and nothing else.
    Single,
    /// Everything before this key.
    Before(&'a [u8]),
    /// No end.
    Open,
}

impl<'a> KeyRange<'a> {
    /// An empty `range_end` names `key` alone, one zero byte everything from `key` on, anything
    /// else the keys from `key` inclusive to `range_end` exclusive, which may be none
    /// (etcd-semantics#range-without-end, etcd-semantics#range-backwards).
    pub fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        let end = match range_end {
            [] => End::Single,
            [0] => End::Open,
            end => End::Before(end),
        };
        Self { start: key, end }
    }

    /// The `key` and the `range_end` that select all keys with this prefix.
    pub fn of_prefix(prefix: &[u8]) -> (Bytes, Bytes) {
        let open = || Bytes::from_static(&[0]);
        let first = if prefix.is_empty() { open() } else { Bytes::copy_from_slice(prefix) };
        let mut end = prefix.to_vec();
        while let Some(last) = end.pop() {
            if last < u8::MAX {
                end.push(last + 1);
                return (first, end.into());
            }
        }
        (first, open())
    }

    /// The first key it could hold.
    pub fn start(&self) -> &'a [u8] {
        self.start
    }

    /// The key, if this is a single-key range.
    pub fn single(&self) -> Option<&'a [u8]> {
        (self.end == End::Single).then_some(self.start)
    }

    /// The exclusive upper bound; `None` for an open range and for a single key.
    pub fn end(&self) -> Option<&'a [u8]> {
        match self.end {
            End::Before(end) => Some(end),
            End::Single | End::Open => None,
        }
    }

    /// Whether `key` lies in it.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self.end {
            End::Single => key == self.start,
            End::Before(end) => self.start <= key && key < end,
            End::Open => self.start <= key,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_ranges_hold_what_etcd_says() {
        assert!(KeyRange::new(b"a", b"").contains(b"a"));
        assert!(!KeyRange::new(b"a", b"").contains(b"a\0"));
        assert!(KeyRange::new(b"a", b"c").contains(b"b"));
        assert!(!KeyRange::new(b"a", b"c").contains(b"c"));
        assert!(KeyRange::new(b"a", b"\0").contains(b"\xff"));
        assert!(!KeyRange::new(b"b", b"a").contains(b"b"));
    }
}
