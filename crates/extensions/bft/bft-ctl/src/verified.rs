//! `get --verify`: accepts a response only if f+1 endpoints return it, each on its own connection.
//!
//! The endpoints come from the user, since a member could list itself under many addresses. Of n
//! endpoints f = (n-1)/3 may lie. If writes make the first answers differ, the read is repeated at
//! the (f+1)-th highest of 2f+1 or more revisions. That lies between the revisions of two honest
//! members' linearizable reads, so a liar can force neither a stale nor a future one.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cli_common::{CliError, output};
use quorate_ctl::{
    args::{bad_arguments, coded},
    client::session::{CallError, Session},
};
use quorate_etcd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_sorted::SharedSort;

/// The response to `request`, if enough endpoints agree on it.
pub(crate) async fn range(
    session: &Session,
    mut request: RangeRequest,
) -> Result<RangeResponse, CliError> {
    // A liar could side with an honest member that lags.
    if request.serializable {
        return Err(bad_arguments("--verify needs a linearizable read, not --consistency s"));
    }
    let mut endpoints = session.endpoints();
    let mut seen = BTreeSet::new();
    endpoints.retain(|endpoint| seen.insert(endpoint.clone()));
    if endpoints.len() < 4 {
        return Err(bad_arguments("--verify needs one of --endpoints for each member, at least 4"));
    }
    let faulty_max = (endpoints.len() - 1) / 3;
    let mut poll = Poll::take(session, &endpoints, &request, faulty_max).await;
    if let Some(revision) = poll.safe_revision(faulty_max)
        && request.revision <= 0
        && poll.agreed(faulty_max).is_none()
    {
        request.revision = revision;
        poll = Poll::take(session, &endpoints, &request, faulty_max).await;
    }
    let Some(agreed) = poll.agreed(faulty_max) else {
        return Err(coded(1, poll.disagreement(faulty_max)));
    };
    let (alike, others): (Vec<_>, Vec<_>) =
        poll.answers.iter().partition(|(_, answer)| is_alike(answer, agreed));
    output::complain(format_args!("verified by {}", one_for_each_member(&alike)));
    if request.revision > 0 && !others.is_empty() {
        let names: Vec<_> = others.iter().map(|it| &*it.0).collect();
        output::complain(format_args!("another answer came from {}", names.join(", ")));
    }
    Ok(agreed.clone())
}

/// The endpoints of these answers, without a member's further addresses.
fn one_for_each_member(answers: &[&(String, RangeResponse)]) -> String {
    let mut members = BTreeSet::new();
    let firsts =
        answers.iter().filter(|it| it.1.header.is_some_and(|it| members.insert(it.member_id)));
    firsts.map(|it| &*it.0).collect::<Vec<_>>().join(", ")
}

/// The responses of the endpoints.
#[derive(Debug, Default)]
struct Poll {
    answers: Vec<(String, RangeResponse)>,
    failures: Vec<String>,
}

impl Poll {
    /// Asks one endpoint after the other, until enough agree.
    async fn take(
        session: &Session,
        endpoints: &[String],
        request: &RangeRequest,
        faulty_max: usize,
    ) -> Self {
        let mut poll = Self::default();
        for endpoint in endpoints {
            let ask = async {
                let client = session.connect_to(endpoint).await?;
                client.unary(request).await
            };
            match ask.await {
                Ok(answer) => poll.answers.push((endpoint.clone(), answer)),
                Err(CallError { text, .. }) => poll.failures.push(format!("{endpoint}: {text}")),
            }
            if poll.agreed(faulty_max).is_some() {
                break;
            }
        }
        poll
    }

    /// An answer that more than `faulty_max` different members have given.
    fn agreed(&self, faulty_max: usize) -> Option<&RangeResponse> {
        let answers = || self.answers.iter().map(|(_, answer)| answer);
        answers().find(|answer| {
            let alike = answers().filter(|other| is_alike(answer, other));
            let members = alike.filter_map(|other| Some(other.header?.member_id));
            members.collect::<BTreeSet<_>>().len() > faulty_max
        })
    }

    /// The error text when too few members agree. Several responses of one member count once.
    fn disagreement(&self, faulty_max: usize) -> String {
        let mut members = BTreeMap::<u64, Vec<&str>>::new();
        for (endpoint, answer) in &self.answers {
            members.entry(answer.header.map_or(0, |it| it.member_id)).or_default().push(endpoint);
        }
        let needed = faulty_max + 1;
        let answered = members.len();
        let head = format!(
            "not verified: {needed} members must agree; of {answered} that answered, too few do"
        );
        let aliases = members.iter().filter(|(_, all)| all.len() > 1).map(|(member, all)| {
            format!("{} all answer as member {member:x}: name each member once", all.join(", "))
        });
        let parts: Vec<_> =
            [head].into_iter().chain(aliases).chain(self.failures.clone()).collect();
        parts.join("; ")
    }

    fn safe_revision(&self, faulty_max: usize) -> Option<i64> {
        let revision = |(_, answer): &(_, RangeResponse)| answer.header.map_or(0, |it| it.revision);
        let mut revisions: Vec<_> = self.answers.iter().map(revision).collect();
        revisions.shared_sort();
        revisions.into_iter().nth_back(faulty_max).filter(|_| self.answers.len() > 2 * faulty_max)
    }
}

/// Headers differ from member to member, and are not verified.
fn is_alike(one: &RangeResponse, other: &RangeResponse) -> bool {
    (&one.kvs, one.more, one.count) == (&other.kvs, other.more, other.count)
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::etcdserverpb::ResponseHeader;

    use super::*;

    /// A poll from each response's member id, revision and count.
    fn poll(answers: &[(u64, i64, i64)]) -> Poll {
        let answer = |&(member_id, revision, count)| {
            let header = Some(ResponseHeader { member_id, revision, ..ResponseHeader::default() });
            (String::new(), RangeResponse { header, count, ..RangeResponse::default() })
        };
        Poll { answers: answers.iter().map(answer).collect(), failures: Vec::new() }
    }

    #[test]
    fn addresses_of_one_member_count_once() {
        let mut poll = poll(&[(10, 9, 7), (10, 9, 7), (11, 9, 8)]);
        poll.answers.iter_mut().zip(["a", "alias", "b"]).for_each(|(it, name)| it.0 = name.into());
        assert_eq!(one_for_each_member(&poll.answers.iter().collect::<Vec<_>>()), "a, b");
        assert_eq!(
            poll.disagreement(1),
            "not verified: 2 members must agree; of 2 that answered, too few do; \
             a, alias all answer as member a: name each member once"
        );
    }

    #[test]
    fn one_liar_decides_neither_the_answer_nor_the_revision() {
        assert_eq!(poll(&[(1, 9, 666), (2, 9, 7)]).agreed(1), None);
        assert_eq!(poll(&[(1, 9, 666), (1, 9, 666)]).agreed(1), None, "one member twice");
        assert_eq!(poll(&[(1, 9, 666), (2, 9, 7), (3, 10, 7)]).agreed(1).unwrap().count, 7);
        assert_eq!(poll(&[(1, 2, 0), (2, 9, 1)]).safe_revision(1), None);
        assert_eq!(poll(&[(1, 2, 0), (2, 9, 1), (3, 10, 2)]).safe_revision(1), Some(9));
        assert_eq!(poll(&[(1, 99, 0), (2, 9, 1), (3, 10, 2)]).safe_revision(1), Some(10));
    }
}
