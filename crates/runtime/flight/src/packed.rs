//! A compact encoding of a core.

use quorate_raft::{Config, Core, RecordError};

use crate::words::{Words, Writer};

/// A core between two steps, without its settings, as bytes. It is for memory only: another version
/// of this program may not read it.
#[derive(Clone, Debug)]
pub struct Packed(Box<[u8]>);

impl Packed {
    /// Packs a core; `None` if its log is too long for an image.
    pub fn of(core: &Core) -> Option<Self> {
        let mut bytes = Vec::new();
        let is_whole = core.image_apart(&mut Writer(&mut bytes));
        is_whole.then(|| Self(bytes.into_boxed_slice()))
    }

    /// Restores the core with these settings.
    ///
    /// # Errors
    /// [`RecordError`]: the core violated an invariant when it was packed.
    pub fn unpack(&self, config: &Config) -> Result<Core, RecordError> {
        Core::from_image_apart(config.clone(), &mut Words::new(&self.0))
    }

    /// Its size in bytes.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{Effects, Event, Membership, Mono, NodeId, Recovered, Role, SnapshotMeta};

    use super::*;

    #[test]
    fn a_packed_core_does_what_the_core_would_have_done() {
        let config = Config { id: NodeId(1), ..Config::default() };
        let membership = Membership::of_voters([NodeId(1)]);
        let snapshot = SnapshotMeta { membership, ..SnapshotMeta::default() };
        let recovered = Recovered { snapshot, ..Recovered::default() };
        let mut core = Core::recover(config.clone(), recovered, Mono(0), 7).unwrap();
        core.step(Mono(0), Event::Wake, &mut Effects::default());
        let packed = Packed::of(&core).unwrap();
        assert!(packed.bytes() < 200, "{} bytes", packed.bytes());
        let mut again = packed.unpack(&config).unwrap();
        assert_eq!(again.view().role, Role::Leader);
        let mut effects = [Effects::default(), Effects::default()];
        core.step(Mono(1), Event::Propose { sizes: &[3] }, &mut effects[0]);
        again.step(Mono(1), Event::Propose { sizes: &[3] }, &mut effects[1]);
        assert_eq!(effects[0], effects[1]);
    }
}
