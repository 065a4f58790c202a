//! Random setups, judged again by trying every key of a small key space for every user.

use bytes::Bytes;
use fastrand::Rng;

use super::*;

/// Grants and quotas are made of the first three, so the last stands for every other byte.
const LETTERS: &[u8] = b"/ab\xff";

/// A grant of the model: its role, whether it is for TiKV's API, and the keys that it has.
struct Granted {
    role: String,
    is_tikv: bool,
    writes: bool,
    start: Bytes,
    is_prefix: bool,
    keys: BTreeSet<Vec<u8>>,
}

/// Has a key between any two bounds that the setups can have.
fn all_keys() -> Vec<Vec<u8>> {
    let mut keys = vec![Vec::new()];
    for length in 0..3 {
        let shorter: Vec<_> = keys.iter().filter(|key| key.len() == length).cloned().collect();
        for byte in LETTERS.iter().chain(&[0, b'0', b'c']) {
            keys.extend(shorter.iter().map(|key| [&key[..], &[*byte]].concat()));
        }
    }
    keys
}

fn word(rng: &mut Rng) -> Bytes {
    (0..rng.usize(1..=2)).map(|_| LETTERS[rng.usize(..3)]).collect()
}

fn random_grant(rng: &mut Rng, role: &str, all: &[Vec<u8>]) -> (Permission, Granted) {
    let kind = [Type::Read, Type::Write, Type::Readwrite][rng.usize(..3)];
    let is_tikv = rng.u8(..4) == 0;
    let start = word(rng);
    let prefix_end = KeyRange::of_prefix(&start).1;
    let end = match rng.u8(..8) {
        0 => Bytes::new(),
        1 => word(rng),
        2 if !is_tikv => Bytes::from_static(b"\0"),
        _ => prefix_end.clone(),
    };
    let has = |key: &&Vec<u8>| match (is_tikv, &end[..]) {
        (false, []) => key[..] == start,
        (true, []) | (false, [0]) => key[..] >= start[..],
        (_, end) => key[..] >= start[..] && key[..] < *end,
    };
    let granted = Granted {
        role: role.to_owned(),
        is_tikv,
        writes: kind != Type::Read,
        start: start.clone(),
        is_prefix: end == prefix_end,
        keys: all.iter().filter(has).cloned().collect(),
    };
    let permission = if is_tikv {
        TikvGrant { kind, start, end }.to_permission()
    } else {
        Permission { perm_type: kind.into(), key: start, range_end: end }
    };
    (permission, granted)
}

/// A setup with limits, and its grants that are enforced.
fn random_setup(rng: &mut Rng, all: &[Vec<u8>]) -> (Setup, Vec<Granted>) {
    let mut setup = users("");
    setup.serves_tikv = rng.u8(..4) > 0;
    setup.has_tikv_auth = rng.u8(..4) > 0;
    let mut grants = Vec::new();
    for role in ["p", "q", "r", "s"] {
        for _ in 0..rng.u8(..3) {
            let (permission, granted) = random_grant(rng, role, all);
            setup.roles.entry(role.into()).or_default().push(permission);
            grants.push(granted);
        }
    }
    grants.retain(|it| !it.is_tikv || (setup.serves_tikv && setup.has_tikv_auth));
    for user in ["ann", "bob", "cat"] {
        for (role, odds) in [("p", 3), ("q", 3), ("r", 3), ("s", 3), ("root", 12)] {
            if rng.u8(..odds) == 0 {
                give(&mut setup, user, role);
            }
        }
        setup.rated_users.extend((user == "ann" || rng.bool()).then(|| user.to_owned()));
    }
    for prefix in (0..rng.u8(..6)).map(|_| word(rng)).collect::<BTreeSet<_>>() {
        if setup.quotas.iter().all(|it| !prefix.starts_with(&it.prefix)) {
            setup.quotas.push(Quota { prefix, bytes_max: rng.u64(..4), keys_max: rng.u64(..2) });
        }
    }
    (setup, grants)
}

fn expected(setup: &Setup, grants: &[Granted]) -> BTreeSet<(Kind, String)> {
    let holders = |grant: &Granted| -> BTreeSet<&String> {
        let holds =
            |roles: &[String]| roles.contains(&grant.role) && !roles.contains(&"root".into());
        setup.users.iter().filter(|(_, roles)| holds(roles)).map(|(user, _)| user).collect()
    };
    let held: Vec<_> =
        grants.iter().filter(|it| !it.keys.is_empty() && !holders(it).is_empty()).collect();
    let mut found = BTreeSet::new();
    for grant in &held {
        let role = || grant.role.clone();
        for owned in held.iter().filter(|it| it.writes && it.is_tikv == grant.is_tikv) {
            let is_inner =
                grant.writes && grant.keys.is_subset(&owned.keys) && grant.keys != owned.keys;
            if grant.keys.is_disjoint(&owned.keys)
                || is_inner
                || holders(grant).is_subset(&holders(owned))
            {
                continue;
            }
            let is_cut = matches!(owned.start[..], [first, b'a' | b'b'] if first != b'/' && grant.start == [first][..]);
            found.insert((
                if grant.is_prefix && is_cut { Kind::MistypedPrefix } else { Kind::SharedKeys },
                role(),
            ));
        }
        let is_limited = |key: &Vec<u8>| {
            setup.quotas.iter().any(|it| it.bytes_max > 0 && key.starts_with(&it.prefix))
        };
        if grant.writes && grant.is_tikv {
            found.insert((Kind::NoQuotaOnTikv, role()));
        } else if grant.writes && !grant.keys.iter().all(is_limited) {
            found.insert((Kind::NoQuota, role()));
        }
        let unrated = holders(grant).into_iter().filter(|it| !setup.rated_users.contains(*it));
        found.extend(unrated.map(|user| (Kind::NoRate, user.clone())));
    }
    for quota in setup.quotas.iter().filter(|it| it.bytes_max + it.keys_max > 0) {
        let inside = held
            .iter()
            .filter(|it| it.writes && !it.is_tikv && it.start.starts_with(&quota.prefix));
        let writers: BTreeSet<_> = inside.clone().flat_map(|it| holders(it)).collect();
        if !writers.is_empty() && !inside.clone().any(|it| holders(it) == writers) {
            found.insert((Kind::SharedQuota, risk::shown(&quota.prefix)));
        }
    }
    let mistyped: Vec<_> =
        found.iter().filter(|it| it.0 == Kind::MistypedPrefix).cloned().collect();
    for (_, role) in mistyped {
        found.remove(&(Kind::SharedKeys, role));
    }
    found
}

#[test]
fn risks_are_those_that_trying_every_key_finds() {
    let all = all_keys();
    let mut seen = BTreeSet::new();
    for seed in 0..1_500 {
        let (setup, grants) = random_setup(&mut Rng::with_seed(seed), &all);
        let mut found = risks(&setup);
        found.retain(|it| ![Kind::RootRole, Kind::TikvAuthOff].contains(&it.kind));
        let found: BTreeSet<_> = found.into_iter().map(|it| (it.kind, it.subject)).collect();
        assert_eq!(found, expected(&setup, &grants), "seed {seed}: {setup:?}");
        seen.extend(found.into_iter().map(|(kind, _)| kind));
    }
    assert_eq!(seen.len(), 6, "{seen:?}");
}
