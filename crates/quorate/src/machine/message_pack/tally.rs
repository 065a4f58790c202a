//! Counts the values of an input, and those of the decoded value when it is written again.
//!
//! Serde reads flattened fields, and tagged and untagged enums, into a buffer of its own, and
//! discards unknown fields from there. Both streams are counted by path, which is the names of the
//! fields around a value. So the counts depend on no order of fields, items or entries.

use std::{
    collections::{BTreeMap, VecDeque},
    io::{self, Write},
};

use super::{
    digest::Digest,
    token::{self, Kind, Token},
};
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
    pub(super) integers: i64,
    pub(super) floats: i64,
    /// The floats of 64 bits.
    pub(super) doubles: i64,
    /// The maps and structs.
    pub(super) maps: i64,
    /// The items of lists and tuples, the bytes of byte strings, and the entries of maps.
    pub(super) items: i64,
    /// The sum of the hashes of the values that have no parts and are not empty.
    pub(super) sum: u64,
}

impl Change {
    /// Whether an integer has come back as a float, or a float has lost digits.
    pub(super) fn is_converted(self) -> bool {
        self.integers < 0 && self.floats > 0 || self.doubles < self.floats.min(0) && self.sum != 0
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            names: self.names + other.names,
            not_nil: self.not_nil + other.not_nil,
            filled: self.filled + other.filled,
            integers: self.integers + other.integers,
            floats: self.floats + other.floats,
            doubles: self.doubles + other.doubles,
            maps: self.maps + other.maps,
            items: self.items + other.items,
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
    /// The offset at which the second stream first has its name.
    pub(super) at: Option<usize>,
    /// The structs of the second stream whose fields are inside of this path.
    pub(super) structs: i64,
    /// Those around this path that have written or skipped its name, and so know it.
    pub(super) knowing_structs: i64,
    /// For a variant, the change in the number of structs that begin with it, as with their tag.
    pub(super) tagged: i64,
    /// For a field, the change in its values that are not empty, by the path of its struct's tag.
    pub(super) filled_by_tag: BTreeMap<usize, i64>,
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
    /// The number of fields so far, and the path of the first one's value if that is a variant.
    fields: usize,
    tag: Option<usize>,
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
    pub(super) untagged: VecDeque<usize>,
    /// It is -1 during the input, and 1 during the second stream.
    sign: i64,
    digest: Digest,
    input_digest: u64,
    open: Vec<Open>,
    offset: usize,
    /// The bytes of an incomplete token.
    rest: Vec<u8>,
}

impl Tally {
    pub(super) fn new() -> Self {
        Self {
            paths: vec![Path::default(), Path::default()],
            strings: vec![0; STRING_COUNTERS],
            has_marks: false,
            untagged: VecDeque::new(),
            sign: -1,
            digest: Digest::default(),
            input_digest: 0,
            open: Vec::new(),
            offset: 0,
            rest: Vec::new(),
        }
    }

    /// Ends the input, and begins the second stream.
    pub(super) fn turn(&mut self) {
        self.sign = 1;
        self.input_digest = std::mem::take(&mut self.digest).whole;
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

    /// The path that has the names of the fields of the struct at `path`.
    fn holder(&self, path: usize) -> usize {
        self.paths.get(path).filter(|it| it.names >= PATH_NAMES).map_or(path, |it| it.parent)
    }

    /// The path of `name` inside of `outer`.
    fn path(&mut self, outer: usize, name: &[u8]) -> usize {
        if outer == LISTED || dropping::is_listed(name) {
            return LISTED;
        }
        let parent = self.holder(outer);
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
        self.update(path, |it| it.knowing_structs += 1);
    }

    /// Counts the name at `offset`, and returns its path.
    fn name(&mut self, outer: usize, name: &[u8], offset: usize, is_variant: bool) -> usize {
        let sign = self.sign;
        self.has_marks |= sign < 0;
        let path = self.path(outer, name);
        self.update(path, |it| {
            it.change.names += sign;
            it.knowing_structs += sign.max(0);
            it.is_variant |= is_variant;
            it.at = it.at.or((sign > 0).then_some(offset));
        });
        path
    }

    fn take(&mut self, token: Token<'_>, bytes: &[u8]) {
        let Self { sign, offset, .. } = *self;
        let mut is_untagged = false;
        while self.untagged.pop_front_if(|it| *it <= offset).is_some() {
            is_untagged = true;
        }
        self.offset += bytes.len();
        self.digest.take(token, bytes);
        let hash = token::value_hash(token, bytes);
        if matches!(token, Token::Text(_) | Token::Field { .. })
            && let Some(counter) = self.strings.get_mut((hash >> 48) as usize % STRING_COUNTERS)
        {
            *counter += sign;
        }
        while self.open.pop_if(|it| it.left == 0).is_some() {}
        let mut path = ROOT;
        let mut field = None;
        let mut tag = None;
        if let Some(open) = self.open.last_mut() {
            let is_key = open.is_map && open.left.is_multiple_of(2);
            open.left -= 1;
            field = open.field.take();
            // A struct counts even without fields, since it may have skipped them all.
            let counts = !token.is_empty() || token == Token::Map(0);
            tag = open.tag.filter(|_| field.is_some_and(|(_, is_set)| is_set || counts));
            path = field.map_or(open.path, |(path, _)| path);
            if is_key && let Token::Field { name, is_set } = token {
                let own = self.name(path, name, offset, token::is_variant(bytes));
                if let Some(open) = self.open.last_mut() {
                    open.field = Some((own, is_set));
                    open.fields += 1;
                }
                return;
            } else if is_key {
                let is_first = !std::mem::replace(&mut open.has_entry, true);
                self.update(path, |it| {
                    it.change.filled += sign * i64::from(is_first);
                    it.change.items += sign;
                });
                self.update(self.holder(path), |it| {
                    it.structs -= sign.max(0) * i64::from(is_first);
                });
            }
        }
        let kind = Kind::of(bytes);
        if kind == Kind::Map {
            self.update(self.holder(path), |it| it.structs += sign.max(0));
        }
        self.update(path, |it| {
            it.is_untagged |= is_untagged;
            if let Some(tag) = tag {
                *it.filled_by_tag.entry(tag).or_default() += sign;
            }
            let change = &mut it.change;
            if let Some((_, is_set)) = field {
                change.not_nil += sign * i64::from(kind != Kind::Nil);
                change.filled += sign * i64::from(is_set || !token.is_empty() && kind != Kind::Map);
            }
            change.integers += sign * i64::from(matches!(kind, Kind::Natural | Kind::Negative));
            change.floats += sign * i64::from(kind == Kind::Float);
            change.doubles += sign * i64::from(matches!(bytes, [0xcb, ..]));
            change.maps += sign * i64::from(kind == Kind::Map);
            change.items += sign * items(token, bytes);
            change.sum = change.sum.wrapping_add(hash.wrapping_mul(sign.cast_unsigned()));
        });
        let open = |left, is_map| Open {
            path,
            left,
            is_map,
            has_entry: false,
            fields: 0,
            tag: None,
            field: None,
        };
        match token {
            Token::Array(length) => self.open.push(open(length, false)),
            Token::Map(length) => self.open.push(open(length.saturating_mul(2), true)),
            Token::Field { name, .. } => {
                let variant = self.name(path, name, offset, true);
                self.update(variant, |it| it.change.filled += sign);
                // The keys of a map have another mark, and may come in any order.
                if let Some(open) = self.open.last_mut()
                    && field.is_some_and(|(_, is_set)| !is_set)
                    && open.fields == 1
                {
                    open.tag = Some(variant);
                    self.update(variant, |it| it.tagged += sign);
                }
            }
            Token::Text(_) | Token::Scalar { .. } => {}
        }
    }

    /// Whether the two streams differ in nothing but order. In an untagged enum, the mark of a name
    /// tells a unit variant from a string.
    pub(super) fn is_same(&self) -> bool {
        let has_lost_name = |path: &Path| {
            let mut inner = path.inner.values().filter_map(|it| self.paths.get(*it));
            inner.any(|it| it.is_variant && it.change.names < 0)
        };
        self.digest.whole == self.input_digest
            && !self.paths.iter().any(|it| it.is_untagged && has_lost_name(it))
    }

    /// Whether an untagged enum has read another kind of value as a struct.
    pub(super) fn has_new_struct(&self) -> bool {
        self.paths.iter().any(|it| it.is_untagged && it.change.maps > 0)
    }

    /// Whether some string has become rarer. Without marks, any string may be a field's name.
    pub(super) fn has_lost_string(&self) -> bool {
        self.strings.iter().any(|change| *change < 0)
    }
}

/// The length of an array or a byte string, either of which may hold a `Vec<u8>`.
fn items(token: Token<'_>, bytes: &[u8]) -> i64 {
    let length = match (token, bytes) {
        (Token::Array(length), _) => length,
        (_, [marker @ 0xc4..=0xc6, rest @ ..]) => rest.len() - (1 << (marker - 0xc4)),
        _ => 0,
    };
    length.try_into().unwrap_or(0)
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
