//! Sends the random requests that reach the log to one running cluster, from several clients at once, until standard input ends.
//!
//! usage: differential load SEED RANGES ENDPOINT...
//!
//! With RANGES `no`, transactions have no ranges at their top: before etcd 3.7, one that fails makes the members differ. Members may
//! die meanwhile. At the end authentication is on, and `root` has its usual password. It prints `answered=N succeeded=N`.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Result, bail, ensure};
use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request};
use tokio::task::JoinSet;
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

use crate::{
    access::{
        generate::{Accounts, ROOT, USERS, login, setup},
        lacks_token,
    },
    call::{Answer, Call, Token, send_as},
    generate::Generator,
    services::AuthCall,
};

const CLIENTS: u64 = 4;

/// A request that was lost with a leader is given up after this time.
const PATIENCE: Duration = Duration::from_secs(2);

/// The pause before the next member is asked.
const FAILOVER_PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
struct Shared {
    has_ended: AtomicBool,
    answered: AtomicU64,
    succeeded: AtomicU64,
}

struct Client {
    shared: Arc<Shared>,
    channels: Vec<Channel>,
    member: usize,
    generator: Generator,
    accounts: Accounts,
    tokens: BTreeMap<&'static str, Token>,
    keeps_ranges: bool,
}

/// Runs the load that the command line describes.
pub async fn run() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(2).collect();
    let [seed, ranges, endpoints @ ..] = &words[..] else {
        bail!("usage: differential load SEED RANGES ENDPOINT...");
    };
    ensure!(!endpoints.is_empty(), "no endpoint");
    let seed = seed.parse::<u64>()?;
    let shared = Arc::<Shared>::default();
    let mut channels = Vec::new();
    for endpoint in endpoints {
        channels.push(Endpoint::from_shared(endpoint.clone())?.connect_lazy());
    }
    let client = |number: u64| {
        let mut generator = Generator::new(seed.wrapping_mul(CLIENTS).wrapping_add(number));
        generator.has_callers = true;
        Client {
            shared: Arc::clone(&shared),
            channels: channels.clone(),
            member: number as usize % channels.len(),
            generator,
            accounts: Accounts::default(),
            tokens: BTreeMap::new(),
            keeps_ranges: ranges != "no",
        }
    };
    client(0).set_up().await;
    let running: JoinSet<()> = (0..CLIENTS).map(|number| client(number).run()).collect();
    tokio::task::spawn_blocking(|| std::io::read_to_string(std::io::stdin())).await??;
    shared.has_ended.store(true, Relaxed);
    running.join_all().await;
    client(0).set_up().await;
    println!("answered={:?} succeeded={:?}", shared.answered, shared.succeeded);
    Ok(())
}

impl Client {
    async fn set_up(&mut self) {
        for call in setup() {
            while self.ask(ROOT, &Call::Auth(call.clone())).await.is_none() {}
        }
    }

    async fn run(mut self) {
        while !self.shared.has_ended.load(Relaxed) {
            let Some((caller, call)) = self.next() else { continue };
            let Some(answer) = self.ask(caller, &call).await else { continue };
            self.generator.revision = self.generator.revision.max(answer.revision());
            if let (Call::Compact(request), Answer::Compact(_)) = (&call, &answer) {
                self.generator.compacted = request.revision;
                self.generator.revision = self.generator.revision.max(request.revision);
            }
            let is_success = u64::from(!matches!(answer, Answer::Failed { .. }));
            self.shared.succeeded.fetch_add(is_success, Relaxed);
            self.shared.answered.fetch_add(1, Relaxed);
        }
    }

    /// A caller and its request, unless that only reads.
    fn next(&mut self) -> Option<(&'static str, Call)> {
        let dice = &mut self.generator.dice;
        let caller = [ROOT, dice.one(&USERS)][dice.weighted(&[50, 50])];
        let call = match dice.weighted(&[900, 90, 10]) {
            0 => self.generator.call(),
            1 => match self.accounts.call(&mut self.generator) {
                // That crashes etcd 3.4.
                AuthCall::RoleGrantPermission(grant) if grant.perm.is_none() => return None,
                call => Call::Auth(call),
            },
            // It runs out.
            _ => Call::LeaseGrant(pb::LeaseGrantRequest { id: self.generator.lease(), ttl: 1 }),
        };
        let Call::Txn(mut txn) = call else { return call.is_write().then_some((caller, call)) };
        for ops in [&mut txn.success, &mut txn.failure] {
            ops.retain(|op| {
                self.keeps_ranges || !matches!(op.request, Some(Request::RequestRange(_)))
            });
        }
        Some((caller, Call::Txn(txn)))
    }

    /// Asks once more after a login, if the token was refused. `None`: the member gave no answer.
    async fn ask(&mut self, caller: &'static str, call: &Call) -> Option<Answer> {
        let token = self.tokens.get(caller).cloned().unwrap_or_default();
        let answer = self.send(token, call.clone()).await?;
        if !lacks_token(&answer) {
            return Some(answer);
        }
        let token = match self.send(Token::default(), Call::Auth(login(caller))).await? {
            Answer::Token(answer) => Token::of(&answer.token),
            _ => Token::default(),
        };
        self.tokens.insert(caller, token.clone());
        self.send(token, call.clone()).await
    }

    async fn send(&mut self, token: Token, call: Call) -> Option<Answer> {
        let sent = send_as(&self.channels[self.member], token, call);
        match tokio::time::timeout(PATIENCE, sent).await {
            Ok(Answer::Shown(text)) if text.starts_with("Status") => {}
            Ok(Answer::Failed { code: Code::Unavailable, .. }) | Err(_) => {}
            Ok(answer) => return Some(answer),
        }
        self.member = (self.member + 1) % self.channels.len();
        tokio::time::sleep(FAILOVER_PAUSE).await;
        None
    }
}
