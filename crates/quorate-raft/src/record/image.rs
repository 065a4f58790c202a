//! Encoding and decoding of a core's state as words.
//!
//! An image is taken between two steps, when nothing is staged. It omits derived state (the quorum)
//! and state that no step reads.

use super::{IMAGE_ENTRIES_MAX, Reader, RecordError, Sink, put_fault};
use crate::adaptive_timeout::AdaptiveTimeout;
use crate::config::{INDEX_MAX, TERM_MAX};
use crate::configurations::Configurations;
use crate::durability::Durability;
use crate::election::{Ballot, Leadership, State};
use crate::flow::Inflights;
use crate::lease::Lease;
use crate::log::Log;
use crate::machine::{Core, Staged};
use crate::progress::{HEARTBEAT_HISTORY, Progress, ProgressState};
use crate::quorum::Quorum;
use crate::random::Random;
use crate::read::Reads;
use crate::transfer::Transfer;
use crate::tuning::Tuned;
use crate::{Broken, Config, Index, Mono, Tuning};

/// Added to the word of the timeout margin for [`Tuning::waits_full_timeout`].
const WAITS_FULL_TIMEOUT: u64 = 1 << 16;
/// Added to the word of `adaptive_timeout` when a tuning follows the settings.
const IS_TUNED: u64 = 2;

impl Core {
    /// Writes out all state that determines this member's behaviour. Returns `false`, and writes
    /// nothing, if its log has more than [`IMAGE_ENTRIES_MAX`] entries. Takes time linear in the
    /// log's length.
    pub fn image(&self, out: &mut impl Sink) -> bool {
        if !self.has_image() {
            return false;
        }
        put_config(&self.config, self.tuned.is_some(), out);
        if let Some(tuned) = &self.tuned {
            put_tuned(tuned, out);
        }
        self.image_apart(out)
    }

    fn has_image(&self) -> bool {
        self.log.last().index.0 - self.log.compacted().index.0 <= IMAGE_ENTRIES_MAX
    }

    /// Writes out the image without the settings and the tuning, which many members may share.
    pub fn image_apart(&self, out: &mut impl Sink) -> bool {
        if !self.has_image() {
            return false;
        }
        self.configurations.image(out);
        out.put_all([self.term.0, self.commit.0, self.emitted.0]);
        out.put_option(self.vote.map(|node| node.0));
        out.put_option(self.leader.map(|node| node.0));
        out.put_all([
            self.leader_seen.0,
            self.wait_start.0,
            self.wait_ns,
            self.commit_blocked_until.0,
        ]);
        out.put_all([u64::from(self.is_quiet), u64::from(self.fault.is_some())]);
        if let Some(fault) = self.fault {
            put_fault(fault, out);
        }
        self.adaptive.image(out);
        self.random.image(out);
        self.log.image(out);
        self.durability.image(out);
        self.reads.image(out);
        put_state(&self.state, out);
        true
    }

    /// Restores a member from its image.
    ///
    /// # Errors
    /// [`RecordError`] if the words are not an image, or the member's invariants do not hold.
    pub fn from_image(words: &mut dyn Iterator<Item = u64>) -> Result<Self, RecordError> {
        let mut reader = Reader(words);
        let (config, is_tuned) = read_config(&mut reader)?;
        let tuned = is_tuned.then(|| read_tuned(&config, &mut reader)).transpose()?;
        Ok(Self { tuned: tuned.map(Box::new), ..Self::from_image_apart(config, words)? })
    }

    /// Restores the member that [`image_apart`](Self::image_apart) wrote out, with these settings,
    /// which must be ones that a core accepts.
    ///
    /// # Errors
    /// As [`from_image`](Self::from_image).
    pub fn from_image_apart(
        config: Config,
        words: &mut dyn Iterator<Item = u64>,
    ) -> Result<Self, RecordError> {
        let mut reader = Reader(words);
        let configurations = Configurations::from_image(&mut reader)?;
        let core = read_core(config, configurations, &mut reader)?;
        core.check_bounds()?;
        core.check()?;
        Ok(core)
    }

    /// Checks the bounds that arithmetic relies on and [`Core::check`] does not cover.
    fn check_bounds(&self) -> Result<(), Broken> {
        let bounded = self.term.0 <= TERM_MAX && self.log.last().index.0 <= INDEX_MAX;
        if bounded { Ok(()) } else { Err(Broken("terms and indices are within their bounds")) }
    }
}

fn read_core(
    config: Config,
    configurations: Configurations,
    reader: &mut Reader<'_>,
) -> Result<Core, RecordError> {
    Ok(Core {
        quorum: Quorum::of(configurations.newest()),
        configurations,
        term: reader.term()?,
        commit: reader.index()?,
        emitted: reader.index()?,
        vote: reader.some_node()?,
        leader: reader.some_node()?,
        leader_seen: reader.time()?,
        wait_start: reader.time()?,
        wait_ns: reader.word()?,
        commit_blocked_until: reader.time()?,
        is_quiet: reader.flag()?,
        fault: if reader.flag()? { Some(reader.fault()?) } else { None },
        adaptive: AdaptiveTimeout::from_image(reader)?,
        tuned: None,
        random: Random::from_image(reader)?,
        log: Log::from_image(reader)?,
        durability: Durability::from_image(reader)?,
        reads: Reads::from_image(reader)?,
        state: read_state(reader)?,
        staged: Staged::default(),
        config,
    })
}

fn put_tuned(Tuned { tuning, heartbeat_at, cadence_ns }: &Tuned, out: &mut impl Sink) {
    let margin = tuning.timeout_margin_percent.unwrap_or_default();
    // No clamped value is zero.
    let values = [
        tuning.heartbeat_interval_ns,
        Some(margin + if tuning.waits_full_timeout { WAITS_FULL_TIMEOUT } else { 0 }),
        tuning.append_bytes_max,
        tuning.inflight_appends_max,
        tuning.inflight_bytes_max,
    ];
    out.put_all(values.map(Option::unwrap_or_default));
    out.put_all([heartbeat_at.0, *cadence_ns]);
}

fn read_tuned(config: &Config, reader: &mut Reader<'_>) -> Result<Tuned, RecordError> {
    let mut value = || reader.word().map(|word| (word > 0).then_some(word));
    let heartbeat_interval_ns = value()?;
    let margin = value()?.unwrap_or_default();
    let tuning = Tuning {
        heartbeat_interval_ns,
        timeout_margin_percent: Some(margin % WAITS_FULL_TIMEOUT).filter(|percent| *percent > 0),
        waits_full_timeout: margin >= WAITS_FULL_TIMEOUT,
        append_bytes_max: value()?,
        inflight_appends_max: value()?,
        inflight_bytes_max: value()?,
    };
    let heartbeat_at = reader.time()?;
    let cadence_ns = reader.up_to("cadence", 1 << 62)?;
    Ok(Tuned { tuning: tuning.clamped(config), heartbeat_at, cadence_ns })
}

fn put_config(config: &Config, is_tuned: bool, out: &mut impl Sink) {
    out.put_all([
        config.id.0,
        config.heartbeat_interval_ns,
        config.election_timeout_ns,
        u64::from(config.adaptive_timeout) + if is_tuned { IS_TUNED } else { 0 },
        u64::from(config.quiesces),
        config.append_bytes_max,
        config.append_entries_max,
        config.inflight_appends_max as u64,
        config.inflight_bytes_max,
        config.uncommitted_bytes_max,
        config.uncommitted_entries_max,
        config.reads_max as u64,
    ]);
}

/// Reads the settings, and whether a tuning follows.
fn read_config(reader: &mut Reader<'_>) -> Result<(Config, bool), RecordError> {
    let id = reader.node()?;
    let heartbeat_interval_ns = reader.word()?;
    let election_timeout_ns = reader.word()?;
    let timing = reader.up_to("timing", IS_TUNED + 1)?;
    let config = Config {
        id,
        heartbeat_interval_ns,
        election_timeout_ns,
        adaptive_timeout: timing % IS_TUNED == 1,
        quiesces: reader.flag()?,
        append_bytes_max: reader.word()?,
        append_entries_max: reader.word()?,
        inflight_appends_max: reader.size("number of appends")?,
        inflight_bytes_max: reader.word()?,
        uncommitted_bytes_max: reader.word()?,
        uncommitted_entries_max: reader.word()?,
        reads_max: reader.size("number of reads")?,
        #[cfg(feature = "mutants")]
        mutant: None,
    };
    let problem = config.problem();
    problem.map_or(Ok((config, timing >= IS_TUNED)), |problem| Err(RecordError::Config(problem)))
}

fn put_state(state: &State, out: &mut impl Sink) {
    match state {
        State::Follower => out.put(0),
        State::PreCandidate(ballot) => {
            out.put(1);
            ballot.image(out);
        }
        State::Candidate(ballot) => {
            out.put(2);
            ballot.image(out);
        }
        State::Leader(lead) => {
            out.put(3);
            put_leadership(lead, out);
        }
    }
}

fn read_state(reader: &mut Reader<'_>) -> Result<State, RecordError> {
    Ok(match reader.up_to("role", 3)? {
        0 => State::Follower,
        1 => State::PreCandidate(Ballot::from_image(reader)?),
        2 => State::Candidate(Ballot::from_image(reader)?),
        _ => State::Leader(read_leadership(reader)?),
    })
}

fn put_leadership(lead: &Leadership, out: &mut impl Sink) {
    out.put_all([lead.term_start.0, lead.uncommitted_bytes]);
    out.put_all([lead.heartbeat_due.0, lead.quorum_due.0, u64::from(lead.transfer.is_some())]);
    if let Some(Transfer { to, due }) = lead.transfer {
        out.put_all([to.0, due.0]);
    }
    put_lease(&lead.lease, out);
    out.put_all(lead.recent_last_indices.map(|end| end.0));
    out.put(lead.peers.len() as u64);
    for peer in &lead.peers {
        put_progress(peer, out);
    }
}

fn read_leadership(reader: &mut Reader<'_>) -> Result<Leadership, RecordError> {
    let term_start = reader.index()?;
    let uncommitted_bytes = reader.word()?;
    let heartbeat_due = reader.time()?;
    let quorum_due = reader.time()?;
    let transfer = if reader.flag()? {
        Some(Transfer { to: reader.node()?, due: reader.time()? })
    } else {
        None
    };
    let lease = read_lease(reader)?;
    let mut recent_last_indices = [Index(0); HEARTBEAT_HISTORY];
    for end in &mut recent_last_indices {
        *end = reader.index()?;
    }
    let count = reader.count("number of peers")?;
    let peers = reader.list(count, read_progress)?;
    Ok(Leadership {
        peers,
        term_start,
        uncommitted_bytes,
        heartbeat_due,
        quorum_due,
        transfer,
        lease,
        recent_last_indices,
    })
}

fn put_lease(lease: &Lease, out: &mut impl Sink) {
    out.put_option(lease.since.map(|since| since.0));
    out.put_option(lease.read_at.map(|read_at| read_at.0));
    out.put_all([u64::from(lease.is_revoked), lease.samples.len() as u64]);
    for (index, at) in &lease.samples {
        out.put_all([index.0, at.0]);
    }
}

fn read_lease(reader: &mut Reader<'_>) -> Result<Lease, RecordError> {
    let since = reader.option()?.map(Mono);
    let read_at = reader.option()?.map(Mono);
    let is_revoked = reader.flag()?;
    let count = reader.count("number of entries")?;
    let samples = reader.list(count, |reader| Ok((reader.index()?, reader.time()?)))?;
    Ok(Lease { samples, since, is_revoked, read_at })
}

fn put_progress(peer: &Progress, out: &mut impl Sink) {
    let state = match peer.state {
        ProgressState::Probe => 0,
        ProgressState::Replicate => 1,
        ProgressState::Snapshot => 2,
    };
    let flags = [peer.paused, peer.retry_due, peer.recent_active];
    out.put_all([peer.node.0, state, peer.match_index.0, peer.next_index.0]);
    out.put_all(flags.map(u64::from));
    out.put_all([peer.commit_sent.0, peer.round_acked, u64::from(peer.turn)]);
    out.put_all([u64::from(peer.has_replied), u64::from(peer.missed)]);
    peer.inflights.image(out);
}

fn read_progress(reader: &mut Reader<'_>) -> Result<Progress, RecordError> {
    let node = reader.node()?;
    let state = match reader.up_to("state of a peer", 2)? {
        0 => ProgressState::Probe,
        1 => ProgressState::Replicate,
        _ => ProgressState::Snapshot,
    };
    Ok(Progress {
        node,
        state,
        match_index: reader.index()?,
        next_index: reader.index()?,
        paused: reader.flag()?,
        retry_due: reader.flag()?,
        recent_active: reader.flag()?,
        commit_sent: reader.index()?,
        round_acked: reader.word()?,
        turn: reader.turn()?,
        has_replied: reader.flag()?,
        missed: reader.turn()?,
        inflights: Inflights::from_image(reader)?,
    })
}
