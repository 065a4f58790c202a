//! Packets between stores, which are opaque to the transport.

#[cfg(feature = "http")]
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
#[cfg(feature = "http")]
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

/// A packet between stores. Release 0.1.3 closes a connection that brings one, so it may be sent
/// only from feature level 4 on.
///
/// It names both stores because a member gets a new store when it has lost one, and a packet of or
/// for the old store must not count for the new one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "http", derive(Serialize, Deserialize))]
pub struct StorePacket {
    /// The sending store.
    pub from: u32,
    /// The receiving store.
    pub to: u32,
    /// The content.
    #[cfg_attr(
        feature = "http",
        serde(serialize_with = "to_base64", deserialize_with = "from_base64")
    )]
    pub body: Bytes,
}

#[cfg(feature = "http")]
fn to_base64<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
    STANDARD.encode(bytes).serialize(to)
}

#[cfg(feature = "http")]
fn from_base64<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    STANDARD.decode(String::deserialize(from)?).map(Bytes::from).map_err(D::Error::custom)
}
