//! A follower's check, after each change of leader, that the archive still grows. It finds a leader
//! without `--archive-to` or with another target, which cannot know that it should write here.

use std::time::Duration;

use quorate_duties::{HealthFinding, Severity, codes::backups::ARCHIVE_FAILING};
use quorate_tasks::Moment;

/// Compares the archive's ends once in each period, until they have moved.
pub(super) struct Audit {
    /// `None` once the archive has grown.
    due: Option<Moment>,
    period: Duration,
    ends: Option<Vec<String>>,
}

impl Audit {
    /// A healthy leader writes a segment in each `period`.
    pub(super) fn new(first: Moment, period: Duration) -> Self {
        Self { due: Some(first), period, ends: None }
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
                if self.ends.replace(ends.clone())? != ends {
                    self.due = None;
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
        let (now, period) = (Moment::default(), Duration::from_secs(30));
        let (mut audit, ends) = (Audit::new(now, period), |end: &str| Ok(vec![end.to_owned()]));
        assert!(audit.is_due(now) && audit.note(ends("1"), now).is_none());
        assert!(!audit.is_due(now) && audit.is_due(now + period));
        assert!(audit.note(ends("1"), now).is_some());
        assert!(audit.note(Err(anyhow::anyhow!("no route")), now).is_some());
        assert!(audit.note(ends("2"), now).is_none() && !audit.is_due(now + 9 * period));
    }
}
