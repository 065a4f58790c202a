//! The terms of the retention record, and how the members' flags seed and change them.
//!
//! Any member lengthens the retention. All else changes only when every member has been started
//! with it, so a rolling restart changes the terms and a single wrong flag does not.

use prost::Message;
use quorate_sorted::SharedSort;

use super::RetentionRecord;

/// The most characters of a target that are recorded and compared.
pub(super) const TARGET_CHARS_MAX: usize = 256;

/// Where, how long and for whom a cluster archives. The default is that of no archive.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Terms {
    /// A path, or a bucket with its prefix. It has no endpoint and no credential.
    #[prost(string, tag = "1")]
    pub target: String,
    /// `u64::MAX`: forever.
    #[prost(uint64, tag = "2")]
    pub retention_ms: u64,
    /// The fingerprint of the public keys; empty without encryption.
    #[prost(string, tag = "3")]
    pub recipients: String,
}

/// The terms that one member's flags ask for.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MemberTerms {
    /// The member's id.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// Its terms.
    #[prost(message, required, tag = "2")]
    pub terms: Terms,
}

impl Terms {
    /// Takes `target` without a bucket's settings, which may name credentials.
    pub fn new(target: &str, retention_ms: u64, recipients: String) -> Self {
        let is_url = target.contains("://");
        let place = target.split_once('?').filter(|_| is_url).map_or(target, |(place, _)| place);
        let place = place.strip_suffix('/').filter(|it| !it.is_empty()).unwrap_or(place);
        Self { target: place.chars().take(TARGET_CHARS_MAX).collect(), retention_ms, recipients }
    }

    /// Whether they ask for an archive.
    pub fn has_target(&self) -> bool {
        !self.target.is_empty()
    }
}

impl RetentionRecord {
    /// Records a member's flags. A cluster without an archive gets no record.
    pub fn publish(&mut self, member: u64, terms: &Terms) {
        if terms.has_target() || !self.flags.is_empty() || self.terms.is_some() {
            self.flags.retain(|it| it.member != member);
            self.flags.push(MemberTerms { member, terms: terms.clone() });
            self.flags.shared_sort_by_key(|it| it.member);
        }
    }

    /// Derives the terms from the flags of `members`. Unless it `is_impatient`, it seeds them only
    /// once all have published theirs. If none has a target, the whole retention record ends.
    pub fn derive_terms(&mut self, members: &[u64], is_impatient: bool) {
        self.flags.retain(|it| members.contains(&it.member));
        let asked: Vec<_> =
            self.flags.iter().map(|it| &it.terms).filter(|it| it.has_target()).collect();
        let has_all = self.flags.len() == members.len();
        let votes = |one: &&Terms| {
            let same = |it: &&&Terms| it.target == one.target && it.recipients == one.recipients;
            (asked.iter().filter(same).count(), !one.recipients.is_empty())
        };
        let Some(usual) = asked.iter().copied().max_by_key(votes) else {
            if has_all {
                *self = Self::default();
            }
            return;
        };
        if self.terms.is_none() && (has_all || is_impatient) {
            self.terms = Some(usual.clone());
        }
        let Some(terms) = &mut self.terms else { return };
        let all = |agrees: &dyn Fn(&Terms) -> bool| {
            asked.len() == members.len() && asked.iter().all(|it| agrees(it))
        };
        if all(&|it| it.target == usual.target) {
            terms.target.clone_from(&usual.target);
        }
        if all(&|it| it.recipients == usual.recipients) {
            terms.recipients.clone_from(&usual.recipients);
        }
        terms.retention_ms = if all(&|it| it.retention_ms == usual.retention_ms) {
            usual.retention_ms
        } else {
            asked.iter().map(|it| it.retention_ms).fold(terms.retention_ms, u64::max)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: [u64; 3] = [1, 2, 3];

    fn terms(target: &str, retention_ms: u64, recipients: &str) -> Terms {
        Terms::new(target, retention_ms, recipients.to_owned())
    }

    fn restart(
        retention_record: &mut RetentionRecord,
        member: u64,
        terms: &Terms,
    ) -> Option<Terms> {
        retention_record.publish(member, terms);
        retention_record.derive_terms(&MEMBERS, false);
        retention_record.terms.clone()
    }

    #[test]
    fn terms_change_with_the_last_restart() {
        let first = terms("a", 720, "key");
        let second = terms("b", 2, "");
        let mut retention_record = RetentionRecord::default();
        let mut roll = |terms: &Terms| MEMBERS.map(|it| restart(&mut retention_record, it, terms));
        let old = Some(first.clone());
        let new = Some(second.clone());
        assert_eq!(roll(&Terms::default()), [None, None, None]);
        assert_eq!(roll(&first), [None, None, old.clone()]);
        assert_eq!(roll(&second), [old.clone(), old, new.clone()]);
        assert_eq!(roll(&Terms::default()), [new.clone(), new, None]);
        assert_eq!(retention_record, RetentionRecord::default());
    }

    #[test]
    fn one_member_lengthens_the_retention_but_never_shortens_it() {
        let mut retention_record = RetentionRecord::default();
        retention_record.publish(1, &terms("a", 2, ""));
        retention_record.publish(2, &terms("a", 720, "key"));
        retention_record.derive_terms(&MEMBERS, true);
        assert_eq!(retention_record.terms, Some(terms("a", 720, "key")));
        restart(&mut retention_record, 3, &Terms::default());
        assert_eq!(
            restart(&mut retention_record, 2, &Terms::default()),
            Some(terms("a", 720, "key"))
        );
        assert_eq!(
            restart(&mut retention_record, 2, &terms("a", 900, "")),
            Some(terms("a", 900, "key"))
        );
    }

    #[test]
    fn target_is_recorded_without_its_settings() {
        let target = |text| terms(text, 1, "").target;
        assert_eq!(target("s3://bucket/prod/?credentials=/etc/keys"), "s3://bucket/prod");
        assert_eq!([target("/"), target("what?/")], ["/", "what?"]);
    }
}
