//! The bytes of one value while it is decoded, and the verdict on the fields that it lacks.

use std::{
    any::type_name,
    borrow::Cow,
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    io::{self, Read},
    mem::discriminant,
};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    READABLE_MARK, VALUE_DEPTH_MAX,
    encode::{Encoder, Layout},
    loss::{Audit, Edit, Loss},
    tally::Tally,
    token::{self, Short, Token},
};
use crate::{BoxError, machine::dropping};

/// An extension or a unit struct counts as one more level.
pub(super) const LEVELS_MAX: usize = VALUE_DEPTH_MAX + 2;
/// The bytes that are taken from a stream at a time.
const PIECE_BYTES: u64 = 64 << 10;

pub(super) type Name = &'static str;
pub(super) type Names = &'static [Name];

/// The source, which the adapter shares with the deserializer.
pub(super) struct Input<'r> {
    pub(super) window: RefCell<Window<'r>>,
    pub(super) is_readable: bool,
    /// Whether it is known that no earlier release wrote the input.
    is_marked: bool,
    /// Whether a struct that is written by position has ended before its last field.
    pub(super) lacks_field: Cell<bool>,
    /// Whether a struct has met a name that it does not declare, with or without a value.
    pub(super) has_unknown: Cell<bool>,
    /// Whether a type may have discarded or changed a value out of the adapter's sight.
    pub(super) has_hidden: Cell<bool>,
    /// Whether such a value has other bytes when it is written again.
    pub(super) has_other_bytes: bool,
    /// Whether it lacks something of the input, for which there is an excuse.
    pub(super) has_excused: bool,
    /// Whether serde is filling its buffer.
    pub(super) is_buffering: Cell<bool>,
    /// The offset after the last key of a struct with a flattened field.
    pub(super) flat_key_end: Cell<Option<usize>>,
    /// Whether the key of a map is being read.
    pub(super) is_in_key: Cell<bool>,
    /// The hash of the name under which each variant was read in a key.
    key_names: RefCell<BTreeMap<u64, u64>>,
    /// The hashes of the items of the sets that are being read.
    items: RefCell<Vec<u64>>,
    /// The last key of a struct, if the struct does not declare it.
    undeclared: Cell<Option<Undeclared>>,
    /// The marked fields whose values were ignored.
    ignored: RefCell<BTreeSet<Vec<u8>>>,
    /// If names are being translated: the bytes so far, and the offset up to which they reach.
    translated: Option<RefCell<(Vec<u8>, usize)>>,
}

/// A field that its struct does not declare.
enum Undeclared {
    /// The program lists it, or it is empty and an earlier release wrote it.
    Droppable,
    /// It may be dropped, unless a default takes its place.
    Empty,
    Marked(Vec<u8>),
    /// An earlier release wrote it, or it is a map's key.
    Unmarked,
}

/// A slice, or the present part of a stream.
pub(super) struct Window<'r> {
    pub(super) bytes: Cow<'r, [u8]>,
    pub(super) at: usize,
    /// The number of bytes before these.
    passed: usize,
    /// The offsets of the untagged enums outside of serde's buffer, until a tally takes them.
    pub(super) untagged: Vec<usize>,
    /// A stream cannot be read twice, so it is counted as it passes.
    stream: Option<(&'r mut dyn Read, Box<Tally>)>,
}

impl Window<'_> {
    #[inline]
    pub(super) fn unread(&self) -> &[u8] {
        self.bytes.get(self.at..).unwrap_or_default()
    }

    pub(super) fn offset(&self) -> usize {
        self.passed + self.at
    }

    /// Takes more bytes from the stream, and returns whether there were any.
    #[cold]
    fn extend(&mut self) -> io::Result<bool> {
        let Some((from, tally)) = &mut self.stream else { return Ok(false) };
        let bytes = self.bytes.to_mut();
        tally.untagged.extend(self.untagged.drain(..));
        tally.feed(bytes.drain(..self.at).as_slice());
        self.passed += std::mem::take(&mut self.at);
        let before = bytes.len();
        from.take(PIECE_BYTES).read_to_end(bytes)?;
        Ok(bytes.len() > before)
    }

    /// Calls `look` with ever more of the unread bytes, until they are enough for it.
    #[inline]
    pub(super) fn peek<T>(&mut self, look: impl Fn(&[u8]) -> Result<T, Short>) -> io::Result<T> {
        loop {
            match look(self.unread()) {
                Ok(found) => return Ok(found),
                Err(Short) if self.extend()? => {}
                Err(Short) => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
    }
}

impl<'r> Input<'r> {
    #[inline]
    pub(super) fn of(bytes: &'r [u8]) -> Self {
        Self::new(bytes.into(), None)
    }

    pub(super) fn streaming(from: &'r mut dyn Read) -> Self {
        Self::new(Vec::new().into(), Some((from, Tally::new().into())))
    }

    #[inline]
    fn new(bytes: Cow<'r, [u8]>, stream: Option<(&'r mut dyn Read, Box<Tally>)>) -> Self {
        Self {
            window: Window { bytes, at: 0, passed: 0, untagged: Vec::new(), stream }.into(),
            is_readable: false,
            is_marked: false,
            lacks_field: false.into(),
            has_unknown: false.into(),
            has_hidden: false.into(),
            has_other_bytes: false,
            has_excused: false,
            is_buffering: false.into(),
            flat_key_end: None.into(),
            is_in_key: false.into(),
            key_names: RefCell::default(),
            items: RefCell::default(),
            undeclared: None.into(),
            ignored: RefCell::default(),
            translated: None,
        }
    }

    /// Decodes a value of fewer than `levels` levels, which must be all of the input.
    ///
    /// # Errors
    /// Also if a value would be dropped, unless an earlier release wrote it.
    pub(super) fn decode<T: Serialize + DeserializeOwned>(
        &mut self,
        levels: usize,
    ) -> Result<T, BoxError> {
        let value = self.decode_unchecked(levels)?;
        if self.has_hidden.get() || !self.ignored.get_mut().is_empty() {
            self.check(&value, levels)?;
        }
        Ok(value)
    }

    fn decode_unchecked<T: DeserializeOwned>(&mut self, levels: usize) -> Result<T, BoxError> {
        let [marker, version] = READABLE_MARK;
        let window = self.window.get_mut();
        if window.peek(|bytes| bytes.first().copied().ok_or(Short))? == marker {
            if window.peek(|bytes| bytes.get(1).copied().ok_or(Short))? != version {
                return Err("the state's form needs a later release of the library".into());
            }
            window.at = READABLE_MARK.len();
            self.is_readable = true;
        }
        self.is_marked = token::is_marked(window.unread());
        let mut deserializer = rmp_serde::Deserializer::new(&*self);
        deserializer.set_max_depth(levels);
        let value = T::deserialize(self.wrap(&mut deserializer))?;
        if deserializer.into_inner().read(&mut [0])? > 0 {
            return Err("more bytes follow the value".into());
        }
        Ok(value)
    }

    /// Returns `bytes` with the names under which `T` reads its fields, where it writes others.
    /// They are a guess, so the caller must read the result back and compare it.
    pub(super) fn translate<T: DeserializeOwned>(bytes: &'r [u8]) -> Result<Vec<u8>, BoxError> {
        let mut input = Self { translated: Some(RefCell::default()), ..Self::of(bytes) };
        input.decode_unchecked::<T>(LEVELS_MAX)?;
        let (mut translated, end) = input.translated.unwrap_or_default().into_inner();
        translated.extend(bytes.split_at(end).1);
        Ok(translated)
    }

    /// Looks at the next key of a struct that declares `fields`. If it is the marked name of one,
    /// this consumes it and returns that name. `next` is the field after the previous key's.
    #[inline]
    pub(super) fn take_key(&self, fields: Names, next: &mut usize) -> io::Result<Option<Name>> {
        let window = &mut *self.window.borrow_mut();
        if let [0xd9, 0..32, ..] = window.unread()
            && let Some((name, length)) = token::string(window.unread())
            && let Some(field) = fields.get(*next).filter(|it| it.as_bytes() == name)
        {
            self.undeclared.set(None);
            *next += 1;
            window.at += length;
            return Ok(Some(field));
        }
        self.take_other_key(window, fields, next)
    }

    fn take_other_key(
        &self,
        window: &mut Window<'_>,
        fields: Names,
        next: &mut usize,
    ) -> io::Result<Option<Name>> {
        let hint = *next;
        let (position, mark, length) = window.peek(|bytes| {
            let (token, length) = token::next(bytes)?;
            let (name, mark) = match token {
                Token::Field { name, is_set } => (name, Some(is_set)),
                Token::Text(name) => (name, None),
                Token::Scalar { .. } | Token::Array(_) | Token::Map(_) => (&[0xff][..], None),
            };
            let is_at = |at: &usize| fields.get(*at).is_some_and(|it| it.as_bytes() == name);
            Ok(((hint..fields.len()).chain(0..hint).find(is_at), mark, length))
        })?;
        self.undeclared.set(None);
        if mark.is_none() {
            self.note_unnamed();
        }
        let Some(position) = position.or_else(|| self.guess(window, fields, hint)) else {
            return self.note_undeclared(window).map(|()| None);
        };
        *next = position + 1;
        window.at += mark.map_or(0, |_| length);
        Ok(mark.and(fields.get(position).copied()))
    }

    /// While names are translated, chooses the field for the next key: one that differs only in
    /// case and separators, as with `rename_all`, or else the one at `next`.
    #[cold]
    fn guess(&self, window: &Window<'_>, fields: Names, next: usize) -> Option<usize> {
        let (translated, end) = &mut *self.translated.as_ref()?.borrow_mut();
        let (Token::Field { name, is_set }, length) = token::next(window.unread()).ok()? else {
            return None;
        };
        let letters = |name: &[u8]| {
            let letters = name.iter().filter(|it| !b"_-".contains(it));
            letters.map(u8::to_ascii_lowercase).collect::<Vec<_>>()
        };
        let similar = fields.iter().position(|it| letters(it.as_bytes()) == letters(name));
        let position = similar.unwrap_or(next);
        let field = fields.get(position)?;
        translated.extend(window.bytes.get(*end..window.at)?);
        token::write_field(translated, field.as_bytes(), is_set);
        *end = window.at + length;
        Some(position)
    }

    #[cold]
    fn note_undeclared(&self, window: &mut Window<'_>) -> io::Result<()> {
        self.has_unknown.set(true);
        let undeclared = window.peek(|bytes| {
            Ok(match token::next(bytes)? {
                (Token::Field { name, .. }, _) if dropping::is_listed(name) => {
                    Undeclared::Droppable
                }
                (Token::Field { .. }, _) if token::is_empty(bytes)? => Undeclared::Empty,
                (Token::Field { name, .. }, _) => Undeclared::Marked(name.to_vec()),
                (_, length) if token::is_empty(bytes.split_at(length).1)? => Undeclared::Droppable,
                _ => Undeclared::Unmarked,
            })
        })?;
        self.undeclared.set(Some(undeclared));
        Ok(())
    }

    /// Notes that the next value is ignored.
    pub(super) fn ignore(&self) {
        match self.undeclared.take() {
            None | Some(Undeclared::Empty) => self.has_hidden.set(true),
            Some(Undeclared::Droppable) => {}
            Some(Undeclared::Marked(name)) => _ = self.ignored.borrow_mut().insert(name),
            Some(Undeclared::Unmarked) => self.note_loss(),
        }
    }

    /// Bytes of an earlier release lose a value with a notice. Others are left to the check.
    fn note_loss(&self) {
        if self.is_marked { self.has_hidden.set(true) } else { dropping::note_loss() }
    }

    /// Notes that a struct reads a tuple or a map. Only earlier releases wrote structs so.
    #[inline]
    pub(super) fn note_unnamed(&self) {
        if self.is_marked {
            self.has_hidden.set(true);
        }
    }

    /// Notes it if the next value begins with none of `markers`, and so is converted.
    pub(super) fn expect_marker(&self, markers: &[u8]) {
        let marker = self.window.borrow_mut().peek(|bytes| bytes.first().copied().ok_or(Short));
        if marker.is_ok_and(|it| !markers.contains(&it)) {
            self.has_hidden.set(true);
        }
    }

    /// Calls `read_set`, and notes it if that has [noted](Self::note_item) an item twice.
    pub(super) fn expect_distinct<T>(&self, read_set: impl FnOnce() -> T) -> T {
        let outer = self.items.take();
        let set = read_set();
        let mut items = self.items.replace(outer);
        items.sort_unstable();
        if !items.is_sorted_by(|a, b| a < b) {
            self.note_loss();
        }
        set
    }

    /// Notes that the `name` in a map's key has given `variant`, which is one of `variants`. If
    /// another name has given it too, two keys may have become one.
    pub(super) fn note_key<T>(&self, variants: Names, name: u64, variant: &T) {
        let id = (variants.as_ptr(), discriminant(variant));
        let id = BuildHasherDefault::<DefaultHasher>::new().hash_one(id);
        if *self.key_names.borrow_mut().entry(id).or_insert(name) != name {
            self.has_hidden.set(true);
        }
    }

    /// Notes that the next value is an item of a set.
    pub(super) fn note_item(&self) -> io::Result<()> {
        let hash = self.window.borrow_mut().peek(|bytes| token::value(bytes).map(token::hash))?;
        self.items.borrow_mut().push(hash);
        Ok(())
    }

    /// Notes it if the next value is a variant that is not one of `variants`. Returns the hash of
    /// its name if it is part of a map's key.
    pub(super) fn expect_variant(&self, variants: Names) -> Option<u64> {
        let found = self.window.borrow_mut().peek(|bytes| {
            let name = match token::next(bytes)? {
                (Token::Map(1), length) => token::next(bytes.split_at(length).1)?.0,
                (name, _) => name,
            };
            let (Token::Text(name) | Token::Field { name, .. }) = name else {
                return Ok((false, None));
            };
            let is_unknown = !variants.iter().any(|it| it.as_bytes() == name);
            Ok((is_unknown, self.is_in_key.get().then(|| token::hash(name))))
        });
        let (is_unknown, name) = found.unwrap_or((true, None));
        if is_unknown {
            self.has_hidden.set(true);
        }
        name
    }

    /// Notes that a visitor of type `V` takes the next value whatever its kind is. Only that type
    /// tells an untagged enum from a tagged one.
    pub(super) fn expect_any<V>(&self) {
        if size_of::<V>() > 0 || !type_name::<V>().contains("::ContentVisitor") {
            return;
        }
        self.has_hidden.set(true);
        let window = &mut *self.window.borrow_mut();
        if self.flat_key_end.get() != Some(window.offset()) {
            window.untagged.push(window.offset());
        }
    }

    /// Checks that `value`, written again, has all the values of the input.
    fn check<T: Serialize + DeserializeOwned>(
        &mut self,
        value: &T,
        levels: usize,
    ) -> Result<(), BoxError> {
        let layout = if self.is_readable { Layout::Readable } else { Layout::Marked };
        let again = || Encoder::new(layout).write(value).map(|it| it.bytes);
        let window = self.window.get_mut();
        let is_input = |bytes: Vec<u8>| *bytes == *window.bytes;
        let is_same =
            |it: Vec<u8>| *it == *window.bytes || token::stamped_integer(&it).is_some_and(is_input);
        let mut tally = if let Some((_, tally)) = window.stream.take() {
            *tally
        } else if again().is_ok_and(is_same) {
            return Ok(());
        } else {
            self.has_other_bytes = true;
            Tally::new()
        };
        tally.has_marks |= self.is_marked;
        tally.untagged.extend(&window.untagged);
        tally.feed(&window.bytes);
        tally.turn();
        let encoder = Encoder::new(layout).noting_skips(tally.has_marks);
        let written = encoder.streaming(&mut tally).write(value).map(drop);
        if !tally.has_marks {
            self.has_excused = tally.paths.iter().any(|it| it.change.is_converted());
            if written.is_err() || self.has_excused || tally.has_lost_string() {
                dropping::note_loss();
            }
            return Ok(());
        }
        written?;
        if tally.is_same() {
            return Ok(());
        } else if tally.has_new_struct() {
            return Err(Loss::Items.into());
        }
        let accepts = |edit: Edit<'_>| {
            let bytes = edit.apply(again().ok()?)?;
            Some(Input::of(&bytes).decode_unchecked::<T>(levels).is_ok())
        };
        let audit = Audit { tally: &tally, ignored: self.ignored.get_mut(), accepts: &accepts };
        self.has_excused = audit.run()?;
        Ok(())
    }
}

impl Read for &Input<'_> {
    #[inline]
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let window = &mut *self.window.borrow_mut();
        if window.unread().is_empty() {
            window.extend()?;
        }
        let count = window.unread().read(to)?;
        window.at += count;
        Ok(count)
    }

    #[inline]
    fn read_exact(&mut self, to: &mut [u8]) -> io::Result<()> {
        let window = &mut *self.window.borrow_mut();
        window.peek(|bytes| bytes.get(..to.len()).map(drop).ok_or(Short))?;
        to.copy_from_slice(window.unread().split_at(to.len()).0);
        window.at += to.len();
        Ok(())
    }
}
