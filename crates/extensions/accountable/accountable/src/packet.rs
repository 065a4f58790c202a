//! The messages between accountants.

use serde::{Deserialize, Serialize};

use crate::{
    anomaly::PeerAnomaly,
    chain::ChainHead,
    codec,
    directory::DirectoryClaim,
    journal::read_journal,
    proof::MisdeedProof,
    receipt::WriteReceipt,
    registry::{CERTIFICATE_BYTES_MAX, KeyRegistry, RegistryChange},
    statement::SignedStatement,
};

/// The first byte of a packet. No other call between members begins with it.
pub const PACKET_TAG: u8 = 0xAC;
/// The largest packet.
pub(crate) const PACKET_BYTES_MAX: usize = 1 << 20;
/// The most statements that one packet passes on.
pub(crate) const RELAYED_STATEMENTS_MAX: usize = 64;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Packet {
    /// The certificate of the sender's key.
    pub(crate) certificate: Vec<u8>,
    /// A statement that the sender has just signed. Only this one can count as a vote.
    pub(crate) fresh: Option<SignedStatement>,
    /// Earlier statements of any member. Repeating them has no effect.
    pub(crate) relayed: Vec<SignedStatement>,
    pub(crate) proof: Option<MisdeedProof>,
}

impl Packet {
    pub(crate) fn encode(&self) -> Vec<u8> {
        codec::encode(&[PACKET_TAG, 1], self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, PeerAnomaly> {
        if bytes.len() > PACKET_BYTES_MAX {
            return Err(PeerAnomaly::Oversized);
        }
        let packet: Self =
            codec::decode(&[PACKET_TAG, 1], bytes, "packet").or(Err(PeerAnomaly::Truncated))?;
        if packet.relayed.len() > RELAYED_STATEMENTS_MAX {
            return Err(PeerAnomaly::Oversized);
        }
        Ok(packet)
    }
}

/// Any member's claim of its directory, with the certificate of the claim's key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DirectoryPacket {
    pub(crate) certificate: Vec<u8>,
    pub(crate) claim: DirectoryClaim,
}

impl DirectoryPacket {
    pub(crate) fn encode(&self) -> Vec<u8> {
        codec::encode(&[PACKET_TAG, 2], self)
    }

    /// `None`: it is another kind of packet.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Result<Self, PeerAnomaly>> {
        let body = bytes.strip_prefix(&[PACKET_TAG, 2])?;
        if body.len() > 2 * CERTIFICATE_BYTES_MAX {
            return Some(Err(PeerAnomaly::Oversized));
        }
        Some(codec::decode(&[], body, "packet").or(Err(PeerAnomaly::Truncated)))
    }
}

/// Gives `bytes` to every parser of this crate, for fuzzing. Returns how many accept them.
pub fn parse_untrusted(bytes: &[u8]) -> usize {
    let accepted = [
        Packet::decode(bytes).is_ok(),
        read_journal(bytes).is_ok(),
        MisdeedProof::decode_file(bytes).is_ok(),
        WriteReceipt::decode_file(bytes).is_ok(),
        RegistryChange::decode(bytes).is_ok(),
        KeyRegistry::decode(bytes).is_ok(),
        ChainHead::decode(bytes).is_ok(),
        DirectoryClaim::decode(bytes).is_ok(),
        DirectoryPacket::decode(bytes).is_some_and(|it| it.is_ok()),
    ];
    accepted.into_iter().filter(|is_accepted| *is_accepted).count()
}
