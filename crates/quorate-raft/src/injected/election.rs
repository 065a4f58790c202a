//! Injected bugs in terms, votes, election timers, leadership transfer and quiet groups.

use super::{has, send_early};
use crate::election::VoteReply;
use crate::machine::{Core, StepContext};
use crate::{EntryId, Message, Mutant, Role, Term};

/// Processes messages of earlier terms: all of them, or only the replies to appends.
#[inline]
pub(crate) fn older_term<E>(core: &Core, message: &Message<E>, is_older: bool) -> bool {
    is_older
        && !has(&core.config, Mutant::OldMessagesTaken)
        && !(has(&core.config, Mutant::OldAckCounts)
            && matches!(message, Message::AppendEntriesReply { .. }))
}

/// Keeps a leader in its term although a message has a later one.
#[inline]
pub(crate) fn newer_term(core: &Core, is_newer: bool) -> bool {
    is_newer
        && !(has(&core.config, Mutant::LeaderIgnoresTerms) && core.state.role() == Role::Leader)
}

/// Lets one message raise the term without limit.
#[inline]
pub(crate) fn term_limit(core: &Core, limit: Term) -> Term {
    if has(&core.config, Mutant::TermUnbounded) { Term(u64::MAX) } else { limit }
}

/// Keeps an adopted term only in memory.
#[inline]
pub(crate) fn skips_term_write(core: &Core) -> bool {
    has(&core.config, Mutant::TermNotWritten)
}

/// Keeps a candidate's term and vote only in memory.
#[inline]
pub(crate) fn skips_candidacy_write(core: &Core) -> bool {
    has(&core.config, Mutant::CandidacyNotWritten)
}

/// Keeps a granted vote only in memory.
#[inline]
pub(crate) fn skips_vote_write(core: &Core) -> bool {
    has(&core.config, Mutant::GrantNotWritten)
}

/// Forgets the vote although the term is the same.
#[inline]
pub(crate) fn after_step_down(core: &mut Core) {
    if has(&core.config, Mutant::StepDownClearsVote) {
        core.vote = None;
    }
}

/// Forgets the vote when the leader's process has ended.
#[inline]
pub(crate) fn after_leader_gone(core: &mut Core) {
    if has(&core.config, Mutant::GoneLeaderFreesVote) {
        core.vote = None;
    }
}

/// Lets a member with a faulted disk campaign.
#[inline]
pub(crate) fn disk_health(core: &Core, is_healthy: bool) -> bool {
    is_healthy || has(&core.config, Mutant::FaultedCampaigns)
}

/// Sends a vote request before the candidate's term and vote are durable.
#[inline]
pub(crate) fn after_vote_request(core: &Core, ctx: &mut StepContext<'_>) {
    if has(&core.config, Mutant::RequestVoteBeforeDurable) {
        send_early(ctx);
    }
}

/// Sends a vote before it is durable.
#[inline]
pub(crate) fn after_vote_reply(core: &Core, ctx: &mut StepContext<'_>) {
    if has(&core.config, Mutant::GrantBeforeDurable) {
        send_early(ctx);
    }
}

/// Accepts any candidate's log, or one that is merely as long as the voter's.
#[inline]
pub(crate) fn election_restriction(core: &Core, last: EntryId, is_up_to_date: bool) -> bool {
    is_up_to_date
        || has(&core.config, Mutant::VoteForLogBehind)
        || (has(&core.config, Mutant::LogComparedByIndex) && last.index >= core.log.last().index)
}

/// Grants a second vote in one term.
#[inline]
pub(crate) fn one_vote(core: &Core, is_free: bool) -> bool {
    is_free || has(&core.config, Mutant::TwoVotesInTerm)
}

/// Lets a candidate count a pre-vote, or a vote of an earlier term.
#[inline]
pub(crate) fn vote_count(core: &Core, reply: VoteReply, counts: bool) -> bool {
    let counts_wrongly = if reply.pre_vote {
        has(&core.config, Mutant::PreVoteCountsAsVote) && reply.term == core.term
    } else {
        has(&core.config, Mutant::OldVoteCounts)
    };
    counts || (counts_wrongly && core.state.role() == Role::Candidate)
}

/// Keeps a leader that hears from no quorum.
#[inline]
pub(crate) fn check_quorum(core: &Core, is_lost: bool) -> bool {
    is_lost && !has(&core.config, Mutant::NoCheckQuorum)
}

/// Gives every member the same election wait.
#[inline]
pub(crate) fn election_wait(core: &Core, wait_ns: u64) -> u64 {
    if has(&core.config, Mutant::SameElectionTimeouts) {
        core.config.election_timeout_ns
    } else {
        wait_ns
    }
}

/// Never shortens a wait, which would break the tie between equal waits.
#[inline]
pub(crate) fn skips_shorter_wait(core: &Core) -> bool {
    has(&core.config, Mutant::SameElectionTimeouts)
}

/// Never aborts a leadership transfer.
#[inline]
pub(crate) fn skips_transfer_timeout(core: &Core) -> bool {
    has(&core.config, Mutant::TransferNotExpired)
}

/// Stays quiet on a vote request.
#[inline]
pub(crate) fn skips_unquiesce(core: &Core) -> bool {
    has(&core.config, Mutant::QuietThroughElections)
}

/// Ignores the driver's report of a silent node.
#[inline]
pub(crate) fn skips_silent_node(core: &Core) -> bool {
    has(&core.config, Mutant::SilentNodeIgnored)
}

/// Lets a member that cannot campaign wait for a quiet leader indefinitely.
#[inline]
pub(crate) fn leader_search(core: &Core, must_search: bool) -> bool {
    must_search && !has(&core.config, Mutant::LearnerLooksForNobody)
}
