//! The adviser of one member: it runs the families, and holds their shared state.

use std::collections::BTreeMap;

use quorate_duties::HealthFinding;

use super::{
    AdviceMode, ClusterAction, Family, FamilyContext, FamilyReport, FamilyStatus, KnobEnvelope,
    KnobSpec, ReportTable,
    action::{ActionSlot, throttle_in_force},
    doctor,
    family::AdviceGiven,
};
use crate::{
    history::SeriesHistory,
    observe::{ObservedCluster, PeerComparison, Symptom, Vitals, duration_text},
};

/// The most that a family may share with its peers; more is not sent.
const SHARED_BYTES_MAX: usize = 4 << 10;
/// The most that a family may keep across restarts; more is not saved.
const SAVED_BYTES_MAX: usize = 256 << 10;
/// The header of the saved state. Its last byte is the version.
const SAVED_HEADER: &[u8] = b"QRT-ADV\x01";

/// The work for the member after a tick.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AdviserOutput {
    /// Knobs with their new values.
    pub knobs: Vec<(&'static str, f64)>,
    /// An action to carry out; [`Adviser::finished`] must follow.
    pub action: Option<ClusterAction>,
    /// By how long to hold each write back.
    pub throttle_ms: u64,
    /// Bytes for the history's file, with their offsets.
    pub history_writes: Vec<(u64, Vec<u8>)>,
}

#[derive(Debug)]
struct FamilyEntry {
    family: Box<dyn Family>,
    mode: AdviceMode,
    given: AdviceGiven,
}

/// The state that all families share.
#[derive(Debug, Default)]
struct Common {
    now_ms: u64,
    cluster: ObservedCluster,
    history: SeriesHistory,
    symptoms: Vec<Symptom>,
    envelope: KnobEnvelope,
    slot: ActionSlot,
}

impl Common {
    fn call<T>(
        &mut self,
        entry: &mut FamilyEntry,
        call: impl FnOnce(&mut dyn Family, &mut FamilyContext<'_>) -> T,
    ) -> T {
        let mut cx = FamilyContext {
            now_ms: self.now_ms,
            mode: entry.mode,
            cluster: &self.cluster,
            history: &self.history,
            symptoms: &self.symptoms,
            family: entry.family.name(),
            envelope: &mut self.envelope,
            slot: &mut self.slot,
            given: &mut entry.given,
        };
        call(&mut *entry.family, &mut cx)
    }
}

/// The families of one member.
#[derive(Debug)]
pub struct Adviser {
    families: Vec<FamilyEntry>,
    comparison: PeerComparison,
    common: Common,
}

impl Adviser {
    /// Each family in its default mode, and each knob at its default.
    pub fn new(families: Vec<Box<dyn Family>>, knobs: Vec<KnobSpec>) -> Self {
        let enter = |family: Box<dyn Family>| FamilyEntry {
            mode: family.default_mode(),
            family,
            given: AdviceGiven::new(),
        };
        Self {
            families: families.into_iter().map(enter).collect(),
            comparison: PeerComparison::default(),
            common: Common { envelope: KnobEnvelope::new(knobs), ..Common::default() },
        }
    }

    /// Sets the mode of a family, or of `all`. Below `act`, its knobs revert.
    ///
    /// # Errors
    /// There is no such family.
    pub fn set_mode(&mut self, family: &str, mode: AdviceMode) -> Result<(), String> {
        if family != "all" {
            self.require(family)?;
        }
        let named = |it: &&mut FamilyEntry| family == "all" || it.family.name() == family;
        for entry in self.families.iter_mut().filter(named) {
            entry.mode = mode;
            if mode != AdviceMode::Act {
                entry.given.clear();
                self.common.envelope.withdraw(entry.family.name(), None);
            }
        }
        // An action that has not been passed to the member yet is cancelled.
        let slot = &self.common.slot;
        let is_named = slot.running.is_some_and(|(owner, _)| family == "all" || family == owner);
        if mode < AdviceMode::Advise && slot.is_new && is_named {
            self.finished(self.common.now_ms, &Err(format!("the mode became {}", mode.name())));
        }
        if mode < AdviceMode::Advise && matches!(family, "all" | "recovery") {
            self.common.slot.end_throttle();
        }
        Ok(())
    }

    /// Checks the name of a family.
    ///
    /// # Errors
    /// There is none of that name.
    pub fn require(&self, family: &str) -> Result<(), String> {
        let names: Vec<_> = self.families.iter().map(|it| it.family.name()).collect();
        if names.contains(&family) {
            return Ok(());
        }
        Err(format!("{family:?} is not a family: expected one of {}", names.join(", ")))
    }

    /// Records this member's sample, compares the members, and runs the families.
    pub fn tick(&mut self, now_ms: u64, cluster: ObservedCluster) -> AdviserOutput {
        let common = &mut self.common;
        let history_writes = cluster.own().map(|own| common.history.record(now_ms, &own.sample));
        common.symptoms = self.comparison.tick(now_ms, &cluster);
        (common.now_ms, common.cluster, common.slot.is_out_of_date) = (now_ms, cluster, false);
        common.envelope.expire(now_ms);
        for entry in self.families.iter_mut().filter(|it| it.mode != AdviceMode::Off) {
            entry.given.retain(|_, (advice, _)| advice.expires_ms > now_ms);
            common.call(entry, |family, cx| family.tick(cx));
        }
        let is_new = std::mem::take(&mut common.slot.is_new);
        AdviserOutput {
            knobs: common.envelope.take_changes(),
            action: common.slot.running.filter(|_| is_new).map(|(_, action)| action),
            throttle_ms: throttle_in_force(&common.cluster),
            history_writes: history_writes.unwrap_or_default(),
        }
    }

    /// Takes a newer view of the cluster for the calls before the next tick. Nothing is recorded,
    /// and no family runs. A new leader begins no action before that tick.
    pub fn look(&mut self, cluster: ObservedCluster) {
        let reign = |it: &ObservedCluster| (it.term, it.leader);
        self.common.slot.is_out_of_date |= reign(&cluster) != reign(&self.common.cluster);
        self.common.cluster = cluster;
    }

    /// The action of the last [`AdviserOutput`] that had one has ended.
    pub fn finished(&mut self, now_ms: u64, outcome: &Result<(), String>) {
        let Some((name, action)) = self.common.slot.end(now_ms, outcome.is_ok()) else { return };
        if let Some(owner) = self.families.iter_mut().find(|it| it.family.name() == name) {
            owner.family.finished(now_ms, &action, outcome);
        }
    }

    /// The knobs that a command or a new mode has changed since the last tick.
    pub fn take_knob_changes(&mut self) -> Vec<(&'static str, f64)> {
        self.common.envelope.take_changes()
    }

    /// Gives a command to a family. An action that it begins is in the next tick's output.
    ///
    /// # Errors
    /// The family is unknown or off, or refuses.
    pub fn command(
        &mut self,
        now_ms: u64,
        family: &str,
        words: &[String],
    ) -> Result<FamilyReport, String> {
        self.require(family)?;
        let is_on =
            |it: &&mut FamilyEntry| it.family.name() == family && it.mode != AdviceMode::Off;
        let entry = self.families.iter_mut().find(is_on).ok_or_else(|| {
            format!("{family} is off: `quorate ctl advice mode {family} MODE` turns it on")
        })?;
        self.common.now_ms = now_ms;
        self.common.call(entry, |family, cx| family.command(cx, words))
    }

    /// Adds the adviser's part to this member's vitals.
    pub fn complete(&self, now_ms: u64, vitals: &mut Vitals) {
        vitals.acted_ms_ago = self.common.slot.acted_ms_ago(now_ms);
        vitals.throttle_ms = self.throttle_ms(now_ms);
        let running = self.families.iter().filter(|it| it.mode != AdviceMode::Off);
        vitals.shared = collect(running, SHARED_BYTES_MAX, |family| family.share(now_ms));
    }

    /// By how long this member, as the leader, asks all to hold writes back.
    pub fn throttle_ms(&self, now_ms: u64) -> u64 {
        self.common.slot.throttle_ms(now_ms)
    }

    /// The report of each family, with its advice.
    pub fn reports(&self) -> Vec<FamilyStatus> {
        let status = |entry: &FamilyEntry| {
            let mut report = entry.family.report(&self.common.cluster);
            if entry.mode == AdviceMode::Off {
                "off".clone_into(&mut report.state);
                report.findings.clear();
            }
            if !entry.given.is_empty() {
                report.tables.insert(0, self.advice_table(&entry.given));
            }
            FamilyStatus { name: entry.family.name().to_owned(), mode: entry.mode, report }
        };
        self.families.iter().map(status).collect()
    }

    fn advice_table(&self, given: &AdviceGiven) -> ReportTable {
        let Common { envelope, now_ms, .. } = &self.common;
        let rows = given.iter().map(|(knob, (advice, refusal))| {
            let unit = envelope.spec(knob).map_or("", |spec| spec.unit);
            let text = |value: f64| format!("{} {unit}", (value * 1e3).round() / 1e3);
            let in_force = envelope.value(knob).map_or_else(|| "-".to_owned(), text);
            let refusal = refusal.as_ref().map_or_default(|why| format!(" ({why})"));
            let left = duration_text((advice.expires_ms.saturating_sub(*now_ms) / 1000) as f64);
            let evidence = advice.evidence.clone();
            vec![(*knob).to_owned(), text(advice.value), in_force + &refusal, left, evidence]
        });
        let columns = ["knob", "advised", "in force", "expires in", "evidence"];
        ReportTable::new("Advice", &columns, rows.collect())
    }

    /// The current and predicted findings. Every adviser sees all members, so only one that
    /// `leads`, or knows no leader, reports more than its own disk.
    pub fn doctor(&self, leads: bool) -> Vec<HealthFinding> {
        let Common { now_ms, cluster, history, symptoms, .. } = &self.common;
        let mut findings = Vec::from_iter(doctor::filling_disk(*now_ms, cluster, history));
        if leads {
            findings.extend(doctor::of_cluster(*now_ms, cluster, history, symptoms));
            let advising = self.families.iter().filter(|it| it.mode >= AdviceMode::Advise);
            findings.extend(advising.flat_map(|it| it.family.report(cluster).findings));
        }
        findings
    }

    /// Encodes the families' persistent state, with a checksum.
    pub fn save(&self) -> Vec<u8> {
        let states = collect(self.families.iter(), SAVED_BYTES_MAX, |family| family.save());
        let mut saved = [SAVED_HEADER, &postcard::to_vec(&states).unwrap_or_default()].concat();
        saved.extend(crc32c::crc32c(&saved).to_le_bytes());
        saved
    }

    /// Takes that back. Returns false, and changes nothing, if it is damaged or of another version.
    pub fn restore(&mut self, saved: &[u8]) -> bool {
        let read = || {
            let (body, checksum) = saved.split_last_chunk()?;
            let states = body.strip_prefix(SAVED_HEADER)?;
            let is_whole = crc32c::crc32c(body) == u32::from_le_bytes(*checksum);
            postcard::from_bytes::<BTreeMap<String, Vec<u8>>>(states).ok().filter(|_| is_whole)
        };
        let Some(states) = read() else { return false };
        for entry in &mut self.families {
            if let Some(state) = states.get(entry.family.name()) {
                entry.family.restore(state);
            }
        }
        true
    }

    /// The learners that families which may act have demoted.
    pub fn demoted(&self) -> Vec<u64> {
        let acting = self.families.iter().filter(|it| it.mode >= AdviceMode::Advise);
        acting.flat_map(|it| it.family.demoted()).collect()
    }

    /// The cluster at the last tick or look.
    pub fn cluster(&self) -> &ObservedCluster {
        &self.common.cluster
    }

    /// This member's past.
    pub fn history(&self) -> &SeriesHistory {
        &self.common.history
    }

    /// The same, to load it.
    pub fn history_mut(&mut self) -> &mut SeriesHistory {
        &mut self.common.history
    }
}

/// The bytes of each family that has any, and not too many.
fn collect<'a>(
    families: impl Iterator<Item = &'a FamilyEntry>,
    bytes_max: usize,
    bytes_of: impl Fn(&dyn Family) -> Vec<u8>,
) -> BTreeMap<String, Vec<u8>> {
    let all = families.map(|it| (it.family.name().to_owned(), bytes_of(&*it.family)));
    all.filter(|(_, bytes)| (1..=bytes_max).contains(&bytes.len())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::knob::tests::{BATCH, advice};

    /// Asks for everything at every tick, and shares and saves this many bytes.
    #[derive(Debug)]
    struct Eager(usize);

    impl Family for Eager {
        fn name(&self) -> &'static str {
            "eager"
        }
        fn default_mode(&self) -> AdviceMode {
            AdviceMode::Advise
        }
        fn tick(&mut self, cx: &mut FamilyContext<'_>) {
            cx.advise(advice(20.0));
            let _ = cx.act(ClusterAction::MoveLeader { to: 2 });
        }
        fn report(&self, _: &ObservedCluster) -> FamilyReport {
            FamilyReport { state: self.0.to_string(), ..FamilyReport::default() }
        }
        fn share(&self, _: u64) -> Vec<u8> {
            self.save()
        }
        fn save(&self) -> Vec<u8> {
            vec![1; self.0]
        }
        fn restore(&mut self, saved: &[u8]) {
            self.0 = saved.len();
        }
    }

    fn eager(bytes: usize) -> Adviser {
        Adviser::new(vec![Box::new(Eager(bytes))], vec![BATCH])
    }

    #[test]
    fn only_act_changes_anything_and_off_reverts_it() {
        let mut adviser = eager(0);
        let cluster = ObservedCluster::healthy(3);
        let tick = |adviser: &mut Adviser, second: u64| {
            let output = adviser.tick(second * 1000, cluster.clone());
            (output.knobs, output.action.is_some())
        };
        assert_eq!(tick(&mut adviser, 0), (vec![], false));
        let shown = &adviser.reports()[0].report.tables[0].rows[0];
        assert_eq!(shown[1..3], ["20 entries", "16 entries (the mode is advise)"]);
        adviser.set_mode("eager", AdviceMode::Act).unwrap();
        assert_eq!(tick(&mut adviser, 1), (vec![("batch", 20.0)], true));
        assert_eq!(tick(&mut adviser, 40), (vec![], false), "one at a time");
        adviser.finished(41_000, &Ok(()));
        assert_eq!(tick(&mut adviser, 70), (vec![], false), "the cool-down");
        assert_eq!(tick(&mut adviser, 71), (vec![], true));
        adviser.set_mode("all", AdviceMode::Off).unwrap();
        assert_eq!(tick(&mut adviser, 72), (vec![("batch", 16.0)], false));
    }

    #[test]
    fn cool_down_of_the_last_leader_holds_for_the_next() {
        let mut adviser = eager(0);
        let mut cluster = ObservedCluster::healthy(3);
        adviser.set_mode("all", AdviceMode::Act).unwrap();
        cluster.vitals_mut(3).acted_ms_ago = Some(2000);
        assert_eq!(adviser.tick(0, cluster).action, None);
    }

    #[test]
    fn families_share_and_save_bounded_bytes() {
        for (bytes, shared) in [(SHARED_BYTES_MAX, 1), (SHARED_BYTES_MAX + 1, 0)] {
            let mut vitals = Vitals::default();
            eager(bytes).complete(0, &mut vitals);
            assert_eq!(Vitals::decode(&vitals.encode()).unwrap().shared.len(), shared);
        }
        for (bytes, restored) in [(SAVED_BYTES_MAX, SAVED_BYTES_MAX), (SAVED_BYTES_MAX + 1, 0)] {
            let mut adviser = eager(0);
            let mut saved = eager(bytes).save();
            assert!(adviser.restore(&saved));
            assert_eq!(adviser.reports()[0].report.state, restored.to_string());
            saved[8] ^= 1;
            assert!(!adviser.restore(&saved));
        }
    }
}
