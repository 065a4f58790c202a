//! A follower's check, after each change of leader, that the archive still grows. It finds a leader
//! without `--archive-to` or with another target, which cannot know that it should write here.

use std::time::Duration;

use quorate_duties::{HealthFinding, Severity};
use quorate_etcd_archive::codes::ARCHIVE_FAILING;
use quorate_tasks::Moment;

/// The looks in the first period, so that a shared archive is confirmed soon.
const FIRST_LOOKS: u32 = 8;

/// Compares the archive's ends, until they have moved.
pub(super) struct Audit {
    /// `None` once the archive has grown.
    due: Option<Moment>,
    period: Duration,
    /// The first ends, and the time by which they must have moved.
    ends: Option<(Vec<String>, Moment)>,
}

impl Audit {
    /// A healthy leader writes a segment in each `period`.
    pub(super) fn new(first: Moment, period: Duration) -> Self {
        Self { due: Some(first), period, ends: None }
    }

    pub(super) fn has_seen_growth(&self) -> bool {
        self.due.is_none()
    }

    pub(super) fn due(&self) -> Option<Moment> {
        self.due
    }

    pub(super) fn is_due(&self, now: Moment) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    /// Takes the present ends, and returns the member's finding.
    pub(super) fn note(
        &mut self,
        ends: anyhow::Result<Vec<String>>,
        now: Moment,
    ) -> Option<HealthFinding> {
        self.due = Some(now + self.period);
        let what = match ends {
            Ok(ends) => {
                let (first, deadline) =
                    self.ends.get_or_insert_with(|| (ends.clone(), now + self.period));
                if *first != ends || now < *deadline {
                    self.due = (*first == ends).then_some(now + self.period / FIRST_LOOKS);
                    return None;
                }
                "The leader does not write to this member's --archive-to, or omits its encryption."
                    .to_owned()
            }
            Err(error) => format!("This member cannot read its --archive-to: {error:#}."),
        };
        let remedy = "Give every member the same --backup-encrypt-to, if any, and the same \
                      --archive-to, on storage that all of them reach.";
        Some(ARCHIVE_FAILING.finding(Severity::Warning, what).with_remedy(remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_reports_an_archive_until_it_grows() {
        let now = Moment::default();
        let period = Duration::from_secs(30);
        let mut audit = Audit::new(now, period);
        let ends = |end: &str| Ok(vec![end.to_owned()]);
        assert!(audit.is_due(now) && audit.note(ends("1"), now).is_none());
        assert!(!audit.is_due(now) && audit.is_due(now + period));
        assert!(audit.note(ends("1"), now + period / 2).is_none() && !audit.has_seen_growth());
        assert!(audit.note(ends("1"), now + period).is_some());
        assert!(audit.note(Err(anyhow::anyhow!("no route")), now).is_some());
        assert!(audit.note(ends("2"), now).is_none() && !audit.is_due(now + 9 * period));
        assert!(audit.has_seen_growth());
    }
}
