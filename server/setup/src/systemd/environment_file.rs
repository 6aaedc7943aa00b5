//! The syntax of `EnvironmentFile=`, as in `systemd.exec(5)`. It resembles a shell's, but has no comments behind a value.
use super::SurpriseKind;

/// What a backslash at the end of a comment does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comments {
    /// Before systemd 254, it continues the comment on the next line.
    Continue,
    EndWithTheLine,
}

/// One `NAME=VALUE`. Only comments may have bytes that are not UTF-8.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Assignment {
    pub(super) line: usize,
    pub(super) name: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) surprise: Option<SurpriseKind>,
    /// The value without what surprises its author.
    pub(super) as_meant: Vec<u8>,
}

pub(super) fn parse(bytes: &[u8], comments: Comments) -> Vec<Assignment> {
    let mut reader = FileScanner { bytes, at: 0 };
    let mut assignments = Vec::new();

    loop {
        reader.skip_while(|byte| is_blank(byte) || is_newline(byte));
        match reader.peek() {
            None => return assignments,
            Some(b'#' | b';') => reader.skip_comment(comments),
            Some(_) => assignments.extend(reader.assignment()),
        }
    }
}

fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t')
}

fn is_newline(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

struct FileScanner<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl FileScanner<'_> {
    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn take(&mut self) -> Option<u8> {
        let byte = self.peek()?;
        self.at += 1;
        Some(byte)
    }

    fn take_in_line(&mut self) -> Option<u8> {
        if is_newline(self.peek()?) { None } else { self.take() }
    }

    fn skip_while(&mut self, is_skipped: impl Fn(u8) -> bool) {
        while self.peek().is_some_and(&is_skipped) {
            self.at += 1;
        }
    }

    fn skip_comment(&mut self, comments: Comments) {
        while let Some(byte) = self.take_in_line() {
            if byte == b'\\' && comments == Comments::Continue {
                self.take();
            }
        }
    }

    /// Returns `None` for a line without `=`.
    fn assignment(&mut self) -> Option<Assignment> {
        let line = 1 + self.bytes[..self.at].iter().filter(|byte| **byte == b'\n').count();

        // The first byte belongs to the name, even if it is `=`.
        let mut name = vec![self.take()?];
        loop {
            match self.take_in_line()? {
                b'=' => break,
                byte => name.push(byte),
            }
        }
        while name.pop_if(|byte| is_blank(*byte)).is_some() {}

        let mut assignment =
            Assignment { line, name, value: Vec::new(), surprise: None, as_meant: Vec::new() };
        self.value(&mut assignment);
        Some(assignment)
    }

    /// A value is any number of quoted parts, and then the rest of the line.
    fn value(&mut self, assignment: &mut Assignment) {
        let mut has_quotes = false;
        self.skip_while(is_blank);
        while let Some(quote @ (b'\'' | b'"')) = self.peek() {
            self.take();
            has_quotes = true;
            if !self.quoted(quote, &mut assignment.value) {
                assignment.surprise = Some(SurpriseKind::OpenQuote);
            }
            self.skip_while(is_blank);
        }
        assignment.as_meant = assignment.value.clone();

        let start = self.at;
        let rest = self.unquoted();
        let written = self.bytes[start..self.at].trim_ascii_end();
        if !has_quotes {
            assignment.as_meant = written.to_vec();
        }

        if has_quotes && !rest.is_empty() {
            assignment.surprise = Some(SurpriseKind::TextBehindQuote);
        } else if written.windows(2).any(|pair| pair[0] == b'\\' && !is_newline(pair[1])) {
            assignment.surprise = Some(SurpriseKind::Backslash);
        } else if let Some(comment) = rest.windows(2).position(|pair| is_blank(pair[0]) && pair[1] == b'#') {
            assignment.surprise = Some(SurpriseKind::Comment);
            assignment.as_meant = rest[..comment].trim_ascii_end().to_vec();
        }
        assignment.value.extend(rest);
    }

    /// Returns whether the quote is closed.
    fn quoted(&mut self, quote: u8, value: &mut Vec<u8>) -> bool {
        while let Some(byte) = self.take() {
            if byte == quote {
                return true;
            }
            if byte != b'\\' || quote == b'\'' {
                value.push(byte);
                continue;
            }

            match self.take() {
                Some(escaped @ (b'"' | b'\\' | b'`' | b'$')) => value.push(escaped),
                Some(b'\n') | None => {}
                Some(other) => value.extend([b'\\', other]),
            }
        }
        false
    }

    fn unquoted(&mut self) -> Vec<u8> {
        let mut value = Vec::new();
        let mut without_trailing_blanks = 0;

        while let Some(byte) = self.take_in_line() {
            if byte == b'\\' {
                value.extend(self.take().filter(|escaped| !is_newline(*escaped)));
            } else {
                value.push(byte);
            }
            if !is_blank(byte) {
                without_trailing_blanks = value.len();
            }
        }
        value.truncate(without_trailing_blanks);
        value
    }
}

/// `tests/packages/settings.rs` compares generated files with the real systemd.
#[cfg(test)]
mod tests {
    use super::SurpriseKind::{Backslash, Comment, OpenQuote, TextBehindQuote};
    use super::*;

    #[test]
    fn a_value_that_would_surprise_its_author_is_marked() {
        for (written, value, surprise, as_meant) in [
            ("plum anchor ", "plum anchor", None, "plum anchor"),
            ("k8#Tz", "k8#Tz", None, "k8#Tz"),
            (r"'a\b # c'", r"a\b # c", None, r"a\b # c"),
            (r#""a\"b\q""#, r#"a"b\q"#, None, r#"a"b\q"#),
            ("\"plum\"  # on paper", "plum# on paper", Some(TextBehindQuote), "plum"),
            ("plum  # on paper", "plum  # on paper", Some(Comment), "plum"),
            (r"k8Tz\q2", "k8Tzq2", Some(Backslash), r"k8Tz\q2"),
            ("'plum\nB=2", "plum\nB=2\r\n", Some(OpenQuote), "plum\nB=2\r\n"),
        ] {
            let read = parse(format!("# a comment\n A = {written}\r\n").as_bytes(), Comments::Continue);
            let expected = Assignment {
                line: 2,
                name: b"A".to_vec(),
                value: value.into(),
                surprise,
                as_meant: as_meant.into(),
            };
            assert_eq!(read, [expected], "{written}");
        }
    }

    #[test]
    fn older_versions_continue_a_comment() {
        let file = b"# f\xfcr C:\\\nA=1\n";
        assert_eq!(parse(file, Comments::Continue).len(), 0);
        assert_eq!(parse(file, Comments::EndWithTheLine).len(), 1);
    }
}
