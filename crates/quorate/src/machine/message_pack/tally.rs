//! Counts the values of an input, and those of the decoded value when it is written again.
//!
//! Serde reads flattened fields, and tagged and untagged enums, into a buffer of its own, and
//! discards unknown fields from there. Both streams are counted by path, which is the names of the
//! fields around a value. So the counts depend on no order of fields, items or entries.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use super::token::{self, Kind, Token};
use crate::machine::dropping;

/// The number of counters for the strings of bytes that have no marks.
const STRING_COUNTERS: usize = 1 << 10;
/// The most names of a path. Deeper fields are counted side by side, or a tree would have as many
/// paths as nodes.
const PATH_NAMES: usize = 10;
pub(super) const ROOT: usize = 0;
/// The path of all that is inside of a listed field.
const LISTED: usize = 1;

/// What the second stream has at a path, less what the input has.
#[derive(Clone, Copy, Default)]
pub(super) struct Change {
    /// The occurrences of the path's last name, and those at which it is not nil.
    pub(super) names: i64,
    pub(super) not_nil: i64,
    /// The values that are not empty, apart from what their fields hold.
    pub(super) filled: i64,
    /// How often the type has skipped the field, and so knows it.
    pub(super) skipped: i64,
    pub(super) integers: i64,
    pub(super) floats: i64,
    /// The sum of the hashes of the values that have no parts and are not empty.
    pub(super) sum: u64,
}

impl Change {
    /// Whether an integer has come back as a float of another value.
    pub(super) fn is_rounded(self) -> bool {
        self.integers < 0 && self.floats > 0 && self.sum != 0
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            names: self.names + other.names,
            not_nil: self.not_nil + other.not_nil,
            filled: self.filled + other.filled,
            skipped: self.skipped + other.skipped,
            integers: self.integers + other.integers,
            floats: self.floats + other.floats,
            sum: self.sum.wrapping_add(other.sum),
        }
    }
}

/// A field or a unit variant, at one path.
#[derive(Default)]
pub(super) struct Path {
    pub(super) change: Change,
    pub(super) inner: BTreeMap<Box<[u8]>, usize>,
    pub(super) is_variant: bool,
    /// Whether its value is an untagged enum, whose fields tell its variant.
    pub(super) is_untagged: bool,
    /// The offset at which its name first ends in the second stream.
    pub(super) end: Option<usize>,
    parent: usize,
    names: usize,
}

/// An array or a map whose parts are being counted.
struct Open {
    path: usize,
    /// The keys and values that are still to come.
    left: usize,
    is_map: bool,
    has_entry: bool,
    /// The path of the field whose value is next, and whether that counts even if it is empty.
    field: Option<(usize, bool)>,
}

/// The counts of the two streams.
pub(super) struct Tally {
    pub(super) paths: Vec<Path>,
    strings: Vec<i64>,
    /// Whether the input has a mark, which no earlier release wrote.
    pub(super) has_marks: bool,
    /// The ascending offsets of the input's untagged enums.
    untagged: Vec<usize>,
    /// It is -1 during the input, and 1 during the second stream.
    sign: i64,
    open: Vec<Open>,
    offset: usize,
    /// The bytes of an incomplete token.
    rest: Vec<u8>,
}

impl Tally {
    pub(super) fn new(untagged: Vec<usize>) -> Self {
        Self {
            paths: vec![Path::default(), Path::default()],
            strings: vec![0; STRING_COUNTERS],
            has_marks: false,
            untagged,
            sign: -1,
            open: Vec::new(),
            offset: 0,
            rest: Vec::new(),
        }
    }

    /// Ends the input, and begins the second stream.
    pub(super) fn turn(&mut self) {
        self.sign = 1;
        self.offset = 0;
        self.untagged.clear();
        self.open.clear();
        self.rest.clear();
    }

    /// Counts the next bytes of the stream.
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        let mut all = std::mem::take(&mut self.rest);
        all.extend_from_slice(bytes);
        let mut rest = all.as_slice();
        while let Ok((token, length)) = token::next(rest) {
            let (whole, later) = rest.split_at(length);
            match token::skipped(whole).filter(|_| self.sign > 0) {
                Some((depth, name)) => self.skip(depth, name),
                None => self.take(token, whole),
            }
            rest = later;
        }
        let taken = all.len() - rest.len();
        all.drain(..taken);
        self.rest = all;
    }

    fn update(&mut self, path: usize, update: impl FnOnce(&mut Path)) {
        if let Some(path) = self.paths.get_mut(path) {
            update(path);
        }
    }

    /// The path of `name` inside of `outer`.
    fn path(&mut self, outer: usize, name: &[u8]) -> usize {
        if outer == LISTED || dropping::is_listed(name) {
            return LISTED;
        }
        let deepest = self.paths.get(outer).filter(|it| it.names >= PATH_NAMES);
        let parent = deepest.map_or(outer, |it| it.parent);
        let new = self.paths.len();
        let Some(Path { inner, names, .. }) = self.paths.get_mut(parent) else { return LISTED };
        if let Some(known) = inner.get(name) {
            return *known;
        }
        inner.insert(name.into(), new);
        let names = *names + 1;
        self.paths.push(Path { parent, names, ..Path::default() });
        new
    }

    fn skip(&mut self, depth: usize, name: &[u8]) {
        self.open.truncate(depth);
        let path = self.path(self.open.last().map_or(ROOT, |it| it.path), name);
        self.update(path, |it| it.change.skipped += 1);
    }

    /// Counts the name that was just read, and returns its path.
    fn name(&mut self, outer: usize, name: &[u8], is_variant: bool) -> usize {
        let Self { sign, offset, .. } = *self;
        self.has_marks |= sign < 0;
        let path = self.path(outer, name);
        self.update(path, |it| {
            it.change.names += sign;
            it.is_variant |= is_variant;
            it.end = it.end.or((sign > 0).then_some(offset));
        });
        path
    }

    fn take(&mut self, token: Token<'_>, bytes: &[u8]) {
        let sign = self.sign;
        let is_untagged = self.untagged.binary_search(&self.offset).is_ok();
        self.offset += bytes.len();
        let hash = token::value_hash(token, bytes);
        if matches!(token, Token::Text(_) | Token::Field { .. })
            && let Some(counter) = self.strings.get_mut((hash >> 48) as usize % STRING_COUNTERS)
        {
            *counter += sign;
        }
        while self.open.pop_if(|it| it.left == 0).is_some() {}
        let mut path = ROOT;
        let mut field = None;
        if let Some(open) = self.open.last_mut() {
            let is_key = open.is_map && open.left.is_multiple_of(2);
            open.left -= 1;
            field = open.field.take();
            path = field.map_or(open.path, |(path, _)| path);
            if is_key && let Token::Field { name, is_set } = token {
                let own = self.name(path, name, token::is_variant(bytes));
                if let Some(open) = self.open.last_mut() {
                    open.field = Some((own, is_set));
                }
                return;
            } else if is_key && !std::mem::replace(&mut open.has_entry, true) {
                self.update(path, |it| it.change.filled += sign);
            }
        }
        let kind = Kind::of(bytes);
        self.update(path, |it| {
            it.is_untagged |= is_untagged;
            let change = &mut it.change;
            if let Some((_, is_set)) = field {
                change.not_nil += sign * i64::from(kind != Kind::Nil);
                change.filled += sign * i64::from(is_set || !token.is_empty() && kind != Kind::Map);
            }
            change.integers += sign * i64::from(matches!(kind, Kind::Natural | Kind::Negative));
            change.floats += sign * i64::from(kind == Kind::Float);
            change.sum = change.sum.wrapping_add(hash.wrapping_mul(sign.cast_unsigned()));
        });
        let open = |left, is_map| Open { path, left, is_map, has_entry: false, field: None };
        match token {
            Token::Array(length) => self.open.push(open(length, false)),
            Token::Map(length) => self.open.push(open(length.saturating_mul(2), true)),
            Token::Field { name, .. } => {
                let variant = self.name(path, name, true);
                self.update(variant, |it| it.change.filled += sign);
            }
            Token::Text(_) | Token::Scalar { .. } => {}
        }
    }

    /// Whether some string has become rarer. Without marks, any string may be a field's name.
    pub(super) fn has_lost_string(&self) -> bool {
        self.strings.iter().any(|change| *change < 0)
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
