//! The weight that a transaction's operations put on each key, as a step function over the keys.
//!
//! Operations that run together add up. Of two branches only one runs, so each key gets the larger
//! weight. A result takes one sort of the ranges' edges, however the ranges overlap.

use std::array;

use crate::KeyRange;

/// A place between keys. `K` is a borrowed key; tests use one that counts comparisons.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Edge<K> {
    /// Next to a key.
    At(K, Side),
    /// After all keys.
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Side {
    Before,
    After,
}

/// Adjacent keys that have the same weights.
#[derive(Debug)]
pub(crate) struct Segment<K, const N: usize> {
    pub(crate) from: Edge<K>,
    pub(crate) to: Edge<K>,
    pub(crate) weights: [i64; N],
}

/// `N` independent weights for each key.
#[derive(Debug)]
pub(crate) struct Coverage<K, const N: usize> {
    /// The change of the weights at each edge, in any order. They sum to zero.
    steps: Vec<(Edge<K>, [i64; N])>,
}

impl<K: Copy + Ord, const N: usize> Coverage<K, N> {
    pub(crate) fn new() -> Self {
        Self { steps: Vec::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Adds `weights` to every key of `range`.
    pub(crate) fn add<'a>(&mut self, range: KeyRange<'a>, weights: [i64; N])
    where
        K: From<&'a [u8]>,
    {
        let from = Edge::At(range.start().into(), Side::Before);
        let to = match (range.single(), range.end()) {
            (Some(key), _) => Edge::At(key.into(), Side::After),
            (None, Some(end)) => Edge::At(end.into(), Side::Before),
            (None, None) => Edge::End,
        };
        if from < to {
            self.add_segment(&Segment { from, to, weights });
        }
    }

    pub(crate) fn add_segment(&mut self, segment: &Segment<K, N>) {
        self.steps.push((segment.from, segment.weights));
        self.steps.push((segment.to, segment.weights.map(|weight| -weight)));
    }

    /// Adds two branches, of which one runs.
    pub(crate) fn add_either(&mut self, one: Self, other: Self) {
        if one.is_empty() || other.is_empty() {
            return self.steps.extend(one.steps.into_iter().chain(other.steps));
        }
        let one = one.steps.into_iter().map(|(edge, step)| (edge, step, true));
        let other = other.steps.into_iter().map(|(edge, step)| (edge, step, false));
        let mut steps: Vec<_> = one.chain(other).collect();
        steps.sort_by_key(|(edge, ..)| *edge);
        let [mut of_one, mut of_other, mut larger] = [[0; N]; 3];
        for (edge, step, is_of_one) in steps {
            let weights = if is_of_one { &mut of_one } else { &mut of_other };
            *weights = combine(*weights, step, i64::saturating_add);
            let next = combine(of_one, of_other, i64::max);
            self.steps.push((edge, combine(next, larger, i64::saturating_sub)));
            larger = next;
        }
    }

    /// The disjoint segments that have any weight, ascending.
    pub(crate) fn into_segments(mut self) -> impl Iterator<Item = Segment<K, N>> {
        // A stable sort merges the sorted runs that nested transactions have left.
        self.steps.sort_by_key(|(edge, _)| *edge);
        let mut from = Edge::End;
        let mut weights = [0; N];
        self.steps.into_iter().filter_map(move |(to, step)| {
            let segment = (weights != [0; N] && from < to).then_some(Segment { from, to, weights });
            from = to;
            weights = combine(weights, step, i64::saturating_add);
            segment
        })
    }
}

fn combine<const N: usize>(one: [i64; N], other: [i64; N], by: fn(i64, i64) -> i64) -> [i64; N] {
    let mut pairs = one.into_iter().zip(other);
    array::from_fn(|_| pairs.next().map_or(0, |(one, other)| by(one, other)))
}
