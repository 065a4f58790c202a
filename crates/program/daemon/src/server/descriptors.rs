//! The limit on file descriptors, and the resulting limit on client connections.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors for everything but clients: peers, files, pipes. Source: etcd
/// `server/embed/serve.go`, `reservedInternalFDNum`.
const RESERVED: u64 = 150;

/// Raises the descriptor limit to the hard limit, as Go programs do, and returns how many client
/// connections it allows, at most `wanted`. Further clients wait in the listen backlog, so that
/// they cannot use up the descriptors for the member's files.
pub(super) fn connections_max(wanted: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let allowed = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(error) => {
            tracing::debug!(%error, "the limit of descriptors could not be raised");
            limit.current
        }
    };
    enough_for(allowed, wanted)
}

/// An `allowed` of `None` means no limit.
fn enough_for(allowed: Option<u64>, wanted: usize) -> usize {
    let left = allowed.map_or(usize::MAX, |allowed| {
        usize::try_from(allowed.saturating_sub(RESERVED)).unwrap_or(usize::MAX)
    });
    // Always allow at least one client.
    left.clamp(1, wanted.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_what_is_left() {
        assert_eq!(enough_for(Some(1024), 100_000), 874);
        assert_eq!(enough_for(Some(1 << 20), 100_000), 100_000);
        assert_eq!(enough_for(None, 100_000), 100_000);
        assert_eq!(enough_for(Some(100), 100_000), 1);
    }
}
