//! Injected bugs in terms, votes, election timers, leadership transfer and quiet groups.

use super::{has, send_early};
use crate::election::VoteReply;
use crate::machine::{Core, StepContext};
use crate::{EntryId, Message, Mutant, Role};

/// Processes messages of earlier terms: all of them, or only the replies to appends.
#[inline]
pub(crate) fn takes_old_message<E>(core: &Core, message: &Message<E>) -> bool {
    has(&core.config, Mutant::OldMessagesTaken)
        || (has(&core.config, Mutant::OldAckCounts)
            && matches!(message, Message::AppendEntriesReply { .. }))
}

/// Keeps a leader in its term although a message has a later one.
#[inline]
pub(crate) fn ignores_later_term(core: &Core) -> bool {
    has(&core.config, Mutant::LeaderIgnoresTerms) && core.state.role() == Role::Leader
}

/// Lets one message raise the term without limit.
#[inline]
pub(crate) fn takes_any_term(core: &Core) -> bool {
    has(&core.config, Mutant::TermUnbounded)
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
pub(crate) fn campaigns_when_faulted(core: &Core) -> bool {
    has(&core.config, Mutant::FaultedCampaigns)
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
pub(crate) fn votes_for_stale_log(core: &Core, last: EntryId) -> bool {
    has(&core.config, Mutant::VoteForLogBehind)
        || (has(&core.config, Mutant::LogComparedByIndex) && last.index >= core.log.last().index)
}

/// Grants a second vote in one term.
#[inline]
pub(crate) fn votes_twice(core: &Core) -> bool {
    has(&core.config, Mutant::TwoVotesInTerm)
}

/// Lets a candidate count a pre-vote, or a vote of an earlier term.
#[inline]
pub(crate) fn counts_wrong_vote(core: &Core, reply: VoteReply) -> bool {
    let counts_wrongly = if reply.pre_vote {
        has(&core.config, Mutant::PreVoteCountsAsVote) && reply.term == core.term
    } else {
        has(&core.config, Mutant::OldVoteCounts)
    };
    counts_wrongly && core.state.role() == Role::Candidate
}

/// Keeps a leader that hears from no quorum.
#[inline]
pub(crate) fn leads_without_quorum(core: &Core) -> bool {
    has(&core.config, Mutant::NoCheckQuorum)
}

/// Gives every member the same election wait.
#[inline]
pub(crate) fn wrong_wait(core: &Core) -> Option<u64> {
    has(&core.config, Mutant::SameElectionTimeouts).then_some(core.config.election_timeout_ns)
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
pub(crate) fn skips_leader_search(core: &Core) -> bool {
    has(&core.config, Mutant::LearnerLooksForNobody)
}
