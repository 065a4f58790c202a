//! Round trips and bandwidth between places, which are numbered from 0.

use std::time::Duration;

/// The way between two places.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Hop {
    /// There and back.
    pub round_trip: Duration,
    /// In each direction; `None` if no limit is known.
    pub bytes_per_second: Option<f64>,
}

impl Hop {
    /// This hop and then `next`.
    fn then(self, next: Self) -> Self {
        let limits = self.bytes_per_second.into_iter().chain(next.bytes_per_second);
        Self {
            round_trip: self.round_trip.saturating_add(next.round_trip),
            bytes_per_second: limits.reduce(f64::min),
        }
    }
}

/// A symmetric table of hops. A place is at no distance from itself.
#[derive(Clone, Debug, PartialEq)]
pub struct Distances {
    places: usize,
    hops: Vec<Option<Hop>>,
}

impl Distances {
    /// Creates `places` places, none of which reaches another.
    pub fn new(places: usize) -> Self {
        let mut distances = Self { places, hops: vec![None; places * places] };
        (0..places).for_each(|place| distances.set(place, place, Hop::default()));
        distances
    }

    /// Sets the hop in both directions.
    pub fn set(&mut self, one: usize, other: usize, hop: Hop) {
        for at in [self.position(one, other), self.position(other, one)].into_iter().flatten() {
            self.hops.get_mut(at).into_iter().for_each(|slot| *slot = Some(hop));
        }
    }

    /// `None` if the places do not reach each other.
    pub fn hop(&self, from: usize, to: usize) -> Option<Hop> {
        *self.hops.get(self.position(from, to)?)?
    }

    /// Gives each pair without a hop of its own the shortest path through other places.
    pub(crate) fn complete(&mut self) {
        let places = 0..self.places;
        let pairs = || places.clone().flat_map(|from| (0..from).map(move |to| (from, to)));
        let mut shortest = self.clone();
        for via in places.clone() {
            for (from, to) in pairs() {
                let first = shortest.hop(from, via);
                let second = shortest.hop(via, to);
                let Some(way) = first.zip(second).map(|(first, second)| first.then(second)) else {
                    continue;
                };
                if shortest.hop(from, to).is_none_or(|known| way.round_trip < known.round_trip) {
                    shortest.set(from, to, way);
                }
            }
        }
        for (own, shortest) in self.hops.iter_mut().zip(shortest.hops) {
            *own = own.or(shortest);
        }
    }

    fn position(&self, from: usize, to: usize) -> Option<usize> {
        (from < self.places && to < self.places).then(|| from * self.places + to)
    }
}
