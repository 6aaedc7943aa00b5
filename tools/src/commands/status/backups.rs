//! The backups section of `bramblectl status`, which covers the member's scheduled backups.
//!
//! Bramble serves the report as JSON at `/debug/backups` on its gRPC port; the JSON is `null` if no schedule is
//! configured.
use bramble_health::BackupFacts;
pub(crate) use bramble_health::text::duration as time;
use bramble_health::text::without_piece_names;
use serde_json::Value;
use tonic::transport::Channel;

use crate::cli::bytes::human;
use crate::client::page::fetch_page;

/// A member's report on its scheduled backups.
#[derive(Clone, Debug, PartialEq)]
pub struct Backups(Value);

/// Fetches the report over an open connection; `None` if the member has no schedule or does not serve this path.
pub(crate) async fn fetch(channel: Channel) -> Option<Backups> {
    Backups::read(&fetch_page(channel, "/debug/backups").await?.body)
}

impl Backups {
    /// Parses the member's JSON; `None` if it is not a backup report.
    pub fn read(json: &[u8]) -> Option<Backups> {
        let report: Value = serde_json::from_slice(json).ok()?;
        (report["schedule"].is_string() || report["remote"].is_object()).then_some(Backups(report))
    }

    /// Returns the JSON as the member sent it.
    pub fn json(&self) -> &Value {
        &self.0
    }

    /// Replaces the errors that the member has also put into its health report, because the findings quote those.
    pub(super) fn refer_to_findings(&mut self, reported: &BackupFacts) {
        let targets = || reported.folder.iter().chain(&reported.url);
        for pointer in ["/error", "/remote/error", "/checks/folder/error", "/checks/url/error"] {
            let Some(Value::String(error)) = self.0.pointer_mut(pointer) else { continue };
            if targets()
                .flat_map(|target| [&target.error, &target.check_error])
                .flatten()
                .any(|it| it == error)
            {
                *error = "see the fault above".to_owned();
            }
        }
    }

    /// Returns the lines that `bramblectl status` prints.
    pub fn lines(&self) -> Vec<String> {
        let newest = self.0["schedule"].is_string().then(|| self.newest());
        let failed = self.0["error"].as_str().map(|why| format!("backup failed: {why}"));
        let lines = newest.into_iter().chain(failed).chain(self.remote()).chain(self.checks());
        lines.map(|line| without_piece_names(&line)).collect()
    }

    /// Returns one line for each backup location that the member has verified.
    fn checks(&self) -> impl Iterator<Item = String> {
        [("folder", "in the directory"), ("url", "at the URL")].into_iter().filter_map(|(key, place)| {
            let check = &self.0["checks"][key];
            let when = format!("check of the backup {place} {} ago", time(check["age_seconds"].as_u64()?));
            if let Some(why) = check["error"].as_str() {
                return Some(format!("{when} failed: {why}"));
            }

            let how = if check["restored"] == true {
                "restored"
            } else {
                "complete, but not restored: the member has no decryption key"
            };
            Some(format!("{when}: {how}, revision {}", check["revision"]))
        })
    }

    /// Returns the lines about remote backups.
    fn remote(&self) -> Vec<String> {
        let remote = &self.0["remote"];
        let (Some(url), last) = (remote["url"].as_str(), &remote["last"]) else { return Vec::new() };
        let newest = match (last["current_at"].as_str(), last["revision"].as_i64()) {
            (Some(at), Some(revision)) if remote["error"].is_string() => {
                format!("the last successful backup to {url} was at {at}, revision {revision}")
            }
            (Some(at), Some(revision)) => format!("{url} is up to date as of {at}, revision {revision}"),
            _ if remote["error"].is_string() => {
                format!("no backup to {url} has succeeded since the member started")
            }
            _ => format!("this member saves to {url} when a backup is due that no other member has made"),
        };
        let failed = remote["error"].as_str().map(|why| format!("backup to {url} failed: {why}"));
        let warnings = self.remote_warnings().into_iter().map(|warning| format!("{url}: {warning}"));
        std::iter::once(newest).chain(failed).chain(warnings).collect()
    }

    /// Returns problems with the remote backup location that do not prevent uploads.
    fn remote_warnings(&self) -> Vec<String> {
        let remote = &self.0["remote"];
        let unpruned =
            remote["prune_error"].as_str().map(|why| format!("old backups were not removed: {why}"));
        let warnings = remote["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
        unpruned.into_iter().chain(warnings.map(str::to_owned)).collect()
    }

    fn newest(&self) -> String {
        let last = &self.0["last"];
        match (last["revision"].as_i64(), last["bytes"].as_u64()) {
            (Some(revision), Some(length)) => {
                let age = last["age_seconds"].as_u64().map(|seconds| format!(" {} ago", time(seconds)));
                let age = age.unwrap_or_default();
                // The member reads each backup back before renaming it to its final name, so the backup is already
                // verified.
                format!("last backup{age}, revision {revision}, {}, verified", human(length))
            }
            _ => format!("no backup yet; {}", self.next()),
        }
    }

    fn next(&self) -> String {
        match self.0["next_at"].as_str() {
            Some(at) => format!("the next is scheduled for {at}"),
            None if self.0["clock_is_set"] == false => "the member's clock was never set".into(),
            None => "the first backup is in progress".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(report: &str) -> Vec<String> {
        Backups::read(report.as_bytes()).expect("a report").lines()
    }

    #[test]
    fn people_read_what_there_is_and_what_is_wrong() {
        let last = r#"{"age_seconds": 11000, "revision": 52003, "bytes": 4200000}"#;
        let newest = "last backup 3 h ago, revision 52003, 4.2 MB, verified";
        assert_eq!(lines(&format!(r#"{{"schedule": "@daily", "last": {last}, "error": null}}"#)), [newest]);
        let failed =
            format!(r#"{{"schedule": "@daily", "last": {last}, "error": "/mnt is not there; mount it"}}"#);
        assert_eq!(lines(&failed), [newest, "backup failed: /mnt is not there; mount it"]);
    }

    #[test]
    fn people_read_why_there_is_none() {
        let cases = [
            (
                r#""next_at": "2026-11-22T12:00:00Z""#,
                "no backup yet; the next is scheduled for 2026-11-22T12:00:00Z",
            ),
            (r#""clock_is_set": false"#, "no backup yet; the member's clock was never set"),
            (r#""clock_is_set": true"#, "no backup yet; the first backup is in progress"),
        ];

        for (part, line) in cases {
            assert_eq!(lines(&format!(r#"{{"schedule": "@daily", "last": null, {part}}}"#)), [line]);
        }
    }

    #[test]
    fn backups_at_a_url_are_told_too() {
        let last = r#"{"current_at": "2026-12-23T08:00:00Z", "revision": 52}"#;
        let remote =
            format!(r#"{{"remote": {{"url": "s3://b/pi", "last": {last}, "error": "access is denied"}}}}"#);
        let has = "the last successful backup to s3://b/pi was at 2026-12-23T08:00:00Z, revision 52";
        assert_eq!(lines(&remote), [has, "backup to s3://b/pi failed: access is denied"]);
        let none =
            r#"{"schedule": "@daily", "last": null, "clock_is_set": false, "remote": {"url": "s3://b/pi"}}"#;
        let unset = "no backup yet; the member's clock was never set";
        assert_eq!(
            lines(none),
            [unset, "this member saves to s3://b/pi when a backup is due that no other member has made"]
        );
    }

    #[test]
    fn who_has_no_schedule_says_nothing() {
        for other in ["", "null\n", "404 page not found", r#"{"windows": {}}"#] {
            assert_eq!(Backups::read(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn times_are_short() {
        let times = [(5, "5 s"), (119, "119 s"), (600, "10 min"), (7_200, "2 h"), (259_200, "3 days")];
        for (seconds, text) in times {
            assert_eq!(time(seconds), text);
        }
    }
}
