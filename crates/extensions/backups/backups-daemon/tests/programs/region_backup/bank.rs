//! Backups of a bank whose clients keep transferring, while its regions change.

use std::{
    fs::File,
    sync::{
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
        mpsc,
    },
    thread,
};

use quorate_test_support::{PATIENCE, wait_until};
use quorate_tikv_proto::pdpb;
use rustix::process::Signal;

use super::cluster::{Client, Cluster};
use crate::process::text;

pub(super) const ACCOUNTS: usize = 120;
pub(super) const BALANCE: i64 = 100;

pub(super) fn account(number: usize) -> String {
    format!("a{:03}", number % ACCOUNTS)
}

#[derive(Default)]
pub(super) struct Bank {
    transfers: AtomicUsize,
    is_closed: AtomicBool,
}

/// Ends the transfers, also when the test fails.
pub(super) struct Closes<'b>(pub(super) &'b Bank);

impl Drop for Closes<'_> {
    fn drop(&mut self) {
        self.0.is_closed.store(true, SeqCst);
    }
}

impl Bank {
    /// Transfers between accounts that are far apart, so that a backup reads them at different
    /// times.
    pub(super) fn run(&self, client: &Client, teller: usize) {
        for step in (teller..).step_by(7).take_while(|_| !self.is_closed.load(SeqCst)) {
            let is_done = transfer(client, &account(step), &account(step + ACCOUNTS / 2));
            self.transfers.fetch_add(is_done.is_some().into(), SeqCst);
        }
    }

    pub(super) fn goes_on(&self) {
        let wanted = self.transfers.load(SeqCst) + 10;
        wait_until("transfers go on", || self.transfers.load(SeqCst) >= wanted);
    }
}

fn transfer(client: &Client, from: &str, to: &str) -> Option<()> {
    let txn = client.begin(from, 3000);
    let start = txn.start_version;
    let balance = |key| client.get(key, start).ok()??.parse::<i64>().ok();
    let debited = balance(from)? - start.cast_signed() % 9 - 1;
    let credited = balance(to)?;
    let credited = credited + start.cast_signed() % 9 + 1;
    let is_prepared = client.prewrite(&txn, from, &debited.to_string())
        && client.prewrite(&txn, to, &credited.to_string());
    let commit = client.now();
    if is_prepared && client.finish(from, start, commit).is_ok() {
        return client.finish(to, start, commit).ok();
    }
    client.finish(from, start, 0).and_then(|()| client.finish(to, start, 0)).unwrap();
    None
}

/// Restores into a new cluster of one, and returns the balances.
fn restored(file: &str) -> Vec<i64> {
    let target = Cluster::start(1, "");
    target.ctl(&format!("region backup restore {file}")).unwrap();
    assert!(target.region_at("a060").is_some(), "the regions are not split beforehand");
    let client = target.client();
    let now = client.now();
    let balance = |number| client.get(&account(number), now).unwrap().unwrap().parse().unwrap();
    (0..ACCOUNTS).map(balance).collect()
}

/// Requests the current time as the safe point, and returns the resulting one.
pub(super) fn advance_safe_point(client: &Client) -> u64 {
    let request = pdpb::UpdateGcSafePointRequest {
        header: client.inner.pd().header(),
        safe_point: client.now(),
    };
    let answer: pdpb::UpdateGcSafePointResponse = client.pd("/pdpb.PD/UpdateGCSafePoint", &request);
    answer.new_safe_point
}

#[test]
fn backup_under_transfers_splits_merges_and_a_kill_restores_the_total() {
    let mut source = Cluster::start(3, "");
    let client = source.client();
    let bank = &Bank::default();
    let endpoints = &source.endpoints.clone();
    client.put_all(&(0..ACCOUNTS).map(account).collect::<Vec<_>>(), &BALANCE.to_string());
    source.ctl_at_last("region split a060 a090");
    let plain = source.path("plain");
    let eventful = source.path("eventful");
    let (timestamp, held) = thread::scope(|scope| {
        let _closes = Closes(bank);
        for teller in 0..3 {
            scope.spawn(move || bank.run(&Client::new(endpoints), teller));
        }
        bank.goes_on();
        source.ctl(&format!("region backup save {}", text(&plain))).unwrap();

        // This backup stops after each batch, until the cluster has changed under it.
        let (paused, pauses) = mpsc::channel();
        let (resume, resumed) = mpsc::channel::<()>();
        let mut file = File::create(&eventful).unwrap();
        let backup = scope.spawn(move || {
            let client = Client::new(endpoints);
            let pause = |bytes| {
                if bytes > 0 && paused.send(()).is_ok() {
                    let _ = resumed.recv();
                }
            };
            client.runtime.block_on(quorate_tikv_backup::save(&client.inner, &mut file, &pause))
        });
        let meanwhile = |change: &mut dyn FnMut()| {
            pauses.recv_timeout(PATIENCE).unwrap();
            change();
            bank.goes_on();
            resume.send(()).unwrap();
        };
        let mut held = 0;
        meanwhile(&mut || {
            source.ctl_at_last("region split a020 a030 a040 a075");
            held = advance_safe_point(&client);
        });
        meanwhile(&mut || {
            let [from, into] = ["a030", "a020"].map(|key| source.region_at(key).unwrap());
            source.ctl_at_last(&format!("region merge {} {}", from["id"], into["id"]));
        });
        for store in [2, 3] {
            meanwhile(&mut || {
                let id = source.region_at("a075").unwrap()["id"].clone();
                source.ctl_at_last(&format!("region transfer-leader {id} {store}"));
            });
        }
        meanwhile(&mut || {
            source.members.remove(0).end(Signal::KILL);
        });
        drop(resume);
        (backup.join().unwrap().unwrap().contents.timestamp, held)
    });
    assert_eq!(held, timestamp, "the backup does not hold the safe point");
    assert!(advance_safe_point(&client) > timestamp, "the backup does not release the safe point");
    let [plain, eventful] = [plain, eventful].map(|file| restored(text(&file)));
    for balances in [&plain, &eventful] {
        assert_eq!(balances.iter().sum::<i64>(), BALANCE * i64::try_from(ACCOUNTS).unwrap());
        assert!(balances.iter().any(|balance| *balance != BALANCE));
    }
}
