//! A member whose links are thin, and a large entry that must cross them.

use super::illnesses::Patient;
use crate::cluster::{plan::SECOND, world::World};

/// The bandwidth of a thin link, in bytes per second. The clients' load needs a tenth of it.
const BYTES_PER_SECOND: u64 = 20_000;
/// The range of the time that the large entry takes on such a link, in seconds. It is longer than
/// the transport's timeouts, and mostly than a request's.
const TRANSFER_SECONDS: (u64, u64) = (6, 12);

impl World {
    /// Limits the bandwidth of a member's links, and proposes a large entry at any member.
    pub(super) fn thin_links(&mut self, member: usize) -> Patient {
        self.network.limit_bandwidth(member, BYTES_PER_SECOND);
        let present = self.present();
        let rng = &mut self.lasting.rng;
        let seconds = rng.within(TRANSFER_SECONDS.0, TRANSFER_SECONDS.1);
        let proposer = rng.pick(&present).copied().unwrap_or(member);
        let bytes = usize::try_from(seconds * BYTES_PER_SECOND).unwrap_or_default();
        self.leave_proposals(proposer, 1, &vec![b'~'; bytes]);
        Patient::ThinLink { transfer_ns: seconds * SECOND, has_led: false }
    }
}
