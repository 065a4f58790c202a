//! Recognises the members of the cluster among a store's clients.
//!
//! A member's backups and archive call every store with the certificate of its client port, whose
//! name is no user's. Nothing in a certificate tells it from an application's. So a store that
//! would refuse one first asks each member, over the peer port, which certificate it shows.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::RwLock;
use prost::Message;
use quorate_assembly::Ports;
use quorate_etcd_server::ServerConfig;
use quorate_host::dial_address;
use quorate_raft::NodeId;
use quorate_rpc::ClientInfo;
use quorate_tasks::Moment;
use quorate_tls::Tls;

use super::{
    cluster::StoreCluster,
    questions::{StoreAnswer, StoreAnswerFrame, StoreQuestion},
};

/// The least time between two rounds of questions, however many calls are refused.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for each step of a member's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The certificate that a process shows as a client.
pub(super) fn own_certificate(tls: Option<&Tls>) -> Option<Bytes> {
    let own = tls?.client().client_auth_cert_resolver.resolve(&[], &[])?;
    own.cert.first().map(|certificate| Bytes::copy_from_slice(certificate))
}

#[derive(Debug)]
pub(super) struct MemberCertificates {
    ports: Ports,
    client_tls: Option<Arc<Tls>>,
    peer_tls: Option<Arc<Tls>>,
    /// The last answer of each member.
    known: RwLock<BTreeMap<u64, Bytes>>,
    /// The end of the last round. It is locked during a round.
    asked_at: tokio::sync::Mutex<Option<Moment>>,
}

impl MemberCertificates {
    pub(super) fn new(ports: &Ports, config: &ServerConfig) -> Self {
        Self {
            ports: ports.clone(),
            client_tls: config.client_tls.clone(),
            peer_tls: config.peer_tls.clone(),
            known: RwLock::default(),
            asked_at: tokio::sync::Mutex::default(),
        }
    }

    /// Whether the client shows this process's own certificate, whose key only its operator has.
    pub(super) fn is_own(&self, client: &ClientInfo) -> bool {
        let Some(shown) = &client.certificate else { return false };
        own_certificate(self.client_tls.as_deref()).is_some_and(|own| *own == **shown)
    }

    /// Whether it shows that, or the certificate that a present member has last named.
    pub(super) fn is_known(&self, cluster: &dyn StoreCluster, client: &ClientInfo) -> bool {
        let Some(shown) = &client.certificate else { return false };
        let is_member = |id: u64| cluster.members().iter().any(|member| member.id == id);
        self.known.read().iter().any(|(id, known)| **known == **shown && is_member(*id))
            || self.is_own(client)
    }

    /// The same, after asking the members if it is not known.
    pub(super) async fn confirm(&self, cluster: &dyn StoreCluster, client: &ClientInfo) -> bool {
        if client.certificate.is_some() && !self.is_known(cluster, client) {
            let mut asked_at = self.asked_at.lock().await;
            if asked_at.is_none_or(|at| self.ports.runtime.elapsed(at) >= ASK_INTERVAL) {
                // A caller that gives up must not let the next one start a round at once.
                *asked_at = Some(self.ports.runtime.now());
                self.ask(cluster).await;
                *asked_at = Some(self.ports.runtime.now());
            }
        }
        self.is_known(cluster, client)
    }

    async fn ask(&self, cluster: &dyn StoreCluster) {
        let members = cluster.members();
        self.known.write().retain(|id, _| members.iter().any(|member| member.id == *id));
        let dialer = crate::dialer::of(&self.ports, self.peer_tls.clone());
        // An earlier release refuses a question without a peer URL, and changes nothing.
        let question = StoreQuestion { wants_certificate: true, ..StoreQuestion::default() };
        let asked = members.iter().filter(|member| !NodeId(member.id).is_witness());
        let asking = asked.filter_map(|member| {
            let address = dial_address(member.peer_ur_ls.first()?);
            let answer = dialer.ask_store(address, question.encode_to_vec(), REPLY_TIMEOUT);
            Some(async move {
                let frame = StoreAnswerFrame::decode(answer.await.ok()?.as_slice()).ok()?;
                let StoreAnswer::Certificate(certificate) = frame.answer? else { return None };
                self.known.write().insert(member.id, certificate)
            })
        });
        join_all(asking.collect::<Vec<_>>()).await;
    }
}
