//! Has peers read the records for a member that does not reach the leader of group 0.
//!
//! A peer's linearizable read began after the request, so it is as good as the member's own. The
//! peer sends the records themselves, since the member's log cannot catch up. Only the
//! [fence](super::fence) uses them.

use std::sync::Arc;

use quorate_host::Waiter;
use quorate_node::PeerMessage;
use quorate_raft::NodeId;

use super::{Process, fence::Ticket};
use crate::{
    codec::{Decoder, Encoder},
    replicated::library_state,
};

/// The kinds of the service requests that ask for the records, and that carry them. Earlier
/// releases ignore both.
pub(super) const REQUEST: u8 = 80;
pub(super) const RECORDS: u8 = 81;

impl Process {
    pub(super) fn ask_peers_for_records(&self, ticket: Ticket) {
        let body = Encoder::collect(|to| to.u8(REQUEST).u64(self.run).u64(ticket.0));
        let message = PeerMessage::ServiceRequest { id: 0, body: body.into() };
        for (peer, _) in self.host.admitted_peers() {
            self.host.send(peer, message.clone());
        }
    }

    pub(super) fn read_records_for(self: &Arc<Self>, peer: NodeId, body: &[u8]) {
        let request = Decoder::whole(body, |from| from.u8().and(from.u64().zip(from.u64())));
        // Without a leader the read would only wait, and the peer asks again.
        let has_leader = self.first.replica.status.leader().is_some();
        let Some((run, ticket)) = request.filter(|_| has_leader) else { return };
        let this = Arc::downgrade(self);
        let done = move |read: Result<(), _>| {
            let Some(this) = this.upgrade().filter(|_| read.is_ok()) else { return };
            // The records are published before their index.
            let index = this.first.replica.status.applied();
            let records = library_state::of_records(&this.records().unwrap_or_default());
            let body =
                Encoder::collect(|to| to.u8(RECORDS).u64(run).u64(ticket).u64(index).raw(&records));
            this.host.send(peer, PeerMessage::ServiceRequest { id: 0, body: body.into() });
        };
        self.first.replica.read(Waiter::Call(Box::new(done)));
    }

    pub(super) fn take_records(&self, body: &[u8]) {
        let reply = Decoder::whole(body, |from| {
            from.u8()?;
            from.u64().filter(|run| *run == self.run)?;
            let ticket = Ticket(from.u64()?);
            let index = from.u64()?;
            Some((ticket, (index, Arc::new(library_state::records(from.rest()).ok()?))))
        });
        if let Some((ticket, relayed)) = reply {
            self.router.fence.take_read(ticket, Some(relayed));
            self.news.wake_ticker();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn reply_to_an_earlier_run_does_not_open_the_fence() {
        let mut cluster = TestCluster::new(3);
        cluster.create(7);
        let records = library_state::of_records(&cluster.member(2).process().records().unwrap());
        (1..=3).for_each(|id| cluster.crash(id));
        cluster.start(1);
        let process = Arc::clone(cluster.member(1).process());
        for (run, opens) in [(process.run ^ 1, false), (process.run, true)] {
            let reply = Encoder::collect(|to| to.u8(RECORDS).u64(run).u64(0).u64(1).raw(&records));
            process.take_records(&reply);
            cluster.pass(Duration::from_secs(1));
            assert_eq!(process.router.fence.is_confirmed(), opens);
        }
    }
}
