//! Counts k3s's tokens in a repository of backups.

/// Returns a shell command that succeeds if the newest backup in `repository` has k3s's settings and this many tokens. It
/// lists the backup's directory on one line, because the summary of a failed run shows only the first lines.
///
/// Saves that overlap may each make a key for the passphrase, and may each store the same token for one key. So this
/// counts the different contents for the backup's own key.
pub fn are_saved(repository: &str, count: usize) -> String {
    let manifest = "$(ls *.json | sort -t - -k 2 -n | tail -n 1)";
    let steps = [
        format!("cd $(ls -dt {repository}/*/ | head -n 1)"),
        "ls -xw 0".to_owned(),
        format!(r#"key=$(sed 's/.*"recipients_hash":"\([0-9a-f]*\)".*/\1/' {manifest})"#),
        "ls k3sflags-*_$key-*.age".to_owned(),
        format!("[ $(ls k3s-*_$key-*.age | cut -d - -f 3 | sort -u | wc -l) = {count} ]"),
    ];
    steps.join(" && ")
}
