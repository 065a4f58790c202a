//! The message between accountants.

use serde::{Deserialize, Serialize};

use crate::{
    anomaly::PeerAnomaly,
    chain::ChainHead,
    codec,
    journal::read_journal,
    proof::MisdeedProof,
    receipt::WriteReceipt,
    registry::{KeyRegistry, RegistryChange},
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
    ];
    accepted.into_iter().filter(|is_accepted| *is_accepted).count()
}
