//! Installs, starts, upgrades and removes what `.ci/pack` makes, each time on a machine of its own.
//!
//! The packages have the programs of this workspace. With `BRAMBLE_PACKAGES=DIR` the tests take those that
//! `.ci/package` has made, and also run those for other processors.
mod backup_kinds;
mod backup_months;
mod backup_setup;
mod board;
mod distribution_lives;
mod docker;
mod k3s_lives;
mod kubeadm;
mod machine;
mod migrate;
mod new_cards;
mod pages;
mod recovery;
mod settings;
mod three_boards;
mod upgrades;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use bramble_tests::certs::Certs;
use bramble_tests::tools;
use machine::{Machine, wait};
use serde_json::Value;

/// Returns a Debian and the folder of the packages, unless this machine lacks something.
fn prepared() -> Option<(PathBuf, &'static Path)> {
    static PACKED: OnceLock<PathBuf> = OnceLock::new();
    if !tools::require_root("starting a Debian container") {
        return None;
    }
    let debian = tools::debian()?;
    let packages: &Path = PACKED.get_or_init(|| match std::env::var_os("BRAMBLE_PACKAGES") {
        Some(made) => PathBuf::from(made),
        None => pack(&debian, "packages"),
    });
    Some((debian, packages))
}

/// Packs the programs of this workspace into a new folder.
fn pack(debian: &Path, name: &str) -> PathBuf {
    let folder = tools::profile_folder().join(name);
    let programs = folder.join("programs");
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&programs).expect("a folder");
    for program in [tools::bramble(), tools::bramblectl()] {
        let stripped = programs.join(program.file_name().expect("a program has a name"));
        succeeds(Command::new("strip").arg("-o").args([&stripped, &program]));
    }

    let script = tools::workspace().join(".ci/pack");
    let mut pack = Command::new(script);
    pack.arg(processor()).args([programs.as_path(), debian, &folder]).env("BRAMBLE_QUICK", "1");
    pack.env("SOURCE_DATE_EPOCH", "1700000000");
    succeeds(&mut pack);
    folder
}

/// Packs an earlier release into `folder`, with its own script, units and maintainer scripts.
fn pack_release(release: tools::Release, folder: &Path) -> Option<()> {
    let pack = r#"set -eo pipefail
        for program in bramble bramblectl; do strip -o $program "$0/$program"; done
        BRAMBLE_QUICK=1 SOURCE_DATE_EPOCH=1600000000 bash .ci/pack "$1" "$PWD" "$2" "$PWD""#;
    let server = release.server()?;
    // The earlier programs need the C library of this Debian.
    let debian = tools::debian()?.with_file_name("debian-trixie");
    fs::create_dir_all(folder).expect("a folder");
    release.unpack(&[".ci/pack", "Cargo.toml", "LICENSE", "server/package", "server/src/version.rs"], folder);

    let mut command = Command::new("bash");
    command.args(["-c", pack]).arg(server.parent().expect("a folder"));
    succeeds(command.arg(processor()).arg(debian).current_dir(folder));
    Some(())
}

/// Returns what the command prints.
fn succeeds(command: &mut Command) -> String {
    let output = command.output().expect("it runs");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns Debian's name for the processor of this machine.
fn processor() -> &'static str {
    if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }
}

/// Returns the package whose name ends like this.
fn package(packages: &Path, end: &str) -> Option<String> {
    let names =
        fs::read_dir(packages).expect("the folder of the packages").flatten().map(|file| file.file_name());
    names
        .map(|name| name.to_string_lossy().into_owned())
        .find(|name| name.ends_with(end) && !name.starts_with("bramble-witness"))
}

#[test]
fn a_service_is_installed_upgraded_and_removed_without_loss() {
    let Some((debian, packages)) = prepared() else { return };
    let package = package(packages, &format!("_{}.deb", processor())).expect("a package");
    let machine = Machine::boot(&debian, packages);
    let install = format!("dpkg --install /packages/{package}");
    machine.sh(&install);
    assert_eq!(
        machine.sh("systemd-analyze verify --man=no bramble.service bramble-etcd-backup.timer 2>&1"),
        ""
    );
    assert_eq!(machine.sh("systemctl is-active bramble || true"), "inactive", "it must be configured first");
    let owners = "stat -c '%U:%G %a' /var/lib/bramble /var/backups/bramble";
    assert_eq!(machine.sh(owners), "bramble:bramble 700\nbramble:bramble 700");
    assert!(machine.sh("gunzip -c /usr/share/man/man1/bramble.1.gz").contains(r"\fB\-\-data\-dir\fR"));

    // This Debian is too small to have certificates.
    machine.sh("bramblectl snapshot list webdavs://127.0.0.1/x 2>&1 | grep 'apt install ca-certificates'");
    let scratch = tempfile::tempdir().expect("a folder");
    let authority =
        std::fs::read_to_string(bramble_tests::certs::Certs::make(scratch.path()).authority).expect("made");
    machine.sh(&format!(
        "umask 022; mkdir -p /etc/ssl/certs; echo '{authority}' >/etc/ssl/certs/ca-certificates.crt"
    ));
    machine.sh("sed -i 's/^#ETCD_BACKUP/ETCD_BACKUP/' /etc/default/bramble");
    machine.sh("echo ETCD_BACKUP_TO=file:///var/backups/bramble/sent >>/etc/default/bramble");
    machine.sh("systemctl enable --now bramble");
    machine.sh("bramblectl put lamp on");
    machine.until("ls /var/backups/bramble/*.image");
    // The unit's restrictions also hold for the programs that the member starts.
    machine.until("bramblectl status | grep 'check of the backup at the URL .* ago: restored'");
    let process = || machine.sh("systemctl show --property=MainPID bramble");
    let first = process();

    // The same package again is an upgrade, too.
    machine.sh(&install);
    assert_ne!(process(), first, "an upgrade restarts the service");
    assert_eq!(machine.sh("bramblectl get lamp"), "lamp\non");
    assert!(machine.sh("cat /etc/default/bramble").contains("\nETCD_BACKUP_SCHEDULE="), "settings stay");
    machine.sh("bramblectl snapshot save /tmp/lamp.image && systemctl stop bramble");
    machine.sh(&install);
    assert_eq!(machine.sh("systemctl is-active bramble || true"), "inactive", "what was stopped stays so");

    // What root restores there belongs to the user of the service.
    machine.sh("find /var/lib/bramble -mindepth 1 -delete");
    machine.sh("bramblectl snapshot restore /tmp/lamp.image --data-dir /var/lib/bramble");
    machine.sh("systemctl start bramble && dpkg --remove bramble");
    machine.sh("! pidof bramble");
    machine.sh("DEBIAN_FRONTEND=noninteractive dpkg --purge bramble && test ! -e /etc/default/bramble");
    machine.sh(&install);
    machine.sh("systemctl start bramble");
    assert_eq!(machine.sh("bramblectl get lamp"), "lamp\non", "without an answer, a purge keeps the data");
    // The note about a passphrase must not disturb the dialogue with debconf.
    machine.sh("echo BRAMBLE_BACKUP_PASSPHRASE=plum >>/etc/default/bramble");
    machine
        .sh("echo bramble bramble/purge-data boolean true | debconf-set-selections && dpkg --purge bramble");
    assert_eq!(machine.sh("ls -A /var/lib/bramble"), "");
    machine.sh("ls /var/backups/bramble/*.image");
}

/// The earlier version had no package. This one is made of today's, with the earlier server and a lower version.
#[test]
fn an_upgrade_keeps_what_the_earlier_server_has_stored() {
    let Some(((debian, packages), older)) = prepared().zip(tools::Release::FIRST.server()) else { return };
    if !debian.ends_with("debian-trixie") {
        return tools::skip("the earlier server needs a newer C library", "unset BRAMBLE_DEBIAN");
    }

    let new = packages.join(package(packages, &format!("_{}.deb", processor())).expect("a package"));
    let both = tempfile::tempdir().expect("a folder");
    let repack = r#"cp "$0" new.deb && dpkg-deb --raw-extract new.deb old && strip -o old/usr/bin/bramble "$1" &&
        sed -i 's/^Version: .*/Version: 0.0.1/' old/DEBIAN/control && dpkg-deb -Znone --build old old.deb"#;
    succeeds(Command::new("sh").args(["-c", repack]).args([new, older]).current_dir(both.path()));

    let machine = Machine::boot(&debian, both.path());
    machine.sh("dpkg --install /packages/old.deb && systemctl enable --now bramble");
    machine.sh("bramblectl put lamp on && bramblectl put lamp off");
    let program = || machine.sh("cksum </proc/$(systemctl show --property=MainPID --value bramble)/exe");
    let earlier = program();
    machine.sh("dpkg --install /packages/new.deb");
    assert_ne!(program(), earlier, "the new server runs");
    assert_eq!(machine.sh("bramblectl get lamp --rev 2 && bramblectl get lamp"), "lamp\non\nlamp\noff");
}

#[test]
fn the_image_runs_without_root_and_as_kubeadms_etcd() {
    let Some((_, packages)) = prepared() else { return };
    let image = package(packages, &format!("_{}.oci.tar", processor())).expect("an image");
    let folder = tempfile::tempdir().expect("a folder");
    let parts = folder.path().join("parts");
    let root = folder.path().join("root");
    let unpacked = |archive: &Path, into: &Path| {
        fs::create_dir_all(into).expect("a folder");
        succeeds(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(into));
    };

    unpacked(&packages.join(image), &parts);
    let read = |path: &str| -> Value {
        serde_json::from_slice(&fs::read(parts.join(path)).expect("a part of the image")).expect("JSON")
    };
    let blob = |descriptor: &Value| {
        let digest = descriptor["digest"].as_str().expect("a digest").replace(':', "/");
        let path = format!("blobs/{digest}");
        assert_eq!(fs::metadata(parts.join(&path)).expect("a blob").len(), descriptor["size"]);
        let sum = Command::new("sha256sum").arg(parts.join(&path)).output().expect("sha256sum runs").stdout;
        assert!(digest.as_bytes().ends_with(&sum[..64]), "{path} has another sum");
        path
    };

    let manifest = read(&blob(&read("index.json")["manifests"][0]));
    let config = &read(&blob(&manifest["config"]))["config"];
    unpacked(&parts.join(blob(&manifest["layers"][0])), &root);
    let words = |value: &'_ Value| -> Vec<String> {
        let words = value.as_array().expect("a list").iter();
        words.map(|word| word.as_str().expect("a word").to_owned()).collect()
    };

    let healthy = |machine: &Machine, flags: &[&str]| {
        let check = [&["bramblectl", "endpoint", "health"], flags].concat();
        wait("the image is healthy", || machine.run(&check).status.success());
    };

    let user = config["User"].as_str().expect("a user");
    assert!(!user.starts_with('0'), "it must not run as root: {user}");
    let command = words(&config["Cmd"]);
    // This machine has none of the image's variables, and so none of its defaults.
    let command: Vec<&str> =
        command.iter().map(String::as_str).chain(["--data-dir=/var/lib/bramble"]).collect();
    healthy(&Machine::start(&root, folder.path(), user, &command), &[]);

    Certs::make(folder.path());
    let kubeadm = [
        "etcd",
        "--name=cp1",
        "--feature-gates=InitialCorruptCheck=true",
        "--listen-client-urls=https://127.0.0.1:2379",
        "--advertise-client-urls=https://127.0.0.1:2379",
        "--listen-peer-urls=https://127.0.0.1:2380",
        "--initial-advertise-peer-urls=https://127.0.0.1:2380",
        "--initial-cluster=cp1=https://127.0.0.1:2380",
        "--data-dir=/var/lib/etcd",
        "--cert-file=/packages/server.pem",
        "--key-file=/packages/server-key.pem",
        "--trusted-ca-file=/packages/ca.pem",
        "--client-cert-auth=true",
        "--peer-cert-file=/packages/server.pem",
        "--peer-key-file=/packages/server-key.pem",
        "--peer-trusted-ca-file=/packages/ca.pem",
        "--peer-client-cert-auth=true",
        "--snapshot-count=10000",
        "--listen-metrics-urls=http://127.0.0.1:2381",
        "--watch-progress-notify-interval=5s",
    ];

    let flags = [
        "--endpoints=https://127.0.0.1:2379",
        "--cacert=/packages/ca.pem",
        "--cert=/packages/client.pem",
        "--key=/packages/client-key.pem",
    ];
    let machine = Machine::start(&root, folder.path(), "0:0", &kubeadm);
    healthy(&machine, &flags);

    let save = [&["/usr/local/bin/etcdctl"][..], &flags, &["snapshot", "save", "/tmp/saved.db"]].concat();
    let restore =
        ["/usr/local/bin/etcdutl", "snapshot", "restore", "/tmp/saved.db", "--data-dir=/tmp/restored"];
    for command in [&["/usr/local/bin/etcd", "--version"][..], &save, &restore] {
        let output = machine.run(command);
        assert!(output.status.success(), "{command:?}: {output:?}");
    }
}

#[test]
fn the_same_programs_give_the_same_packages() {
    let Some((debian, packages)) = prepared() else { return };
    if std::env::var_os("BRAMBLE_PACKAGES").is_some() {
        return tools::skip("the packages were built by .ci/package", "unset BRAMBLE_PACKAGES");
    }

    let again = pack(&debian, "packages-again");
    let files = ["deb", "tar.gz", "oci.tar"].map(|end| format!("_{}.{end}", processor()));
    for name in files.map(|end| package(packages, &end).expect("a package")) {
        let same =
            fs::read(packages.join(&name)).expect("a file") == fs::read(again.join(&name)).expect("a file");
        assert!(same, "{name} differs: compare {} and {}", packages.display(), again.display());
    }
}

#[test]
fn the_package_for_arm64_runs() {
    let Some(package) = board::arm64_package() else { return };
    let Some((debian, _)) = prepared() else { return };
    let folder = tempfile::tempdir().expect("a folder");
    fs::copy(package, folder.path().join("arm64.deb")).expect("a copy");
    fs::copy("/usr/bin/qemu-aarch64-static", folder.path().join("qemu"))
        .expect("Debian: apt install qemu-user-static");

    let machine = Machine::boot(&debian, folder.path());
    machine.sh("dpkg --install /packages/arm64.deb");
    machine.sh("/packages/qemu /usr/bin/bramble --data-dir=/tmp/data >/tmp/log 2>&1 &");
    machine.until("/packages/qemu /usr/bin/bramblectl put lamp on");
    assert_eq!(machine.sh("/packages/qemu /usr/bin/bramblectl get lamp"), "lamp\non");
}
