//! The findings about the members of one group, from one member's connections.

use crate::{
    HealthFinding,
    Severity::{Critical, Note, Warning},
    codes::members::{EVEN_VOTERS, MEMBER_DOWN, NO_LEADER, NO_MAJORITY, NO_REDUNDANCY},
};

/// A member, as another sees it.
#[derive(Clone, Debug)]
pub struct QuorumMember {
    /// Its id.
    pub id: u64,
    /// Its name for messages.
    pub name: String,
    /// Whether it votes.
    pub is_voter: bool,
    /// Whether it is connected, or is the observer.
    pub is_reached: bool,
}

/// A group, as one member sees it.
#[derive(Clone, Debug)]
pub struct QuorumView {
    /// The observer.
    pub me: u64,
    /// The leader that it knows.
    pub leader: Option<u64>,
    /// All members.
    pub members: Vec<QuorumMember>,
    /// The votes that a Byzantine-safe decision needs. `None`: a majority.
    pub votes_needed: Option<usize>,
}

impl QuorumView {
    /// The trouble. A follower that reaches its leader leaves the count of votes to the leader,
    /// whose connections decide.
    pub fn findings(&self) -> Vec<HealthFinding> {
        let voters = self.members.iter().filter(|it| it.is_voter);
        let down = voters.clone().filter(|it| !it.is_reached).map(|it| it.name.as_str());
        let voters = voters.count();
        let down = down.collect::<Vec<_>>();
        let up = voters - down.len();
        let names = down.join(", ");
        let needed = self.votes_needed.unwrap_or(voters / 2 + 1);
        let is_followed = |it: &QuorumMember| Some(it.id) == self.leader && it.id != self.me;
        let follows = self.members.iter().any(|it| is_followed(it) && it.is_reached);
        let mut findings = Vec::new();
        if follows || voters == 0 {
            // A member that has just joined knows no voters yet.
        } else if up < needed {
            let what = format!("This member reaches only {up} of {voters} voters");
            findings.push(match self.votes_needed {
                None => NO_MAJORITY.finding(Critical, format!("{what}, which is not a majority.")),
                Some(_) => NO_MAJORITY
                    .finding(Critical, format!("{what}, and {needed} are needed."))
                    .with_remedy(format!("Start or reconnect {names}.")),
            });
        } else if self.leader.is_none() {
            // The others may have a leader that ignores this member.
            let what = "This member knows no leader, so it cannot write.";
            findings.push(NO_LEADER.finding(Critical, what));
        } else if up == needed && !down.is_empty() {
            let what =
                format!("{up} of {voters} voters can be reached: one more failure stops writes.");
            let remedy = format!("Start, reconnect or replace {names}.");
            findings.push(MEMBER_DOWN.finding(Critical, what).with_remedy(remedy));
        }
        for member in self.members.iter().filter(|it| !it.is_reached) {
            let what = format!("{} cannot be reached.", member.name);
            findings.push(MEMBER_DOWN.finding(Warning, what));
        }
        if self.votes_needed.is_none() && voters > 0 && voters.is_multiple_of(2) {
            let what =
                format!("{voters} voters survive no more failures than {} would.", voters - 1);
            findings.push(EVEN_VOTERS.finding(Note, what));
        }
        if voters == 1 && self.members.len() > 1 {
            let what = "Only one member votes, so its loss stops the cluster.";
            let remedy = "Make three members vote, with `quorate ctl member promote`.";
            findings.push(NO_REDUNDANCY.finding(Note, what).with_remedy(remedy));
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members 1, 2, ... as member 1 sees them: `V` votes, `L` learns; lower case is down.
    fn view(members: &str, leader: Option<u64>, votes_needed: Option<usize>) -> QuorumView {
        let member = |(id, letter): (u64, char)| QuorumMember {
            id,
            name: format!("m{id}"),
            is_voter: letter.eq_ignore_ascii_case(&'v'),
            is_reached: letter.is_uppercase(),
        };
        let members = (1..).zip(members.chars()).map(member).collect();
        QuorumView { me: 1, leader, members, votes_needed }
    }

    fn found(members: &str, leader: Option<u64>, votes_needed: Option<usize>) -> String {
        let findings = view(members, leader, votes_needed).findings();
        let mark = |it: &HealthFinding| if it.severity == Critical { "!" } else { "" };
        findings.iter().map(|it| it.code.clone() + mark(it)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn member_without_a_leader_speaks_only_for_itself() {
        for (members, needed) in [("VVV", None), ("Vvv", None), ("VVvv", Some(3))] {
            let what = view(members, None, needed).findings().remove(0).what;
            assert!(what.starts_with("This member "), "{what}");
        }
    }

    #[test]
    fn quorum_is_judged_by_the_leader_or_by_who_has_none() {
        for (members, leader, needed, expected) in [
            ("VVV", Some(1), None, ""),
            ("", None, None, ""),
            ("VVV", None, None, "no-leader!"),
            ("VVv", Some(1), None, "member-down! member-down"),
            ("VVv", Some(2), None, "member-down"),
            ("Vvv", Some(2), None, "no-majority! member-down member-down"),
            ("VVVl", Some(1), None, "member-down"),
            ("V", Some(1), None, ""),
            ("VLL", Some(1), None, "no-redundancy"),
            ("VV", Some(1), None, "even-voters"),
            ("VVVV", Some(1), Some(3), ""),
            ("VVVVvvv", None, Some(5), "no-majority! member-down member-down member-down"),
        ] {
            assert_eq!(found(members, leader, needed), expected, "{members} {leader:?}");
        }
    }
}
