//! Three processes roll between the guide's two releases, while clients deposit.

use std::{
    env,
    ffi::OsString,
    io::{self, BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    thread,
};

use quorate::{Error, RequestId};
use quorate_test_support::{Wait, wait_until};
use serde::{Deserialize, Serialize};

use super::{first, second, *};

/// The test runs its own program again with this variable, which makes that a member.
const MEMBER: &str = "QUORATE_TEST_MEMBER";
const TEST: &str = "deploys::processes::three_processes_roll_forward_and_back_under_load";
/// This variable names the program of these tests as an earlier release of the library built it.
/// The members then also roll between that library and this one.
const EARLIER_LIBRARY: &str = "QUORATE_EARLIER_TESTS";
/// The deposits between two steps, which are more than a log keeps behind a snapshot.
const DEPOSITS: u64 = 12;

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Release {
    First,
    Second,
}

#[derive(Clone, Serialize, Deserialize)]
struct Setup {
    root: std::path::PathBuf,
    addresses: Vec<String>,
    id: u64,
    release: Release,
}

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Open,
    Deposit(RequestId, String),
    Raise,
    /// Asks for the sum of all balances, and the number of notes.
    Totals,
    /// Takes a snapshot, and asks for the number of those that the member got from a leader.
    Snapshot,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Reply {
    Opened(RequestId),
    Balance(u64),
    AlreadyApplied,
    Raised,
    OlderProgram(u64),
    Totals(u64, usize),
    Installed(u64),
    Retry(String),
}

/// The parts in which the two releases differ.
trait Service: Machine<Answer = u64> + Default {
    fn deposit(account: String, version: u32) -> Self::Command;
    fn totals(&self) -> Reply;
}

impl Service for first::Ledger {
    fn deposit(account: String, _: u32) -> first::Deposit {
        first::Deposit { account, amount: 1 }
    }

    fn totals(&self) -> Reply {
        Reply::Totals(self.balances.values().sum(), 0)
    }
}

impl Service for second::Ledger {
    fn deposit(account: String, version: u32) -> second::Deposit {
        second::Deposit { account, amount: 1, note: (version >= 1).then(|| "thanks".into()) }
    }

    fn totals(&self) -> Reply {
        Reply::Totals(self.balances.values().sum(), self.notes.len())
    }
}

fn answer<S: Service>(replica: &Replica<S>, request: Request) -> Reply {
    let outcome = match request {
        Request::Open => block_on(replica.open_session()).map(Reply::Opened),
        Request::Deposit(id, account) => {
            let deposit = S::deposit(account, replica.version());
            block_on(replica.propose(&deposit).session(id)).map(Reply::Balance)
        }
        Request::Raise => block_on(replica.raise_version(1)).map(|()| Reply::Raised),
        Request::Snapshot => block_on(replica.read(|_| ()))
            .and_then(|()| block_on(replica.take_snapshot()))
            .map(|_| Reply::Installed(metric(replica, "quorate_snapshots_installed_total"))),
        Request::Totals => block_on(replica.read(S::totals)),
    };
    match outcome {
        Ok(reply) => reply,
        Err(Error::AlreadyApplied) => Reply::AlreadyApplied,
        Err(Error::OlderProgram(id)) => Reply::OlderProgram(id),
        Err(error) => Reply::Retry(error.to_string()),
    }
}

impl Setup {
    fn client_address(&self, id: u64) -> String {
        self.addresses[usize::try_from(id).unwrap() - 1].replace(":28771", ":28772")
    }

    /// Runs a member until its input is closed. The process fails if the member ends before that.
    fn serve<S: Service>(&self) {
        let members = (1..).zip(&self.addresses);
        let config = Config::founder(self.root.join(self.id.to_string()), self.id, members);
        let replica = config.snapshot_count(8).launch(S::default()).unwrap();
        let clients = TcpListener::bind(self.client_address(self.id)).unwrap();
        let served = replica.clone();
        thread::spawn(move || {
            for client in clients.incoming().map(Result::unwrap) {
                let replica = served.clone();
                thread::spawn(move || {
                    let line = BufReader::new(&client).lines().next()?.ok()?;
                    let reply = answer(&replica, serde_json::from_str(&line).ok()?);
                    (&client).write_all(&serde_json::to_vec(&reply).unwrap()).ok()
                });
            }
        });
        let stopped = replica.clone();
        thread::spawn(move || {
            io::copy(&mut io::stdin(), &mut io::sink()).unwrap();
            stopped.stop()
        });
        block_on(replica.ended());
        replica.stop().unwrap();
    }

    /// Starts a member, in this program unless `program` names another.
    fn spawn(&self, id: u64, release: Release, program: Option<&OsString>) -> Process {
        let setup = serde_json::to_string(&Self { id, release, ..self.clone() }).unwrap();
        let mut command =
            Command::new(program.map_or_else(|| env::current_exe().unwrap(), Into::into));
        command.args(["--exact", TEST, "--nocapture"]).env(MEMBER, setup);
        Process(command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap())
    }

    /// Asks these members in turn until one gives a final reply.
    fn ask(&self, members: &[u64], request: &Request) -> Reply {
        let wait = Wait::begin();
        let attempt = |id: &u64| -> Result<Reply, BoxError> {
            let mut server = TcpStream::connect(self.client_address(*id))?;
            server.write_all((serde_json::to_string(request)? + "\n").as_bytes())?;
            Ok(serde_json::from_reader(BufReader::new(server))?)
        };
        loop {
            let mut replies = members.iter().filter_map(|id| attempt(id).ok());
            if let Some(reply) = replies.find(|reply| !matches!(reply, Reply::Retry(_))) {
                return reply;
            }
            wait.pause("no member answers");
        }
    }

    /// Deposits 1 at a time into an account of its own, and repeats some requests at another
    /// member.
    fn deposit_until(&self, account: &str, is_over: &AtomicBool, total: &AtomicU64) {
        let Reply::Opened(mut id) = self.ask(&[1, 2, 3], &Request::Open) else {
            unreachable!("a session is opened")
        };
        let mut members = [1, 2, 3];
        for balance in (1..).take_while(|_| !is_over.load(SeqCst)) {
            for _ in 0..=u64::from(balance % 2 == 0) {
                members.rotate_left(1);
                let reply = self.ask(&members, &Request::Deposit(id, account.into()));
                let right = [Reply::Balance(balance), Reply::AlreadyApplied];
                assert!(right.contains(&reply), "deposit {balance} got {reply:?}");
            }
            total.fetch_add(1, SeqCst);
            id = id.next();
        }
    }
}

/// A member's process; it dies with the test.
struct Process(Child);

impl Process {
    /// Stops it, and asserts that its member had not ended by itself.
    fn stop(&mut self) {
        drop(self.0.stdin.take());
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Ends the clients, also when the test fails.
struct EndsLoad<'a>(&'a AtomicBool);

impl Drop for EndsLoad<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn three_processes_roll_forward_and_back_under_load() {
    if let Ok(setup) = env::var(MEMBER) {
        let setup: Setup = serde_json::from_str(&setup).unwrap();
        return match setup.release {
            Release::First => setup.serve::<first::Ledger>(),
            Release::Second => setup.serve::<second::Ledger>(),
        };
    }
    let cluster = Cluster::new(28771, 3);
    let addresses = (1..=3).map(|id| cluster.address(id)).collect();
    let root = cluster.root.path().to_owned();
    let setup = &Setup { root, addresses, id: 0, release: Release::First };
    let earlier = env::var_os(EARLIER_LIBRARY);
    let mut processes = [1, 2, 3].map(|id| setup.spawn(id, Release::First, earlier.as_ref()));
    let libraries = earlier.iter().flat_map(|earlier| [None, Some(earlier), None]);
    let rolls = libraries.map(|program| (Release::First, program));
    let rolls =
        rolls.chain([Release::Second, Release::First, Release::Second].map(|it| (it, None)));
    let is_over = &AtomicBool::new(false);
    let total = &AtomicU64::new(0);
    let await_deposits = || {
        let wanted = total.load(SeqCst) + DEPOSITS;
        wait_until("the clients deposit", || total.load(SeqCst) >= wanted);
    };
    thread::scope(|scope| {
        let _ends_load = EndsLoad(is_over);
        for account in ["ann", "ben", "cem"] {
            scope.spawn(move || setup.deposit_until(account, is_over, total));
        }
        await_deposits();
        for (release, program) in rolls {
            for (id, process) in (1..).zip(&mut processes) {
                assert!(matches!(setup.ask(&[id], &Request::Totals), Reply::Totals(_, 0)));
                if matches!(release, Release::Second) {
                    assert_eq!(setup.ask(&[1], &Request::Raise), Reply::OlderProgram(id));
                }
                process.stop();
                await_deposits();
                for other in (1..=3).filter(|other| *other != id) {
                    setup.ask(&[other], &Request::Snapshot);
                }
                *process = setup.spawn(id, release, program);
                wait_until("the member gets a snapshot", || {
                    setup.ask(&[id], &Request::Snapshot) != Reply::Installed(0)
                });
            }
        }
        assert_eq!(setup.ask(&[1], &Request::Raise), Reply::Raised);
        await_deposits();
    });
    let totals = [1, 2, 3].map(|id| setup.ask(&[id], &Request::Totals));
    assert!(
        matches!(totals[0], Reply::Totals(sum, 1..) if sum == total.load(SeqCst)),
        "{totals:?}"
    );
    assert!(totals.iter().all(|it| *it == totals[0]), "{totals:?}");
    processes.iter_mut().for_each(Process::stop);
}
