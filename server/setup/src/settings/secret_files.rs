//! Reads a secret from the file that `NAME_FILE` names, as Docker, Kubernetes and systemd provide them.
//!
//! | `NAME_FILE` | the secret |
//! |---|---|
//! | not set | `NAME` |
//! | a path | the file's text, also if `NAME` is set; an error if the file is unreadable or empty |
//! | empty | `NAME`; an error without that, because a script has probably failed to fill it in |
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::secrets;
use super::spelling::unquoted;

/// What follows the name of a secret's variable in that of its file.
pub const SUFFIX: &str = "_FILE";

const BYTE_ORDER_MARK: char = '\u{feff}';
/// Far above any secret. A device, or a large file that is named by mistake, must not fill the memory.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Why a secret's file is unusable. Each case has the name of the secret's own variable.
///
/// No message has the path, because that may be the secret, in the wrong variable.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    /// The variable names no file.
    #[error("{0}_FILE is empty. Set it to the path of a file that holds the secret, or remove it")]
    NoPath(&'static str),
    /// The file cannot be opened or read.
    #[error("cannot read the file of {0}_FILE: {1}. Set it to the path of a file that holds the secret")]
    Unreadable(&'static str, #[source] io::Error),
    /// The file holds only white space.
    #[error("the file of {0}_FILE is empty. Write the secret into it")]
    Empty(&'static str),
    /// The file holds what no variable could.
    #[error("the file of {0}_FILE must hold at most 64 KiB of UTF-8 text")]
    NotText(&'static str),
}

/// Replaces `NAME_FILE` by `NAME` for each secret of [the backups](secrets::OF_BACKUPS). Other variables stay as they are.
///
/// # Errors
/// A file is unusable.
pub fn with_files(
    mut variables: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, SecretFileError> {
    for name in secrets::OF_BACKUPS {
        let secret = read(name, |wanted| variables.get(wanted).cloned())?;

        variables.remove(&file_variable(name));
        if let Some(secret) = secret {
            variables.insert(name.to_owned(), secret);
        }
    }
    Ok(variables)
}

/// Returns a secret from either of its variables, or `None` if it has no value. `variable` looks one up.
///
/// # Errors
/// The file is unusable.
pub fn read(
    name: &'static str,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<String>, SecretFileError> {
    let value = variable(name).filter(|value| !value.trim().is_empty());
    let Some(file) = variable(&file_variable(name)) else { return Ok(value) };

    let file = path(&file);
    if file.as_os_str().is_empty() {
        return value.map(Some).ok_or(SecretFileError::NoPath(name));
    }
    read_file(name, file).map(Some)
}

/// Returns the name of the variable for a secret's file.
pub fn file_variable(name: &str) -> String {
    format!("{name}{SUFFIX}")
}

/// Returns the path in the value of such a variable.
pub fn path(value: &str) -> &Path {
    Path::new(unquoted(value).trim())
}

/// Removes the byte order mark and the final line breaks that editors add. A secret may begin or end with a space.
pub fn without_line_breaks(text: &str) -> &str {
    text.trim_start_matches(BYTE_ORDER_MARK).trim_end_matches(['\r', '\n'])
}

fn read_file(name: &'static str, path: &Path) -> Result<String, SecretFileError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| SecretFileError::Unreadable(name, error))?;

    if bytes.len() as u64 > FILE_BYTES_MAX || bytes.contains(&0) {
        return Err(SecretFileError::NotText(name));
    }
    let text = String::from_utf8(bytes).map_err(|_| SecretFileError::NotText(name))?;

    let secret = without_line_breaks(&text);
    if secret.trim().is_empty() {
        return Err(SecretFileError::Empty(name));
    }
    Ok(secret.to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const NAME: &str = "BRAMBLE_BACKUP_PASSPHRASE";
    const FILE: &str = "BRAMBLE_BACKUP_PASSPHRASE_FILE";

    fn variables(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    /// Returns the path of a new file in `dir`.
    fn file_with(dir: &Path, content: &[u8]) -> String {
        let path = dir.join("secret");
        fs::write(&path, content).expect("written");
        path.display().to_string()
    }

    #[test]
    fn each_secret_of_the_backups_comes_from_its_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = file_with(dir.path(), b"plum\n");

        for name in secrets::OF_BACKUPS {
            let file = file_variable(name);
            let given = variables(&[(file.as_str(), path.as_str()), ("AWS_CONFIG_FILE", "config")]);
            let expected = variables(&[(name, "plum"), ("AWS_CONFIG_FILE", "config")]);
            assert_eq!(with_files(given).expect(name), expected);
        }
    }

    #[test]
    fn only_what_an_editor_adds_is_removed() {
        let dir = tempfile::tempdir().expect("a directory");

        for (content, secret) in [
            ("plum", "plum"),
            ("\u{feff}plum\r\n\r\n", "plum"),
            (" 'plum' # jam \n", " 'plum' # jam "),
            ("plum\npear\n", "plum\npear"),
        ] {
            let path = file_with(dir.path(), content.as_bytes());
            let found = with_files(variables(&[(FILE, path.as_str())])).expect(content);
            assert_eq!(found, variables(&[(NAME, secret)]));
        }
    }

    #[test]
    fn a_file_takes_precedence_over_the_variable() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = file_with(dir.path(), b"plum");
        let quoted = format!("\"{path}\"\r");

        for (file, value, secret) in [
            (path.as_str(), "pear", "plum"),
            (path.as_str(), "", "plum"),
            (quoted.as_str(), "pear", "plum"),
            ("", "pear", "pear"),
        ] {
            let found = with_files(variables(&[(FILE, file), (NAME, value)])).expect(file);
            assert_eq!(found, variables(&[(NAME, secret)]));
        }
    }

    #[test]
    fn an_unusable_file_is_an_error_that_names_the_variable_and_no_value() {
        let dir = tempfile::tempdir().expect("a directory");
        let assert_refused = |pairs: &[(&str, &str)], why: &str| {
            let error = with_files(variables(pairs)).expect_err(why).to_string();
            assert!(error.contains(FILE) && error.contains(why) && !error.contains("plum"), "{error}");
        };

        assert_refused(&[(FILE, "")], "_FILE is empty");
        assert_refused(&[(FILE, "plum"), (NAME, "plum")], "No such file");
        assert_refused(&[(FILE, "/")], "Is a directory");
        assert_refused(&[(FILE, "/dev/zero")], "at most 64 KiB");

        let contents: [(&[u8], &str); 4] = [
            (b"", "Write the secret"),
            (b"\xef\xbb\xbf \r\n", "Write the secret"),
            (b"plum\xfc", "UTF-8"),
            (b"p\0l\0u\0m\0", "UTF-8"),
        ];
        for (content, why) in contents {
            let path = file_with(dir.path(), content);
            assert_refused(&[(FILE, path.as_str()), (NAME, "plum")], why);
        }
    }
}
