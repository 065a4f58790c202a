//! The static table, and the dynamic one of a client's header blocks.
//!
//! Source: RFC 7541, 2.3, 4 and appendix A.

use std::collections::VecDeque;

use super::{FIELD_OVERHEAD_BYTES, FIRST_DYNAMIC_INDEX, TABLE_BYTES};

/// The fields from index 1 on.
const STATIC: [(&str, &str); FIRST_DYNAMIC_INDEX - 1] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

/// Both tables. An insertion does not allocate: Go's clients insert a timeout with every call.
#[derive(Debug)]
pub(super) struct Table {
    /// Names and values, oldest first, after some that were evicted.
    text: Vec<u8>,
    /// Newest first.
    entries: VecDeque<Entry>,
    /// The size of the entries as the RFC counts it.
    bytes: usize,
    bytes_max: usize,
}

/// A field's place in [`Table::text`].
#[derive(Debug)]
struct Entry {
    start: usize,
    name_len: usize,
    len: usize,
}

impl Default for Table {
    fn default() -> Self {
        Self { text: Vec::new(), entries: VecDeque::new(), bytes: 0, bytes_max: TABLE_BYTES }
    }
}

impl Table {
    /// The name and value at `index`.
    pub(super) fn get(&self, index: usize) -> Option<(&[u8], &[u8])> {
        let Some(age) = index.checked_sub(FIRST_DYNAMIC_INDEX) else {
            let (name, value) = STATIC.get(index.checked_sub(1)?)?;
            return Some((name.as_bytes(), value.as_bytes()));
        };
        let entry = self.entries.get(age)?;
        self.text.get(entry.start..entry.start + entry.len)?.split_at_checked(entry.name_len)
    }

    /// Inserts a field, which is its name and then its value. One that is too large for the table
    /// empties it.
    pub(super) fn insert(&mut self, field: &[u8], name_len: usize) {
        let bytes = field.len() + FIELD_OVERHEAD_BYTES;
        self.evict_to(self.bytes_max.saturating_sub(bytes));
        if bytes > self.bytes_max {
            return;
        }
        if self.text.len() + field.len() > 2 * TABLE_BYTES {
            let evicted = self.entries.back().map_or(self.text.len(), |oldest| oldest.start);
            self.text.drain(..evicted);
            for entry in &mut self.entries {
                entry.start -= evicted;
            }
        }
        self.entries.push_front(Entry { start: self.text.len(), name_len, len: field.len() });
        self.text.extend_from_slice(field);
        self.bytes += bytes;
    }

    /// Changes the table's limit. `None` if it is above the one that the server announces.
    pub(super) fn resize(&mut self, bytes_max: usize) -> Option<()> {
        (bytes_max <= TABLE_BYTES).then(|| {
            self.bytes_max = bytes_max;
            self.evict_to(bytes_max);
        })
    }

    fn evict_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some(oldest) = self.entries.pop_back()
        {
            self.bytes -= oldest.len + FIELD_OVERHEAD_BYTES;
        }
    }
}
