//! Ranges of IP addresses, such as `10.1.0.0/16`.

use core::net::IpAddr;

const ADDRESS_BITS: u32 = 128;
/// An IPv4 address is the end of an IPv6 address with a fixed prefix of this many bits.
const MAPPED_BITS: u32 = 96;

/// The IPv6 addresses that share their first `bits` with `first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IpNetwork {
    first: u128,
    bits: u32,
}

impl IpNetwork {
    /// `None` also if bits of the address lie behind the prefix, which is usually a typing error.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (address, bits) = text.split_once('/')?;
        let address: IpAddr = address.parse().ok()?;
        let bits: u8 = bits.parse().ok()?;
        let bits = u32::from(bits) + if address.is_ipv4() { MAPPED_BITS } else { 0 };
        let network = Self { first: number(address), bits };
        (bits <= ADDRESS_BITS && network.contains(address)).then_some(network)
    }

    pub(super) fn bits(self) -> u32 {
        self.bits
    }

    pub(super) fn contains(self, address: IpAddr) -> bool {
        let mask = u128::MAX.checked_shl(ADDRESS_BITS - self.bits).unwrap_or(0);
        number(address) & mask == self.first
    }
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}
