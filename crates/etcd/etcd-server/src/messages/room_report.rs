//! A member's report on its disk, and its encoding as a question.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_duties::Headroom;

/// The first byte of the question. Releases up to 0.5.0 answer it with an error.
const TAG: u8 = 3;
/// Stands for a headroom that is not known.
const UNKNOWN: u8 = u8::MAX;

/// What a member tells each peer while any disk is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct RoomReport {
    pub(crate) headroom: Headroom,
    pub(crate) is_full: bool,
    /// Less than half of its reserve is free. Release 0.6.0 leaves it out, and a full member of
    /// that release counts as exhausted.
    pub(crate) is_exhausted: bool,
    pub(crate) is_paused: bool,
    pub(crate) leads: bool,
    /// From a leader: the headroom of a quorum without the receiver, if that is known.
    pub(crate) without_you: Option<Headroom>,
    /// The size of the sender's state.
    pub(crate) live_bytes: u64,
}

impl RoomReport {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_slice(&[TAG, self.headroom as u8, self.without_you.map_or(UNKNOWN, |it| it as u8)]);
        out.put_slice(&[self.is_full, self.is_paused, self.leads].map(u8::from));
        out.put_u64_le(self.live_bytes);
        out.put_u8(self.is_exhausted.into());
        out.freeze()
    }

    /// `None` for another question. Further bytes are ignored, so that a later release can add
    /// some.
    pub(crate) fn decode(question: &[u8]) -> Option<Self> {
        let (&[TAG, headroom, without_you, is_full, is_paused, leads], mut rest) =
            question.split_first_chunk()?
        else {
            return None;
        };
        let named = |byte: u8| Headroom::ALL.get(usize::from(byte)).copied();
        Some(Self {
            headroom: named(headroom)?,
            is_full: is_full != 0,
            is_paused: is_paused != 0,
            leads: leads != 0,
            without_you: named(without_you),
            live_bytes: rest.try_get_u64_le().ok()?,
            is_exhausted: rest.try_get_u8().unwrap_or(is_full) != 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_survives_the_wire() {
        let report = RoomReport {
            headroom: Headroom::Reserve,
            is_full: true,
            is_exhausted: false,
            is_paused: false,
            leads: true,
            without_you: None,
            live_bytes: 7,
        };
        let bytes = report.encode();
        assert_eq!(*bytes, [3, 1, 255, 1, 0, 1, 7, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(RoomReport::decode(&[&bytes, &[9][..]].concat()), Some(report));
        let of_0_6_0 = &bytes[..bytes.len() - 1];
        assert_eq!(RoomReport::decode(of_0_6_0), Some(RoomReport { is_exhausted: true, ..report }));
        assert!((0..of_0_6_0.len()).all(|end| RoomReport::decode(&bytes[..end]).is_none()));
        assert_eq!(RoomReport::decode(&[&[2], &bytes[1..]].concat()), None);
        let other = RoomReport { is_paused: true, without_you: Some(Headroom::Ample), ..report };
        assert_eq!(RoomReport::decode(&other.encode()), Some(other));
    }
}
