//! The login of a storage. It is among the variables of the command, or else comes from a user at a terminal.
use bramble_setup::pasted::is_padding;
use bramble_setup::settings::secrets::is_secret;

use crate::cli::prompt;
use crate::context::Context;

/// Returns the variables of the login that a URL needs.
pub(crate) fn variables_for(url: &str) -> &'static [&'static str] {
    match &*url.trim().split(':').next().unwrap_or_default().to_lowercase() {
        "s3" => &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
        "gs" | "gcs" => &["GOOGLE_APPLICATION_CREDENTIALS"],
        "azblob" | "az" => &["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_KEY"],
        "webdav" | "webdavs" | "http" | "https" => &["BRAMBLE_BACKUP_USER", "BRAMBLE_BACKUP_PASSWORD"],
        _ => &[],
    }
}

/// Returns whether the secret of that login is set nowhere. The storage may accept the command all the same.
pub(crate) fn is_missing(url: &str, context: Context) -> bool {
    let has_token = url.starts_with("az") && variable("AZURE_STORAGE_SAS_TOKEN", context).is_some();
    !has_token && variables_for(url).last().is_some_and(|secret| variable(secret, context).is_none())
}

/// Returns a variable that the user has typed or set, unless it is empty.
pub(crate) fn variable(name: &str, context: Context) -> Option<String> {
    cleaned(name, typed(name, context).as_deref().or(context.variable(name))?)
}

/// Returns a variable's value without what pasting adds, unless it is empty.
pub(crate) fn cleaned(name: &str, value: &str) -> Option<String> {
    // A password may end with a space.
    let is_password = name.ends_with("PASSWORD");
    let value = value.trim_matches(|letter| is_padding(letter) && !(is_password && letter == ' '));
    (!value.is_empty()).then(|| value.to_owned())
}

fn typed(name: &str, context: Context) -> Option<String> {
    context.typed_login().lock().get(name).cloned()
}

/// Asks for those of the variables that are not set.
pub(super) fn ask_for(names: &[&'static str], context: Context) -> std::io::Result<()> {
    eprintln!("The storage needs a login, and none is set. Type it here.");
    for name in names.iter().filter(|name| variable(name, context).is_none()) {
        let answer = prompt(name, "")?;
        context.typed_login().lock().insert(name, answer);
    }
    Ok(())
}

/// Asks for a variable. `hint` follows its name.
pub(crate) fn prompt(name: &str, hint: &str) -> std::io::Result<String> {
    let question = format!("{name}{hint}: ");
    if is_secret(name) { prompt::hidden(&question) } else { prompt::visible(&question) }
}

pub(super) fn is_under_sudo() -> bool {
    std::env::var_os("SUDO_USER").is_some()
}

/// Explains, as the end of a sentence, why variables that the user has exported may be missing.
pub(crate) fn advice_on_sudo(names: &[&str]) -> String {
    if !is_under_sudo() {
        return String::new();
    }
    format!(
        ". sudo does not pass on the variables of your shell: export them, and run `sudo --preserve-env={} bramblectl …`",
        names.join(",")
    )
}
