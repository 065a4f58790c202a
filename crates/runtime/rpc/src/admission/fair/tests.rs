use std::collections::VecDeque;

use super::*;
use crate::admission::Principal;

fn poll(acquire: &mut Acquire) -> Option<Permit> {
    let cx = &mut Context::from_waker(Waker::noop());
    match Pin::new(acquire).poll(cx) {
        Poll::Ready(permit) => Some(permit),
        Poll::Pending => None,
    }
}

/// The hundreds of the connection's number are its user. Those from 900 on are root's.
fn on(connection: u64) -> Claimant {
    let user = connection / 100;
    Claimant { connection, principal: Principal::user(&user.to_string(), user == 9) }
}

fn division(is_divided: bool) -> Division {
    let division = Division::default();
    division.set(is_divided);
    division
}

fn brief(capacity: u64, waiting_max: u64) -> FairSemaphore {
    FairSemaphore::new(capacity, waiting_max, &division(false))
}

fn held(capacity: u64, is_divided: bool) -> FairSemaphore {
    FairSemaphore::held(capacity, u64::MAX, &division(is_divided))
}

/// Asks for a permit of `weight` on each of `connections`, and keeps the requests.
fn ask(
    semaphore: &FairSemaphore,
    connections: impl IntoIterator<Item = u64>,
    weight: u64,
) -> Vec<Acquire> {
    connections.into_iter().filter_map(|it| semaphore.acquire(on(it), weight).ok()).collect()
}

/// The permit, if a request is granted at once.
fn granted(semaphore: &FairSemaphore, connection: u64, weight: u64) -> Option<Permit> {
    poll(&mut semaphore.acquire(on(connection), weight).unwrap())
}

/// Queues these requests, then releases permits one by one. Returns the connections in the order
/// served.
fn served(semaphore: &FairSemaphore, requests: &[(u64, u64)]) -> Vec<u64> {
    let mut waiting: Vec<_> = requests
        .iter()
        .map(|(from, weight)| semaphore.acquire(on(*from), *weight).unwrap())
        .collect();
    let mut held = VecDeque::new();
    let mut order = Vec::new();
    while !waiting.is_empty() {
        waiting.retain_mut(|one| {
            let Some(permit) = poll(one) else { return true };
            order.push(permit.claimant.connection);
            held.push_back(permit);
            false
        });
        held.pop_front().expect("a request waits although nothing is held");
    }
    held.clear();
    assert_eq!(semaphore.load(), Load::default());
    order
}

#[test]
fn connections_take_turns_however_often_they_ask() {
    let order = served(&brief(1, 100), &[1, 1, 1, 1, 2, 3, 3].map(|from| (from, 1)));
    assert_eq!(order, [1, 1, 2, 3, 1, 3, 1]);
    assert_eq!(served(&brief(2, 100), &[1, 1, 1, 1, 2].map(|from| (from, 1))), [1, 1, 1, 2, 1]);
}

#[test]
fn principals_take_turns_however_many_connections_they_have() {
    let order = served(&brief(1, 100), &[1, 2, 2, 3, 4, 100, 100, 900].map(|from| (from, 1)));
    assert_eq!(order, [1, 2, 100, 900, 3, 100, 4, 2]);
}

#[test]
fn principals_take_turns_by_cost_unless_they_are_capped() {
    let requests = [(200, 1), (1, 5), (1, 5), (100, 2), (100, 2), (100, 2), (100, 2), (100, 2)];
    assert_eq!(served(&brief(1, 100), &requests), [200, 100, 100, 1, 100, 100, 1, 100]);
    let capped = FairSemaphore::capped(1, 1, 100, &division(true));
    assert_eq!(served(&capped, &requests), [200, 1, 100, 1, 100, 100, 100, 100]);
}

#[test]
fn canceled_request_costs_no_turn() {
    let semaphore = brief(1, 100);
    let first = granted(&semaphore, 200, 1);
    let mut waiting = ask(&semaphore, [1, 1, 2, 100], 1);
    drop((waiting.remove(0), first));
    assert!(poll(&mut waiting[0]).is_some());
}

#[test]
fn waiting_room_has_an_end_for_all_and_for_each_connection() {
    let semaphore = brief(1, 4);
    let _first = ask(&semaphore, [1, 1, 1], 1);
    assert_eq!(semaphore.acquire(on(1), 1).unwrap_err(), QueueFull);
    let _others = ask(&semaphore, [2, 3], 1);
    assert_eq!(semaphore.acquire(on(9), 1).unwrap_err(), QueueFull);
    assert_eq!(semaphore.load(), Load { used: 1, waiting: 4 });
    let _never_refused = semaphore.acquire_without_place(on(9), 1);
    assert_eq!((semaphore.load().waiting, semaphore.places_taken()), (5, 4));
}

#[test]
fn one_principal_cannot_fill_the_waiting_room_for_another() {
    for (is_divided, places) in [(false, [16, 1]), (true, [8, 4])] {
        let semaphore = FairSemaphore::new(1, 16, &division(is_divided));
        let _held = granted(&semaphore, 800, 1);
        let waiting = [0..99, 100..199].map(|connections| ask(&semaphore, connections, 1));
        assert_eq!(waiting.each_ref().map(Vec::len), places);
    }
}

#[test]
fn crowd_of_principals_stays_within_the_limits_and_root_gets_in() {
    for is_divided in [false, true] {
        let semaphore = FairSemaphore::held(4, 3, &division(is_divided));
        let _crowd = ask(&semaphore, (0..9).map(|user| user * 100), 1);
        assert_eq!(semaphore.load(), Load { used: 4, waiting: 3 });
        let first = granted(&semaphore, 900, 1).unwrap();
        let mut second = semaphore.acquire(on(900), 1).unwrap();
        assert!(poll(&mut second).is_none());
        drop(first);
        assert!(poll(&mut second).is_some());
    }
}

#[test]
fn principal_holds_as_much_as_stays_free_and_a_connection_half_of_that() {
    let semaphore = held(64, true);
    let mut requests = Vec::new();
    for (connections, used) in [([1; 64], 16), ([2; 64], 24), ([100; 64], 34)] {
        requests.push(ask(&semaphore, connections, 1));
        assert_eq!(semaphore.load().used, used);
    }
    requests.clear();
    for (connections, used) in [(0..99, 32), (100..199, 48), (200..299, 56)] {
        requests.push(ask(&semaphore, connections, 1));
        assert_eq!(semaphore.load().used, used);
    }
    assert!(semaphore.try_acquire(on(300), 100).is_some(), "those before it wait for themselves");
    assert!(semaphore.try_acquire(on(1), 0).is_some());
}

#[test]
fn connection_that_holds_everything_holds_up_no_other() {
    let semaphore = held(8, false);
    let _slow = ask(&semaphore, [1; 20], 1);
    assert_eq!(semaphore.load(), Load { used: 8, waiting: 12 });
    let others: Vec<_> = (2..99).map_while(|other| granted(&semaphore, other, 1)).collect();
    assert_eq!(others.len(), 8, "the limit holds for the others");
    assert!(granted(&semaphore, 100, 1).is_some(), "nor does one principal hold up another");
    drop(others);
    let _first = granted(&semaphore, 2, 1).unwrap();
    assert!(granted(&semaphore, 2, 1).is_none());
}

#[test]
fn permit_that_outgrows_the_capacity_holds_up_only_its_own_holder() {
    for is_divided in [false, true] {
        let semaphore = held(8, is_divided);
        let mut grown = granted(&semaphore, 1, 1).unwrap();
        grown.set_weight(100);
        assert!(!grown.is_within_share() && grown.would_be_granted());
        for weight in [0, 1] {
            assert!(granted(&semaphore, 1, weight).is_none());
            assert_eq!(granted(&semaphore, 2, weight).is_some(), !is_divided);
        }
        let mut second = granted(&semaphore, 100, 1).unwrap();
        let third = granted(&semaphore, 200, 1).unwrap();
        assert!(third.would_be_granted());
        second.set_weight(100);
        assert!(!third.would_be_granted());
    }
}

#[test]
fn permit_may_grow_to_the_share_of_its_principal() {
    for (is_divided, share) in [(false, 8), (true, 4)] {
        let mut permit = granted(&held(8, is_divided), 1, share).unwrap();
        assert!(permit.is_within_share());
        permit.set_weight(share + 1);
        assert!(!permit.is_within_share());
    }
}

#[test]
fn requests_that_cannot_wait_have_a_share_and_the_first_is_granted() {
    for (is_divided, counts) in [(false, [8, 8, 1, 1]), (true, [8, 0, 4, 0])] {
        let semaphore = FairSemaphore::new(16, 0, &division(is_divided));
        let take = |from| {
            let permits = (0..99).map_while(|_| semaphore.try_acquire_in_share(on(from), 1));
            permits.collect::<Vec<_>>()
        };
        let permits = [1, 2, 100, 101].map(take);
        assert_eq!(permits.each_ref().map(Vec::len), counts);
        assert!(semaphore.try_acquire_in_share(on(200), 100).is_some());
    }
}

#[test]
fn separate_principals_have_a_capacity_and_a_waiting_room_each() {
    let semaphore = FairSemaphore::separate(2, 4);
    let requests = [0..99, 100..199].map(|connections| ask(&semaphore, connections, 1));
    assert_eq!(requests.each_ref().map(Vec::len), [6, 6]);
    assert_eq!(semaphore.load(), Load { used: 4, waiting: 8 });
}

#[test]
fn holder_has_its_cap_while_others_ask_and_everything_when_alone() {
    // The greedy holder is one connection, or in a divided cluster a principal with many.
    for (is_divided, other) in [(false, 2), (true, 100)] {
        let semaphore = FairSemaphore::capped(10, 2, 100, &division(is_divided));
        let greedy = |number: u64| if is_divided { number % 99 } else { 1 };
        let mut asked = ask(&semaphore, (0..10).map(greedy), 1);
        assert_eq!(semaphore.load(), Load { used: 2, waiting: 8 });
        let modest = granted(&semaphore, other, 1).expect("its share is free");
        asked.truncate(1);
        assert_eq!(semaphore.load(), Load { used: 2, waiting: 0 });
        drop((asked, modest));
        for number in 0..=ALONE_AFTER {
            granted(&semaphore, greedy(number.into()), 1).unwrap();
        }
        let mut alone: Vec<_> =
            (0..10).map(|number| granted(&semaphore, greedy(number), 1).unwrap()).collect();
        let mut late = semaphore.acquire(on(other), 1).unwrap();
        assert!(poll(&mut late).is_none());
        alone.pop();
        let late = poll(&mut late).unwrap();
        let mut again = semaphore.acquire(on(1), 1).unwrap();
        drop(late);
        assert!(poll(&mut again).is_none(), "it has more than its share");
        alone.truncate(1);
        assert!(poll(&mut again).is_some());
    }
}

#[test]
fn heavy_request_is_not_overtaken_and_makes_room_when_it_leaves() {
    let semaphore = brief(10, 100);
    let light = granted(&semaphore, 1, 1).unwrap();
    let heavy = semaphore.acquire(on(2), 10).unwrap();
    let mut behind = semaphore.acquire(on(3), 1).unwrap();
    assert!(poll(&mut behind).is_none());
    assert!(semaphore.try_acquire(on(100), 1).is_none());
    drop(heavy);
    let behind = poll(&mut behind).unwrap();
    let granted = semaphore.acquire(on(4), 1).unwrap();
    drop((granted, light, behind));
    assert_eq!(semaphore.load(), Load::default());
}

#[test]
fn request_without_weight_waits_only_where_too_much_is_used() {
    let semaphore = brief(10, 100);
    let mut held = granted(&semaphore, 1, 10).unwrap();
    let waiting = semaphore.acquire(on(2), 5).unwrap();
    let mut growing = granted(&semaphore, 3, 0).unwrap();
    growing.set_weight(1);
    let mut late = semaphore.acquire(on(4), 0).unwrap();
    assert!(poll(&mut late).is_none());
    held.set_weight(0);
    assert!(poll(&mut late).is_some());
    drop((held, waiting, growing, late));
    assert_eq!(semaphore.load(), Load::default());
}

#[test]
fn single_request_is_granted_whatever_its_weight() {
    let semaphore = brief(10, 100);
    let mut heavy = semaphore.try_acquire(on(1), 100).unwrap();
    assert!(semaphore.try_acquire(on(7), 1).is_none());
    heavy.set_weight(5);
    let mut other = semaphore.try_acquire(on(2), 5).unwrap();
    other.set_weight(50);
    assert_eq!(semaphore.load().used, 55);
    drop((heavy, other));
    assert_eq!(semaphore.load(), Load::default());
}

/// The requests and permits that a test has, as plain lists.
#[derive(Default)]
struct Model {
    waiting: Vec<(Claimant, u64, Acquire)>,
    permits: Vec<Permit>,
}

impl Model {
    fn held_by(&self, is_holder: impl Fn(Claimant) -> bool) -> u64 {
        self.permits.iter().filter(|it| is_holder(it.claimant)).map(|it| it.weight).sum()
    }

    /// Collects the granted permits, and checks that each connection's are in order.
    fn collect(&mut self) {
        let mut passed = Vec::new();
        self.waiting.retain_mut(|(claimant, _, acquire)| {
            let Some(permit) = poll(acquire) else {
                passed.push(*claimant);
                return true;
            };
            assert!(!passed.contains(claimant), "a request overtook one of its connection");
            self.permits.push(permit);
            false
        });
    }

    fn check(&self, semaphore: &FairSemaphore) {
        let Shared { sharing, capacity, ref division, .. } = *semaphore.0;
        let used = self.held_by(|_| true);
        let waiting = self.waiting.iter().map(|(_, weight, _)| weight).sum();
        assert_eq!(semaphore.load(), Load { used, waiting });
        assert!(used > 0 || waiting == 0, "requests wait although nothing is held");
        assert!(semaphore.0.next(&semaphore.0.state.lock()).0.is_none(), "a grant was missed");
        for user in USERS {
            let own = self.held_by(|it| it.principal == on(user).principal);
            let waits = self.waiting.iter().any(|(it, ..)| it.principal == on(user).principal);
            match sharing {
                Sharing::Brief | Sharing::Capped(_) => assert!(used <= capacity),
                Sharing::Separate => assert!(own <= capacity && (own > 0 || !waits)),
                Sharing::Held => {
                    let share = if division.is_divided() { capacity / 2 + 2 } else { 2 * capacity };
                    assert!(own <= share, "{own} of {capacity}");
                    assert!(!(waits && own == 0 && on(user).principal.is_root()), "root waits");
                }
            }
        }
        let holder = self.permits.first().map(|it| it.claimant);
        if sharing == Sharing::Held && self.permits.iter().all(|it| Some(it.claimant) == holder) {
            let is_held_up = |(claimant, ..): &(Claimant, u64, Acquire)| Some(*claimant) != holder;
            assert!(!self.waiting.iter().any(is_held_up), "one connection holds up another");
        }
    }
}

const USERS: [u64; 4] = [0, 100, 200, 900];

#[test]
fn random_requests_keep_the_bounds_and_all_end() {
    for seed in 0..64 {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let sharings = [Sharing::Brief, Sharing::Capped(5), Sharing::Separate, Sharing::Held];
        let sharing = rng.choice(sharings).unwrap();
        let division = division(rng.bool() && sharing != Sharing::Separate);
        let semaphore = FairSemaphore::with(sharing, rng.u64(16..32), rng.u64(8..64), &division);
        let mut model = Model::default();
        for step in 0.. {
            // The first user's first connection is the busiest.
            let from = if rng.bool() { 0 } else { rng.choice(USERS).unwrap() + rng.u64(..4) };
            let action = if step < 150 { rng.u8(..10) } else { 9 };
            let weight = rng.u64(1..=3);
            match action {
                0..6 => {
                    let asked = semaphore.acquire(on(from), weight);
                    model.waiting.extend(asked.map(|acquire| (on(from), weight, acquire)));
                }
                6 if !model.waiting.is_empty() => {
                    model.waiting.remove(rng.usize(..model.waiting.len()));
                }
                7 if !model.permits.is_empty() => model.permits[0].set_weight(1),
                _ if !model.permits.is_empty() => {
                    model.permits.remove(rng.usize(..model.permits.len()));
                }
                _ if step >= 150 => break,
                _ => {}
            }
            model.collect();
            model.check(&semaphore);
        }
        let state = semaphore.0.state.lock();
        assert!(state.turns.is_empty() && state.waiters.is_empty(), "seed {seed}");
        assert_eq!(state.places.total(), 0, "seed {seed}");
    }
}

#[test]
fn root_takes_its_turn_for_permits_that_come_back_soon() {
    let semaphore = FairSemaphore::capped(10, 10, 100, &division(true));
    let _light = granted(&semaphore, 1, 1).unwrap();
    let _heavy = semaphore.acquire(on(100), 10).unwrap();
    assert!(granted(&semaphore, 900, 1).is_none());
}
