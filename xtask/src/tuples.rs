//! Refuses a `let` that binds a tuple of patterns to a tuple of values, since its reader must pair
//! them by counting. A tuple that a function returns is fine, and so is one in a `let ... else`.
//!
//! The check reads text, and relies on rustfmt, which begins each statement on a line of its own.

use anyhow::{Result, ensure};

use crate::source;

const ADVICE: &str = "declare one variable in each `let`; `std::mem::swap` swaps two";

/// Checks every Rust file, tests too.
pub(crate) fn check() -> Result<()> {
    let mut problems = Vec::new();
    for source in source::with_clients()? {
        let lines = tuple_lets(&source.text).into_iter();
        problems.extend(lines.map(|line| format!("{}:{line}: {ADVICE}", source.path)));
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

/// The numbers of the lines at which such a statement begins.
fn tuple_lets(text: &str) -> Vec<usize> {
    let mut found = Vec::new();
    let mut rest = text;
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        if line.trim_start().starts_with("let (") && is_tuple_let(rest) == Some(true) {
            found.push(number);
        }
        rest = &rest[line.len()..];
    }
    found
}

fn is_tuple_let(statement: &str) -> Option<bool> {
    let mut rest = after_tuple(statement.trim_start().strip_prefix("let")?)?;
    if let Some(types) = rest.strip_prefix(':') {
        rest = after_tuple(types)?;
    }
    Some(after_tuple(rest.strip_prefix('=')?)?.starts_with(';'))
}

/// The text after the tuple with which `text` begins. Parentheses without a comma are no tuple.
fn after_tuple(text: &str) -> Option<&str> {
    let mut rest = text.trim_start().strip_prefix('(')?;
    let mut depth = 1;
    let mut has_comma = false;
    while depth > 0 {
        let next = rest.chars().next()?;
        rest = &rest[next.len_utf8()..];
        match next {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            ',' => has_comma |= depth == 1,
            '"' => rest = after_string(rest)?,
            // A character literal; a lifetime has no closing quote.
            '\'' if rest.chars().nth(1) == Some('\'') => rest = rest.split_once('\'')?.1,
            _ => {}
        }
    }
    has_comma.then(|| rest.trim_start())
}

/// The text after the quote that ends a string.
fn after_string(text: &str) -> Option<&str> {
    let mut characters = text.chars();
    loop {
        match characters.next()? {
            '"' => return Some(characters.as_str()),
            '\\' => _ = characters.next(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tuples_of_values_are_found() {
        let statements = [
            "let (a, b) = (x, y);",
            "let (a, mut b): (u8, Vec<u8>) =\n    (f(1, 2), vec![]);",
            "let ((a, b), c) = (pair(), Point { x, y });",
            r#"let (a, b) = ("\")", ')');"#,
            "let (a, b): (&'t str, u8) = (x, y);",
        ];
        for statement in statements {
            assert_eq!(tuple_lets(&format!("fn é() {{\n    {statement}\n}}")), [2], "{statement}");
        }
    }

    #[test]
    fn other_tuples_are_accepted() {
        let statements = [
            "let (a, b) = pair(x, y);",
            "let (a, b) = (0..9).partition(is_odd);",
            "let (a, b) = (x, y).into();",
            "let (a, b) = (self.route)(x, y);",
            "let (a, b) = (pair(x, y));",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "// let (a, b) = (x, y);",
        ];
        for statement in statements {
            assert_eq!(tuple_lets(statement), [0; 0], "{statement}");
        }
    }
}
