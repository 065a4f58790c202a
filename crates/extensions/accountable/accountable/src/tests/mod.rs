//! The simulator's runs, and the messages that a liar may send.

mod certified;
mod directories;

use std::sync::Arc;

use quorate_raft::{EntryKind, Message, Term};
use quorate_random::SplitMix64;
use quorate_test_support::cases;

use crate::{
    chain::{ChainWindow, WINDOW_CONTENT_BYTES_MAX, WINDOW_LINKS_MAX},
    guard::SigningGuard,
    keyring::{Keyring, VERIFIED_SIGNATURES_MAX},
    ledger::{LEDGER_ATTESTATIONS_MAX, LEDGER_VOTES_MAX},
    packet::{PACKET_BYTES_MAX, Packet, RELAYED_STATEMENTS_MAX},
    registry::{CERTIFICATE_BYTES_MAX, REGISTRY_ROWS_MAX},
    sim::{MisdeedScript, SimKey, World, equivocating_leader, honest_run, misdeed_run},
    *,
};

fn body(member: u64, term: u64, sequence: u64, claim: StatementClaim) -> StatementBody {
    let by = Signatory { cluster: 7, member, directory: 0 };
    StatementBody { by, key: [0; 32], term, sequence, claim }
}

fn vote(candidate: u64) -> StatementClaim {
    StatementClaim::Vote { candidate, last: LogPosition::default(), transfer: false }
}

fn packet(key: SimKey, body: StatementBody) -> Packet {
    Packet { certificate: key.0.to_vec(), fresh: Some(key.forge(body)), ..Packet::default() }
}

/// Gives member 2 a packet from member 1. Returns the number of votes that reach its core.
fn give(world: &mut World, packet: &[u8]) -> usize {
    let view = world.members[1].view();
    let mut out = AccountantEffects::default();
    world.members[1].accountant.receive(1, packet, &view, &mut out);
    out.votes.len()
}

fn counted(world: &World, anomaly: PeerAnomaly) -> u64 {
    world.members[1].accountant.counters().get(&(1, anomaly)).copied().unwrap_or(0)
}

fn idle() -> World {
    World::new(1, 0, &[1_000_000; 3])
}

/// Member 1 leads, and has the value 8 attested.
fn written() -> World {
    let mut world = World::new(1, 0, &[150, 1_000_000, 1_000_000]);
    world.run(64);
    for value in [8, 9] {
        world.with(0, |leader, now| leader.propose(now, value));
    }
    world.run(30);
    world
}

#[test]
fn audit_decodes_and_compares_within_limits() {
    use crate::journal::{AUDITED_RECORDS_MAX, JOURNAL_RECORD_BYTES_MAX};
    let verifier = SimKey::root();
    let file = |records: &[JournalRecord]| [JOURNAL_MAGIC, &journal_frame(records)].concat();
    let mut auditor = Auditor::new(&verifier);
    let many = vec![JournalRecord::Revocation(Vec::new()); AUDITED_RECORDS_MAX + 1];
    assert_eq!(auditor.read(&file(&many)), Err(EvidenceError::TooManyRecords(AUDITED_RECORDS_MAX)));
    let records = written().journals();
    let Some(JournalRecord::Statement(signed)) = records.last().cloned() else { unreachable!() };
    let statements = [signed.clone(), signed];
    let certificates = vec![Vec::new(); 3];
    let proof =
        JournalRecord::Proof(Box::new(MisdeedProof { statements, certificates, fork: None }));
    for record in [proof, JournalRecord::Certificate(vec![0; JOURNAL_RECORD_BYTES_MAX])] {
        let read = auditor.read(&file(&[record]));
        assert!(matches!(read, Err(EvidenceError::Malformed(_))), "{read:?}");
    }
    auditor.statements_max = 1;
    auditor.read(&file(&records)).unwrap();
    let found = auditor.finish();
    assert!(found.statements == 3 && found.skipped > 0, "{found:?}");
}

#[test]
fn frame_inside_a_torn_frame_is_no_damage() {
    let inner = JournalRecord::Certificate([journal_frame(&[]), vec![0; 8]].concat());
    let file = [JOURNAL_MAGIC, &journal_frame(&[]), &journal_frame(&[inner])].concat();
    assert_eq!(read_journal(&file[..file.len() - 1]), Ok(Vec::new()));
}

#[test]
fn counters_are_bounded_whatever_ids_peers_have() {
    use crate::accountant::ANOMALY_COUNTERS_MAX;
    let mut world = idle();
    let accountant = &mut world.members[0].accountant;
    (1..=2000).for_each(|peer| accountant.count(peer, PeerAnomaly::Forged));
    assert_eq!(accountant.counters().len(), ANOMALY_COUNTERS_MAX + 1);
    assert_eq!(accountant.counters().values().sum::<u64>(), 2000);
}

#[test]
fn twelve_misdeeds_are_each_attributed_to_the_liar() {
    for (script, misdeed) in MisdeedScript::ALL {
        for seed in 0..5 {
            let run = misdeed_run(script, seed);
            let context = format!("{script:?}, seed {seed}: {run:?}");
            assert!(run.audited.iter().any(|it| it.misdeed == misdeed), "{context}");
            assert!(!run.alarms.is_empty(), "{context}");
            assert!(run.audited.iter().chain(&run.alarms).all(|it| it.name() == run.liar));
        }
    }
}

#[test]
fn honest_members_are_never_blamed() {
    let runs: Vec<_> = (0..cases(10, 200)).map(honest_run).collect();
    for (seed, run) in runs.iter().enumerate() {
        assert!(run.blamed.is_empty() && run.recovered, "seed {seed}: {run:?}");
    }
    assert!(
        runs.iter().filter(|run| run.truncations > 0 && run.snapshots > 0).count()
            > runs.len() / 20
    );
}

#[test]
fn equivocating_leader_breaks_raft_and_is_named() {
    let run = equivocating_leader(1);
    assert!(run.index > 0 && run.committed[0].1 != run.committed[1].1, "{run:?}");
    assert_eq!(run.blamed, [run.leader]);
}

#[test]
fn guard_allows_no_contradiction_whatever_it_is_asked() {
    let mut random = SplitMix64::new(1);
    let mut allowed = 0;
    for _ in 0..300 {
        let mut guard = SigningGuard::default();
        let mut signed = Vec::<StatementBody>::new();
        for sequence in 1..60 {
            let mut near = |scale: u64| sequence / scale + random.draw() % 3;
            let term = near(12) + 1;
            let index = near(3);
            let last = LogPosition { term: near(12), index: near(3) };
            let hash = [near(100).to_le_bytes()[0]; 32];
            let previous = guard.attestation.and_then(|it| it.attests()).unwrap_or_default().0;
            let after = if previous.term == term { previous.index } else { 0 };
            // One chain has one base for each term.
            let base = Some(LogPosition { term: term - 1, index: term * 4 });
            let claim = match near(100) {
                0 => StatementClaim::Vote { candidate: near(100), last, transfer: false },
                1 => StatementClaim::Batch { after, index, hash, base },
                _ => StatementClaim::Ack { index, hash },
            };
            let new = body(1, term, sequence, claim);
            if guard.allows(&new) {
                assert_eq!(signed.iter().find(|old| Misdeed::between(old, &new).is_some()), None);
                guard.note(&new);
                signed.push(new);
            }
        }
        allowed += signed.len();
    }
    assert!(allowed > 2000, "{allowed}");
}

#[test]
fn journal_keeps_a_member_from_voting_twice_when_raft_forgets() {
    let mut world = World::new(1, 0, &[1_000_000, 150, 150]);
    world.networks = vec![1, 1, 2];
    world.run(60);
    let mut blank = idle().members[0].disk.clone();
    blank.journal.clone_from(&world.members[0].disk.journal);
    world.networks = vec![4, 1, 2];
    world.run(2);
    assert!(world.restart(0, Some(blank)));
    world.networks = vec![2, 1, 2];
    world.run(100);
    assert!(world.members[0].accountant.counters()[&(1, PeerAnomaly::Withheld)] > 0);
    assert!(world.audit().proofs.is_empty());
}

#[test]
fn bad_packets_are_refused_and_counted_by_kind() {
    let mut world = idle();
    let key = SimKey::of(1);
    let good = packet(key, body(1, 1, 1, vote(1)));
    let mut altered = good.clone();
    altered.fresh.as_mut().unwrap().body.term = 2;
    let mut foreign = body(1, 1, 2, vote(1));
    foreign.by.cluster = 8;
    let relayed = vec![good.fresh.clone().unwrap(); RELAYED_STATEMENTS_MAX + 1];
    assert_eq!(give(&mut world, &good.encode()), 1);
    for (bytes, anomaly) in [
        (good.encode(), PeerAnomaly::Replayed),
        (altered.encode(), PeerAnomaly::Altered),
        (good.encode()[..40].to_vec(), PeerAnomaly::Truncated),
        (vec![PACKET_TAG; PACKET_BYTES_MAX + 1], PeerAnomaly::Oversized),
        (Packet { relayed, ..good.clone() }.encode(), PeerAnomaly::Oversized),
        (packet(key, foreign).encode(), PeerAnomaly::WrongCluster),
        (packet(key, body(3, 1, 2, vote(2))).encode(), PeerAnomaly::Forged),
        (packet(SimKey::of(3), body(3, 1, 2, vote(2))).encode(), PeerAnomaly::Forged),
        (Packet { certificate: vec![1], ..good.clone() }.encode(), PeerAnomaly::Forged),
    ] {
        let before = counted(&world, anomaly);
        assert_eq!(give(&mut world, &bytes), 0, "{anomaly:?}");
        assert_eq!(counted(&world, anomaly), before + 1, "{anomaly:?}");
    }
    assert_eq!(world.members[1].accountant.convictions().count(), 0);
}

#[test]
fn liar_cannot_frame_another_member() {
    let root = SimKey::root();
    let liar = SimKey::of(1);
    let victim = SimKey::of(3);
    let proof = |keys: [SimKey; 2], second| MisdeedProof {
        statements: [keys[0].forge(body(3, 1, 1, vote(1))), keys[1].forge(second)],
        certificates: keys.map(|key| key.0.to_vec()).into(),
        fork: None,
    };
    let other_vote = body(3, 1, 2, vote(2));
    assert_eq!(proof([liar, liar], other_vote).verify(&root).unwrap().name(), "m1");
    assert_eq!(
        proof([victim, liar], other_vote).verify(&root),
        Err(EvidenceError::DifferentSigners)
    );
    let next_term = body(3, 2, 2, vote(2));
    assert_eq!(proof([victim, victim], next_term).verify(&root), Err(EvidenceError::Consistent));
    let mut world = idle();
    let proof = Some(proof([liar, liar], other_vote));
    give(&mut world, &Packet { certificate: liar.0.to_vec(), proof, ..Packet::default() }.encode());
    assert_eq!(world.members[1].accountant.convictions().count(), 0);
}

#[test]
fn rotation_retires_and_revocation_voids_a_key() {
    let mut world = idle();
    let old = SimKey([1, 1]);
    let new = SimKey([1, 2]);
    let mut registry = KeyRegistry::default();
    let mut change = |world: &mut World, change| {
        registry.apply(1, change);
        world.members[1].accountant.follow_registry(&registry, &mut AccountantEffects::default());
    };
    assert_eq!(give(&mut world, &packet(old, body(1, 1, 1, vote(2))).encode()), 1);
    change(&mut world, RegistryChange::Register(new.0.to_vec()));
    assert_eq!(give(&mut world, &packet(old, body(1, 1, 2, vote(2))).encode()), 0);
    assert_eq!(counted(&world, PeerAnomaly::RevokedKey), 1);
    // A rotation is no way out of an earlier vote.
    give(&mut world, &packet(new, body(1, 1, 3, vote(3))).encode());
    assert_eq!(world.members[1].accountant.convictions().count(), 1);
    change(&mut world, RegistryChange::Revoke(old.0.to_vec()));
    assert_eq!(world.members[1].accountant.convictions().count(), 0);
}

#[test]
fn liar_that_fills_the_registry_neither_blocks_nor_undoes_a_revocation() {
    let mut world = idle();
    let key = SimKey::of(1);
    let mut registry = KeyRegistry::default();
    let fill = |registry: &mut KeyRegistry, byte| {
        for length in 3..3 + REGISTRY_ROWS_MAX {
            registry.apply(1, RegistryChange::Revoke(vec![byte; length]));
        }
    };
    fill(&mut registry, 0);
    registry.apply(1, RegistryChange::Revoke(key.0.to_vec()));
    let member = &mut world.members[1];
    member.accountant.follow_registry(&registry, &mut member.effects);
    assert_eq!(member.accountant.unregistered_revocation(&registry), None);
    member.tick();
    fill(&mut registry, 1);
    // The second start reads the journal that the first one rewrote.
    assert!(world.restart(1, None) && world.restart(1, None));
    assert_eq!(give(&mut world, &packet(key, body(1, 1, 1, vote(2))).encode()), 0);
    assert_eq!(world.members[1].accountant.unregistered_revocation(&registry), Some(&key.0[..]));
}

#[test]
fn far_statements_do_not_hide_a_liars_later_misdeeds() {
    let mut world = idle();
    let key = SimKey::of(1);
    let ack = |index, byte| StatementClaim::Ack { index, hash: [byte; 32] };
    let far = 1 << 40;
    let last = LogPosition { term: far, index: 2 * far };
    let votes = (0..LEDGER_VOTES_MAX as u64)
        .map(|it| (far + it, StatementClaim::Vote { candidate: 3, last, transfer: false }));
    let acks = (0..LEDGER_ATTESTATIONS_MAX as u64).map(|it| (far, ack(far + it, 0)));
    let real = [(1, vote(2)), (1, vote(3)), (1, ack(5, 1)), (1, ack(5, 2))];
    for (term, claim) in votes.chain(acks).chain(real) {
        give(&mut world, &packet(key, body(1, term, 1, claim)).encode());
    }
    let found: Vec<_> = world.members[1].accountant.convictions().map(|it| it.misdeed).collect();
    assert_eq!(found, [Misdeed::DoubleVote, Misdeed::RewrittenEntry]);
}

#[test]
fn proof_survives_compaction_and_restart() {
    let mut world = MisdeedScript::EquivocatingLeader.play(1);
    let now = world.now();
    world.members[1].compact(now);
    assert!(world.restart(1, None));
    assert!(world.members[1].accountant.convictions().any(|it| it.name() == "m1"));
}

#[test]
fn receipt_verifies_and_no_changed_byte_of_it_does() {
    let world = written();
    let root = SimKey::root();
    let accountant = &world.members[1].accountant;
    assert_eq!(accountant.begin_receipt(77), None);
    let mut receipt = accountant.begin_receipt(8).unwrap();
    assert!(receipt.verify(&root).is_err() && accountant.finish_receipt(&mut receipt));
    assert!(receipt.verify(&root).unwrap().1.len() >= 2);
    let file = receipt.encode_file();
    for at in 0..file.len() {
        let mut changed = file.clone();
        changed[at] ^= 1;
        assert!(
            WriteReceipt::decode_file(&changed).and_then(|it| it.verify(&root)).is_err(),
            "{at}"
        );
    }
}

#[test]
fn late_and_stale_members_are_counted_and_not_blamed() {
    let mut world = written();
    world.networks = vec![1, 1, 0];
    world.with(0, |leader, now| leader.propose(now, 10));
    world.run(500);
    assert_eq!(world.members[1].accountant.counters()[&(3, PeerAnomaly::LateAck)], 1);
    let view = world.members[1].view();
    let mut out = AccountantEffects::default();
    let last = LogPosition { term: 1, index: 3 };
    let claim = StatementClaim::Vote { candidate: 3, last, transfer: false };
    let accountant = &mut world.members[1].accountant;
    accountant.receive(3, &packet(SimKey::of(3), body(3, 2, 99, claim)).encode(), &view, &mut out);
    for anomaly in [PeerAnomaly::StaleCandidacy, PeerAnomaly::EarlyCandidacy] {
        assert_eq!(accountant.counters()[&(3, anomaly)], 1);
    }
    let grant = Message::<()>::RequestVoteReply { term: Term(2), pre_vote: false, granted: true };
    accountant.send_vote(3, &grant, &mut out).unwrap();
    assert!(out.packets.is_empty() && accountant.convictions().count() == 0);
}

#[test]
fn journal_drops_a_torn_frame_and_refuses_damage() {
    let records = written().journals();
    let frame = journal_frame(&records);
    let mut file = [JOURNAL_MAGIC, &frame, &frame].concat();
    for end in file.len() - frame.len()..file.len() {
        assert_eq!(read_journal(&file[..end]).unwrap().len(), records.len());
    }
    file[JOURNAL_MAGIC.len() + 20] ^= 1;
    assert_eq!(read_journal(&file), Err(EvidenceError::Damaged(JOURNAL_MAGIC.len())));
}

#[test]
fn parsers_take_any_bytes() {
    let world = MisdeedScript::HiddenFork.play(1);
    let proofs: Vec<_> = world.audit().proofs.into_iter().map(|(_, proof)| proof).collect();
    let whole = Packet { proof: proofs.first().cloned(), ..Packet::default() };
    let mut random = SplitMix64::new(2);
    for valid in [whole.encode(), MisdeedProof::encode_file(&proofs), ChainHead::default().encode()]
    {
        assert_eq!(parse_untrusted(&valid), 1);
        for _ in 0..2000 {
            let mut bytes = valid.clone();
            let at = usize::try_from(random.draw() % bytes.len() as u64).unwrap();
            bytes[at] = random.draw().to_le_bytes()[0];
            assert!(parse_untrusted(&bytes) <= 3);
        }
    }
}

#[test]
fn statements_of_a_flooding_member_are_bounded() {
    let mut world = idle();
    let key = SimKey::of(1);
    for number in 1..=LEDGER_ATTESTATIONS_MAX as u64 + 9 {
        let batch =
            StatementClaim::Batch { after: number - 1, index: number, hash: [0; 32], base: None };
        give(&mut world, &packet(key, body(1, 1000, number, batch)).encode());
    }
    for term in 1..=LEDGER_VOTES_MAX as u64 + 9 {
        give(&mut world, &packet(key, body(1, term, term, vote(1))).encode());
    }
    let kept = world.members[1].accountant.records().len();
    assert_eq!(kept, 2 + LEDGER_ATTESTATIONS_MAX + LEDGER_VOTES_MAX);
    assert_eq!(world.members[1].accountant.pending_batches(1), accountant::PENDING_BATCHES_MAX);
}

#[test]
fn verified_signatures_are_cached_up_to_the_limit() {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    #[derive(Debug, Default)]
    struct Counting(AtomicUsize);

    impl StatementVerifier for Counting {
        fn holder(&self, certificate: &[u8]) -> Option<KeyHolder> {
            SimKey::root().holder(certificate)
        }

        fn revoked(&self, _: &[u8]) -> Option<KeyHolder> {
            None
        }

        fn verify(&self, _: &[u8], _: u64, _: &[u8], _: &[u8]) -> bool {
            self.0.fetch_add(1, Relaxed);
            true
        }
    }

    let counting = Arc::new(Counting::default());
    let key = SimKey::of(1);
    let mut keyring = Keyring::new(Arc::clone(&counting) as _);
    keyring.learn(&key.0);
    let most = VERIFIED_SIGNATURES_MAX as u64;
    for sequence in (0..=most).chain([most, 1, 0]) {
        keyring.verify(&key.forge(body(1, 1, sequence, vote(1)))).unwrap();
    }
    assert_eq!(counting.0.load(Relaxed), VERIFIED_SIGNATURES_MAX + 2);
}

#[test]
fn chain_window_is_bounded() {
    let mut window = ChainWindow::default();
    let mut head = ChainHead::default();
    for revision in 1..=i64::try_from(WINDOW_LINKS_MAX).unwrap() + 2 {
        let mut feed = ChainFeed::default();
        let mut link = head.append(1, EntryKind::Normal, b"x");
        link.write = (revision > 9 && revision < 13)
            .then(|| (revision, vec![0; WINDOW_CONTENT_BYTES_MAX / 2].into()));
        feed.extend(vec![link], head);
        window.take(feed);
    }
    assert_eq!(window.head, head);
    assert!(window.hash_at(1).is_none() && window.hash_at(2).is_some());
    assert!(window.write(10).is_none() && window.write(11).is_some());
}

/// Gives an accountant `count` more entries of term 1.
fn extend(accountant: &mut Accountant, head: &mut ChainHead, count: usize) {
    let links = (0..count).map(|_| head.append(1, EntryKind::Normal, b"x")).collect();
    let mut feed = ChainFeed::default();
    feed.extend(links, *head);
    accountant.follow(feed, &mut AccountantEffects::default());
}

#[test]
fn batches_without_a_quorum_are_bounded() {
    let mut world = written();
    let view = world.members[0].view();
    let mut head = world.members[0].head;
    let leader = &mut world.members[0].accountant;
    for _ in 0..=accountant::OPEN_BATCHES_MAX {
        extend(leader, &mut head, 1);
        leader.tick(&view, &mut AccountantEffects::default()).unwrap();
    }
    assert_eq!(leader.open_batches(), accountant::OPEN_BATCHES_MAX);
}

#[test]
fn fork_is_proved_only_along_a_path_that_fits_a_packet() {
    for (more, is_proved) in [(0, true), (1, false)] {
        let mut world = idle();
        let mut head = ChainHead::default();
        extend(
            &mut world.members[1].accountant,
            &mut head,
            1 + accountant::FORK_DIGESTS_MAX + more,
        );
        for (index, hash) in [(1, [1; 32]), (head.last.index, head.hash)] {
            let batch = StatementClaim::Batch { after: index - 1, index, hash, base: head.base };
            give(&mut world, &packet(SimKey::of(1), body(1, 1, index, batch)).encode());
        }
        let view = world.members[1].view();
        let mut out = AccountantEffects::default();
        world.members[1].accountant.acknowledge(&view, &mut out).unwrap();
        assert_eq!(
            (!out.alarms.is_empty(), counted(&world, PeerAnomaly::Diverged)),
            (is_proved, 1)
        );
        assert!(journal_frame(&out.records).len() < PACKET_BYTES_MAX * 3 / 4);
    }
}

#[test]
fn key_registry_is_bounded() {
    let mut registry = KeyRegistry::default();
    registry.apply(1, RegistryChange::Revoke(vec![0; CERTIFICATE_BYTES_MAX + 1]));
    for row in (0..=REGISTRY_ROWS_MAX).map(|number| number.to_be_bytes().to_vec()) {
        registry.apply(1, RegistryChange::Register(row.clone()));
        registry.apply(1, RegistryChange::Revoke(row));
    }
    assert_eq!(registry.certificates[0], 1_usize.to_be_bytes());
    assert_eq!(registry.revocations[0], 1_usize.to_be_bytes());
    assert_eq!(registry.revocations.len(), REGISTRY_ROWS_MAX);
}
