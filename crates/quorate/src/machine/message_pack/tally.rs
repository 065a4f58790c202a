//! Finds the fields that a type has dropped where the decoder cannot see it.
//!
//! Serde reads flattened fields, and tagged and untagged enums, into a buffer of its own, and
//! discards unknown fields from there. So the decoded value is written again, and the values of
//! each name are counted in both streams. The counts depend on no order of fields or entries.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use super::token::{self, Token};
use crate::machine::dropping;

/// The number of counters for the strings of bytes that have no marks.
const STRING_COUNTERS: usize = 1 << 10;
/// So many bytes of a token are hashed.
const HASHED_BYTES: usize = 64;

/// The number of a name's values that are not empty, and the sum of their first tokens' hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Values {
    count: i64,
    sum: u64,
}

impl Values {
    fn plus(self, other: Self) -> Self {
        Self { count: self.count + other.count, sum: self.sum.wrapping_add(other.sum) }
    }

    fn negated(self) -> Self {
        Self { count: -self.count, sum: self.sum.wrapping_neg() }
    }
}

/// The tokens that the next one follows.
#[derive(Clone, Copy)]
enum After {
    Other,
    Field {
        is_set: bool,
    },
    /// A field and the header of a map, which has this hash. A struct counts by its own fields.
    Header(u64),
    /// The name of a listed field, and all but this many tokens of its value.
    Listed(usize),
}

/// The counts of one stream.
pub(super) struct Tally {
    fields: BTreeMap<Vec<u8>, Values>,
    strings: Vec<u64>,
    /// Whether the stream has the mark of a field, which no earlier release wrote.
    pub(super) has_marks: bool,
    after: After,
    /// The name of the last field.
    name: Vec<u8>,
    /// The bytes of an incomplete token.
    rest: Vec<u8>,
}

impl Tally {
    pub(super) fn new() -> Self {
        Self {
            fields: BTreeMap::new(),
            strings: vec![0; STRING_COUNTERS],
            has_marks: false,
            after: After::Other,
            name: Vec::new(),
            rest: Vec::new(),
        }
    }

    pub(super) fn of(bytes: &[u8]) -> Self {
        let mut tally = Self::new();
        tally.take_tokens(bytes);
        tally
    }

    /// Counts the next bytes of the stream.
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        let mut rest = std::mem::take(&mut self.rest);
        rest.extend_from_slice(bytes);
        let taken = self.take_tokens(&rest);
        rest.drain(..taken);
        self.rest = rest;
    }

    fn take_tokens(&mut self, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        while let Ok((token, length)) = token::next(rest) {
            let (whole, later) = rest.split_at(length);
            self.take(token, whole);
            rest = later;
        }
        bytes.len() - rest.len()
    }

    fn take(&mut self, token: Token<'_>, bytes: &[u8]) {
        let hash = |bytes: &[u8]| {
            let first = bytes.get(..HASHED_BYTES).unwrap_or(bytes);
            token::mix(token::hash(first), bytes.len() as u64)
        };
        if let Token::Text(name) | Token::Field { name, .. } = token
            && let Some(counter) =
                self.strings.get_mut((hash(name) >> 48) as usize % STRING_COUNTERS)
        {
            *counter += 1;
        }
        self.after = match (self.after, token) {
            (After::Listed(left), Token::Array(length @ 1..)) => After::Listed(left - 1 + length),
            (After::Listed(left), Token::Map(length @ 1..)) => After::Listed(left - 1 + 2 * length),
            (After::Listed(left @ 2..), _) => After::Listed(left - 1),
            (After::Listed(_), _) => After::Other,
            (_, Token::Field { name, is_set }) => {
                self.has_marks = true;
                name.clone_into(&mut self.name);
                if dropping::is_listed(name) { After::Listed(1) } else { After::Field { is_set } }
            }
            (After::Field { is_set: false }, Token::Map(1..)) => After::Header(hash(bytes)),
            (After::Field { is_set: false }, _) if token.is_empty() => After::Other,
            (After::Field { .. }, _) => self.count(hash(bytes)),
            (After::Header(hash), _) => self.count(hash),
            (After::Other, _) => After::Other,
        };
    }

    fn count(&mut self, sum: u64) -> After {
        let one = Values { count: 1, sum };
        match self.fields.get_mut(&self.name) {
            Some(values) => *values = values.plus(one),
            None => _ = self.fields.insert(self.name.clone(), one),
        }
        After::Other
    }

    fn values(&self, name: &[u8]) -> Values {
        self.fields.get(name).copied().unwrap_or_default()
    }

    /// Whether `name` has values, and the same ones in `again`. A type may write a field that it
    /// does not read, such as the tag of a struct.
    pub(super) fn has_again(&self, again: &Self, name: &[u8]) -> bool {
        self.values(name).count > 0 && self.values(name) == again.values(name)
    }

    /// A name that has fewer values in `again`, unless another name has gained just those, as the
    /// field with an `alias` does.
    pub(super) fn lost_field(&self, again: &Self) -> Option<&[u8]> {
        let change = |name: &[u8]| again.values(name).plus(self.values(name).negated());
        let gains = again.fields.keys().map(|name| change(name)).filter(|it| it.count > 0);
        let mut gains: Vec<_> = gains.collect();
        let mut lost = self.fields.keys().filter(|name| change(name).count < 0);
        let changes = lost.clone().map(|name| change(name)).chain(gains.iter().copied());
        if changes.fold(Values::default(), Values::plus) == Values::default() {
            return None;
        }
        // A gain explains only one loss.
        let mut is_renamed = |name: &[u8]| {
            let gain = gains.iter().position(|it| *it == change(name).negated());
            gain.map(|at| gains.swap_remove(at)).is_some()
        };
        lost.find(|name| !is_renamed(name)).map(Vec::as_slice)
    }

    /// Whether some string is rarer in `again`. Without marks, any string may be a field's name.
    pub(super) fn has_lost_string(&self, again: &Self) -> bool {
        self.strings.iter().zip(&again.strings).any(|(before, after)| before > after)
    }
}

impl Write for Tally {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.feed(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
