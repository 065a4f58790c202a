//! Settings that are given but ignored: misspelt, misplaced, or overridden by another source.
//!
//! Most get a warning. The start is refused if the operator would otherwise rely on a protection
//! that is not in force, or bootstrap the wrong cluster. Each flag declares what it [`Protects`].

use std::collections::BTreeSet;

use quorate_cli_common::flags::{human, values};

use super::{
    config_file::keys,
    images::PASSWORD_NAMES,
    settings::Draft,
    table::{self, Flag, Protects},
};

/// The letters from which a name may have one typo, and two. A shorter name is too often that
/// close to an unrelated word.
pub(super) const TYPO_CHARS_MIN: [usize; 2] = [8, 15];

/// The flags of a port's own certificate and key. Any pair gives the port the same protection.
const KEY_PAIR_FLAGS: [&str; 4] = ["cert-file", "key-file", "peer-cert-file", "peer-key-file"];

impl Protects {
    /// The stake when `flag` is given as `value`, but `in_force` (or the default) applies.
    pub(super) fn of_value(flag: &str, value: &str, in_force: Option<&str>) -> Self {
        let flag = table::find(flag).filter(|flag| !changes_nothing(flag, value, in_force));
        flag.map_or(Self::Nothing, |flag| flag.protects)
    }

    /// The same for a variable, which may be meant for another program, such as a client of etcd.
    /// One that names a file or a schedule loses nothing if another value of its flag is in force.
    pub(super) fn of_variable(flag: &Flag, value: &str, in_force: Option<&str>) -> Self {
        let is_replaced = in_force.is_some_and(|it| !changes_nothing(flag, it, None))
            && !flag.is_retention
            && (flag.protects == Self::Data || KEY_PAIR_FLAGS.contains(&flag.name));
        if is_replaced { Self::Nothing } else { Self::of_value(flag.name, value, in_force) }
    }

    /// The stake of the unknown variable `wrong`, without its prefix: the loss if it was meant for
    /// a flag that it resembles. `in_force` gives the value that a flag has from elsewhere.
    pub(super) fn of_unknown_variable<'v>(
        wrong: &str,
        value: &str,
        in_force: impl Fn(&str) -> Option<&'v str>,
    ) -> Self {
        let flags = table::flags().map(|it| (it.name, Self::of_meant_flag(it, value, &in_force)));
        let keys = keys::protecting().filter(|(key, _)| table::find(key).is_none());
        Self::of_similar(wrong, flags.chain(keys).chain(PASSWORD_NAMES))
    }

    /// The loss if an unknown variable with `value` was meant for `flag`.
    pub(super) fn of_meant_flag<'v>(
        flag: &Flag,
        value: &str,
        in_force: impl Fn(&str) -> Option<&'v str>,
    ) -> Self {
        let is_set = |name: &str| {
            table::find(name)
                .zip(in_force(name))
                .is_some_and(|(it, value)| !changes_nothing(it, value, None))
        };
        match flag.prerequisites {
            Some(any) if !any.iter().any(|name| is_set(name)) => Self::Nothing,
            Some(_) | None => Self::of_variable(flag, value, in_force(flag.name)),
        }
    }

    /// The stake of the unknown name `wrong`: that of the setting that it resembles.
    pub fn of_name(wrong: &str) -> Self {
        let flags = table::flags().map(|flag| (flag.name, flag.protects));
        Self::of_similar(wrong, flags.chain(keys::protecting()).chain(PASSWORD_NAMES))
    }

    /// The same for a value of false, which matters only to a switch that is on by default.
    pub(super) fn of_disabled(wrong: &str) -> Self {
        let switches = table::flags().filter(|flag| flag.default == "'true'");
        Self::of_similar(wrong, switches.map(|flag| (flag.name, flag.protects)))
    }

    /// The highest stake among the names that `wrong` spells in another style, or with typos.
    fn of_similar(wrong: &str, known: impl Iterator<Item = (&'static str, Self)>) -> Self {
        let letters = |name: &str| -> String {
            name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
        };
        let words: Vec<_> = wrong.split(['.', ':', '=']).chain([wrong]).map(letters).collect();
        let is_meant = |name: &str| {
            let name = letters(name);
            let typos_max = TYPO_CHARS_MIN.iter().filter(|least| name.len() >= **least).count();
            words.iter().any(|word| {
                word.len().abs_diff(name.len()) <= typos_max
                    && strsim::osa_distance(word, &name) <= typos_max
            })
        };
        let meant = known.filter(|(name, protects)| *protects != Self::Nothing && is_meant(name));
        meant.map(|(_, protects)| protects).max().unwrap_or(Self::Nothing)
    }
}

/// Whether `value` is empty, the default, or the value in force.
pub(super) fn changes_nothing(flag: &Flag, value: &str, in_force: Option<&str>) -> bool {
    let default = flag.default.trim_matches('\'');
    ["", default].into_iter().chain(in_force).any(|other| means_the_same(value, other))
}

/// Stops the start for an ignored setting that protects access or data; `text` names it.
pub(super) fn refuse_if_protecting(protects: Protects, text: &str) -> Result<(), String> {
    let purpose = match protects {
        Protects::Nothing | Protects::Cluster => return Ok(()),
        Protects::Data => "protects data",
        Protects::Access => "restricts access",
    };
    Err(format!(
        "{text}\n  This setting {purpose}, and would not be in force: correct, move or remove it."
    ))
}

/// Whether two values differ at most in the spelling of a boolean or a duration, or in the order
/// of a list.
fn means_the_same(one: &str, other: &str) -> bool {
    fn items(list: &str) -> BTreeSet<&str> {
        list.split(',').map(str::trim).collect()
    }
    if let (Ok(one), Ok(other)) = (human::duration(one), human::duration(other)) {
        return one == other;
    }
    match (values::boolean(one), values::boolean(other)) {
        (Ok(one), Ok(other)) => one == other,
        _ => items(one) == items(other),
    }
}

impl Draft {
    /// Reports an ignored setting; `text` names it and gives the reason.
    ///
    /// # Errors
    /// The setting protects access or data.
    pub(super) fn unused(&mut self, protects: Protects, text: String) -> Result<(), String> {
        refuse_if_protecting(protects, &text)?;
        if protects == Protects::Cluster {
            self.first_start_errors.push(format!(
                "{text}\n  This setting decides which cluster the member belongs to: correct or remove it."
            ));
        } else {
            self.warnings.push(text);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_of_kubernetes_services_are_no_typos() {
        for name in ["PORT", "CERTS", "SERVICE_HOST", "INITIAL_CLUSTER_SIZE", "DISCOVERY_URL"] {
            assert_eq!(Protects::of_name(name), Protects::Nothing, "{name}");
        }
    }
}
