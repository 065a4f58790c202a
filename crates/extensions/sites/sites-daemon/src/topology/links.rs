//! The state of the links between a demo's places: their delays, and which are cut.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_advice::locality::Topology;
use tokio::{sync::watch, time::Instant};

pub(super) const USAGE: &str =
    "type `cut PLACE`, `cut PLACE PLACE`, `heal`, `heal PLACE` or `heal PLACE PLACE`";

/// One direction of a link: the source place and the destination place.
pub(super) type Way = (usize, usize);

pub(super) struct Links {
    topology: Topology,
    cuts: watch::Sender<BTreeSet<Way>>,
    /// The time until which each direction is busy sending.
    busy_until: Mutex<BTreeMap<Way, Instant>>,
}

impl Links {
    pub(super) fn new(topology: Topology) -> Self {
        Self { topology, cuts: watch::Sender::default(), busy_until: Mutex::default() }
    }

    /// The arrival time of `bytes` bytes that are sent now.
    pub(super) fn arrival(&self, way: Way, bytes: usize) -> Instant {
        let hop = self.topology.distances.hop(way.0, way.1).unwrap_or_default();
        let bytes = f64::from(u32::try_from(bytes).unwrap_or(u32::MAX));
        let sending = hop.bytes_per_second.map_or(0.0, |bandwidth| bytes / bandwidth);
        let now = Instant::now();
        let mut busy_until = self.busy_until.lock();
        let busy_until = busy_until.entry(way).or_insert(now);
        *busy_until = now.max(*busy_until) + Duration::from_secs_f64(sending);
        *busy_until + hop.round_trip / 2
    }

    pub(super) fn is_cut(&self, way: Way) -> bool {
        self.cuts.borrow().contains(&way)
    }

    /// Waits until the direction is not cut.
    pub(super) async fn whole(&self, way: Way) {
        // The sender lives as long as `self`.
        let _ = self.cuts.subscribe().wait_for(|cuts| !cuts.contains(&way)).await;
    }

    /// Executes a command typed at the terminal, and returns the reply.
    pub(super) fn execute(&self, line: &str) -> String {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (cuts, names) = match words.as_slice() {
            ["cut", names @ ..] if (1..=2).contains(&names.len()) => (true, names),
            ["heal", names @ ..] if names.len() <= 2 => (false, names),
            _ => return USAGE.to_owned(),
        };
        let place =
            |name: &&str| self.topology.place(name).ok_or(format!("{name:?} is not a place"));
        let named: Vec<usize> = match names.iter().map(place).collect() {
            Ok(named) => named,
            Err(error) => return error,
        };
        let places = 0..self.topology.places.len();
        let ways = places.clone().flat_map(|from| places.clone().map(move |to| (from, to)));
        let is_meant =
            |way: &Way| way.0 != way.1 && named.iter().all(|it| *it == way.0 || *it == way.1);
        let meant: BTreeSet<Way> = ways.filter(is_meant).collect();
        self.cuts.send_modify(|all| {
            if cuts {
                all.extend(&meant);
            } else {
                all.retain(|pair| !meant.contains(pair));
            }
        });
        let name = |place| self.topology.name(place);
        let all = self.cuts.borrow();
        let pairs = all.iter().filter(|(from, to)| from < to);
        let pairs: Vec<_> =
            pairs.map(|(from, to)| format!("{}/{}", name(*from), name(*to))).collect();
        if pairs.is_empty() {
            "cut: nothing".to_owned()
        } else {
            format!("cut: {}", pairs.join(" "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn place_or_pair_is_cut_and_healed() {
        let text = "places: [{name: a}, {name: b}, {name: c}]\nparent: [a]
links: [{between: [a, b], round-trip-ms: 1}, {between: [a, c], round-trip-ms: 1}]";
        let links = Links::new(Topology::parse(text.as_bytes()).unwrap());
        assert_eq!(links.execute("cut b"), "cut: a/b b/c");
        assert_eq!(links.execute("heal b a"), "cut: b/c");
        assert!(links.is_cut((2, 1)) && !links.is_cut((0, 1)));
        assert_eq!(links.execute("cut d"), "\"d\" is not a place");
        assert_eq!(
            (links.execute("cut").as_str(), links.execute("heal").as_str()),
            (USAGE, "cut: nothing")
        );
    }
}
