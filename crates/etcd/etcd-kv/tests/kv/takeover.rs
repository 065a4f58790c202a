//! The stages of a standby's take-over.

use quorate_etcd_kv::{
    Command, FEATURE_LEVEL_RECOVERY, RequestError,
    standby::{
        Advance, EtcdRules, FollowedBatch, FollowedEntry, StandbyChange, StandbyRecord,
        StandbyRefusal::{self, Following as Follows, TakingOver, Written, WrongPhase},
        Takeover,
        TakeoverStage::{self, Drained, Fencing, Following, Returning, Serving, Stopping},
    },
};
use quorate_etcd_proto::etcdserverpb::{self as pb, AlarmType, alarm_request::AlarmAction};

use crate::world::{World, put};

const FENCE: u64 = 77;

fn refused(refusal: StandbyRefusal) -> Result<(), RequestError> {
    Err(refusal.into())
}

fn alarm(action: AlarmAction, member_id: u64) -> Command {
    let action = action.into();
    let alarm = AlarmType::Corrupt.into();
    Command::Alarm(pb::AlarmRequest { action, member_id, alarm })
}

struct Standby(World);

impl Standby {
    /// It follows an etcd that has the key `k` at revision 2, and the lease 1.
    fn new() -> Self {
        let mut world = World::new();
        world.apply(&Command::RaiseLevel(FEATURE_LEVEL_RECOVERY)).unwrap();
        world.apply(&StandbyChange::Begin("etcd".into()).into()).unwrap();
        let mut standby = Self(world);
        standby.follow(&Command::Put(put("k", "v"))).unwrap();
        standby.follow(&Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 60, id: 1 })).unwrap();
        standby
    }

    fn drained() -> Self {
        let mut standby = Self::new();
        standby.enter(Fencing).unwrap();
        standby.follow(&alarm(AlarmAction::Activate, FENCE)).unwrap();
        standby.enter(Stopping).unwrap();
        standby.enter(Drained).unwrap();
        standby
    }

    fn record(&self) -> StandbyRecord {
        self.0.reader().standby().unwrap().unwrap()
    }

    fn follow(&mut self, command: &Command) -> Result<(), RequestError> {
        let index = self.record().position + 1;
        let batch = FollowedBatch {
            source_id: 9,
            after_index: index - 1,
            last_index: index,
            etcd_rules: Some(EtcdRules::default()),
            entries: vec![FollowedEntry { index, command: command.encode(), ..<_>::default() }],
            ..FollowedBatch::default()
        };
        self.0.apply(&StandbyChange::Follow(batch).into()).map(drop)
    }

    fn advance(
        &mut self,
        stage: TakeoverStage,
        change: impl FnOnce(&mut Advance),
    ) -> Result<(), RequestError> {
        let now = self.record().takeover.unwrap_or_default();
        let to = Takeover { stage: stage.into(), fence: FENCE, ..Takeover::default() };
        let mut advance =
            Advance { from_stage: now.stage, from_fence: now.fence, to, ..Advance::default() };
        change(&mut advance);
        self.0.apply(&StandbyChange::Advance(advance).into()).map(drop)
    }

    fn enter(&mut self, stage: TakeoverStage) -> Result<(), RequestError> {
        self.advance(stage, |_| ())
    }

    fn write(&mut self) -> Result<(), RequestError> {
        self.0.try_put(put("own", "v")).map(drop)
    }

    fn checkpoint(&self) -> i64 {
        self.0.reader().lease(1).unwrap().unwrap().remaining_ttl
    }
}

#[test]
fn standby_serves_only_behind_its_own_fence() {
    let mut standby = Standby::new();
    assert_eq!(standby.write(), refused(Follows));
    assert_eq!(standby.enter(Serving), refused(WrongPhase));
    standby.enter(Fencing).unwrap();
    standby.follow(&alarm(AlarmAction::Activate, FENCE + 1)).unwrap();
    assert_eq!(standby.enter(Stopping), refused(WrongPhase));
    standby.follow(&alarm(AlarmAction::Activate, FENCE)).unwrap();
    assert_eq!(standby.enter(Serving), refused(WrongPhase));
    standby.enter(Stopping).unwrap();
    standby.enter(Drained).unwrap();
    assert_eq!(standby.write(), refused(TakingOver));
    standby.follow(&alarm(AlarmAction::Deactivate, FENCE)).unwrap();
    assert_eq!(standby.enter(Serving), refused(WrongPhase));
    assert_eq!(standby.record().stage(), Drained);
}

#[test]
fn advance_of_another_stage_or_attempt_changes_nothing() {
    let mut standby = Standby::drained();
    let before = standby.record();
    let changes: [fn(&mut Advance); 4] = [
        |it| it.from_stage = Stopping.into(),
        |it| it.from_fence += 1,
        |it| it.to.fence += 1,
        |it| it.to.stage = 99,
    ];
    for change in changes {
        assert_eq!(standby.advance(Serving, change), refused(WrongPhase));
        assert_eq!(standby.record(), before);
    }
}

#[test]
fn way_back_is_open_until_the_first_write() {
    let mut standby = Standby::drained();
    standby.enter(Serving).unwrap();
    assert_eq!(standby.follow(&Command::Put(put("late", "v"))), refused(WrongPhase));
    standby.0.txn(pb::TxnRequest::default()).unwrap();
    standby.enter(Returning).unwrap();
    assert_eq!(standby.write(), refused(Follows));
    // The source's log goes on with a write that its fence refused.
    standby.follow(&Command::Put(put("fenced", "v"))).unwrap();
    assert_eq!(standby.0.revision(), 2);
    standby.enter(Following).unwrap();

    let mut standby = Standby::drained();
    standby.enter(Serving).unwrap();
    standby.write().unwrap();
    assert_eq!(Standby(standby.0.reopen()).enter(Returning), refused(Written));
}

#[test]
fn carried_lease_time_does_not_outlive_its_attempt() {
    let mut standby = Standby::drained();
    let carried = pb::LeaseCheckpoint { id: 1, remaining_ttl: 7 };
    standby.advance(Serving, |it| it.leases.push(carried)).unwrap();
    assert_eq!(standby.checkpoint(), 7);
    standby.enter(Returning).unwrap();
    assert_eq!(standby.checkpoint(), 0);
}

#[test]
fn forced_take_over_raises_the_revision_and_compacts() {
    let mut standby = Standby::new();
    standby.advance(Serving, |it| it.raise_revision = 1000).unwrap();
    let mut standby = Standby(standby.0.reopen());
    assert_eq!((standby.0.revision(), standby.0.reader().compact_revision()), (1002, 1002));
    assert_eq!(standby.enter(Returning), refused(Written));
    assert_eq!(standby.0.put("k", "w"), 1003);
}
