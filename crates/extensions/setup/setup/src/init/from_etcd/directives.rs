//! The fate of each directive of etcd's unit in Quorate's.
//!
//! A directive is carried over or replaced only if this file says so. Every other one is named.
//! Sources: systemd.unit(5), systemd.exec(5) and systemd.resource-control(5).

use std::collections::BTreeMap;

use super::variables;

/// The values of each directive, by its section and its key.
pub(super) type Directives = BTreeMap<(String, String), Vec<String>>;

/// The start order, and the process's share of the host. They do not depend on the program.
const CARRIED: [(&str, &str); 2] = [
    ("Unit", "After OnFailure RequiresMountsFor Wants"),
    (
        "Service",
        "AllowedCPUs AllowedMemoryNodes BlockIOAccounting BlockIOWeight CPUAccounting CPUAffinity \
         CPUQuota CPUQuotaPeriodSec CPUSchedulingPolicy CPUSchedulingPriority CPUShares CPUWeight \
         IOAccounting IODeviceLatencyTargetSec IODeviceWeight IOReadBandwidthMax IOReadIOPSMax \
         IOSchedulingClass IOSchedulingPriority IOWeight IOWriteBandwidthMax IOWriteIOPSMax \
         LimitCORE LimitMEMLOCK LimitNOFILE LimitNPROC ManagedOOMPreference MemoryAccounting \
         MemoryHigh MemoryLimit MemoryLow MemoryMax MemoryMin MemorySwapMax NUMAMask NUMAPolicy \
         Nice OOMScoreAdjust Slice TasksAccounting TasksMax",
    ),
];

/// Quorate's unit has its own program, user and restarts. The variables are sorted one by one.
const REPLACED: [(&str, &str); 2] = [
    ("Unit", "Description Documentation"),
    (
        "Service",
        "Environment EnvironmentFile ExecStart Group NotifyAccess Restart RestartSec \
         TimeoutStartSec Type User",
    ),
];

/// The part of etcd's unit that Quorate's takes over, and the names of the rest.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct UnitSettings {
    /// The lines of a drop-in, by section.
    carried: BTreeMap<String, Vec<String>>,
    pub(super) left_out: Vec<String>,
}

impl UnitSettings {
    /// Sorts `of_etcd`. `own` has the directives of Quorate's unit.
    pub(super) fn of(of_etcd: &Directives, own: &Directives) -> Self {
        let mut settings = Self::default();
        for (place, values) in of_etcd.iter().filter(|(_, values)| !values.is_empty()) {
            let (section, key) = place;
            let is_in = |table: [(&str, &str); 2]| {
                table.iter().any(|it| it.0 == section && it.1.split(' ').any(|it| it == key))
            };
            let number = |values: &[String]| values.last()?.parse::<u64>().ok();
            let is_covered = own.get(place).is_some_and(|own| {
                let limits = number(values).zip(number(own)).filter(|_| key == "LimitNOFILE");
                own == values || limits.is_some_and(|(of_etcd, own)| of_etcd <= own)
            });
            if is_covered || is_in(REPLACED) {
                continue;
            }
            // A specifier would stand for Quorate's unit, which only the report of a failure wants.
            let is_literal = key == "OnFailure" || !values.iter().any(|it| has_specifier(it));
            if is_in(CARRIED) && is_literal {
                let lines = values.iter().map(|value| format!("{key}={value}"));
                settings.carried.entry(section.clone()).or_default().extend(lines);
            } else {
                settings.left_out.push(format!("{key}="));
            }
        }
        settings
    }

    /// Sorts a variable. One from a file is not `public`: a drop-in would show it to every user.
    pub(super) fn add_variable(&mut self, name: &str, value: &str, is_public: bool) {
        if variables::is_setting(name) || value.is_empty() {
            return;
        }
        if is_public && variables::is_portable(name, value) {
            let pair = format!("{name}={value}");
            let quoted = pair.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%");
            let lines = self.carried.entry("Service".to_owned()).or_default();
            lines.push(format!("Environment=\"{quoted}\""));
        } else {
            self.left_out.push(format!("the variable {name}"));
        }
    }

    /// The drop-in for Quorate's unit, unless it would be empty.
    pub(super) fn drop_in(&self) -> Option<String> {
        let sections = self.carried.iter();
        let sections = sections.map(|(name, lines)| format!("[{name}]\n{}\n", lines.join("\n")));
        let text = sections.collect::<Vec<_>>().concat();
        (!text.is_empty()).then(|| format!("# From etcd's unit.\n{text}"))
    }
}

/// A percentage, as in `CPUQuota=200%`, is no specifier.
fn has_specifier(value: &str) -> bool {
    value.split('%').skip(1).any(|rest| rest.starts_with(char::is_alphabetic))
}
