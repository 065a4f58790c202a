//! The second part of a run: every request has a caller, while users, roles and permissions change and authentication goes on
//! and off. Locks and elections are asked here too.
//!
//! Tokens are kept until they are refused, so those of deleted users and changed passwords are shown as well.
//!
//! JSON web tokens are swapped: each server is shown those that the other one has signed. They are fetched anew after each change of
//! users or roles, which makes them void in etcd alone.

pub mod generate;

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Result, bail};
use quorate_etcd_proto::{etcdserverpb as pb, mvccpb::KeyValue, v3lockpb::UnlockRequest};
use tonic::{Code, transport::Channel};

use crate::{
    INTERVAL, Run,
    call::{Answer, Call, Token, send_as},
    services::{AuthCall, TurnCall},
};
use generate::{Accounts, LINES, ROOT, USERS, login};

/// Callers that are no users.
const NOBODY: &str = "(no token)";
const FORGER: &str = "(a bad token)";

/// How often it is looked at whether somebody waits in a line.
const LINE_PAUSE: Duration = Duration::from_millis(5);

/// The run, with its callers.
pub struct Access<'a> {
    run: &'a mut Run,
    accounts: Accounts,
    /// By caller: for the left side and the right.
    tokens: BTreeMap<String, [Token; 2]>,
    /// The member of the right side that is asked: it has applied everything.
    member: usize,
    /// How often users other than root were served, were denied, and anybody waited for a turn.
    served: u64,
    denied: u64,
    waited: u64,
}

impl<'a> Access<'a> {
    /// Goes on where the first part ended.
    pub fn new(run: &'a mut Run) -> Self {
        run.generator.has_callers = true;
        let tokens = [(FORGER.to_owned(), [Token::of("forged.1"), Token::of("forged.1")])].into();
        let accounts = Accounts::default();
        Self { run, accounts, tokens, member: 0, served: 0, denied: 0, waited: 0 }
    }

    /// Sends all its requests.
    pub async fn all(&mut self) -> Result<()> {
        let end = self.run.requests + self.run.options.access_requests;
        for call in generate::setup() {
            self.ask(NOBODY, Call::Auth(call)).await;
        }
        let mut steps = 0;
        while self.run.requests < end && self.run.differences < self.run.options.differences_max {
            if steps % INTERVAL == 0 {
                // After some 8,000 of these requests the crate h2 ends its connection to etcd with `too_many_data_frames` (seed 4).
                self.run.left.connect();
                self.ask_as_root(Call::HashKv(0)).await;
            }
            self.step().await?;
            steps += 1;
        }
        self.ask_as_root(Call::Auth(AuthCall::Disable)).await;
        println!("served={} denied={} waited={}", self.served, self.denied, self.waited);
        Ok(())
    }

    async fn step(&mut self) -> Result<()> {
        let generator = &mut self.run.generator;
        let dice = &mut generator.dice;
        let mut caller = [ROOT, dice.one(&USERS), NOBODY, FORGER][dice.weighted(&[20, 70, 6, 4])];
        let call = match dice.weighted(&[55, 25, 6, 3, 8, 3]) {
            0 => self.run.release.supported(generator.call()),
            1 => {
                caller = dice.one(&[ROOT, ROOT, caller]);
                Call::Auth(self.accounts.call(generator))
            }
            2 => {
                let (key, range_end) = generator.bounds();
                Call::CreateWatch(pb::WatchCreateRequest { key, range_end, ..Default::default() })
            }
            3 => Call::Admin(generate::admin(generator)),
            4 => return self.turn(caller).await,
            _ => {
                self.change_member().await;
                return Ok(());
            }
        };
        let answer = self.ask(caller, call).await;
        if lacks_token(&answer) && ![NOBODY, FORGER].contains(&caller) {
            self.ask(NOBODY, Call::Auth(login(caller))).await;
        }
        Ok(())
    }

    /// A member judges callers by what it has applied, as in etcd, so it catches up before it is asked.
    async fn change_member(&mut self) {
        self.member = self.run.generator.dice.below(self.run.options.nodes);
        self.ask(NOBODY, Call::Auth(AuthCall::Status)).await;
    }

    async fn turn(&mut self, caller: &str) -> Result<()> {
        let name = self.run.generator.dice.one(&LINES);
        let line = match self.ask_as_root(line(name)).await {
            Answer::Range(line) => line,
            other => bail!("root can't read {name}: {other:?}"),
        };
        let holder = line.kvs.first();
        let options = &self.run.options;
        let observes = self.run.requests > options.requests + options.access_requests * 4 / 5;
        let call = generate::turn(&mut self.run.generator, name, holder, observes);
        let lease = call.lease();
        let call = Call::Turn(call);
        let [left, right] = self.sides(caller);
        let [left_root, right_root] = self.sides(ROOT);
        let ((left, waited), (right, _)) = tokio::join!(
            left.send_in_line(&call, &left_root, name, holder),
            right.send_in_line(&call, &right_root, name, holder)
        );
        self.waited += u64::from(waited);
        self.judge(caller, &call, &left, right);
        // etcd may have renewed the lease on the way.
        if let Some(id) = lease {
            self.ask_as_root(Call::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id })).await;
        }
        Ok(())
    }

    async fn ask_as_root(&mut self, call: Call) -> Answer {
        let answer = self.ask(ROOT, call.clone()).await;
        if !lacks_token(&answer) {
            return answer;
        }
        self.ask(NOBODY, Call::Auth(login(ROOT))).await;
        self.ask(ROOT, call).await
    }

    fn has_web_tokens(&self) -> bool {
        self.run.options.auth_token.starts_with("jwt")
    }

    /// Logs in where a web token is missing, and asks.
    async fn ask(&mut self, caller: &str, call: Call) -> Answer {
        if self.has_web_tokens() && caller != NOBODY && !self.tokens.contains_key(caller) {
            self.ask_both(NOBODY, Call::Auth(login(caller))).await;
        }
        let is_change = matches!(&call, Call::Auth(call) if call.is_change());
        let answer = self.ask_both(caller, call).await;
        if self.has_web_tokens() && is_change && !matches!(answer, Answer::Failed { .. }) {
            self.tokens.retain(|caller, _| caller == FORGER);
        }
        answer
    }

    /// Asks both sides; gives etcd's answer.
    async fn ask_both(&mut self, caller: &str, call: Call) -> Answer {
        let [left, right] = self.sides(caller);
        let (left, right) = tokio::join!(left.send(call.clone()), right.send(call.clone()));
        if let (
            Call::Auth(AuthCall::Authenticate(user)),
            Answer::Token(left),
            Answer::Token(right),
        ) = (&call, &left, &right)
        {
            let shown = if self.has_web_tokens() { [right, left] } else { [left, right] };
            self.tokens.insert(user.name.clone(), shown.map(|answer| Token::of(&answer.token)));
        }
        self.judge(caller, &call, &left, right);
        left
    }

    fn judge(&mut self, caller: &str, call: &Call, left: &Answer, right: Answer) {
        self.run.requests += 1;
        self.run.judge(call, &format!("of {caller} at member {}", self.member), left, right);
        match left {
            Answer::Failed { code, .. } => {
                self.denied += u64::from(*code == Code::PermissionDenied)
            }
            _ => self.served += u64::from(USERS.contains(&caller)),
        }
    }

    fn sides(&self, caller: &str) -> [Side; 2] {
        let [left, right] = self.tokens.get(caller).cloned().unwrap_or_default();
        [
            Side { channel: self.run.left.channels[0].clone(), token: left },
            Side { channel: self.run.right.channels[self.member].clone(), token: right },
        ]
    }
}

/// One caller at one server.
struct Side {
    channel: Channel,
    token: Token,
}

impl Side {
    async fn send(&self, call: Call) -> Answer {
        send_as(&self.channel, self.token.clone(), call).await
    }

    /// Sends `call`; if it joins the line behind `holder`, `root` ends that one's turn. Gives whether it did.
    async fn send_in_line(
        &self,
        call: &Call,
        root: &Self,
        name: &str,
        holder: Option<&KeyValue>,
    ) -> (Answer, bool) {
        let mut answer = std::pin::pin!(self.send(call.clone()));
        let Some(holder) = holder else { return (answer.await, false) };
        loop {
            if let Ok(answer) = tokio::time::timeout(LINE_PAUSE, &mut answer).await {
                return (answer, false);
            }
            if matches!(root.send(line(name)).await, Answer::Range(line) if line.count > 1) {
                let unlock = UnlockRequest { key: holder.key.clone() };
                root.send(Call::Turn(TurnCall::Unlock(unlock))).await;
                return (answer.await, true);
            }
        }
    }
}

/// Reads the keys of a lock or an election.
fn line(name: &str) -> Call {
    let key = format!("{name}/").into();
    let range_end = format!("{name}0").into();
    Call::Range(pb::RangeRequest { key, range_end, ..Default::default() })
}

/// Whether a new login may help.
pub fn lacks_token(answer: &Answer) -> bool {
    let Answer::Failed { code, message } = answer else { return false };
    *code == Code::Unauthenticated
        || message.ends_with("user name is empty")
        || message.ends_with("invalid auth token")
}
