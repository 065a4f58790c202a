//! Families of optional features, which write themselves when the page is asked for, and the
//! family of findings.

use std::{collections::BTreeMap, fmt};

use parking_lot::Mutex;

use super::{Metrics, MetricsPage};

type Section = Box<dyn Fn(&mut MetricsPage) + Send>;

#[derive(Default)]
pub(super) struct Sections {
    writers: Mutex<Vec<Section>>,
}

impl Sections {
    pub(super) fn write(&self, page: &mut MetricsPage) {
        self.writers.lock().iter().for_each(|section| section(page));
    }
}

impl fmt::Debug for Sections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sections").finish_non_exhaustive()
    }
}

impl Metrics {
    /// Has `write` add its families to every page from now on.
    pub fn add_section(&self, write: impl Fn(&mut MetricsPage) + Send + 'static) {
        self.sections.writers.lock().push(Box::new(write));
    }

    /// Writes how many findings there are of each code and severity.
    pub(super) fn write_findings(&self, page: &mut MetricsPage) {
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
