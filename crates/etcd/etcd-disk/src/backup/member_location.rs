//! The members' locations, which tell a cluster from another that has the same id.
//!
//! The id follows from the initial members' URLs and the token, so equal configurations give equal
//! ids. The numbers of the members' data directories are random.

use bytes::Buf;
use quorate_etcd_kv::Reader;

const LOCATION_BYTES: usize = 12;

/// The location of one member. Backups that have one in common are of the same cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct MemberLocation {
    /// The number of its data directory.
    #[prost(fixed64, tag = "1")]
    pub directory: u64,
    /// The CRC-32C of its name and client URLs, which differ where a copy of that directory runs.
    #[prost(fixed32, tag = "2")]
    pub address: u32,
}

impl MemberLocation {
    /// The locations that a state records: none if it has no directories, or cannot be read.
    pub fn all(reader: &Reader) -> Vec<Self> {
        let infos = reader.member_infos().unwrap_or_default();
        let directories = reader.member_directories().unwrap_or_default();
        let locations = directories.iter().filter_map(|known| {
            let own = infos.iter().find(|info| info.id == known.member)?.attributes.as_ref()?;
            let address = Self::address_of(&own.name, &own.client_urls);
            Some(Self { directory: known.directory, address })
        });
        locations.collect()
    }

    /// The [`address`](Self::address) of such a member.
    pub fn address_of(name: &str, client_urls: &[String]) -> u32 {
        crc32c::crc32c(format!("{name} {}", client_urls.join(",")).as_bytes())
    }

    /// The value of their row in a backup.
    pub(crate) fn to_row(locations: &[Self]) -> Vec<u8> {
        let bytes =
            |it: &Self| [&it.directory.to_be_bytes()[..], &it.address.to_be_bytes()].concat();
        locations.iter().flat_map(bytes).collect()
    }

    pub(crate) fn of_row(row: &[u8]) -> impl Iterator<Item = Self> {
        row.as_chunks::<LOCATION_BYTES>().0.iter().map(|bytes| {
            let mut bytes = &bytes[..];
            Self { directory: bytes.get_u64(), address: bytes.get_u32() }
        })
    }
}
