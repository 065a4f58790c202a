//! etcd's systemd unit, with its drop-ins and environment files.
//!
//! Sources: systemd.syntax(7), systemd.exec(5), and "Command lines" in systemd.service(5).

use std::{collections::BTreeMap, fs, path::Path};

use super::{
    directives::{Directives, UnitSettings},
    source::{Source, Supervisor, arguments_of_etcd, beside},
};
use quorate_daemon::flags::{of_etcd::EtcdSettings, read_text};
use quorate_sorted::SharedSort;

use crate::init::{hosts::is_plain, texts::UNIT};

/// These change which variables, files or callers etcd sees, and Quorate's unit would lack them.
const NOT_CARRIED: [&str; 13] = [
    "BindPaths",
    "BindReadOnlyPaths",
    "IPAddressDeny",
    "IPIngressFilterPath",
    "NetworkNamespacePath",
    "NFTSet",
    "PassEnvironment",
    "PrivateNetwork",
    "RestrictNetworkInterfaces",
    "RootDirectory",
    "RootImage",
    "SocketBindDeny",
    "UnsetEnvironment",
];

/// Precedes a specifier whose value is unknown. It is an error only if etcd gets to see it.
const UNRESOLVED: char = '\0';

/// Whether `text` is a unit.
pub(super) fn is_unit(text: &str) -> bool {
    text.split(['\n', '\r']).any(|line| line.trim() == "[Service]")
}

/// Reads a unit, or the output of `systemctl cat`. `name` overrides the unit's own.
pub(super) fn read(file: &Path, text: &str, name: Option<&str>) -> Result<Source, String> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // `systemctl cat` begins each file with its path.
    let paths = text.lines().filter_map(|line| line.trim_end().strip_prefix("# /"));
    let paths: Vec<_> = paths.map(|path| path.rsplit_once('/').unwrap_or(("", path))).collect();
    let names =
        paths.first().map(|it| it.1).into_iter().chain(file.file_name().and_then(|it| it.to_str()));
    let mut names =
        names.filter(|it| it.strip_suffix(".service").is_some_and(|it| !it.ends_with('@')));
    let name =
        unit_name(name.or_else(|| names.next()).ok_or("give the unit's name in --etcd-unit")?)?;

    let drop_ins = paths.iter().filter(|(folder, _)| folder.strip_suffix(".d").is_some());
    let mut drop_ins: Vec<_> = drop_ins.map(|(_, name)| (*name).to_owned()).collect();
    let mut service = Service::default();
    service.apply(&text)?;
    let folder = file.with_file_name(format!("{name}.d"));
    let listed = fs::read_dir(&folder).into_iter().flatten().flatten();
    let mut listed: Vec<_> = listed.filter_map(|it| it.file_name().into_string().ok()).collect();
    listed.retain(|name| name.strip_suffix(".conf").is_some() && !drop_ins.contains(name));
    listed.shared_sort();
    for drop_in in listed {
        service.apply(&read_text(&folder.join(&drop_in))?.replace("\r\n", "\n"))?;
        drop_ins.push(drop_in);
    }

    let host = beside(file, "/etc/hostname").ok();
    let host = host.as_ref().map(|(_, text)| text.trim()).filter(|it| is_plain(it));
    let mut own = Service::default();
    own.apply(UNIT)?;
    let mut directives = UnitSettings::of(&service.0, &own.0);
    let (command, environment) =
        service.resolve(file, &|text| specify(text, &name, host), &mut directives)?;
    let arguments = arguments_of_etcd(&command).map_err(|it| format!("ExecStart: {it}"))?;
    let seen = environment.iter().filter(|(name, _)| name.starts_with("ETCD_"));
    let seen = seen.map(|(name, value)| (&**name, value));
    for (place, value) in seen.chain(arguments.iter().map(|it| ("ExecStart", it))) {
        resolved(place, value)?;
    }
    let settings = EtcdSettings::of_command(arguments, &environment, |path| beside(file, path))?;
    Ok(Source { settings, supervisor: Supervisor::Unit { name, drop_ins, directives } })
}

/// The full name of a service, which needs no quoting.
pub(super) fn unit_name(name: &str) -> Result<String, String> {
    let stem = name.strip_suffix(".service").unwrap_or(name);
    if stem.split('@').all(is_plain) {
        Ok(format!("{stem}.service"))
    } else {
        Err(format!("{name:?} is no name of a unit: give that in --etcd-unit"))
    }
}

/// A unit with its drop-ins. An empty assignment resets its key.
#[derive(Default)]
struct Service(Directives);

impl Service {
    fn apply(&mut self, text: &str) -> Result<(), String> {
        let mut section = String::new();
        let mut whole = String::new();
        let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
        for line in lines.chain([""]) {
            whole.push_str(line);
            if (line.len() - line.trim_end_matches('\\').len()) % 2 == 1 {
                whole.pop();
                whole.push(' ');
                continue;
            }
            match std::mem::take(&mut whole).trim() {
                line if line.starts_with('[') => {
                    line.trim_matches(['[', ']']).clone_into(&mut section);
                }
                line if line.is_empty() || section.is_empty() => {}
                line => {
                    let pair = line.split_once('=').filter(|(key, _)| is_plain(key.trim_end()));
                    if pair.is_none() && section != "Service" {
                        continue;
                    }
                    let (key, value) = pair.ok_or_else(|| {
                        let word = quorate_cli_common::flags::secrets::name_only(line);
                        format!("systemd ignores the line `{word}`: join it to its setting, or remove it")
                    })?;
                    let values =
                        self.0.entry((section.clone(), key.trim_end().to_owned())).or_default();
                    match value.trim_start() {
                        "" => values.clear(),
                        value => values.push(value.to_owned()),
                    }
                }
            }
        }
        Ok(())
    }

    /// The values of a key of `[Service]`.
    fn all(&self, key: &str) -> &[String] {
        self.0.get(&("Service".to_owned(), key.to_owned())).map_or(&[], Vec::as_slice)
    }

    /// The command and the environment that systemd would give the process. The variables that
    /// the command does not use are added to `directives`.
    fn resolve(
        &self,
        file: &Path,
        specify: &dyn Fn(&str) -> String,
        directives: &mut UnitSettings,
    ) -> Result<(Vec<String>, BTreeMap<String, String>), String> {
        let is_on = |it: &String| !["no", "false", "off", "0"].contains(&&**it);
        if let Some(key) = NOT_CARRIED.iter().find(|key| self.all(key).last().is_some_and(is_on)) {
            return Err(format!(
                "{key}= is not carried over: remove it from the copy, and give quorate.service a \
                 drop-in with the same effect"
            ));
        }
        let mut helpers = ["ExecStartPre", "ExecStop"].into_iter().flat_map(|key| self.all(key));
        if helpers.any(|line| ["docker", "podman", "nerdctl"].iter().any(|it| line.contains(it))) {
            return Err(
                "etcd runs in a container, which may see other files and settings: give a \
                        configuration file with the host's paths, and the unit in --etcd-unit"
                    .to_owned(),
            );
        }
        let mut environment = BTreeMap::new();
        for line in self.all("Environment") {
            for word in words(line).map_err(|it| format!("Environment: {it}"))? {
                let word = specify(&word);
                let (name, value) = word.split_once('=').ok_or(
                    "Environment: systemd ignores a word without `=`: quote the value, or remove it",
                )?;
                environment.insert(name.to_owned(), value.to_owned());
            }
        }
        let public = environment.clone();
        let mut copies = Vec::new();
        for path in self.all("EnvironmentFile") {
            let path = specify(path.trim_start_matches('-'));
            if resolved("EnvironmentFile", &path)?.contains(['*', '?', '[']) {
                return Err(format!("EnvironmentFile={path}: in the copy, name each file"));
            }
            let (name, text) = beside(file, &path)?;
            if copies.iter().any(|(other, copy)| *copy == name && *other != path) {
                return Err(format!(
                    "{name} would stand for two files: copy each under its whole path"
                ));
            }
            environment.extend(variables(&text).map_err(|it| format!("{name}: {it}"))?);
            copies.push((path, name));
        }
        let [line] = self.all("ExecStart") else {
            return Err("expected one ExecStart: give the output of `systemctl cat`".to_owned());
        };
        let mut command = Vec::new();
        let named = |problem| format!("ExecStart: {problem}");
        for word in words(line.trim_start_matches(['-', '+', '!'])).map_err(named)? {
            command.extend(expand(&specify(&word), &environment).map_err(named)?);
        }
        if line.starts_with(['@', ':', '|']) {
            return Err(named("in the copy, write the command without its prefix".to_owned()));
        }
        let used = line.split('$').skip(1).filter_map(|rest| {
            rest.trim_start_matches('{').split(|it: char| !it.is_alphanumeric() && it != '_').next()
        });
        for (name, value) in environment.iter().filter(|it| !used.clone().any(|own| own == it.0)) {
            directives.add_variable(name, value, public.get(name) == Some(value));
        }
        Ok((command, environment))
    }
}

/// Replaces the specifiers, such as `%H`.
fn specify(text: &str, unit: &str, host: Option<&str>) -> String {
    let stem = unit.trim_end_matches(".service");
    let (prefix, instance) = stem.split_once('@').unwrap_or((stem, ""));
    let mut result = String::new();
    let mut rest = text.chars();
    while let Some(next) = rest.next() {
        let Some(letter) = (next == '%').then(|| rest.next()).flatten() else {
            result.push(next);
            continue;
        };
        let value = match letter {
            '%' => Some("%"),
            'n' => Some(unit),
            'N' => Some(stem),
            'p' => Some(prefix),
            'i' => Some(instance),
            'E' => Some("/etc"),
            'S' => Some("/var/lib"),
            'H' => host,
            'l' => host.and_then(|it| it.split('.').next()),
            _ => None,
        };
        match value {
            Some(value) => result.push_str(value),
            None => result.extend([UNRESOLVED, letter]),
        }
    }
    result
}

fn resolved<'t>(place: &str, text: &'t str) -> Result<&'t str, String> {
    match text.split_once(UNRESOLVED).and_then(|(_, rest)| rest.chars().next()) {
        None => Ok(text),
        Some(letter @ ('H' | 'l')) => {
            Err(format!("{place} has %{letter}: copy the host's /etc/hostname beside the unit"))
        }
        Some(letter) => Err(format!("{place} has %{letter}: in the copy, write its value")),
    }
}

/// Splits at white space, and removes quotes and escapes.
fn words(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut rest = text.chars();
    while let Some(next) = rest.next() {
        match next {
            '\\' => word.get_or_insert_default().push(match rest.next() {
                Some('s') => ' ',
                Some(same @ ('\\' | '"' | '\'')) => same,
                _ => return Err("a backslash is neither an escape nor last in its line".to_owned()),
            }),
            _ if quote == Some(next) => quote = None,
            '"' | '\'' if quote.is_none() => {
                quote = Some(next);
                word.get_or_insert_default();
            }
            ' ' | '\t' | '\n' if quote.is_none() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(next),
        }
    }
    words.extend(word);
    if quote.is_some() { Err("a quote is not closed".to_owned()) } else { Ok(words) }
}

/// `$NAME` alone becomes the words of its value, and `${NAME}` stays within its word.
fn expand(word: &str, environment: &BTreeMap<String, String>) -> Result<Vec<String>, String> {
    if let Some(name) = word.strip_prefix('$').filter(|it| is_variable(it)) {
        return environment.get(name).map_or(Ok(Vec::new()), |value| words(value));
    }
    let mut result = String::new();
    let mut rest = word;
    while let Some((before, after)) = rest.split_once('$') {
        result.push_str(before);
        if let Some((name, after)) = after.strip_prefix('{').and_then(|it| it.split_once('}')) {
            let unset = || format!("${{{name}}} is not set: in the copy, write its value");
            result.push_str(environment.get(name).ok_or_else(unset)?);
            rest = after;
        } else {
            result.push('$');
            rest = after.strip_prefix('$').unwrap_or(after);
        }
    }
    Ok(vec![result + rest])
}

fn is_variable(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
}

/// The assignments of an environment file. No shell reads it: nothing is expanded, and a `#` after
/// a value belongs to the value.
fn variables(text: &str) -> Result<Vec<(String, String)>, String> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut variables = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
        if line.starts_with(['#', ';']) || !line.contains('=') {
            let next = after.lines().next().unwrap_or_default().trim_start();
            if line.ends_with('\\') && next.starts_with("ETCD_") {
                return Err("a comment ends with a backslash, and so hides the next line from \
                            systemd before 254: remove the backslash or that line"
                    .to_owned());
            }
            rest = after;
        } else if let Some((name, after)) = rest.split_once('=') {
            let name = name.trim_end();
            let mut after = after.chars();
            let value =
                value(&mut after).ok_or_else(|| format!("{name}: a quote is not closed"))?;
            if is_variable(name) {
                variables.push((name.to_owned(), value));
            } else if name.contains("ETCD_") {
                return Err(format!("systemd ignores {name:?}: correct or remove it"));
            }
            rest = after.as_str();
        }
        rest = rest.trim_start();
    }
    Ok(variables)
}

/// Reads a value up to the end of its last line. Quotes count only before any bare text.
fn value(rest: &mut std::str::Chars<'_>) -> Option<String> {
    let mut value = String::new();
    let mut kept = 0;
    let mut is_bare = false;
    loop {
        match rest.next() {
            None | Some('\n') => break,
            Some(space @ (' ' | '\t')) => {
                value.extend(is_bare.then_some(space));
                continue;
            }
            Some(quote @ ('"' | '\'')) if !is_bare => loop {
                match rest.next()? {
                    end if end == quote => break,
                    '\\' if quote == '"' => match rest.next()? {
                        '\n' => {}
                        same @ ('"' | '\\' | '`' | '$') => value.push(same),
                        other => value.extend(['\\', other]),
                    },
                    other => value.push(other),
                }
            },
            Some(other) => {
                is_bare = true;
                let escaped = if other == '\\' { rest.next() } else { Some(other) };
                value.extend(escaped.filter(|it| *it != '\n'));
            }
        }
        kept = value.len();
    }
    value.truncate(kept);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_files_are_read_as_systemd_does() {
        for (line, expected) in [
            ("A=b", "b"),
            ("  A = b c \r", "b c"),
            ("A=\"b \\\"c\\\" \\d\" ", "b \"c\" \\d"),
            ("A='b\\c'", "b\\c"),
            ("A=b,\\\nc", "b,c"),
            ("A=\"b,\\\r\nc\"", "b,c"),
            ("A=b \"c\"", "b \"c\""),
            ("A=\"b\" # c", "b# c"),
            ("; B=c\n# it's\nA=$HOME", "$HOME"),
        ] {
            let read = variables(&format!("{line}\n")).unwrap();
            assert_eq!(read, [("A".to_owned(), expected.to_owned())], "{line}");
        }
    }

    #[test]
    fn command_lines_are_expanded_as_systemd_does() {
        let environment = [("TWO".to_owned(), "'a b' c".to_owned())].into();
        let words = words(r#"$TWO ${TWO} --x="d e" $UNSET x$TWO $$ "" %i-%%"#).unwrap();
        let expanded = |it: &String| expand(&specify(it, "etcd@one.service", None), &environment);
        let command: Vec<_> = words.iter().flat_map(|it| expanded(it).unwrap()).collect();
        assert_eq!(command, ["a b", "c", "'a b' c", "--x=d e", "x$TWO", "$", "", "one-%"]);
    }
}
