//! Who made a change, when, and from where.
//!
//! The member that takes a request appends its [`Requester`] to the encoded command, as the last
//! field. Apply copies that field's content, unread, to the end of each index entry that the command
//! writes. So it costs no further row, lives exactly as long as its version, and is in no `HashKV`.
//! Earlier releases skip both. Format: `docs/formats/kv.md`.
//!
//! Left out: backups, which are etcd's databases and have no index.

use core::net::{IpAddr, SocketAddr};

use bytes::{Buf, BufMut};
use prost::encoding::{WireType, decode_varint, encode_varint, encoded_len_varint};
use quorate_etcd_proto::inspect::Author;

use crate::wire;

/// A user's name is cut to this length.
const AUTHOR_USER_BYTES_MAX: usize = 128;
/// The flags, the time, an IPv6 address with its port, and the user.
const AUTHOR_BYTES_MAX: usize = 1 + 10 + 18 + AUTHOR_USER_BYTES_MAX;
/// The same with the field's number and length.
pub const AUTHOR_FIELD_BYTES_MAX: usize = 3 + 2 + AUTHOR_BYTES_MAX;
/// The start of the field in a command: number 100,040, with a length.
const AUTHOR_KEY: [u8; 3] = [0xc2, 0xec, 0x30];

const HAS_IPV4: u8 = 1;
const HAS_IPV6: u8 = 2;
const IS_CERTIFICATE: u8 = 4;
const IS_EXPIRY: u8 = 8;

/// The author of a command that is being proposed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requester<'a> {
    /// The proposing member's clock, in Unix milliseconds.
    pub time_ms: u64,
    /// Empty if the request names none.
    pub user: &'a str,
    /// The name is that of the connection's certificate, and not of a login.
    pub is_certificate: bool,
    /// The client's end of its connection.
    pub address: Option<SocketAddr>,
    /// The command revokes a lease that has expired.
    pub is_expiry: bool,
}

impl Requester<'_> {
    /// Encodes it in `room`. Returns the bytes to append to an encoded command.
    pub fn encode<'r>(&self, room: &'r mut [u8; AUTHOR_FIELD_BYTES_MAX]) -> &'r [u8] {
        let mut rest = &mut room[..];
        self.write(&mut rest);
        let bytes = AUTHOR_FIELD_BYTES_MAX - rest.len();
        room.split_at(bytes).0
    }

    fn write(&self, command: &mut impl BufMut) {
        command.put_slice(&AUTHOR_KEY);
        encode_varint(self.content_len() as u64, command);
        let ip = self.address.map(|it| it.ip().to_canonical());
        let family = ip.map_or(0, |ip| if ip.is_ipv4() { HAS_IPV4 } else { HAS_IPV6 });
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        command.put_u8(
            family | flag(self.is_certificate, IS_CERTIFICATE) | flag(self.is_expiry, IS_EXPIRY),
        );
        encode_varint(self.time_ms, command);
        match ip {
            Some(IpAddr::V4(ip)) => command.put_u32(ip.into()),
            Some(IpAddr::V6(ip)) => command.put_u128(ip.into()),
            None => {}
        }
        if let Some(address) = self.address {
            command.put_u16(address.port());
        }
        command.put_slice(self.user().as_bytes());
    }

    fn content_len(&self) -> usize {
        let ip = self.address.map(|it| it.ip().to_canonical());
        let address = ip.map_or(0, |ip| if ip.is_ipv4() { 6 } else { 18 });
        1 + encoded_len_varint(self.time_ms) + address + self.user().len()
    }

    fn user(&self) -> &str {
        let mut ends = (0..=AUTHOR_USER_BYTES_MAX.min(self.user.len())).rev();
        ends.find_map(|end| self.user.get(..end)).unwrap_or_default()
    }
}

/// Splits an encoded command into the command and its author, which is empty if it has none.
pub fn split_author(encoded: &[u8]) -> (&[u8], &[u8]) {
    let find = || {
        let mut rest = encoded.get(1..)?;
        while !rest.is_empty() {
            let start = encoded.len() - rest.len();
            if let Some(author) = rest.strip_prefix(&AUTHOR_KEY) {
                rest = author;
                let content = wire::delimited(&mut rest)?;
                if rest.is_empty() {
                    let is_author = content.len() <= AUTHOR_BYTES_MAX;
                    return encoded.get(..start).filter(|_| is_author).map(|it| (it, content));
                }
            } else {
                let key = u32::try_from(wire::varint(&mut rest)?).ok()?;
                if key >> 3 == 0 || key & 7 != WireType::LengthDelimited as u32 {
                    return None;
                }
                wire::delimited(&mut rest)?;
            }
        }
        None
    };
    find().unwrap_or((encoded, &[]))
}

/// The author of an encoded command, if it has one.
pub fn author_of(encoded: &[u8]) -> Option<Author> {
    decode(split_author(encoded).1)
}

/// Reads the author at the end of an index entry. `None` if there is none.
pub(crate) fn decode(mut stored: &[u8]) -> Option<Author> {
    let flags = stored.try_get_u8().ok()?;
    let time_ms = decode_varint(&mut stored).ok()?;
    let ip: Option<IpAddr> = match flags & (HAS_IPV4 | HAS_IPV6) {
        0 => None,
        HAS_IPV4 => Some(stored.try_get_u32().ok()?.to_be_bytes().into()),
        _ => Some(stored.try_get_u128().ok()?.to_be_bytes().into()),
    };
    let address = match ip {
        Some(ip) => SocketAddr::new(ip, stored.try_get_u16().ok()?).to_string(),
        None => String::new(),
    };
    Some(Author {
        time_ms,
        user: String::from_utf8_lossy(stored).into_owned(),
        is_certificate: flags & IS_CERTIFICATE != 0,
        address,
        is_expiry: flags & IS_EXPIRY != 0,
    })
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use quorate_etcd_proto::etcdserverpb::PutRequest;

    use super::*;
    use crate::{Command, auth::Caller};

    fn put(value: &[u8]) -> Command {
        Command::Put(PutRequest { key: "k".into(), value: value.to_vec().into(), ..<_>::default() })
    }

    #[test]
    fn author_survives_its_encoding_and_leaves_the_command_alone() {
        let long = "é".repeat(100);
        for (address, shown) in [
            (None, ""),
            (Some("10.0.0.1:7"), "10.0.0.1:7"),
            (Some("[::ffff:10.0.0.1]:7"), "10.0.0.1:7"),
            (Some("[fd00::1]:65535"), "[fd00::1]:65535"),
        ] {
            for (user, kept) in
                [("", ""), ("ann", "ann"), (&*format!("a{long}"), &*format!("a{}", &long[..126]))]
            {
                for command in [put(b"v"), Command::By(Caller::certified("u"), put(b"v").into())] {
                    let address = address.map(|it| it.parse().unwrap());
                    let by = Requester { time_ms: u64::MAX, user, address, ..<_>::default() };
                    let mut bytes = BytesMut::from(command.encode());
                    bytes.extend_from_slice(by.encode(&mut [0; AUTHOR_FIELD_BYTES_MAX]));
                    assert_eq!(Command::decode(&bytes).unwrap(), command);
                    assert_eq!(Command::version_of(&bytes.clone().freeze()), Some(1));
                    let (alone, author) = split_author(&bytes);
                    assert_eq!(alone, command.encode());
                    let author = decode(author).unwrap();
                    assert_eq!((author.time_ms, &*author.user), (u64::MAX, kept));
                    assert_eq!(author.address, shown);
                }
            }
        }
    }

    #[test]
    fn value_cannot_pose_as_an_author() {
        let mut forged = BytesMut::new();
        Requester { user: "root", ..<_>::default() }.write(&mut forged);
        let bytes = put(&forged).encode();
        assert_eq!(split_author(&bytes), (&bytes[..], &[][..]));
    }
}
