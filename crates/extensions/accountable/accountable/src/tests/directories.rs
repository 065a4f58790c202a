//! Signed data directories, and evidence from an earlier cluster with the same ids and keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{body, counted, give, idle, packet, vote};
use crate::{
    accountant::DIRECTORY_CLAIMS_MAX,
    directory::DirectoryClaim,
    packet::{DirectoryPacket, Packet},
    sim::{SimKey, World},
    *,
};

/// The view of a member that has met member 1, with the directory 10, and no other.
struct MetFirst;

impl AccountedCluster for MetFirst {
    fn leadership(&self) -> (u64, Option<u64>) {
        (1, Some(1))
    }

    fn admits(&self, by: Signatory, _: &str) -> bool {
        (by.member, by.directory) == (1, 10)
    }

    fn voters(&self) -> BTreeSet<u64> {
        [1, 2, 3].into()
    }

    fn name(&self, member: u64) -> Option<String> {
        Some(format!("m{member}"))
    }

    fn met(&self) -> BTreeMap<u64, u64> {
        [(1, 10)].into()
    }
}

/// Its directory is ten times its id.
fn start(member: u64, records: Vec<JournalRecord>) -> Accountant {
    let me = Signatory { cluster: 7, member, directory: member * 10 };
    Accountant::recover(me, Arc::new(SimKey::of(member)), SimKey::root(), records)
}

/// A claim for member 3, signed with the key of member `signer`.
fn claim(signer: u64, directory: u64, met: &[(u64, u64)]) -> Vec<u8> {
    let signer = SimKey::of(signer);
    let by = Signatory { cluster: 7, member: 3, directory };
    let key = chain::sha256(&[&signer.0]);
    let met = met.iter().copied().collect();
    let mut claim = DirectoryClaim { by, key, met, signature: Vec::new() };
    claim.signature = signer.sign(&claim.message()).unwrap();
    DirectoryPacket { certificate: signer.0.into(), claim }.encode()
}

/// Member 2, after these packets and a crash.
fn told(packets: &[Vec<u8>]) -> Accountant {
    let mut reader = start(2, Vec::new());
    let mut out = AccountantEffects::default();
    for packet in packets {
        reader.receive(1, packet, &MetFirst, &mut out);
    }
    start(2, start(2, out.records).records())
}

fn believed(reader: &Accountant) -> Vec<u64> {
    reader.signed_directories(&MetFirst).into_values().flatten().collect()
}

#[test]
fn only_a_members_own_key_pins_its_directory() {
    let mut third = start(3, Vec::new());
    let out = &mut AccountantEffects::default();
    third.claim_directory(&MetFirst, out).unwrap();
    let [own] = third.directory_packets(&MetFirst).try_into().unwrap();
    let forged = claim(1, 66, &[(1, 10)]);
    let mut altered = own.clone();
    *altered.last_mut().unwrap() ^= 1;
    assert_eq!(believed(&told(&[forged.clone(), altered])), [0; 0]);
    let mut reader = told(&[forged, own.clone()]);
    assert_eq!((believed(&reader), reader.directory_packets(&MetFirst)), (vec![30], vec![own]));
    reader.revoke(&SimKey::of(3).0, out);
    assert_eq!(believed(&reader), [0; 0]);
}

#[test]
fn directory_of_an_earlier_cluster_locks_no_member_out() {
    for met in [&[(1, 11)][..], &[(1, 10), (2, 21)]] {
        assert_eq!(believed(&told(&[claim(3, 31, met)])), [0; 0], "{met:?}");
    }
    // The liar has kept its old directory's id, and the claim names no other peer.
    assert_eq!(believed(&told(&[claim(3, 31, &[(1, 10)]), claim(3, 30, &[])])), [30, 31]);
}

#[test]
fn claims_of_one_member_are_bounded() {
    let claims: Vec<_> = (0..20).map(|directory| claim(3, directory, &[])).collect();
    assert_eq!(believed(&told(&claims)).len(), DIRECTORY_CLAIMS_MAX);
    let met: Vec<_> = (1 << 60..).take(4096).map(|member| (member, member)).collect();
    assert_eq!(believed(&told(&[claim(3, 30, &met)])), [0; 0]);
}

#[test]
fn statements_of_an_earlier_cluster_neither_count_nor_frame() {
    let key = SimKey::of(1);
    let mut world = World::new(1, 5, &[1_000_000; 3]);
    let old = body(1, 1, 1, vote(2));
    let mut new = body(1, 1, 1, vote(3));
    new.by.directory = 5;
    assert_eq!(give(&mut idle(), &packet(key, old).encode()), 1);
    give(&mut world, &packet(key, new).encode());
    assert_eq!(give(&mut world, &packet(key, old).encode()), 0);
    assert_eq!(counted(&world, PeerAnomaly::Forged), 1);
    let proof = |bodies: [StatementBody; 2]| MisdeedProof {
        statements: bodies.map(|body| key.forge(body)),
        certificates: vec![key.0.into()],
        fork: None,
    };
    assert_eq!(proof([old, new]).verify(&SimKey::root()), Err(EvidenceError::DifferentSigners));
    // A misdeed in the earlier cluster raises no alarm in this one.
    let certificate = key.0.into();
    let proof = Some(proof([old, body(1, 1, 2, vote(3))]));
    let relayed = vec![key.forge(old)];
    give(&mut world, &Packet { certificate, fresh: None, relayed, proof }.encode());
    assert_eq!(world.members[1].accountant.convictions().count(), 0);
}
