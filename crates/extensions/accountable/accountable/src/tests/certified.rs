//! Certified commits against cheats, with and without injected bugs.

use quorate_test_support::cases;

use crate::{
    sim::{AccountBug, Cheat, SimKey, World, cheat_run},
    *,
};

#[test]
fn unsigned_side_of_a_fork_is_never_served() {
    for cheat in [Cheat::SignsOneSide, Cheat::AcknowledgesUnsigned, Cheat::ClaimsSnapshot] {
        for seed in 0..10 {
            let run = cheat_run(cheat, None, seed);
            assert!(run.has_diverged && !run.has_forked, "{cheat:?}, seed {seed}: {run:?}");
            assert_eq!(run.violation(), None, "{cheat:?}, seed {seed}");
        }
    }
}

#[test]
fn served_fork_names_the_liar_alone() {
    for cheat in [Cheat::PlantsEntries, Cheat::ReplacesLog, Cheat::SendsSnapshot] {
        for seed in 0..10 {
            let run = cheat_run(cheat, None, seed);
            assert!(run.has_forked && run.named.iter().eq(["m1"]), "{cheat:?}, {seed}: {run:?}");
        }
    }
}

#[test]
fn leader_without_votes_is_not_acknowledged() {
    assert_eq!(cheat_run(Cheat::LeadsUnelected, None, 1).violation(), None);
}

#[test]
fn random_cheats_are_named_whenever_they_fork() {
    let runs: Vec<_> =
        (0..cases(15, 150)).map(|seed| cheat_run(Cheat::Random, None, seed)).collect();
    for (seed, run) in runs.iter().enumerate() {
        assert_eq!(run.violation(), None, "seed {seed}: {run:?}");
    }
    let forked = runs.iter().filter(|run| run.has_forked).count();
    let unserved = runs.iter().filter(|run| run.has_diverged && !run.has_forked).count();
    assert!(
        forked.min(unserved) >= runs.len() / 15,
        "{forked} forks, {unserved} that were not served"
    );
}

#[test]
fn each_injected_bug_is_detected() {
    let unnamed = "a fork names no member";
    let framed = "an honest member is named";
    for (bug, cheat, violation) in [
        (AccountBug::ServesUncertified, Cheat::SignsOneSide, unnamed),
        (AccountBug::CountsMinority, Cheat::AcknowledgesUnsigned, unnamed),
        (AccountBug::CountsAnyPromise, Cheat::ClaimsSnapshot, unnamed),
        (AccountBug::SkipsElection, Cheat::LeadsUnelected, "a leader without votes is served"),
        (AccountBug::SignsReplacedLog, Cheat::ReplacesLog, framed),
        (AccountBug::ForgetsSnapshot, Cheat::SendsSnapshot, framed),
    ] {
        let run = cheat_run(cheat, Some(bug), 1);
        assert_eq!(run.violation(), Some(violation), "{bug:?}: {run:?}");
    }
}

#[test]
fn only_a_promise_that_covers_the_earlier_entry_is_broken() {
    let key = SimKey::of(1);
    let digests = vec![[5; 32]; 2];
    let own = [1; 32];
    let other = [2; 32];
    let verdict = |since, fork| {
        let earlier = super::body(1, 1, 1, StatementClaim::Ack { index: 7, hash: other });
        let hash = chain::follow(fork, &digests);
        let later =
            super::body(1, 2, 2, StatementClaim::Commit { since, index: 9, hash, batch: None });
        let statements = [key.forge(earlier), key.forge(later)];
        let certificates = vec![key.0.into()];
        let proof = MisdeedProof { statements, certificates, fork: Some((fork, digests.clone())) };
        proof.verify(&SimKey::root()).map(|found| found.misdeed)
    };
    assert_eq!(verdict(6, own), Ok(Misdeed::AbandonedLog));
    assert_eq!(verdict(7, own), Err(EvidenceError::Consistent));
    assert_eq!(verdict(6, other), Err(EvidenceError::Consistent));
}

#[test]
fn running_cluster_adopts_certified_commits() {
    let mut world = World::new(1, 0, &[150, 1_000_000, 1_000_000]);
    world.run(64);
    let certifies_from = Some(world.members[0].head.last.index + 1);
    let registry = KeyRegistry { certifies_from, ..KeyRegistry::default() };
    for member in &mut world.members {
        member.accountant.follow_registry(&registry, &mut member.effects);
    }
    world.with(0, |leader, now| leader.propose(now, 8));
    world.run(30);
    for member in &world.members {
        assert_eq!(Some(member.accountant.attested_index()), certifies_from);
        let mut receipt = member.accountant.begin_receipt(8).unwrap();
        assert!(member.accountant.finish_receipt(&mut receipt));
        assert!(receipt.verify(&SimKey::root()).unwrap().1.len() >= 2);
    }
    assert!(world.restart(1, None) && world.members[1].accountant.certifies());
}

#[test]
fn registry_keeps_its_released_form_until_commits_are_certified() {
    let mut registry = KeyRegistry::default();
    registry.apply(3, RegistryChange::Register(vec![9]));
    assert_eq!(registry.encode(), [1, 1, 1, 9, 0]);
    for index in [4, 5] {
        registry.apply(index, RegistryChange::CertifyCommits);
    }
    assert_eq!(registry.encode(), [2, 1, 1, 9, 0, 4]);
    assert_eq!(KeyRegistry::decode(&registry.encode()), Ok(registry));
}
