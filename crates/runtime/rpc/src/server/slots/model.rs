//! Leaked clients that dial again as soon as they are closed, and bystanders behind them in the
//! listen backlog.
//!
//! Whatever the leaked clients do, a bystander is accepted within a bounded time, and is never closed
//! before it has been served.

use std::{collections::VecDeque, time::Duration};

use fastrand::Rng;
use tokio::time::advance;

use super::{
    GRACE, GUESTS_MAX,
    tests::{Client, Port},
};
use crate::admission::Principal;

const TICKS_OF_GRACE: usize = 5;
const TICK: Duration = GRACE.checked_div(5).unwrap();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Act {
    /// Sends nothing.
    Silent,
    /// Logs in, and sends nothing more.
    Login,
    /// Logs in, and never gets an answer.
    StuckLogin,
    /// Logs in, and makes one call.
    Get,
    /// Logs in, and keeps a call open.
    Watch,
    /// Asks for `/livez`, and leaves.
    Probe,
}

#[derive(Clone, Copy, Debug)]
struct Caller {
    user: &'static str,
    host: [u8; 4],
    act: Act,
    /// The ticks from its acceptance to its first request, and to that request's answer.
    speaks: usize,
    answered: usize,
    dialled_at: usize,
}

#[derive(Debug)]
struct Story {
    seed: u64,
    slots: usize,
    of_address: usize,
    is_divided: bool,
    leaked: usize,
    act: Act,
    has_certificate: bool,
    /// The number of addresses of the leaked clients. The first is also the bystanders'.
    hosts: u8,
}

impl Story {
    fn draw(seed: u64, rng: &mut Rng) -> Self {
        let slots = rng.usize(40..80);
        let is_divided = rng.bool();
        let acts = [Act::Silent, Act::Login, Act::StuckLogin, Act::Get, Act::Watch];
        let act = acts[rng.usize(..acts.len())];
        Self {
            seed,
            // Without tenants, open calls that fill an address keep it.
            slots,
            of_address: if rng.u8(..3) == 0 && (is_divided || act != Act::Watch) {
                slots / 2
            } else {
                0
            },
            is_divided,
            leaked: rng.usize(slots..4 * slots),
            act,
            has_certificate: rng.bool(),
            hosts: [1, 3, 250][rng.usize(..3)],
        }
    }

    /// A third of the room turns over in each grace, or in two if the logins are stuck.
    fn wait_max(&self) -> usize {
        let graces = if self.act == Act::StuckLogin { 2 } else { 1 };
        (2 + 3 * self.leaked / self.slots) * graces * TICKS_OF_GRACE
    }
}

/// Does what `caller` does at this age of its connection. Returns whether it leaves.
fn step(story: &Story, caller: &Caller, client: &Client, age: usize) -> bool {
    if age == caller.speaks && caller.act != Act::Silent {
        client.slot.set_busy(true);
    }
    if age != caller.answered || matches!(caller.act, Act::Silent | Act::StuckLogin) {
        return false;
    }
    if matches!(caller.act, Act::Get | Act::Watch) {
        let is_served = client.ask(caller.user);
        assert!(is_served || caller.user == "red", "{caller:?} waits in {story:?}");
    }
    client.slot.set_busy(caller.act == Act::Watch);
    caller.act == Act::Probe || caller.user == "root"
}

async fn tell(story: &Story, rng: &mut Rng) -> usize {
    let port = Port::new(story.slots, story.of_address, story.is_divided);
    let leaked = (0..story.leaked).map(|_| Caller {
        user: "red",
        host: [10, 0, 0, rng.u8(..story.hosts)],
        act: story.act,
        speaks: 0,
        answered: 1,
        dialled_at: 0,
    });
    let mut backlog: VecDeque<_> = leaked.collect();
    let mut open = Vec::<(Caller, Client, usize)>::new();
    let mut bystanders = 0;
    for now in 0..30 * TICKS_OF_GRACE {
        if now % (2 * TICKS_OF_GRACE) == 1 {
            let kinds = [("root", Act::Get), ("blue", Act::Watch), ("kubelet", Act::Probe)];
            let (user, act) = kinds[now / (2 * TICKS_OF_GRACE) % 3];
            let speaks = rng.usize(..TICKS_OF_GRACE);
            let answered = speaks + rng.usize(..TICKS_OF_GRACE);
            let host = [10, 0, 0, 0];
            backlog.push_back(Caller { user, host, act, speaks, answered, dialled_at: now });
        }
        for _ in 0..story.slots {
            let Some(&caller) = backlog.front() else { break };
            let refused = port.refused();
            let arrived = port.silent(caller.host);
            let closed = close_evicted(story, &mut open, &mut backlog);
            if let Some(client) = arrived {
                backlog.pop_front();
                if story.has_certificate && caller.user == "red" {
                    client.connection.owner.note_certificate(Principal::user("red", false));
                    client.slot.charge(&client.connection);
                }
                bystanders += usize::from(caller.user != "red");
                open.push((caller, client, now));
            } else if port.refused() > refused {
                // It tries again. A full address promises no time.
                backlog.pop_front();
                backlog.push_back(Caller { dialled_at: now, ..caller });
            } else if closed == 0 {
                break;
            }
        }
        assert!(open.len() <= story.slots + GUESTS_MAX, "{story:?}");
        open.retain(|(caller, client, accepted_at)| {
            client.slot.is_evicted() || !step(story, caller, client, now - accepted_at)
        });
        close_evicted(story, &mut open, &mut backlog);
        for caller in backlog.iter().filter(|it| it.user != "red") {
            assert!(now - caller.dialled_at <= story.wait_max(), "{caller:?} waits in {story:?}");
        }
        advance(TICK).await;
    }
    bystanders
}

/// The leaked clients dial again. Only one that keeps a call open sends anything then.
fn close_evicted(
    story: &Story,
    open: &mut Vec<(Caller, Client, usize)>,
    backlog: &mut VecDeque<Caller>,
) -> usize {
    let before = backlog.len();
    for (caller, ..) in open.extract_if(.., |(_, client, _)| client.slot.is_evicted()) {
        assert_eq!(caller.user, "red", "{caller:?} is closed in {story:?}");
        let repeats = matches!(caller.act, Act::Watch | Act::StuckLogin);
        backlog.push_back(Caller { act: if repeats { caller.act } else { Act::Silent }, ..caller });
    }
    backlog.len() - before
}

#[tokio::test(start_paused = true)]
async fn bystanders_get_in_and_stay_whatever_leaked_clients_do() {
    for seed in 0..200 {
        let mut rng = Rng::with_seed(seed);
        let story = Story::draw(seed, &mut rng);
        let bystanders = tell(&story, &mut rng).await;
        assert!(bystanders >= 3, "seed {}: only {bystanders} got in", story.seed);
    }
}
