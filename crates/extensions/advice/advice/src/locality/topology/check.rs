//! From the YAML to a [`Topology`]: names are resolved, and every value is checked.

use std::{ops::RangeInclusive, time::Duration};

use serde_saphyr::Spanned;

use super::{
    DataApi, DataSpec, PlaceSpec, Prices, SiteSpec, Topology, TopologyError, file,
    network::IpNetwork,
};
use crate::locality::{Distances, Hop};

/// The most places in a file.
const PLACES_MAX: usize = 64;
/// The most members of the parent.
const PARENT_MEMBERS_MAX: usize = 9;
/// The limit on the prefixes that the sites own, and on those that are placed.
const LISTED_PREFIXES_MAX: usize = 256;
const NAME_BYTES: RangeInclusive<usize> = 1..=40;
const PREFIX_BYTES: RangeInclusive<usize> = 1..=512;
const V2_HEAD_BYTES: usize = 4;
const ROUND_TRIP_MS: RangeInclusive<f64> = 0.0..=10_000.0;
const MEGABITS: RangeInclusive<f64> = 0.001..=1e6;
const REQUESTS: RangeInclusive<f64> = 0.0..=10_000.0;
const PRICE: RangeInclusive<f64> = 0.0..=1e9;
const USUAL_PRICES: Prices = Prices { latency: 0.01, traffic: 0.02 };
const USUAL_STORAGE_PRICE: f64 = 0.1;

type Checked<T> = Result<T, TopologyError>;

fn wrong<T, V>(at: &Spanned<V>, cause: String) -> Checked<T> {
    Err(TopologyError { line: at.referenced.line().max(1), cause })
}

pub(super) fn topology(file: &file::File) -> Checked<Topology> {
    let price = |value: Option<&Spanned<f64>>, usual| number(value, "a price", PRICE, usual);
    let mut topology = Topology {
        places: places(&file.places)?,
        distances: Distances::new(file.places.value.len()),
        parent: Vec::new(),
        sites: Vec::new(),
        data: Vec::new(),
        prices: Prices {
            latency: price(file.prices.latency.as_ref(), USUAL_PRICES.latency)?,
            traffic: price(file.prices.traffic.as_ref(), USUAL_PRICES.traffic)?,
        },
    };
    file.links.iter().try_for_each(|link| add_link(&mut topology, link))?;
    topology.distances.complete();
    for (at, file::Place { name, .. }) in file.places.value.iter().enumerate() {
        if topology.distances.hop(0, at).is_none() {
            let first = topology.name(0);
            return wrong(name, format!("no links lead from {first} to {}", name.value));
        }
    }
    if !(1..=PARENT_MEMBERS_MAX).contains(&file.parent.value.len()) {
        return wrong(&file.parent, format!("the parent has 1 to {PARENT_MEMBERS_MAX} members"));
    }
    topology.parent = resolve_all(&topology, &file.parent.value)?;
    file.sites.iter().try_for_each(|site| add_site(&mut topology, site))?;
    file.data.iter().try_for_each(|data| add_data(&mut topology, data))?;
    Ok(topology)
}

fn places(listed: &Spanned<Vec<file::Place>>) -> Checked<Vec<PlaceSpec>> {
    if !(1..=PLACES_MAX).contains(&listed.value.len()) {
        return wrong(listed, format!("a topology has 1 to {PLACES_MAX} places"));
    }
    let mut places: Vec<PlaceSpec> = Vec::new();
    for place in &listed.value {
        let own = name(&place.name)?;
        if places.iter().any(|other| other.name == own) {
            return wrong(&place.name, format!("a second place is called {own}"));
        }
        let mut networks = Vec::new();
        for text in &place.networks {
            let Some(network) = IpNetwork::parse(&text.value) else {
                return wrong(
                    text,
                    format!("{:?} is not a network such as 10.1.0.0/16", text.value),
                );
            };
            if let Some(other) = places.iter().find(|other| other.networks.contains(&network)) {
                return wrong(text, format!("{} is also a network of {}", text.value, other.name));
            }
            networks.push(network);
        }
        places.push(PlaceSpec {
            name: own,
            jurisdiction: place.jurisdiction.as_ref().map(name).transpose()?,
            requests: number(place.requests.as_ref(), "requests", REQUESTS, 0.0)?,
            storage_price: number(
                place.storage_price.as_ref(),
                "a price",
                PRICE,
                USUAL_STORAGE_PRICE,
            )?,
            networks,
        });
    }
    Ok(places)
}

fn add_link(topology: &mut Topology, link: &file::Link) -> Checked<()> {
    let (one, other) = match resolve_all(topology, &link.between.value)?.as_slice() {
        [one, other] if one != other => (*one, *other),
        _ => return wrong(&link.between, "a link is between two different places".to_owned()),
    };
    if topology.distances.hop(one, other).is_some() {
        let one = topology.name(one);
        let other = topology.name(other);
        return wrong(&link.between, format!("a second link is between {one} and {other}"));
    }
    let milliseconds = number(Some(&link.round_trip_ms), "round-trip-ms", ROUND_TRIP_MS, 0.0)?;
    let megabits = link.megabits.as_ref().map(|it| number(Some(it), "megabits", MEGABITS, 0.0));
    let hop = Hop {
        round_trip: Duration::from_secs_f64(milliseconds / 1e3),
        bytes_per_second: megabits.transpose()?.map(|megabits| megabits * 1e6 / 8.0),
    };
    topology.distances.set(one, other, hop);
    Ok(())
}

fn add_site(topology: &mut Topology, site: &file::Site) -> Checked<()> {
    let place = resolve(topology, &site.place)?;
    if topology.sites.iter().any(|other| other.place == place) {
        return wrong(&site.place, format!("{} has a second site", site.place.value));
    }
    if let Some(members) = site.members.as_ref().filter(|it| ![1, 3].contains(&it.value)) {
        return wrong(members, format!("a site has 1 or 3 members, not {}", members.value));
    }
    let mut owns = Vec::new();
    for own in &site.owns {
        let others = topology.sites.iter().flat_map(|other| &other.owns).chain(&owns);
        let own = prefix(own, DataApi::Etcd, others)?;
        owns.push(own);
    }
    let members = site.members.as_ref().map_or(1, |members| members.value);
    topology.sites.push(SiteSpec { place, members, owns });
    Ok(())
}

fn add_data(topology: &mut Topology, data: &file::Data) -> Checked<()> {
    let others = topology.data.iter().filter(|other| other.api == data.api);
    let prefix = prefix(&data.prefix, data.api, others.map(|other| &other.prefix))?;
    let zones = resolve_all(topology, constraint(data.zones.as_ref())?)?;
    let mut jurisdictions = Vec::new();
    for it in constraint(data.jurisdictions.as_ref())? {
        if topology.places.iter().all(|place| place.jurisdiction.as_ref() != Some(&it.value)) {
            return wrong(it, format!("no place has the jurisdiction {:?}", it.value));
        }
        jurisdictions.push(it.value.clone());
    }
    topology.data.push(DataSpec { prefix, api: data.api, zones, jurisdictions });
    Ok(())
}

fn constraint(list: Option<&Spanned<Vec<Spanned<String>>>>) -> Checked<&[Spanned<String>]> {
    match list {
        Some(list) if list.value.is_empty() => {
            wrong(list, "an empty list permits nothing: fill it, or remove its key".to_owned())
        }
        list => Ok(list.map_or(&[], |list| list.value.as_slice())),
    }
}

fn prefix<'a>(
    own: &Spanned<String>,
    api: DataApi,
    others: impl Iterator<Item = &'a String>,
) -> Checked<String> {
    let text = &own.value;
    // A key of TiKV's API V2 begins with its mode and the three bytes of its keyspace's id.
    let is_v2 = api == DataApi::Tikv && matches!(text.as_bytes(), [b'r' | b'x', 0, ..]);
    let rest = text.get(V2_HEAD_BYTES..).filter(|_| is_v2).unwrap_or(text);
    if !PREFIX_BYTES.contains(&text.len()) || rest.contains(char::is_control) {
        let most = PREFIX_BYTES.end();
        return wrong(own, format!("a prefix has 1 to {most} bytes, and no control character"));
    }
    for (count, other) in (1..).zip(others) {
        if count >= LISTED_PREFIXES_MAX {
            return wrong(own, format!("more than {LISTED_PREFIXES_MAX} prefixes are listed"));
        }
        if other.starts_with(text) || text.starts_with(other) {
            return wrong(own, format!("the prefix {text:?} overlaps {other:?}"));
        }
    }
    Ok(text.clone())
}

/// Names become directories, labels and members' names.
fn name(text: &Spanned<String>) -> Checked<String> {
    let name = &text.value;
    let is_plain = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '-';
    if !NAME_BYTES.contains(&name.len()) || !name.chars().all(is_plain) || name.starts_with('-') {
        let most = NAME_BYTES.end();
        return wrong(
            text,
            format!("{name:?} is not a name of up to {most} characters from a-z, 0-9 and -"),
        );
    }
    Ok(name.clone())
}

fn number(
    value: Option<&Spanned<f64>>,
    what: &str,
    range: RangeInclusive<f64>,
    usual: f64,
) -> Checked<f64> {
    match value {
        Some(it) if !range.contains(&it.value) => {
            let (least, most) = range.into_inner();
            wrong(it, format!("{what} must be from {least} to {most}, not {}", it.value))
        }
        value => Ok(value.map_or(usual, |it| it.value)),
    }
}

fn resolve(topology: &Topology, name: &Spanned<String>) -> Checked<usize> {
    let unknown = || wrong(name, format!("{:?} is not among the places", name.value));
    topology.place(&name.value).map_or_else(unknown, Ok)
}

fn resolve_all(topology: &Topology, names: &[Spanned<String>]) -> Checked<Vec<usize>> {
    names.iter().map(|name| resolve(topology, name)).collect()
}
