//! The key of a backup vouches for its manifest, and for which attachments belong to it.
use std::fs;
use std::path::{Path, PathBuf};

use bramble_tests::process::Setup;
use bramble_tests::tools::{self, Release};
use bramble_tests::wait::retry;
use sha2::{Digest, Sha256};

use crate::plain_backups::{Nas, RECIPIENT, says};
use crate::service_settings::{RESTORE, with_new_card};

const READ: &str = "bramblectl keys $URL --identity key";
const REFUSAL: &str = "was changed or renamed after it was saved";

fn manifests(repository: &Path) -> Vec<PathBuf> {
    let entries = |folder: &Path| fs::read_dir(folder).expect("listed").flatten().map(|entry| entry.path());
    let files = entries(repository).flat_map(|cluster| entries(&cluster).collect::<Vec<_>>());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "json")).collect()
}

/// Returns a field as the manifest spells it, with the comma before it; nothing if there is none.
fn field(manifest: &str, name: &str) -> String {
    let fields: serde_json::Value = serde_json::from_str(manifest).expect("JSON");
    fields.get(name).map(|value| format!(",\"{name}\":{value}")).unwrap_or_default()
}

/// Replaces a field's value, or removes the field.
fn with_field(manifest: &str, name: &str, value: Option<&str>) -> String {
    match field(manifest, name) {
        old if old.is_empty() => manifest.to_owned(),
        old => manifest.replace(&old, &value.map(|value| format!(",\"{name}\":{value}")).unwrap_or_default()),
    }
}

/// Changes a manifest, corrects its checksum and drops its CRC, which needs no key.
fn edit(path: &Path, name: &str, value: Option<&str>) {
    let edited = with_field(&fs::read_to_string(path).expect("read"), name, value);
    let edited = with_field(&edited, "crc32c", None);

    let mut covered = with_field(&with_field(&edited, "made_at_s", Some("0")), "checksum", Some("\"\""));
    for omitted in ["recipients_hash", "attachments", "signature"] {
        covered = with_field(&covered, omitted, None);
    }
    let checksum: String = Sha256::digest(covered).iter().map(|byte| format!("{byte:02x}")).collect();
    fs::write(path, with_field(&edited, "checksum", Some(&format!("\"{checksum}\"")))).expect("written");
}

fn with_golden(name: &str) -> Nas {
    let nas = Nas::new();
    let golden = tools::workspace().join("tools/tests/golden").join(name);
    nas.run(&format!("cp -r '{}' nas", golden.display())).expect("copied");
    nas
}

#[test]
fn a_manifest_that_was_edited_or_renamed_is_refused() {
    let nas = with_golden("repository-2-signed");
    let path = manifests(&nas.dir().join("nas")).remove(0);
    let original = fs::read(&path).expect("read");
    nas.run(READ).expect("it is as it was saved");

    for (name, value) in [
        ("version", Some("\"0.1.0\"")),
        ("made_at_s", Some("1900000000")),
        ("auth_enabled", Some("true")),
        ("sequence", Some("9")),
        ("pieces", Some("[]")),
        ("recipients_hash", None),
        ("attachments", None),
        ("signature", None),
    ] {
        edit(&path, name, value);
        says(&nas.run(READ).expect_err(name), REFUSAL);
        fs::write(&path, &original).expect("written");
    }

    let name = path.file_name().expect("a name").to_string_lossy();
    let (date, revision) = name.split_once('-').expect("two parts");
    for other in [format!("01900000000-{revision}"), format!("{date}-999.json")] {
        fs::rename(&path, path.with_file_name(&other)).expect("renamed");
        says(&nas.run(READ).expect_err(&other), REFUSAL);
        fs::rename(path.with_file_name(&other), &path).expect("renamed");
    }
}

#[test]
fn a_save_replaces_an_edited_manifest_although_the_data_is_unchanged() {
    let nas = Nas::new();
    let server = Setup::bramble().start();
    let save = format!("bramblectl --endpoints={} snapshot save $URL --encrypt-to={RECIPIENT}", server.url);
    nas.run(&save).expect("saved");
    says(&nas.run(&save).expect("saved"), "unchanged since");

    edit(&manifests(&nas.dir().join("nas"))[0], "made_at_s", Some("1900000000"));
    says(&nas.run(READ).expect_err("edited"), REFUSAL);
    nas.run(&save).expect("saved");
    nas.run(READ).expect("there is a new one");
}

#[test]
fn an_unsigned_manifest_is_restored_with_a_warning() {
    let restore = "bramblectl snapshot restore $URL --identity key --data-dir data --keep-revisions";
    says(&with_golden("repository-2-encrypted").run(restore).expect("restored"), "does not vouch");

    let printed = with_golden("repository-2-signed").run(restore).expect("restored");
    assert!(!printed.contains("Warning"), "{printed}");
}

#[test]
fn this_version_and_the_last_release_share_a_url() {
    share_a_url(Release::LAST, "unchanged since");
}

/// Version 0.1.4 signs no manifest, so this version saves its backup again, without a new piece.
#[test]
fn this_version_and_earlier_releases_share_a_url() {
    share_a_url(Release::SEVENTH, "(0 of ");
    share_a_url(Release::EIGHTH, "unchanged since");
    share_a_url(Release::NINTH, "unchanged since");
    share_a_url(Release::TENTH, "unchanged since");
}

fn share_a_url(release: Release, next_save_says: &str) {
    let Some(released) = release.bramblectl() else { return };
    let golden = with_golden("repository-2-signed");
    let fetch = "bramblectl snapshot fetch $URL --identity key";
    golden.run(&format!("{fetch} new.image")).expect("fetched");
    golden
        .run_with(&released, &format!("{fetch} old.image; cmp old.image new.image"))
        .expect("the same image");

    let nas = Nas::new();
    let server = Setup::bramble().start();
    let ctl = format!("BRAMBLE_BACKUP_PASSPHRASE=plum bramblectl --endpoints={}", server.url);
    let save = format!("{ctl} snapshot save $URL --encrypt-to=passphrase --keep=1");
    let read = format!("{ctl} backup check $URL; {ctl} cat $URL lamp");

    nas.save(&server, "signed", "--encrypt-to=passphrase");
    says(&nas.run_with(&released, &read).expect("read"), "signed");
    says(&nas.run_with(&released, &save).expect("saved"), "unchanged since");

    nas.run_with(&released, &format!("{ctl} put lamp earlier; {save}")).expect("saved");
    says(&nas.run(&read).expect("read"), "earlier");
    says(&nas.run(&save).expect("saved"), next_save_says);
}

#[test]
fn without_its_attachments_a_backup_warns_and_still_needs_tls() {
    let Some(mut machine) = with_new_card() else { return };
    let mut remove = machine.command(0, Path::new("sh"), "-c");
    remove.arg("cd /var/lib/backups/* && rm roster-* credentials-* settings-*");
    assert!(remove.status().expect("it runs").success());

    let refusal = machine.ctl(0, "backup check file:///var/lib/backups").expect_err("it is incomplete");
    says(&refusal, "would lack the cluster's list of members, CAs, settings");

    let printed = machine.ctl(0, RESTORE).expect("restored");
    for warning in ["list of members cannot be read", "CAs cannot be restored", "settings cannot be restored"]
    {
        says(&printed, warning);
    }
    machine.start_typed(0, "--data-dir=/var/lib/bramble");
    says(&retry("the restored member", || machine.ctl(0, "get k")), "before");
    machine.ctl(0, "--endpoints=http://127.0.0.1:2379 --command-timeout=1s get k").expect_err("it has TLS");
    machine.kill(0);

    for manifest in manifests(&machine.home(0).join("lib/backups")) {
        edit(&manifest, "version", Some("\"0.1.0\""));
    }
    says(&machine.ctl(0, &format!("{RESTORE} --data-dir copy")).expect_err("edited"), REFUSAL);
}
