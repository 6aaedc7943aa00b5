//! A cluster from `bramble init` loses its only card, and comes back from encrypted backups over SFTP.
use crate::machine::Machine;
use crate::{package, prepared, processor};

/// Starts an SFTP server with the account `nas`.
pub(crate) const START_NAS: &str = "set -e
    useradd --create-home --home-dir /srv/nas --password '*' nas
    install -d -o nas /srv/nas/.ssh && install -o nas -m 600 /dev/null /srv/nas/.ssh/authorized_keys
    mkdir -p /run/sshd && systemd-run /usr/sbin/sshd -D -o UsePAM=no";

const ADMIT_SERVICE: &str = "set -e
    install -d -o bramble -m 700 /var/lib/bramble/.ssh
    runuser -u bramble -- ssh-keygen -q -t ed25519 -N '' -f /var/lib/bramble/.ssh/id_ed25519
    cat /var/lib/bramble/.ssh/id_ed25519.pub >>/srv/nas/.ssh/authorized_keys";

const SETTINGS: &str = "cat >>/etc/default/bramble <<END
ETCD_BACKUP_SCHEDULE=@hourly
ETCD_BACKUP_TO=sftp://nas@127.0.0.1/srv/nas/backups
ETCD_BACKUP_ENCRYPT_TO=passphrase
BRAMBLE_BACKUP_PASSPHRASE='correct horse'
ETCD_IF_BLANK=refuse
END";

const CLIENT: &str = "bramblectl --endpoints https://10.9.0.1:2379 --cacert /app/ca.crt --cert /app/client.crt \
                      --key /app/client.key";

/// The settings and the SSH key count as put back.
const LOSE_CARD: &str =
    "systemctl stop bramble && find /var/lib/bramble -mindepth 1 -maxdepth 1 ! -name .ssh -exec rm -r {} +";

/// Returns the first command in a program's output that begins with `start`.
pub(crate) fn printed<'a>(output: &'a str, start: &str) -> &'a str {
    let at = output.find(start).unwrap_or_else(|| panic!("no `{start}` in {output}"));
    output[at..].split(['`', '\n']).next().expect("a first part")
}

#[test]
fn printed_commands_lead_from_a_blank_card_to_the_secure_cluster() {
    let Some((debian, packages)) = prepared() else { return };
    let package = package(packages, &format!("_{}.deb", processor())).expect("a package");
    let machine = Machine::boot(&debian, packages);
    machine.add_address("10.9.0.1/24");
    machine.sh(&format!("dpkg --install /packages/{package}"));
    machine.sh("echo BRAMBLE_OPTIONS=init --initial-advertise-peer-urls=https://10.9.0.1:2380 >>/etc/default/bramble");
    machine.sh("systemctl start bramble && sed -i /^BRAMBLE_OPTIONS/d /etc/default/bramble");
    machine.sh("bramblectl cert issue app --dir /app");
    machine.sh(&format!("{CLIENT} put lamp on"));

    machine.sh(START_NAS);
    machine.sh(ADMIT_SERVICE);
    machine.until("runuser -u bramble -- ssh -o StrictHostKeyChecking=accept-new nas@127.0.0.1 true");
    machine.sh(SETTINGS);
    machine.sh("systemctl restart bramble");
    machine
        .until("bramblectl status | tee /dev/stderr | grep 'the newest in sftp.*, encrypted.*with the CAs'");

    let checked = machine.sh("bramblectl backup check 2>&1");
    assert!(checked.contains("Using the backup settings") && checked.contains("restored"), "{checked}");
    let refusal = machine.sh("! runuser -u nobody -- bramblectl backup check 2>&1");
    assert!(refusal.contains("with sudo") && !refusal.contains("host key of"), "{refusal}");

    machine.sh("bramblectl put door shut && bramblectl snapshot save sftp://nas@127.0.0.1/srv/nas/backups");
    let list = machine.sh("bramblectl snapshot list -o json");
    assert!(list.contains(r#""encrypted":true"#) && !list.contains(r#""encrypted":false"#), "{list}");

    machine.sh(LOSE_CARD);
    let refusal =
        machine.sh("! systemctl start bramble && journalctl --sync && journalctl -u bramble -o cat");
    let restored = machine.sh(printed(&refusal, "bramblectl snapshot restore"));
    machine.sh(printed(&restored, "systemctl "));
    assert_is_back(&machine);

    machine.sh(LOSE_CARD);
    machine.sh("echo ETCD_IF_BLANK=restore >>/etc/default/bramble && systemctl start bramble");
    assert_is_back(&machine);
}

fn assert_is_back(machine: &Machine) {
    assert_eq!(machine.sh(&format!("{CLIENT} get door")), "door\nshut");
    machine.sh("! bramblectl --endpoints http://127.0.0.1:2379 get door");
}
