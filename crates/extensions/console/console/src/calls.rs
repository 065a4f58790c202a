//! The calls that a browser can make. The client API has already authenticated the caller, unless
//! authentication is off.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_cli_common::lacks;
use quorate_etcd_api::{ConsoleVisitor, backend::Backend, errors::EtcdError};
use quorate_etcd_kv::auth::Privilege;
use quorate_etcd_server::invariants::{Ruling, judge};
use serde::Deserialize;
use serde_json::{Value, json};
use serde_saphyr::granit_parser::{Parser, options};
use tokio::task::spawn_blocking;
use tonic::Status;

use crate::{Console, StoreCall, member::Question};

/// The most characters of a parser's error that are returned. It may quote all its input, escaped.
pub const COMPLAINT_CHARS_MAX: usize = 300;

/// The body of `POST /ui/api`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    /// All members, and the caller's own rights.
    Cluster,
    /// The live check of the invariants.
    Invariants,
    /// The timeline of events.
    Events,
    /// The support bundle.
    SupportBundle,
    /// A question to the member with this id.
    Ask { member: String, question: Question },
    /// Checks this text's YAML syntax, since browsers have no parser for it.
    CheckYaml(String),
    /// Decodes the values, or plans the undo, that the browser sends.
    Values(crate::values::ValuesCall),
    /// Transfers leadership to the member with this id.
    MoveLeader { to: String },
    /// A call about the consensus mode.
    Consensus(crate::ConsensusCall),
    /// The stores with their load.
    Stores,
    /// The sites, their grants and their backlogs.
    Sites,
    /// A page of regions.
    Regions(Value),
    /// The locks in the regions from this region key on.
    Locks { from: String },
    /// A call of one of placement's routes. With a body it is a change.
    Placement { route: String, body: Option<Value> },
}

impl Call {
    fn parse(body: &[u8]) -> Result<Self, Status> {
        serde_json::from_slice(body).map_err(|error| {
            let why = error.to_string();
            Status::invalid_argument(format!("invalid console call: {why:.COMPLAINT_CHARS_MAX$}"))
        })
    }

    /// Keys, client names and all changes need the `root` role, or else [`Self::privilege`].
    fn needs_root(&self) -> bool {
        match self {
            Self::Cluster
            | Self::Events
            | Self::Invariants
            | Self::CheckYaml(_)
            | Self::Values(_)
            | Self::Stores => false,
            Self::Ask { question, .. } => question.needs_root(),
            Self::Consensus(call) => call.needs_root(),
            Self::MoveLeader { .. }
            | Self::Regions(_)
            | Self::Locks { .. }
            | Self::Sites
            | Self::SupportBundle
            | Self::Placement { .. } => true,
        }
    }

    /// The built-in role that may make the call in place of `root`.
    fn privilege(&self) -> Option<Privilege> {
        if let Self::Ask { question, .. } = self {
            return question.privilege();
        }
        matches!(self, Self::MoveLeader { .. }).then_some(Privilege::Maintenance)
    }

    /// Whether the call needs a read barrier. Regions may still serve a member that is cut off from
    /// etcd's majority, and so has not learned that authentication was turned on. It must neither
    /// read their keys nor change them.
    fn needs_majority(&self) -> bool {
        matches!(self, Self::Locks { .. } | Self::Placement { body: Some(_), .. })
    }
}

pub(crate) fn member_id(text: &str) -> Result<u64, Status> {
    let unknown = |_| Status::invalid_argument("a member id must be a hexadecimal number");
    u64::from_str_radix(text, 16).map_err(unknown)
}

/// Whether the caller is `root` or has a built-in role with this privilege, in this member's state.
fn holds(handle: &impl Backend, visitor: &ConsoleVisitor, privilege: Privilege) -> bool {
    let reader = handle.reader();
    let access = reader.access(visitor.caller.as_ref());
    visitor.is_root || access.is_ok_and(|access| access.privilege(privilege).is_ok())
}

/// The caller's own permissions, as `user get` and `role get` would show them. Pages use them to
/// offer only allowed actions; the gateway enforces them.
pub(crate) fn rights(handle: &impl Backend, visitor: &ConsoleVisitor) -> Value {
    let reader = handle.reader();
    let auth = reader.auth();
    let roles = visitor.user.iter().filter_map(|name| auth.user(name)).flat_map(|user| &user.roles);
    let granted = roles.filter_map(|role| auth.permissions(role)).flatten();
    // `perm_type()` gives READ for a type that etcd does not have, such as that of a TiKV grant.
    let of_etcd = granted.filter(|granted| i32::from(granted.perm_type()) == granted.perm_type);
    let permissions = of_etcd.map(|granted| {
        json!({
            "kind": granted.perm_type().as_str_name(),
            "key": BASE64_STANDARD.encode(&granted.key),
            "range_end": BASE64_STANDARD.encode(&granted.range_end),
        })
    });
    let held = Privilege::ALL.into_iter().filter(|privilege| holds(handle, visitor, *privilege));
    let built_in =
        Privilege::ALL.into_iter().filter(|privilege| auth.is_built_in(privilege.role()));
    json!({
        "user": visitor.user,
        "is_root": visitor.is_root,
        "permissions": permissions.collect::<Value>(),
        "privileges": held.map(Privilege::role).collect::<Value>(),
        "built_in_roles": built_in.map(Privilege::role).collect::<Value>(),
    })
}

/// Logs a line in the format of the API's audit log.
pub(crate) fn audit(visitor: &ConsoleVisitor, subject: &str, outcome: &Result<Value, Status>) {
    let user = visitor.user.as_deref();
    let error = outcome.as_ref().err().map(Status::message);
    let subject = format!("{subject:.COMPLAINT_CHARS_MAX$}");
    let remote = visitor.remote.map(tracing::field::display);
    tracing::info!(method = "Console", user, remote, subject, error, "audit");
}

impl Console {
    pub(crate) async fn answer(
        self: &Arc<Self>,
        visitor: &ConsoleVisitor,
        body: &[u8],
    ) -> Result<Value, Status> {
        let user = visitor.user.as_deref();
        let call = Call::parse(body)?;
        let privilege = call.privilege();
        let is_allowed = privilege.map_or(visitor.is_root, |it| holds(&self.handle, visitor, it));
        if call.needs_root() && !is_allowed {
            return Err(EtcdError::PermissionDenied.into());
        }
        // Awaited only when the call leaves the queue, since the role may be revoked while it
        // waits.
        let confirmed = {
            let handle = self.handle.clone();
            let caller = visitor.caller.clone();
            let needs_root = call.needs_root();
            let needs_majority = call.needs_majority();
            async move {
                if needs_majority {
                    handle.read_barrier().await?;
                }
                match privilege {
                    Some(privilege) => handle.confirm(caller.as_ref(), privilege).await,
                    None if needs_root => handle.confirm_root(caller.as_ref()).await,
                    None => Ok(()),
                }
            }
        };
        match call {
            Call::Cluster => {
                let cluster = self.cluster().await?;
                Ok(json!({ "cluster": cluster, "visitor": rights(&self.handle, visitor) }))
            }
            Call::Invariants => {
                let check = Arc::clone(self).invariants(visitor.clone());
                self.turns.invariant_checks.turn(user, check).await?
            }
            Call::Events => self.turns.timelines.turn(user, Arc::clone(self).timeline()).await?,
            Call::SupportBundle => {
                let gather = Arc::clone(self).support_bundle(visitor.clone());
                let outcome = self.turns.bundles.turn(user, gather).await?;
                audit(visitor, "support-bundle", &outcome);
                outcome
            }
            // A browser could put any user into this question.
            Call::Ask { question: Question::HandOver { .. }, .. } => {
                Err(Status::invalid_argument("use the move_leader call to transfer leadership"))
            }
            Call::Ask { member, question } => {
                let id = member_id(&member)?;
                let console = Arc::clone(self);
                let ask = async move {
                    confirmed.await?;
                    console.ask(id, question).await.map_err(Status::unavailable)
                };
                self.turns.questions.turn(user, ask).await?
            }
            Call::Sites => {
                confirmed.await?;
                let absent = || Status::unimplemented(lacks("the Sites page", "sites"));
                self.views.sites.as_ref().ok_or_else(absent)?.sites()
            }
            Call::Consensus(call) => {
                let answer = Arc::clone(self).answer_consensus(call, visitor.clone());
                let act = async move {
                    confirmed.await?;
                    answer.await
                };
                self.turns.consensus_calls.turn(user, act).await?
            }
            Call::Values(call) => call.answer(&self.handle, &self.turns, user).await,
            Call::CheckYaml(text) => {
                let check = async move { spawn_blocking(move || yaml_problem(&text)).await };
                let problem = self.turns.yaml_checks.turn(user, check).await?;
                let problem =
                    problem.map_err(|_| Status::internal("the YAML check did not finish"))?;
                Ok(json!({ "problem": problem }))
            }
            Call::MoveLeader { to } => {
                let to = member_id(&to)?;
                let console = Arc::clone(self);
                let visitor = visitor.clone();
                let act = async move {
                    confirmed.await?;
                    let outcome = console.move_leader(visitor.caller.clone(), to).await;
                    audit(&visitor, &format!("move-leader {to:x}"), &outcome);
                    outcome
                };
                self.turns.actions.turn(user, act).await?
            }
            Call::Stores => {
                self.turns.store_reads.turn(user, self.store()?.answer(StoreCall::Stores)).await?
            }
            Call::Regions(query) => {
                let store = self.store()?;
                let read = async move {
                    confirmed.await?;
                    store.answer(StoreCall::Regions(query)).await
                };
                self.turns.store_reads.turn(user, read).await?
            }
            Call::Locks { from } => {
                let store = self.store()?;
                let read = async move {
                    confirmed.await?;
                    store.answer(StoreCall::Locks(from)).await
                };
                self.turns.store_reads.turn(user, read).await?
            }
            Call::Placement { route, body } => {
                let store = self.store()?;
                let visitor = visitor.clone();
                let change = body.as_ref().map(|body| format!("{route} {body}"));
                let line =
                    if change.is_some() { &self.turns.actions } else { &self.turns.store_reads };
                let act = async move {
                    confirmed.await?;
                    let outcome = store.answer(StoreCall::Placement { route, body }).await;
                    change.inspect(|change| audit(&visitor, change, &outcome));
                    outcome
                };
                line.turn(user, act).await?
            }
        }
    }

    async fn invariants(self: Arc<Self>, visitor: ConsoleVisitor) -> Result<Value, Status> {
        let mut survey = self.handle.survey().await;
        if holds(&self.handle, &visitor, Privilege::Monitoring) {
            match self.handle.confirm(visitor.caller.as_ref(), Privilege::Monitoring).await {
                Ok(()) => self.handle.add_hashes(&mut survey).await,
                Err(error) => {
                    survey.hashes_missing.push(format!("the role is not confirmed: {error}"));
                }
            }
        } else {
            let why = "hashing the state needs the role root or builtin:monitoring";
            survey.hashes_missing.push(why.into());
        }
        if survey.members.is_empty() {
            return Err(Status::unavailable(survey.missing.join("; ")));
        }
        let row = |(name, ruling): &(&str, Ruling)| {
            let (verdict, why) = ruling.words();
            json!({ "name": name, "verdict": verdict, "why": why })
        };
        let invariants: Value = judge(&survey).iter().map(row).collect();
        Ok(json!({ "invariants": invariants, "members": survey.members.len() }))
    }
}

/// Checks the syntax only. Building values would copy the content of anchors and keys once per
/// nesting level, which can take thousands of times the text's size.
pub(crate) fn yaml_problem(text: &str) -> Option<String> {
    let options = options! { emit_comments: false };
    let error = Parser::new_from_str_with_options(text, options).find_map(Result::err)?;
    let at = error.marker();
    let why = error.info();
    Some(format!("line {} column {}: {why:.COMPLAINT_CHARS_MAX$}", at.line(), at.col() + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yaml_is_checked_without_building_its_values() {
        let nested_anchors = "&a [".repeat(60) + &"a,".repeat(30_000) + &"]".repeat(60);
        let comments = format!("a:\n{}  - b", "  # c\n".repeat(500));
        for valid in [&nested_anchors, &comments, "a: .inf", "a: !!binary /w==", "\u{feff}a: 1", ""]
        {
            assert_eq!(yaml_problem(valid), None, "{valid:.40}");
        }
        for wrong in ["a: [1", "a: *nowhere", &"[".repeat(5000), &"- ".repeat(5000)] {
            assert!(yaml_problem(wrong).is_some(), "{wrong:.40}");
        }
        assert_eq!(yaml_problem("a\n---\nb: 'c").unwrap(), "line 3 column 4: unclosed quote");
    }

    #[test]
    fn locks_and_changes_of_placement_need_the_majority() {
        let needs =
            |call: Value| Call::parse(call.to_string().as_bytes()).unwrap().needs_majority();
        let route = "quorate/stores/4/drain";
        assert!(needs(json!({ "locks": { "from": "" } })));
        assert!(needs(json!({ "placement": { "route": route, "body": {} } })));
        assert!(!needs(json!({ "placement": { "route": route } })) && !needs(json!("stores")));
    }

    #[test]
    fn built_in_roles_open_no_call_that_shows_keys_or_names_another_user() {
        let privilege = |call: Value| Call::parse(call.to_string().as_bytes()).unwrap().privilege();
        let ask = |question: Value| json!({ "ask": { "member": "1", "question": question } });
        assert_eq!(privilege(ask(json!("settings"))), Some(Privilege::Monitoring));
        assert_eq!(
            privilege(json!({ "move_leader": { "to": "1" } })),
            Some(Privilege::Maintenance)
        );
        let hand_over = ask(json!({ "hand_over": { "to": 1, "caller": ["root", 1] } }));
        for call in [hand_over, ask(json!("lock_waits")), json!({ "regions": {} })] {
            assert_eq!(privilege(call), None);
        }
    }

    #[test]
    fn a_malformed_call_is_not_sent_back_whole() {
        let body = json!({ "ask": "\x7f".repeat(10_000) }).to_string();
        let refusal = Call::parse(body.as_bytes()).unwrap_err();
        assert!(refusal.message().len() < 2 * COMPLAINT_CHARS_MAX);
    }
}
