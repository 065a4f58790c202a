//! Makes up changes of users and roles, and what is asked of locks and elections.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_etcd_proto::{
    authpb::{Permission, UserAddOptions},
    etcdserverpb as pb,
    mvccpb::KeyValue,
    v3electionpb as election, v3lockpb as lock,
};

use crate::{
    generate::Generator,
    services::{AdminCall, AuthCall, TurnCall},
};

/// The user whose password never changes, so that the test always gets in.
pub const ROOT: &str = "root";

/// The other users.
pub const USERS: [&str; 3] = ["ann", "bob", "cy"];

/// Names of locks and elections. No permission begins or ends among the keys of one.
pub const LINES: [&str; 3] = ["a/line", "b/line", "b/1line"];

const ROLES: [&str; 3] = ["r1", "r2", "r3"];

const PASSWORD: &str = "secret";

/// Permissions that are remembered, to be granted again and revoked.
const GRANTS_KEPT: usize = 12;

/// Asks for a token with the usual password.
pub fn login(name: &str) -> AuthCall {
    AuthCall::Authenticate(pb::AuthenticateRequest { name: name.into(), password: PASSWORD.into() })
}

/// Each user with a role, and authentication on.
pub fn setup() -> impl Iterator<Item = AuthCall> {
    let account = |(user, role): (&str, &str)| {
        let name = user.into();
        let password = PASSWORD.into();
        [
            AuthCall::UserAdd(pb::AuthUserAddRequest { name, password, ..Default::default() }),
            AuthCall::RoleAdd(pb::AuthRoleAddRequest { name: role.into() }),
            AuthCall::UserGrantRole(pb::AuthUserGrantRoleRequest {
                user: user.into(),
                role: role.into(),
            }),
        ]
    };
    USERS.into_iter().zip(ROLES).chain([(ROOT, ROOT)]).flat_map(account).chain([AuthCall::Enable])
}

/// Makes requests to the Auth service.
#[derive(Debug, Default)]
pub struct Accounts {
    grants: Vec<(String, Bytes, Bytes)>,
    /// The one end that is granted with a role and a key: among several, etcd may add a permission where it should replace one.
    ends: BTreeMap<(String, Bytes), Bytes>,
}

impl Accounts {
    /// The next one. More is added than deleted, so that most users may do something most of the time.
    pub fn call(&mut self, generator: &mut Generator) -> AuthCall {
        let dice = &mut generator.dice;
        let name = [ROOT, dice.one(&USERS), ""][dice.weighted(&[25, 72, 3])].to_owned();
        let root_weight = if name == ROOT { 150 } else { 3 };
        let role = [ROOT, dice.one(&ROLES), ""][dice.weighted(&[root_weight, 95, 2])].to_owned();
        let is_odd = name != ROOT && dice.percent(12);
        let password = if is_odd { dice.one(&["other", ""]) } else { PASSWORD }.to_owned();
        match dice.weighted(&[8, 1, 4, 6, 12, 6, 2, 2, 4, 16, 5, 8, 8, 2, 2, 20, 10]) {
            0 => AuthCall::Enable,
            1 => AuthCall::Disable,
            2 => AuthCall::Status,
            3 => AuthCall::Authenticate(pb::AuthenticateRequest { name, password }),
            4 => {
                let options = dice.percent(50).then_some(UserAddOptions { no_password: is_odd });
                AuthCall::UserAdd(pb::AuthUserAddRequest {
                    name,
                    password,
                    options,
                    ..Default::default()
                })
            }
            5 => AuthCall::UserGet(pb::AuthUserGetRequest { name }),
            6 => AuthCall::UserList,
            7 => AuthCall::UserDelete(pb::AuthUserDeleteRequest { name }),
            8 => AuthCall::UserChangePassword(pb::AuthUserChangePasswordRequest {
                name,
                password,
                ..Default::default()
            }),
            9 => AuthCall::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name, role }),
            10 => AuthCall::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role }),
            11 => AuthCall::RoleAdd(pb::AuthRoleAddRequest { name: role }),
            12 => AuthCall::RoleGet(pb::AuthRoleGetRequest { role }),
            13 => AuthCall::RoleList,
            14 => AuthCall::RoleDelete(pb::AuthRoleDeleteRequest { role }),
            15 => self.grant(generator, role),
            _ => {
                let (role, key, range_end) = self.range(generator, role, 90);
                AuthCall::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
                    role,
                    key,
                    range_end,
                })
            }
        }
    }

    fn grant(&mut self, generator: &mut Generator, role: String) -> AuthCall {
        let (name, key, end) = self.range(generator, role, 15);
        let range_end = self.ends.entry((name.clone(), key.clone())).or_insert(end).clone();
        self.grants.insert(0, (name.clone(), key.clone(), range_end.clone()));
        self.grants.truncate(GRANTS_KEPT);
        let perm_type = generator.dice.one(&[0, 1, 2, 2]);
        let perm = generator.dice.percent(98).then_some(Permission { perm_type, key, range_end });
        AuthCall::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm })
    }

    /// A role and a range: with the likelihood `known` those of an earlier grant.
    fn range(&self, generator: &mut Generator, role: String, known: u64) -> (String, Bytes, Bytes) {
        if !self.grants.is_empty() && generator.dice.percent(known) {
            return self.grants[generator.dice.below(self.grants.len())].clone();
        }
        let (key, range_end) = generator.bounds();
        (role, key, range_end)
    }
}

/// A request about the line `name`, in which it is `holder`'s turn.
///
/// Nobody waits in a line once the run `observes`: an observer that leaves at once may leave etcd's inner watch stream open with its own
/// token, by which etcd then judges the next one who waits.
pub fn turn(
    generator: &mut Generator,
    name: &'static str,
    holder: Option<&KeyValue>,
    observes: bool,
) -> TurnCall {
    let name = Bytes::from(name);
    let value = generator.value();
    let (key, rev, held_by) = match holder {
        Some(holder) => (holder.key.clone(), holder.create_revision, holder.lease),
        None => ([&name[..], b"/1"].concat().into(), 1, 1),
    };
    // Not the holder's own lease: Quorate writes its key again, and etcd does not.
    let lease = generator.lease();
    let lease = lease + i64::from(lease == held_by);
    let dice = &mut generator.dice;
    let rev = rev + i64::from(dice.percent(20));
    let leader = election::LeaderKey { name: name.clone(), key: key.clone(), rev, lease: held_by };
    let leader = dice.percent(95).then_some(leader);
    // Without a leader there is nothing to observe yet.
    let (claim, observe) = if observes && holder.is_some() { (0, 5) } else { (5, 0) };
    match dice.weighted(&[claim, 1, claim, 3, 2, observe, 2]) {
        0 => TurnCall::Lock(lock::LockRequest { name, lease }),
        1 => TurnCall::Unlock(lock::UnlockRequest { key }),
        2 => TurnCall::Campaign(election::CampaignRequest { name, lease, value }),
        3 => TurnCall::Proclaim(election::ProclaimRequest { leader, value }),
        4 => TurnCall::Leader(election::LeaderRequest { name }),
        5 => TurnCall::Observe(election::LeaderRequest { name }),
        _ => TurnCall::Resign(election::ResignRequest { leader }),
    }
}

/// A request of an operator's; seldom one that is slow.
pub fn admin(generator: &mut Generator) -> AdminCall {
    use AdminCall::*;
    let all = [
        Status,
        Hash,
        Defragment,
        Snapshot,
        DisarmAlarm,
        MemberList,
        MemberRemove,
        MemberUpdate,
        MemberPromote,
        CancelDowngrade,
    ];
    all[generator.dice.weighted(&[4, 2, 1, 1, 4, 4, 4, 4, 4, 4])]
}
