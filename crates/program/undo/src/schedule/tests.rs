use super::*;

const STAGES: [Stage; 8] = [
    Stage::Foundation,
    Stage::Volumes,
    Stage::Configuration,
    Stage::Policies,
    Stage::CustomResources,
    Stage::Workloads,
    Stage::Pods,
    Stage::Admission,
];

struct Dice(u64);

impl Dice {
    fn below(&mut self, choices: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 >> 40).unwrap() % choices
    }
}

/// An object, and how kube-apiserver treats it.
#[derive(Debug)]
struct Modelled {
    stage: Stage,
    /// Any objects, also of later stages and in cycles.
    owners: Vec<usize>,
    /// Its write is refused without this object, whose stage is not later.
    needs: Option<usize>,
    is_forbidden: bool,
    is_dispensable: bool,
    is_link_forbidden: bool,
    exists: bool,
    is_linked: bool,
}

fn cluster(dice: &mut Dice) -> Vec<Modelled> {
    let count = 1 + dice.below(12);
    let mut objects: Vec<Modelled> = Vec::new();
    for index in 0..count {
        let stage = STAGES[dice.below(STAGES.len())];
        let needed = dice.below(count);
        objects.push(Modelled {
            stage,
            owners: (0..dice.below(3)).map(|_| dice.below(count)).collect(),
            needs: (needed < index && objects[needed].stage <= stage).then_some(needed),
            is_forbidden: dice.below(8) == 0,
            is_dispensable: dice.below(4) == 0,
            is_link_forbidden: dice.below(8) == 0,
            exists: false,
            is_linked: false,
        });
    }
    // A plan has the needed object after the one that needs it.
    objects.reverse();
    for object in &mut objects {
        object.needs = object.needs.map(|it| count - 1 - it);
    }
    objects
}

fn is_accepted(objects: &[Modelled], object: &Modelled) -> bool {
    !object.is_forbidden && object.needs.is_none_or(|it| objects[it].exists)
}

/// Runs up to `tasks_max` tasks, and checks each. Returns whether the run has ended.
fn run(objects: &mut [Modelled], mode: Mode, tasks_max: usize, seed: u64) -> bool {
    let mut schedule = Schedule::new(mode);
    for (index, object) in objects.iter().enumerate() {
        let item = Item {
            stage: object.stage,
            returning_uid: Some(index.to_string()),
            owners: object.owners.iter().map(usize::to_string).collect(),
            is_done: object.is_linked,
        };
        schedule.add(item).unwrap();
    }
    for _ in 0..tasks_max {
        let Some(task) = schedule.next_task() else { return true };
        let (Task::Write(index) | Task::Link(index)) = task;
        let object = &objects[index];
        assert!(!object.is_linked, "seed {seed}: {task:?} is repeated");
        let state = if task == Task::Link(index) {
            let has_owners = object.owners.iter().all(|it| objects[*it].exists);
            assert!(object.exists && has_owners, "seed {seed}: {task:?} is early");
            if object.is_link_forbidden { State::Unlinked } else { State::Done }
        } else if object.exists || is_accepted(objects, object) {
            let lacks = |it: &Modelled| it.stage < object.stage && !it.exists && !it.is_dispensable;
            let is_guarded = mode == Mode::Careful && object.stage >= Stage::CustomResources;
            assert!(!is_guarded || !objects.iter().any(lacks), "seed {seed}: {task:?} is early");
            State::Written
        } else if object.is_dispensable {
            State::Dispensable
        } else {
            State::Refused
        };
        objects[index].exists |= state == State::Written;
        objects[index].is_linked = state == State::Done;
        schedule.record(task, state);
    }
    false
}

#[test]
fn every_object_returns_after_what_it_needs_across_stops() {
    for seed in 1..=5_000_u64 {
        let mut dice = Dice(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut objects = cluster(&mut dice);
        run(&mut objects, Mode::Careful, dice.below(20), seed);
        let mode = [Mode::Careful, Mode::DespiteRefusals][dice.below(2)];
        assert!(run(&mut objects, mode, 1_000, seed), "seed {seed}");
        for object in &objects {
            let is_due = mode == Mode::DespiteRefusals || object.stage < Stage::CustomResources;
            assert!(object.exists || !is_due || !is_accepted(&objects, object), "seed {seed}");
        }
        for object in &mut objects {
            object.is_forbidden = false;
            object.is_link_forbidden = false;
        }
        assert!(run(&mut objects, Mode::Careful, 1_000, seed), "seed {seed}");
        assert!(objects.iter().all(|it| it.is_linked), "seed {seed}: {objects:?}");
    }
}

#[test]
fn preview_tries_each_write_once_and_knows_where_a_run_would_stop() {
    let mut schedule = Schedule::new(Mode::Preview);
    for stage in [Stage::Workloads, Stage::Volumes, Stage::Policies] {
        schedule.add(Item { stage, ..Item::default() }).unwrap();
    }
    let mut tried = Vec::new();
    while let Some(task) = schedule.next_task() {
        tried.push((task, schedule.is_holding()));
        schedule.record(task, if task == Task::Write(1) { State::Refused } else { State::Done });
    }
    assert_eq!(tried, [(Task::Write(1), false), (Task::Write(2), false), (Task::Write(0), true)]);
}

#[test]
fn scheduled_objects_are_limited() {
    let mut schedule = Schedule::new(Mode::Careful);
    let done = Item { is_done: true, ..Item::default() };
    let added = (0..=SCHEDULED_OBJECTS_MAX).filter(|_| schedule.add(done.clone()).is_ok());
    assert_eq!(added.count(), SCHEDULED_OBJECTS_MAX);
}
