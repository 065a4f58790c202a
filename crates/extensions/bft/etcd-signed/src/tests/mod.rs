//! The client's checks beside a liar that holds one member's key, keys that must not count, and two
//! endpoints through which it relays honest members' messages.

mod evidence;

use bytes::Bytes;
use prost::Message;
use quorate_etcd_proto::{
    etcdserverpb::WatchResponse,
    mvccpb::{Event, KeyValue},
};
use quorate_keys::signing::{MemberKeys, RootAlgorithm, RootKey, SignatureSuite, UserKeys};
use quorate_random::SplitMix64;

use crate::{
    bugs::{ClientBug, INJECTED},
    quorum::Tally,
    signers::{Chain, Signers, ViewRequest},
    watch::{
        merge::{Item, Merge},
        split::Split,
    },
    wire::{Confirmation, MemberKey, RequestId, View},
};

const ENDPOINTS: usize = 4;
/// The keys, by member id. 1 to 3 are honest.
const LIAR: u64 = 0;
const REMOVED: u64 = 4;
const OTHER_CLUSTER: u64 = 5;
const OTHER_ROOT: u64 = 6;
const REVOKED: u64 = 7;
/// A request whose replies the liar has recorded.
const EARLIER: RequestId = [0; 32];
const ID: RequestId = [1; 32];

struct World {
    keys: Vec<MemberKeys>,
    user: UserKeys,
    random: SplitMix64,
}

impl World {
    fn new() -> Self {
        let keys = (0..=REVOKED).map(|id| {
            let cluster = if id == OTHER_CLUSTER { "other" } else { "ours" };
            let keys = MemberKeys::for_tests(cluster, &format!("m{id}"), SignatureSuite::Ed25519);
            let mut keys = keys.unwrap();
            if id == OTHER_ROOT {
                let root = RootKey::from_seed(RootAlgorithm::Ed25519, &[1; 32]).unwrap();
                keys.certificate = root.certify(keys.claims().clone()).unwrap();
            }
            keys
        });
        let user = UserKeys::for_tests("ours", "ann", false).unwrap();
        Self { keys: keys.collect(), user, random: SplitMix64::new(0) }
    }

    fn keys(&self, id: u64) -> &MemberKeys {
        &self.keys[usize::try_from(id).unwrap()]
    }

    fn view(&self, ids: &[u64], revision: i64) -> View {
        let key = |id| Bytes::copy_from_slice(self.keys(id).key.public_key().as_bytes());
        let members = ids.iter().map(|&id| MemberKey { id, key: key(id) }).collect();
        View { revision, members, ..View::default() }
    }

    fn signed(&self, key: u64, member: u64, body: &Bytes, at: (RequestId, u64)) -> Confirmation {
        let certificate = Bytes::copy_from_slice(self.keys(key).certificate.as_bytes());
        let reply = Confirmation { member, certificate, body: body.clone(), ..Default::default() };
        reply.sign(&self.keys(key).key, &at.0, at.1).unwrap()
    }

    /// The liar answers first, at three endpoints, with its own key and what else it has. Returns
    /// the accepted body. Of the certified keys, it uses only `stolen` beside its own.
    fn ask(
        &mut self,
        [truth, lie]: [Bytes; 2],
        stolen: &[u64],
        check: impl Fn(&Confirmation) -> Result<usize, String>,
    ) -> Option<Bytes> {
        let mut replies = vec![(0, self.signed(LIAR, LIAR, &lie, (ID, 0)))];
        for at in [1, 2] {
            let honest = self.random.between(1, 3);
            let other = *self.random.choose(stolen).unwrap();
            let (key, member, id) = self.random.one_of([
                (LIAR, LIAR, ID),
                (LIAR, honest, ID),
                (honest, honest, EARLIER),
                (other, other, ID),
                (other, other, ID),
                (OTHER_CLUSTER, OTHER_CLUSTER, ID),
                (OTHER_ROOT, OTHER_ROOT, ID),
            ]);
            replies.push((at, self.signed(key, member, &lie, (id, 0))));
        }
        replies.extend((1..).zip(1..4).map(|(at, id)| (at, self.signed(id, id, &truth, (ID, 0)))));
        let mut tally = Tally::default();
        let agreeing = replies.into_iter().find_map(|(at, reply)| {
            let needed = check(&reply).ok()?;
            tally.add(at, reply, needed)
        });
        Some(agreeing?[0].body.clone())
    }

    /// A member's stream with these revisions in each response.
    fn stream(&self, member: u64, responses: &[&[i64]]) -> Vec<Confirmation> {
        let mut id = ID;
        let mut replies = Vec::new();
        for (index, revisions) in (0..).zip(responses) {
            let pair = |&mod_revision| Some(KeyValue { mod_revision, ..Default::default() });
            let events = revisions.iter().map(|it| Event { kv: pair(it), ..Default::default() });
            let body = WatchResponse { events: events.collect(), ..Default::default() };
            let reply = self.signed(member, member, &body.encode_to_vec().into(), (id, index));
            id = reply.next_id(&id);
            replies.push(reply);
        }
        replies
    }

    /// The delivered revisions, of 5 to 7. The liar tries to hide 6.
    fn watch(&mut self, signers: &Signers) -> Vec<i64> {
        let hiding = |member| self.stream(member, &[&[5], &[7]]);
        let whole = |member| self.stream(member, &[&[5], &[6, 7]]);
        let spliced = vec![whole(1)[0].clone(), self.stream(1, &[&[5, 6], &[7]])[1].clone()];
        let second = [spliced, hiding(LIAR), hiding(REMOVED), hiding(REVOKED)];
        let mut streams = [hiding(LIAR), Vec::new(), whole(2), whole(3)];
        streams[1].clone_from(self.random.choose(&second).unwrap());
        let mut chains = [(); ENDPOINTS].map(|()| Chain::new(ID));
        let mut merge = Merge::new(4, signers.needed);
        let mut delivered = Vec::new();
        while let Some(at) = self.random.pick((0..ENDPOINTS).filter(|at| !streams[*at].is_empty()))
        {
            let reply = streams[at].remove(0);
            if chains[at].check(signers, &reply).is_err() {
                streams[at].clear();
                continue;
            }
            let Split { items, encoded, .. } = Split::of(&reply.body).unwrap();
            for item in items {
                merge.push(at, reply.member, item, ());
            }
            while let Some(Item::Events(revision, _)) = merge.next(i64::MAX, &encoded) {
                delivered.push(revision);
            }
        }
        delivered
    }

    fn run(&mut self, seed: u64) -> Result<(), &'static str> {
        self.random = SplitMix64::mixed(seed);
        let mut view = self.view(&[LIAR, 1, 2, 3], 9);
        view.members.push(MemberKey { id: REVOKED, key: Bytes::new() });
        let signers = Signers::of(&view, ENDPOINTS, &Self::new().user.root).unwrap();
        let user = self.user.clone();
        let truth = Bytes::from(view.encode_to_vec());
        for (known, stolen, violation) in [
            (None, &[REMOVED][..], "a false first view"),
            (Some(&signers), &[REMOVED, REVOKED], "a false later view"),
        ] {
            let other = self.random.one_of([1, OTHER_CLUSTER, OTHER_ROOT]);
            let lie = self.view(&[LIAR, REMOVED, REVOKED, other], 1).encode_to_vec().into();
            let request =
                ViewRequest { id: ID, user: &user, known, endpoints: ENDPOINTS, needs_all: false };
            if self.ask([truth.clone(), lie], stolen, |it| request.check(it)) != Some(truth.clone())
            {
                return Err(violation);
            }
        }
        let bodies = ["truth".into(), "lie".into()];
        if self.ask(bodies, &[REMOVED, REVOKED], |it| signers.check(it, &ID))
            != Some("truth".into())
        {
            return Err("a false reply");
        }
        (self.watch(&signers) == [5, 6, 7]).then_some(()).ok_or("a hidden event")
    }
}

#[test]
fn liar_with_removed_and_revoked_keys_deceives_no_client() {
    let mut world = World::new();
    for seed in 0..300 {
        assert_eq!(world.run(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn each_missing_check_of_the_client_is_detected() {
    let mut world = World::new();
    for (bug, violation) in [
        (ClientBug::OneConfirmationFewer, "a false reply"),
        (ClientBug::AnySignature, "a false reply"),
        (ClientBug::AnyRequest, "a false reply"),
        (ClientBug::EndpointsCount, "a false later view"),
        (ClientBug::AnyRoot, "a false first view"),
        (ClientBug::AnyCluster, "a false first view"),
        (ClientBug::UnlistedKeyCounts, "a false later view"),
        (ClientBug::SmallFirstQuorum, "a false first view"),
        (ClientBug::RemovedKeyCounts, "a false later view"),
        (ClientBug::UnchainedWatch, "a hidden event"),
    ] {
        INJECTED.set(Some(bug));
        assert!((0..1_000).any(|seed| world.run(seed) == Err(violation)), "{bug:?}");
    }
    INJECTED.set(None);
}
