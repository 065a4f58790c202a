//! The family of health findings.

use std::collections::BTreeMap;

use super::{Metrics, MetricsPage};

impl Metrics {
    /// Writes how many findings there are of each code and severity.
    pub(crate) fn write_findings(&self, page: &mut MetricsPage) {
        let mut counts = BTreeMap::<_, u64>::new();
        for finding in self.subsystems.examine().findings {
            *counts.entry((finding.code, finding.severity.name())).or_default() += 1;
        }
        let name = "quorate_health_findings";
        page.family(name, "The findings of this process, as `ctl doctor` shows them.", "gauge");
        for ((code, severity), count) in counts {
            page.sample(name, &format!("code=\"{code}\",severity=\"{severity}\""), count);
        }
    }
}
