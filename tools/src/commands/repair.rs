//! `bramblectl repair` and `bramblectl check`: show the damage in a data directory; `repair` can also repair it.
use std::fmt::Write;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::unusable_file::UnusableFile;
use bramble_core::data_dir::{DataDirError, is_read_only, member_ids};
use bramble_core::disk::real::RealDisk;
use bramble_core::repair::{Damage, Examination, Findings, Loss, Part, RepairError, RepairSource, Repaired};
use bramble_core::shell;
use bramble_health::text::count;
use bramble_setup::credentials::{AuthoritySet, first_certificate};
use bramble_setup::printed::command_elsewhere;
use bramble_setup::startup::evidence::markers::{check_markers, reason_to_wait};
use bramble_setup::{layout, printed};
use bytes::Bytes;
use serde_json::{Value, json};

use super::rebuild;
use crate::cli::report::{self, CommandResult, done};
use crate::client::Connection;
use crate::files::cluster_record::ClusterRecord;
use crate::files::{former_witness, saved_settings};
use crate::machine::other_members::{OtherMembers, recorded_cluster};

/// The exit code if there is damage that was not repaired.
pub(crate) const DAMAGED: u8 = 3;

/// The result of a check or repair.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub(crate) enum RepairReport {
    /// Nothing is damaged.
    Whole {
        data_dir: PathBuf,
        /// Where the damaged files are, if this run finished a repair that was interrupted.
        finished: Option<PathBuf>,
    },
    /// There is damage, and nothing was changed.
    Damaged {
        data_dir: PathBuf,
        /// The partition that holds the log, if it is not in the data directory.
        log_partition: Option<PathBuf>,
        /// The damage, and what a repair would lose.
        findings: Findings,
        /// The cluster that the member belongs to; `None` if that cannot be read.
        cluster: Option<ClusterRecord>,
    },
    /// The directory was repaired.
    Repaired {
        data_dir: PathBuf,
        /// The damage, and what is lost.
        findings: Findings,
        /// What the repair did.
        repaired: Repaired,
        /// The cluster that the member belongs to; `None` if that cannot be read.
        cluster: Option<ClusterRecord>,
    },
}

/// A report, and the keys that the damage affects.
pub(crate) struct ReportWithKeys {
    report: RepairReport,
    lost_keys: Vec<Bytes>,
    /// Why the member would not serve although its data is whole.
    unusable_file: Option<String>,
    /// Set if the other members have all the data. It replaces all that concerns a repair.
    rebuild_advice: Option<String>,
}

/// Examines a data directory, and repairs it if `accept_loss` is set. The report names the lost keys.
///
/// # Errors
/// The directory is in use, cannot be read, or is beyond repair.
pub(crate) fn run_with_keys(
    data_dir: &Path,
    log_partition: Option<&Path>,
    accept_loss: bool,
) -> Result<ReportWithKeys, RepairError> {
    let examination = examine(data_dir, log_partition)?;
    let lost_keys = examination.lost_keys().to_vec();
    let report = conclude(examination, data_dir, log_partition, accept_loss)?;

    let unusable_file = match report {
        RepairReport::Whole { .. } => describe_unusable_file(data_dir),
        RepairReport::Damaged { .. } | RepairReport::Repaired { .. } => None,
    };
    Ok(ReportWithKeys { report, lost_keys, unusable_file, rebuild_advice: None })
}

/// Describes the first file beside the store that would keep a start from serving, and what to do about it.
pub(crate) fn describe_unusable_file(data_dir: &Path) -> Option<String> {
    if let Err(unusable) = saved_settings::check(data_dir) {
        return Some(format!("{}. {}", unusable.problem, unusable.remedy));
    }

    match check_markers(&RealDisk, data_dir) {
        Ok(()) => describe_unusable_authority(data_dir),
        Err(error) => Some(format!("the member will wait: {}", reason_to_wait(&error, data_dir)?)),
    }
}

/// A member of a cluster from `bramble init` starts only with both its client CA and its saved settings.
fn describe_unusable_authority(data_dir: &Path) -> Option<String> {
    // A restored store gets both at its first start.
    member_ids(&RealDisk, data_dir)?;

    let problem = match AuthoritySet::read(data_dir) {
        Err(error) => format!("its CAs cannot be read ({error})"),
        Ok(Some(set)) if !first_certificate(&set.client).is_empty() => {
            if layout::has_settings(data_dir) {
                return None;
            }
            let init = shell::command("bramble init --data-dir {}", &[&data_dir]);
            return Some(format!(
                "{} is missing, so the member cannot start. Run `{}{init}` with the flags that `init` or `join` had, \
                 except for --token",
                data_dir.join(layout::SETTINGS).display(),
                printed::sudo(data_dir)
            ));
        }
        Ok(None) if !data_dir.join(layout::SERVER).exists() => return None,
        Ok(_) => format!("{} is damaged or missing", data_dir.join(layout::AUTHORITY).display()),
    };
    Some(format!(
        "{problem}, so the member cannot start. Copy the file from another member, or restore a backup"
    ))
}

/// Completes the result of a check or repair. If there is damage, it asks the other members whether they have the data.
///
/// # Errors
/// The check or repair has failed. The message says what to do.
pub(crate) async fn with_advice(
    result: Result<ReportWithKeys, RepairError>,
    data_dir: &Path,
    connection: &Connection,
) -> CommandResult {
    let mut report = match result {
        Ok(report) => report,
        Err(error) => return Err(with_way_out(error, data_dir, connection).await),
    };

    if matches!(report.report, RepairReport::Damaged { log_partition: None, .. }) {
        report.rebuild_advice = advice_if_others_serve(data_dir, connection).await;
    }
    done(report)
}

async fn advice_if_others_serve(data_dir: &Path, connection: &Connection) -> Option<String> {
    if is_read_only(data_dir) {
        return None;
    }

    let cluster = recorded_cluster(data_dir)?;
    let others = OtherMembers::ask(&cluster, data_dir, connection).await;
    matches!(others, OtherMembers::HaveAllData(_)).then(|| rebuild::advice(&others, &cluster, data_dir))
}

async fn with_way_out(error: RepairError, data_dir: &Path, connection: &Connection) -> report::Failure {
    let text = match &error {
        RepairError::Hopeless { .. } => match advice_if_others_serve(data_dir, connection).await {
            Some(advice) => Some(format!("{} is damaged beyond repair, but {advice}", data_dir.display())),
            None => Some(format!("{error}. {}", without_repair(data_dir))),
        },
        RepairError::DataDir(cause) => reason_to_wait(cause, data_dir),
        _ => None,
    };
    text.map_or_else(|| error.into(), report::Failure::new)
}

/// Says how to go on with a store that cannot be repaired.
fn without_repair(data_dir: &Path) -> String {
    rebuild_from_peers(data_dir).unwrap_or_else(|| {
        format!(
            "To do so, run `{}`. If there is no backup, `{}` moves the files to a subdirectory, and the next start \
             creates an empty store",
            printed::command("snapshot restore BACKUP", data_dir),
            printed::command("set-aside", data_dir)
        )
    })
}

/// Says how to rebuild a member whose membership is no longer readable. Returns `None` if `PEERS` lists no other members.
fn rebuild_from_peers(data_dir: &Path) -> Option<String> {
    let cluster = recorded_cluster(data_dir)?;
    Some(format!(
        "If another member ({}) still has its data, run `{}` instead, and start this member. It copies the data as \
         soon as that cluster serves",
        cluster.others.concat().join(", "),
        printed::command("set-aside", data_dir)
    ))
}

fn examine(data_dir: &Path, log_partition: Option<&Path>) -> Result<Examination, RepairError> {
    UnusableFile::check_all(data_dir)?;
    if !is_read_only(data_dir) {
        return Examination::with_log_on(data_dir, log_partition);
    }

    // On a board with one card, /tmp is read-only too.
    let scratch = tempfile::tempdir().or_else(|_| tempfile::tempdir_in("/dev/shm"));
    let scratch = scratch.map_err(|source| RepairError::Io {
        call: "create a directory in",
        path: std::env::temp_dir(),
        source: std::io::Error::other(format!("{source}; set TMPDIR to a writable directory")),
    })?;
    Examination::without_writing(data_dir, log_partition, scratch.path())
}

fn conclude(
    examination: Examination,
    data_dir: &Path,
    log_partition: Option<&Path>,
    accept_loss: bool,
) -> Result<RepairReport, RepairError> {
    let data_dir = data_dir.to_owned();
    let findings = examination.findings().clone();
    let cluster = ClusterRecord::of(&examination, &data_dir).ok();
    if findings.damages.is_empty() {
        return Ok(RepairReport::Whole { data_dir, finished: examination.finished().map(Path::to_owned) });
    }
    if !accept_loss {
        return Ok(RepairReport::Damaged {
            data_dir,
            log_partition: log_partition.map(Path::to_owned),
            findings,
            cluster,
        });
    }

    let unknown = former_witness::unknown_witness(&data_dir);
    let repaired = examination.repair()?;
    former_witness::announce_fence(&data_dir).or(unknown).iter().for_each(|text| eprintln!("{text}"));
    Ok(RepairReport::Repaired { data_dir, findings, repaired, cluster })
}

/// Like [`run_with_keys`], and clears the record of earlier damage if all data is readable now.
///
/// # Errors
/// As for [`run_with_keys`].
pub(crate) fn repair(
    data_dir: &Path,
    log_partition: Option<&Path>,
    accept_loss: bool,
) -> Result<ReportWithKeys, RepairError> {
    let report = run_with_keys(data_dir, log_partition, accept_loss)?;
    let path = data_dir.join(Marker::Damage.name());
    if matches!(report.report, RepairReport::Whole { .. })
        && Marker::Damage.exists(&RealDisk, data_dir)
        && !is_read_only(data_dir)
    {
        std::fs::remove_file(&path).map_err(|source| RepairError::Io { call: "remove", path, source })?;
    }
    Ok(report)
}

impl report::Report for ReportWithKeys {
    fn text(&self) -> String {
        const SHOWN_MAX: usize = 100;

        if let Some(reason) = &self.unusable_file {
            return format!("The keys and the log are whole, but {reason}.\n");
        }

        if let (Some(advice), RepairReport::Damaged { data_dir, findings, .. }) =
            (&self.rebuild_advice, &self.report)
        {
            let mut out = format!(
                "{}: damaged\n{advice}.\nNothing was changed. The damage is here:\n",
                data_dir.display()
            );
            list_damages(&mut out, findings);
            return out;
        }

        let mut out = self.report.text();
        if !self.lost_keys.is_empty() {
            line(
                &mut out,
                &format!(
                    "{} will lose the newest value, unless the log writes it again:",
                    count(self.lost_keys.len() as u64, "key")
                ),
            );
        }

        self.lost_keys
            .iter()
            .take(SHOWN_MAX)
            .for_each(|key| line(&mut out, &format!("  {}", report::printable(key))));
        if self.lost_keys.len() > SHOWN_MAX {
            line(
                &mut out,
                "  and more. To list all, run this command with -o json, and without --accept-loss",
            );
        }
        out
    }

    fn json(&self) -> Value {
        let mut json = self.report.json();
        if let Some(reason) = &self.unusable_file {
            json["state"] = json!("damaged");
            json["unusable_file"] = json!(reason);
        }
        if !self.lost_keys.is_empty() {
            json["lost_keys"] =
                self.lost_keys.iter().map(|key| crate::cli::jsonl::text_or_base64(key)).collect();
        }
        json
    }

    fn code(&self) -> u8 {
        if self.unusable_file.is_some() { DAMAGED } else { self.report.code() }
    }
}

impl report::Report for RepairReport {
    fn text(&self) -> String {
        let mut out = String::new();
        match self {
            RepairReport::Whole { data_dir, finished } => {
                if let Some(kept) = finished {
                    line(
                        &mut out,
                        &format!(
                            "completed an interrupted repair; the damaged files are in {}",
                            kept.display()
                        ),
                    );
                }
                line(&mut out, &format!("{}: no damage found", data_dir.display()));
                if is_read_only(data_dir) {
                    line(&mut out, &DataDirError::ReadOnly { path: data_dir.clone() }.to_string());
                }
            }
            RepairReport::Damaged { data_dir, log_partition, findings, cluster } => {
                line(&mut out, &format!("{}: damaged", data_dir.display()));
                describe(&mut out, findings, "would be");
                line(&mut out, "Nothing was changed.");
                advise(&mut out, data_dir, log_partition.as_deref(), cluster.as_ref());
            }
            RepairReport::Repaired { data_dir, findings, repaired, cluster } => {
                line(&mut out, &format!("{}: repaired", data_dir.display()));
                describe(&mut out, findings, "is");
                if let (Some(saved), Some(now)) = (repaired.saved_revision, repaired.revision) {
                    line(
                        &mut out,
                        &if saved == now {
                            format!("  revision {now}, history kept")
                        } else {
                            format!(
                                "  last intact revision {saved}, bumped to {now}; earlier history is compacted"
                            )
                        },
                    );
                }

                let kept_at = repaired.kept_at.display();
                let only = if findings.loss.is_none() { "" } else { ", the only copy of the lost data" };
                line(&mut out, &format!("The damaged files are in {kept_at}{only}."));
                line(&mut out, &next_step(data_dir, cluster.as_ref()));
            }
        }
        out
    }

    fn json(&self) -> Value {
        match self {
            RepairReport::Whole { data_dir, finished } => {
                json!({ "data_dir": data_dir, "state": "whole", "finished": finished })
            }
            RepairReport::Damaged { data_dir, findings, cluster, .. } => json!({
                "data_dir": data_dir,
                "state": "damaged",
                "findings": findings_json(findings),
                "other_members": cluster.as_ref().map(names_of_others),
            }),
            RepairReport::Repaired { data_dir, findings, repaired, .. } => json!({
                "data_dir": data_dir,
                "state": "repaired",
                "findings": findings_json(findings),
                "kept_at": repaired.kept_at,
                "saved_revision": repaired.saved_revision,
                "revision": repaired.revision,
            }),
        }
    }

    fn code(&self) -> u8 {
        match self {
            RepairReport::Damaged { .. } => DAMAGED,
            RepairReport::Whole { .. } | RepairReport::Repaired { .. } => 0,
        }
    }
}

fn line(out: &mut String, text: &str) {
    // Writing to a string cannot fail.
    let _ = writeln!(out, "{text}");
}

fn names_of_others(cluster: &ClusterRecord) -> Vec<String> {
    cluster.others().map(|(name, _)| name).collect()
}

/// Writes advice on handling the damage. A member with peers should be rebuilt from them; a repair is appropriate only
/// if no other copy of the data exists.
fn advise(out: &mut String, data_dir: &Path, log_partition: Option<&Path>, cluster: Option<&ClusterRecord>) {
    let is_read_only = is_read_only(data_dir);
    if is_read_only {
        line(
            out,
            "The file system is read-only. An SD card that became so by itself is worn out: replace it.",
        );
    }

    if let Some(cluster) = cluster.filter(|cluster| cluster.others().next().is_some()) {
        advise_for_cluster(out, data_dir, log_partition, cluster);
    } else if cluster.is_none_or(|cluster| cluster.own != 0 && cluster.members.peers.is_empty()) {
        line(
            out,
            "If the cluster has other healthy members, do not repair this one, because its data would then differ from theirs.",
        );
        if let Some(rebuild) = rebuild_from_peers(data_dir) {
            line(out, &format!("{rebuild}."));
        }
    }

    let copy = shell::command("  cp -a {} COPY", &[&data_dir]);
    line(
        out,
        "If you have a backup that contains the data that would be lost, restore it instead. To repair the only copy,",
    );
    if is_read_only {
        line(out, "copy it to a working disk, and repair it there:");
        line(out, &copy);
        let partition = log_partition.map(|path| shell::command(" --log-partition {}", &[&path]));
        let repair = command_elsewhere("repair", Path::new("COPY")) + &partition.unwrap_or_default();
        let sudo = if repair.starts_with("sudo") { "" } else { printed::sudo(data_dir) };
        return line(out, &format!("  {sudo}{repair} --accept-loss"));
    }

    line(out, "back it up first:");
    line(out, &copy);
    if let Some(path) = log_partition {
        line(out, &shell::command("  cp {} COPY/log-partition", &[&path]));
    }
    line(out, &format!("  {} --accept-loss", printed::command_with_log("repair", data_dir, log_partition)));
}

fn advise_for_cluster(
    out: &mut String,
    data_dir: &Path,
    log_partition: Option<&Path>,
    cluster: &ClusterRecord,
) {
    let others = names_of_others(cluster).join(", ");
    if cluster.has_voting_witness() {
        line(
            out,
            "This cluster has a witness, so this member may have the only copy of the latest writes. If `bramblectl status` \
             on the other member says that it must wait for this one, repair this member and recover it.",
        );
    }

    if !cluster.others_are_a_majority() {
        line(
            out,
            &format!(
                "The cluster has no quorum without this member. If another member ({others}) still has its data, make that \
                 one a single-member cluster, and then add this member again. On the other member, stop the server and run:"
            ),
        );
        line(out, "  bramblectl recover --data-dir DIR --single");
    } else if log_partition.is_none() && !is_read_only(data_dir) {
        line(
            out,
            &format!(
                "If the other members ({others}) can be started, they have all the data. Start them, and run:"
            ),
        );
        line(out, &format!("  {}", printed::command("rebuild", data_dir)));
    } else {
        line(
            out,
            &format!("If the other members ({others}) serve, they have all the data. To copy it from them:"),
        );
        list_steps_to_rebuild(out, data_dir, log_partition, cluster);
    }

    line(
        out,
        "A repair would make this member's data differ from theirs. Repair it only if all other members are permanently lost.",
    );
}

/// `rebuild` can neither write to a read-only card, nor move a log that is on a partition.
fn list_steps_to_rebuild(
    out: &mut String,
    data_dir: &Path,
    log_partition: Option<&Path>,
    cluster: &ClusterRecord,
) {
    let away = if is_read_only(data_dir) {
        "Replace the card".to_owned()
    } else {
        format!("Move {} away, or its contents if it is a mount point", data_dir.display())
    };
    let partition =
        if log_partition.is_some() { " Also give the member an empty log partition." } else { "" };
    line(out, &format!("  1. {away}. Keep it until the member works again.{partition}"));

    let start = if cluster.makes_certificates {
        "Run `bramblectl member invite` on another member. Run the command that it prints on this board, followed by this \
         member's old flags."
    } else {
        "Start the member with its old flags."
    };
    line(out, &format!("  2. {start}"));
}

/// Returns what to do after a repair.
fn next_step(data_dir: &Path, cluster: Option<&ClusterRecord>) -> String {
    let others = cluster.map(names_of_others).unwrap_or_default();
    if others.is_empty() {
        "Start the server, and make a backup.".to_owned()
    } else {
        format!(
            "Do not start the server while other members ({}) are running: its data may differ from theirs. If they \
             are permanently lost, make it a single-member cluster:\n  {}",
            others.join(", "),
            shell::command("bramblectl recover --data-dir {} --single", &[&data_dir])
        )
    }
}

fn list_damages(out: &mut String, findings: &Findings) {
    for Damage { part, path, bytes, what } in &findings.damages {
        let range = bytes.map_or(String::new(), |(from, to)| format!(" bytes {from}..{to}"));
        line(out, &format!("  {}: {}{range}: {what}", part_name(*part), path.display()));
    }
}

fn describe(out: &mut String, findings: &Findings, tense: &str) {
    list_damages(out, findings);

    if findings.source == RepairSource::Untouched {
        return line(out, &format!("  log and engine are intact: nothing {tense} lost"));
    }
    if let Some((applied, revision)) = findings.engine {
        let applied = applied.map_or("no entry".into(), |id| format!("entry {}", id.index));
        line(out, &format!("  the engine ends at {applied}, revision {revision}"));
    }

    let source = match findings.source {
        RepairSource::Engine | RepairSource::Untouched => "the engine's current state",
        RepairSource::Log => "the log alone, which is complete from the first entry",
        RepairSource::Rows => "the readable rows of the engine",
    };
    let replay = match &findings.replay {
        Some(range) => format!(", entries {} of the log", span(range)),
        None => String::new(),
    };

    line(out, &format!("  recovered from: {source}{replay}"));
    for lost in losses(&findings.loss) {
        line(out, &format!("  {tense} lost: {lost}"));
    }

    if findings.loss.is_none() {
        line(out, &format!("  nothing {tense} lost"));
    }
}

fn span(range: &RangeInclusive<u64>) -> String {
    format!("{} to {} ({})", range.start(), range.end(), range.end() - range.start() + 1)
}

fn losses(loss: &Loss) -> Vec<String> {
    let mut lost = Vec::new();
    if let Some(entries) = &loss.entries {
        lost.push(format!("entries {}: each creates at most one revision", span(entries)));
    }
    if loss.maybe_more {
        lost.push("any further entries at the end of the log (number unknown)".into());
    }

    for hole in &loss.holes {
        lost.push(match hole.before {
            Some(before) => format!("changes between revision {} and revision {before}", hole.after),
            None => format!("changes after revision {}", hole.after),
        });
    }

    lost.extend(loss.tables.iter().map(|table| format!("some {table}")));
    if loss.list {
        lost.push("the contents of any missing engine files: the engine's file list was damaged".into());
    }
    lost
}

fn part_name(part: Part) -> &'static str {
    match part {
        Part::Format => "format",
        Part::Identity => "identity",
        Part::Log => "log",
        Part::Engine => "engine",
    }
}

fn findings_json(findings: &Findings) -> Value {
    let range = |range: &Option<RangeInclusive<u64>>| {
        range.as_ref().map(|range| json!({ "first": range.start(), "last": range.end() }))
    };
    let Findings { damages, source, engine, replay, loss } = findings;
    let damages: Vec<Value> = damages
        .iter()
        .map(|Damage { part, path, bytes, what }| {
            let (from, to) = bytes.unzip();
            json!({ "part": part_name(*part), "path": path, "from": from, "to": to, "what": what })
        })
        .collect();

    let source = match source {
        RepairSource::Untouched => "untouched",
        RepairSource::Engine => "engine",
        RepairSource::Log => "log",
        RepairSource::Rows => "rows",
    };
    let holes: Vec<Value> =
        loss.holes.iter().map(|hole| json!({ "after": hole.after, "before": hole.before })).collect();

    json!({
        "damages": damages,
        "source": source,
        "engine_entry": engine.and_then(|(applied, _)| applied).map(|id| id.index),
        "engine_revision": engine.map(|(_, revision)| revision),
        "replay": range(replay),
        "loss": {
            "none": loss.is_none(),
            "entries": range(&loss.entries),
            "maybe_more": loss.maybe_more,
            "revisions": holes,
            "tables": loss.tables,
            "list": loss.list,
        },
    })
}
