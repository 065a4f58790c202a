//! The topology file: places, the links between them, a parent, sites, and constraints on data.
//!
//! `docs/formats/topology.md` defines it. `file` has its YAML, and `check` turns that into a
//! [`Topology`] in which places are numbers.

mod check;
mod file;
mod network;

use core::net::IpAddr;

use serde::Deserialize;

use self::network::IpNetwork;
use crate::locality::Distances;

/// The size of a topology file.
pub const TOPOLOGY_BYTES_MAX: usize = 1 << 20;

/// An error in a topology file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct TopologyError {
    /// Counted from 1.
    pub line: u64,
    /// For people.
    pub cause: String,
}

/// A cloud region, a data center or a shop. Stores name theirs with the label `zone`.
#[derive(Clone, Debug, PartialEq)]
pub struct PlaceSpec {
    /// Its name.
    pub name: String,
    /// The place's jurisdiction.
    pub jurisdiction: Option<String>,
    /// The requests a second that the simulator makes there.
    pub requests: f64,
    /// The price of a gigabyte for a month.
    pub storage_price: f64,
    networks: Vec<IpNetwork>,
}

/// A cluster below the parent. It has the name of its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteSpec {
    /// The place of all the site's members.
    pub place: usize,
    /// The number of members.
    pub members: usize,
    /// The prefixes that it is granted at first.
    pub owns: Vec<String>,
}

/// The API whose key space contains a prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataApi {
    /// etcd's: the parent or a site owns it.
    #[default]
    Etcd,
    /// TiKV's: its regions have replicas in zones.
    Tikv,
}

/// A prefix for the planner to place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataSpec {
    /// The prefix.
    pub prefix: String,
    /// Its key space.
    pub api: DataApi,
    /// The only places that may own it or have a replica; empty: all.
    pub zones: Vec<usize>,
    /// The only jurisdictions in which any copy may be; empty: all.
    pub jurisdictions: Vec<String>,
}

/// The prices that make latency and traffic comparable with storage.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Prices {
    /// The price of one millisecond of latency for a million requests.
    pub latency: f64,
    /// The price of a gigabyte sent between two places.
    pub traffic: f64,
}

/// A checked topology file. Every place reaches every other.
#[derive(Clone, Debug, PartialEq)]
pub struct Topology {
    /// The places, by their numbers.
    pub places: Vec<PlaceSpec>,
    /// The hops between them.
    pub distances: Distances,
    /// The place of each member of the parent.
    pub parent: Vec<usize>,
    /// The sites.
    pub sites: Vec<SiteSpec>,
    /// The prefixes to place. None of one API begins with another.
    pub data: Vec<DataSpec>,
    /// The prices.
    pub prices: Prices,
}

impl Topology {
    /// Reads a file's bytes.
    pub fn parse(bytes: &[u8]) -> Result<Self, TopologyError> {
        check::topology(&file::read(bytes)?)
    }

    /// The number of the place with this name.
    pub fn place(&self, name: &str) -> Option<usize> {
        self.places.iter().position(|place| place.name == name)
    }

    /// The name of a place.
    pub fn name(&self, place: usize) -> &str {
        self.places.get(place).map_or("?", |place| &place.name)
    }

    /// The place with the narrowest network that has this address.
    pub fn place_of(&self, address: IpAddr) -> Option<usize> {
        let each = self.places.iter().enumerate().flat_map(|(at, place)| {
            let holding = place.networks.iter().filter(move |it| it.contains(address));
            holding.map(move |network| (network.bits(), at))
        });
        each.max().map(|(_, place)| place)
    }
}
