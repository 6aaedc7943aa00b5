//! How systemd splits text into words, and expands variables in a command line: `systemd.syntax(7)` and
//! `systemd.service(5)`.
use std::collections::BTreeMap;
use std::str::Chars;

/// Where the text is from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    /// `Environment=`: C escapes. A malformed word ends the list.
    Environment,
    /// `ExecStart=`: C escapes. An unknown escape stays as it is.
    Command,
    /// The value of a `$NAME` in a command: a backslash only protects the next character.
    Variable,
}

pub(super) fn split(text: &str, syntax: Syntax) -> Vec<String> {
    let mut words = Vec::new();
    let mut rest = text.trim_start_matches(is_separator).chars();

    while !rest.as_str().is_empty()
        && let Some(word) = word(&mut rest, syntax)
    {
        words.push(word);
        rest = rest.as_str().trim_start_matches(is_separator).chars();
    }
    words
}

fn is_separator(letter: char) -> bool {
    matches!(letter, ' ' | '\t' | '\n' | '\r')
}

/// Returns `None` if the word is malformed.
fn word(rest: &mut Chars<'_>, syntax: Syntax) -> Option<String> {
    let mut word = String::new();
    let mut open_quote = None;

    while let Some(letter) = rest.next() {
        match letter {
            '\\' if syntax == Syntax::Variable => word.extend(rest.next()),
            '\\' => match c_escape(rest) {
                Some(escaped) => word.push(escaped),
                None if syntax == Syntax::Command => word.extend([Some('\\'), rest.next()].iter().flatten()),
                None => return None,
            },
            _ if open_quote == Some(letter) => open_quote = None,
            '\'' | '"' if open_quote.is_none() => open_quote = Some(letter),
            _ if open_quote.is_none() && is_separator(letter) => break,
            _ => word.push(letter),
        }
    }
    (open_quote.is_none() || syntax == Syntax::Variable).then_some(word)
}

/// Consumes what follows a backslash, if it is a known escape.
fn c_escape(rest: &mut Chars<'_>) -> Option<char> {
    let mut ahead = rest.clone();
    let escaped = match ahead.next()? {
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        's' => ' ',
        literal @ ('\\' | '"' | '\'') => literal,
        'x' => code(&mut ahead, 2, 16)?,
        'u' => code(&mut ahead, 4, 16)?,
        'U' => code(&mut ahead, 8, 16)?,
        '0'..='3' => {
            ahead = rest.clone();
            code(&mut ahead, 3, 8)?
        }
        _ => return None,
    };
    *rest = ahead;
    Some(escaped)
}

fn code(rest: &mut Chars<'_>, digits: usize, radix: u32) -> Option<char> {
    let mut code = 0;
    for _ in 0..digits {
        code = code * radix + rest.next()?.to_digit(radix)?;
    }
    char::from_u32(code).filter(|letter| *letter != '\0')
}

/// A word that is `$NAME` becomes the words of that variable. `${NAME}` is replaced anywhere, and `$$` is a dollar sign.
pub(super) fn expand(word: &str, variables: &BTreeMap<String, String>) -> Vec<String> {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    if let Some(name) = word.strip_prefix('$').filter(|name| !name.starts_with(['{', '$'])) {
        return split(value(name), Syntax::Variable);
    }

    let mut expanded = String::new();
    let mut rest = word;
    while let Some((before, behind)) = rest.split_once('$') {
        expanded += before;
        if let Some((name, behind)) = behind.strip_prefix('{').and_then(|braced| braced.split_once('}')) {
            expanded += value(name);
            rest = behind;
        } else {
            expanded.push('$');
            rest = behind.strip_prefix('$').unwrap_or(behind);
        }
    }
    vec![expanded + rest]
}
