//! TLS, and a program's own transport.

use std::{
    collections::BTreeMap,
    fs,
    sync::{
        atomic::{AtomicUsize, Ordering::Relaxed},
        mpsc::Sender,
    },
};

use quorate::{BoxError, PeerInbox, PeerTransport, TlsFiles};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::{cluster::*, *};

/// A certificate of a new CA for the cluster's first two addresses.
fn certificate(cluster: &Cluster, name: &str) -> [std::path::PathBuf; 3] {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, name);
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
    let hosts = [1, 2].map(|id| cluster.address(id).split(':').next().unwrap().to_owned());
    let key = KeyPair::generate().unwrap();
    let signed = CertificateParams::new(hosts).unwrap().signed_by(&key, &ca).unwrap();
    [("pem", signed.pem()), ("key", key.serialize_pem()), ("ca", ca.pem())].map(|(kind, text)| {
        let path = cluster.root.path().join(name).with_extension(kind);
        fs::write(&path, text).unwrap();
        path
    })
}

#[tokio::test]
async fn only_a_trusted_certificate_gets_into_a_cluster_under_tls() {
    let cluster = Cluster::new(28061, 1);
    let [own, key, ca] = certificate(&cluster, "ours");
    let [foreign, foreign_key, _] = certificate(&cluster, "theirs");
    let tls = TlsFiles::new(&own, &key, &ca);
    let swapped = refusal(cluster.config(1).tls(TlsFiles::new(&key, &own, &ca)));
    assert!(swapped.contains("ours.key"), "{swapped}");
    let first = started(cluster.config(1).tls(tls.clone().allow_names(["somebody else"])));
    first.add_voter(2, cluster.address(2)).await.unwrap();
    assert!(refusal(cluster.config(2).tls(tls.clone())).contains("no other member answers"));
    drop(first);
    let first = started(cluster.config(1).tls(tls.clone()));
    add(&first, 0..3).await;
    let untrusted = cluster.config(2).tls(TlsFiles::new(foreign, foreign_key, &ca));
    for config in [cluster.config(2), untrusted] {
        assert!(refusal(config).contains("no other member answers"));
    }
    has(&started(cluster.config(2).tls(tls)), 3).await;
}

#[tokio::test]
async fn revoked_certificate_ends_its_open_connections() {
    let cluster = Cluster::new(28231, 2);
    let write = |name: &str, text: String| {
        let draft = cluster.root.path().join("draft");
        let path = cluster.root.path().join(name);
        fs::write(&draft, text).and_then(|()| fs::rename(&draft, &path)).unwrap();
        path
    };
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "authority");
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
    let revoke = |serial: u64| {
        let date = |year| rcgen::date_time_ymd(year, 1, 1);
        let list = rcgen::CertificateRevocationListParams {
            this_update: date(2020),
            next_update: date(2099),
            crl_number: serial.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![rcgen::RevokedCertParams {
                serial_number: serial.into(),
                revocation_time: date(2020),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        write("crl", list.signed_by(&ca).unwrap().pem().unwrap())
    };
    let members = [1, 2].map(|id| {
        let host = cluster.address(id).split(':').next().unwrap().to_owned();
        let key = KeyPair::generate().unwrap();
        let mut own = CertificateParams::new([host]).unwrap();
        own.serial_number = Some(id.into());
        let own = write(&format!("{id}.pem"), own.signed_by(&key, &ca).unwrap().pem());
        let key = write(&format!("{id}.key"), key.serialize_pem());
        let files = TlsFiles::new(own, key, write("ca", ca.pem()));
        started(cluster.config(id).tls(files.revocation_list(revoke(9))))
    });
    add(&members[1], 0..1).await;
    revoke(2);
    until(async || members.iter().all(|member| member.leader().is_none())).await;
    revoke(9);
    has(&members[1], 1).await;
}

/// Channels that repeat every seventh packet, and put a damaged copy before every fifth.
#[derive(Clone, Debug, Default)]
pub(crate) struct Channels(
    pub(crate) Arc<Mutex<BTreeMap<String, Sender<Vec<u8>>>>>,
    Arc<AtomicUsize>,
);

impl PeerTransport for Channels {
    fn start(&self, address: &str, inbox: PeerInbox) -> Result<(), BoxError> {
        let (sender, packets) = channel();
        std::thread::spawn(move || packets.iter().for_each(|packet| inbox.deliver(packet)));
        self.0.lock().unwrap().insert(address.to_owned(), sender);
        Ok(())
    }

    fn send(&self, to: &str, packet: Vec<u8>) -> bool {
        let Some(sender) = self.0.lock().unwrap().get(to).cloned() else { return false };
        let count = self.1.fetch_add(1, Relaxed);
        let mut copy = packet.clone();
        if count.is_multiple_of(5) {
            copy[count % packet.len()] ^= 1;
        }
        ((!count.is_multiple_of(5) && !count.is_multiple_of(7)) || sender.send(copy).is_ok())
            && sender.send(packet).is_ok()
    }

    fn stop(&self, address: &str) {
        self.0.lock().unwrap().remove(address);
    }
}

#[tokio::test]
async fn a_programs_transport_carries_commands_snapshots_and_changes_of_members() {
    let root = tempfile::tempdir().unwrap();
    let channels = Channels::default();
    let dir = |id: u64| root.path().join(id.to_string());
    let tuned = |config: Config| {
        config.transport(channels.clone()).snapshot_count(4).request_timeout(Duration::from_mins(1))
    };
    let initial_member = |id| tuned(Config::founder(dir(id), id, [(1, "queue/a"), (2, "queue/b")]));
    let joiner = || tuned(Config::join(dir(3), 3, "queue/c", ["queue/b"]));
    let members = [started(initial_member(1)), started(initial_member(2))];
    add(&members[1], 0..10).await;
    members[0].add_voter(3, "queue/c").await.unwrap();
    cut(&members).await;
    let third = started(joiner());
    has(&third, 10).await;
    voters(&third, &[1, 2, 3]).await;
    assert_eq!(metric(&third, "quorate_snapshots_installed_total"), 1);
    drop(third);
    // The member misses its removal, and learns of it when it is back.
    members[0].remove_member(3).await.unwrap();
    let third = started(joiner());
    third.ended().await;
    assert!(third.stop().unwrap_err().to_string().contains("was removed"));
    drop(members);
    assert!(channels.0.lock().unwrap().is_empty());
}
