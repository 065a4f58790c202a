//! The subsystems of one process.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use crate::{
    BackupPart, ClusterSetting, FindingCode, HealthFinding, HealthReport, SettingOrigin, Severity,
    Subsystem, UnsafeStep, codes,
};

/// The one place that answers for all subsystems of a process.
///
/// It keeps them alive. A subsystem that holds the registry's owner must hold it weakly.
#[derive(Default)]
pub struct SubsystemRegistry {
    subsystems: Mutex<Vec<Arc<dyn Subsystem>>>,
    checklist: Mutex<Vec<ChecklistPart>>,
    extension_codes: OnceLock<Vec<&'static FindingCode>>,
    pub(crate) uniform_flags: OnceLock<BTreeMap<String, String>>,
}

type ChecklistPart = Arc<dyn Fn(&mut HealthReport) + Send + Sync>;

impl SubsystemRegistry {
    /// Adds a subsystem, in place of an earlier one of the same name.
    pub fn register(&self, subsystem: Arc<dyn Subsystem>) {
        let mut all = self.subsystems.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|known| known.name() != subsystem.name());
        all.push(subsystem);
    }

    /// The subsystems, in the order of their registration.
    pub fn all(&self) -> Vec<Arc<dyn Subsystem>> {
        self.subsystems.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The health of the process, with the most urgent findings first.
    pub fn examine(&self) -> HealthReport {
        let mut report = HealthReport::default();
        self.all().iter().for_each(|subsystem| subsystem.examine(&mut report));
        let settings = self.settings();
        if !settings.is_empty() {
            report.check("flags against settings", settings.iter().filter_map(overruled_flag));
        }
        report.findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        report
    }

    /// Adds a part to the checklist for production. It runs at each examination, and must not block.
    pub fn add_to_checklist(&self, part: impl Fn(&mut HealthReport) + Send + Sync + 'static) {
        self.checklist.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::new(part));
    }

    /// What the process lacks for production, if it has a checklist. It is no part of the health,
    /// since a trial may lack all of it.
    pub fn checklist(&self) -> Option<HealthReport> {
        let parts = self.checklist.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut report = HealthReport::default();
        for part in &parts {
            part(&mut report);
        }
        (!parts.is_empty()).then_some(report)
    }

    /// Records the flags that the doctor compares between processes. Later calls have no effect.
    pub fn set_uniform_flags(&self, flags: BTreeMap<String, String>) {
        self.uniform_flags.get_or_init(|| flags);
    }

    /// Records the finding codes of the build's extensions. Later calls have no effect.
    pub fn set_extension_codes(&self, codes: Vec<&'static FindingCode>) {
        self.extension_codes.get_or_init(|| codes);
    }

    /// The code of this name, from the core or an extension.
    pub(crate) fn find_code(&self, name: &str) -> Option<&'static FindingCode> {
        let added = self.extension_codes.get().into_iter().flatten().copied();
        codes::core().chain(added).find(|code| code.name == name)
    }

    /// Refuses the loss of `member` if any subsystem needs it.
    pub fn check_member_loss(&self, member: u64) -> Result<(), UnsafeStep> {
        self.all().iter().try_for_each(|subsystem| subsystem.check_member_loss(member))
    }

    /// The parts that a whole backup must have.
    pub fn backup_parts(&self) -> BTreeSet<BackupPart> {
        self.all().iter().filter_map(|subsystem| subsystem.backup()).collect()
    }

    /// The replicated settings.
    pub fn settings(&self) -> Vec<ClusterSetting> {
        self.all().iter().flat_map(|subsystem| subsystem.settings()).collect()
    }
}

fn overruled_flag(setting: &ClusterSetting) -> Option<HealthFinding> {
    let ClusterSetting { name, value, flag, origin } = setting;
    let what = match origin {
        SettingOrigin::Cluster => {
            let flag = flag.as_ref().filter(|flag| *flag != value)?;
            format!(
                "--{name} is {flag}, but the cluster's setting is {value}, which takes precedence."
            )
        }
        SettingOrigin::Fallback => {
            format!("The cluster's setting {name} can't be read, so {value} is in force.")
        }
        SettingOrigin::Flag | SettingOrigin::Default | SettingOrigin::Members => return None,
    };
    Some(codes::process::SETTING_DIFFERS.finding(Severity::Warning, what))
}

impl fmt::Debug for SubsystemRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.all().iter().map(|subsystem| subsystem.name())).finish()
    }
}
