//! The iterators of [`SortedMap`](crate::SortedMap) and [`SortedSet`](crate::SortedSet).

use std::{fmt, slice, vec};

use crate::chunks::{Chunks, Position};

/// The rest of a first chunk, whole chunks, and the start of a last one.
#[derive(Clone)]
pub(crate) struct Span<Items, Middle> {
    front: Items,
    middle: Middle,
    back: Items,
    /// The number of items if the span covers all chunks, and otherwise a lower bound.
    left: usize,
}

pub(crate) type Shared<'a, T> = Span<slice::Iter<'a, T>, slice::Iter<'a, Vec<T>>>;
type Exclusive<'a, T> = Span<slice::IterMut<'a, T>, slice::IterMut<'a, Vec<T>>>;
type Owned<T> = Span<vec::IntoIter<T>, vec::IntoIter<Vec<T>>>;

impl<Items, Middle> Span<Items, Middle>
where
    Items: DoubleEndedIterator + Default,
    Middle: DoubleEndedIterator<Item: IntoIterator<IntoIter = Items>>,
{
    pub(crate) fn whole(middle: Middle, left: usize) -> Self {
        Self { front: Items::default(), middle, back: Items::default(), left }
    }

    fn next(&mut self) -> Option<Items::Item> {
        self.left = self.left.saturating_sub(1);
        loop {
            if let Some(item) = self.front.next() {
                return Some(item);
            }
            let Some(chunk) = self.middle.next() else { return self.back.next() };
            self.front = chunk.into_iter();
        }
    }

    fn next_back(&mut self) -> Option<Items::Item> {
        self.left = self.left.saturating_sub(1);
        loop {
            if let Some(item) = self.back.next_back() {
                return Some(item);
            }
            let Some(chunk) = self.middle.next_back() else { return self.front.next_back() };
            self.back = chunk.into_iter();
        }
    }
}

impl<'a, T> Shared<'a, T> {
    /// The items from `start` until before `end`; none if `end` comes first.
    pub(crate) fn between(all: &'a Chunks<T>, start: Position, end: Position) -> Self {
        let mut span = Self::whole(slice::Iter::default(), 0);
        if start.chunk < end.chunk {
            span.front = all.chunks[start.chunk][start.item..].iter();
            span.middle = all.chunks[start.chunk + 1..end.chunk].iter();
            if let Some(items) = all.chunks.get(end.chunk) {
                span.back = items[..end.item].iter();
            }
        } else if start < end {
            span.front = all.chunks[start.chunk][start.item..end.item].iter();
        }
        span
    }
}

/// Declares iterators as named types. An `impl Iterator` would hold its borrow until it is dropped.
macro_rules! iterators {
    ($($(#[$about:meta])* $size:ident $name:ident<$($parameter:tt),*>($span:ty) -> $item:ty,
        |$pair:pat_param| $part:expr;)*) => {$(
        $(#[$about])*
        pub struct $name<$($parameter),*>(pub(crate) $span);

        impl<$($parameter),*> Iterator for $name<$($parameter),*> {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                let $pair = self.0.next()?;
                Some($part)
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                (self.0.left, iterators!(@most $size self.0.left))
            }
        }

        impl<$($parameter),*> DoubleEndedIterator for $name<$($parameter),*> {
            fn next_back(&mut self) -> Option<$item> {
                let $pair = self.0.next_back()?;
                Some($part)
            }
        }

        iterators!(@len $size $name<$($parameter),*>);

        impl<$($parameter),*> fmt::Debug for $name<$($parameter),*> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    )*};
    (@most counted $left:expr) => { Some($left) };
    (@most uncounted $left:expr) => { None };
    (@len counted $name:ident<$($parameter:tt),*>) => {
        impl<$($parameter),*> ExactSizeIterator for $name<$($parameter),*> {}
    };
    (@len uncounted $name:ident<$($parameter:tt),*>) => {};
}

iterators! {
    /// A map's pairs.
    counted Iter<'a, K, V>(Shared<'a, (K, V)>) -> (&'a K, &'a V), |(key, value)| (key, value);
    /// A map's pairs in a range.
    uncounted Range<'a, K, V>(Shared<'a, (K, V)>) -> (&'a K, &'a V), |(key, value)| (key, value);
    /// A map's keys, or a set's members.
    counted Keys<'a, K, V>(Shared<'a, (K, V)>) -> &'a K, |(key, _)| key;
    /// A set's members in a range.
    uncounted KeyRange<'a, K>(Shared<'a, (K, ())>) -> &'a K, |(key, ())| key;
    /// A map's values.
    counted Values<'a, K, V>(Shared<'a, (K, V)>) -> &'a V, |(_, value)| value;
    /// A map's pairs, whose values may be changed.
    counted IterMut<'a, K, V>(Exclusive<'a, (K, V)>) -> (&'a K, &'a mut V),
        |(key, value)| (&*key, value);
    /// A map's values, which may be changed.
    counted ValuesMut<'a, K, V>(Exclusive<'a, (K, V)>) -> &'a mut V, |(_, value)| value;
    /// The pairs of a map that is consumed.
    counted IntoIter<K, V>(Owned<(K, V)>) -> (K, V), |pair| pair;
    /// The keys of a map, or the members of a set, that is consumed.
    counted IntoKeys<K, V>(Owned<(K, V)>) -> K, |(key, _)| key;
    /// The values of a map that is consumed.
    counted IntoValues<K, V>(Owned<(K, V)>) -> V, |(_, value)| value;
}

/// A derived `Clone` would need it of the keys and values.
macro_rules! cloneable {
    ($($name:ident<$($parameter:tt),*>),*) => {$(
        impl<$($parameter),*> Clone for $name<'_, $($parameter),*> {
            fn clone(&self) -> Self {
                Self(self.0.clone())
            }
        }
    )*};
}

cloneable!(Iter<K, V>, Range<K, V>, Keys<K, V>, KeyRange<K>, Values<K, V>);
