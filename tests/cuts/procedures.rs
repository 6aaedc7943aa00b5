//! The table of the procedures that are cut as real processes.
use bramble_tests::tools;

use crate::oracle::Access::{Certificate, Login, Open};
use crate::oracle::Data::{Empty, Old, Saved};
use crate::oracle::Outcome::{Serves, Waits};
use crate::oracle::{Access, Data, Expected, Outcome, store};
use crate::site::Step::{self, Run, Serve, Wait};
use crate::sweep::{Procedure, cut_everywhere, run_beside_waiting_member};

/// The unit's command line has none of the arguments of `init` or `join`.
const SERVICE: &str = "bramble --data-dir data";
const INIT: &str = "bramble init --data-dir data";

/// The command line of one of three founders. Its ports begin with the given digits.
macro_rules! founder {
    ($name:literal, $ports:literal $(, $flags:literal)?) => {
        concat!(
            "bramble --initial-cluster data=http://127.0.0.1:2380,second=http://127.0.0.1:2480,third=http://127.0.0.1:2580",
            " --name ", $name, " --data-dir ", $name,
            " --listen-client-urls http://127.0.0.1:", $ports, "79 --advertise-client-urls http://127.0.0.1:", $ports, "79",
            " --listen-peer-urls http://127.0.0.1:", $ports, "80 --initial-advertise-peer-urls http://127.0.0.1:", $ports, "80",
            $(" ", $flags)?
        )
    };
}
const FIRST: &str = founder!("data", 23);
const FORCED: &str = founder!("data", 23, "--force-new-cluster");
const COFOUNDERS: &[&str] = &[founder!("second", 24), founder!("third", 25)];

const INVITER: &str = "bramble init --data-dir second --listen-client-urls https://127.0.0.1:2479 \
    --listen-peer-urls https://127.0.0.1:2480";

/// An image of a standalone store.
const PLAIN_BACKUP: &[Step] = &[Serve {
    members: &["bramble --data-dir source"],
    commands: &["bramblectl put k saved", "bramblectl snapshot save plain.image"],
}];
/// An image of a store that needs a login.
const LOGIN_BACKUP: &[Step] = &[Serve {
    members: &["ETCD_ROOT_PASSWORD=sesame bramble --data-dir source"],
    commands: &[
        "bramblectl --user root:sesame put k saved",
        "bramblectl --user root:sesame snapshot save login.image",
    ],
}];
/// Two backups of a cluster from `init`: an image without its CAs, and an encrypted backup with them.
const SECURE_BACKUPS: &[Step] = &[Serve {
    members: &["bramble init --data-dir source"],
    commands: &[
        "ETCD_DATA_DIR=source bramblectl put k saved",
        "ETCD_DATA_DIR=source bramblectl snapshot save secure.image",
        "ETCD_DATA_DIR=source bramblectl snapshot save file://$HOME/stick --encrypt-to passphrase",
    ],
}];
const RESTORE_WITHOUT_CAS: &str = "bramblectl snapshot restore secure.image --data-dir data --yes";
const RESTORE_WITH_CAS: &str = "bramblectl snapshot restore file://$HOME/stick --data-dir data --yes";

const OLD_STORE: &[Step] = &[Serve { members: &[SERVICE], commands: &["bramblectl put k old"] }];
const OLD_SECURE_STORE: &[Step] =
    &[Serve { members: &[INIT], commands: &["ETCD_DATA_DIR=data bramblectl put k old"] }];
/// The second write records that the first is committed, so that a member without a quorum shows it.
const THREE_MEMBERS: &[Step] = &[Serve {
    members: &[FIRST, COFOUNDERS[0], COFOUNDERS[1]],
    commands: &["bramblectl put k saved", "bramblectl put later write"],
}];
const ETCD_DIRECTORY: &[Step] =
    &[Serve { members: &["etcd --data-dir source"], commands: &["bramblectl put k saved"] }];

const fn serves(data: Data, members: usize, access: Access) -> Outcome {
    Serves(store(data, members, access))
}

/// The service gets there without an owner.
const fn always(after: Outcome) -> Expected {
    Expected { after, unfinished: &[] }
}

const fn or_waits(after: Outcome) -> Expected {
    Expected { after, unfinished: &[Waits] }
}

const SECURE_AND_SAVED: Outcome = serves(Saved, 1, Certificate);

const PLAIN_START: Procedure = Procedure {
    prepare: &[],
    others: &[],
    command: SERVICE,
    service: SERVICE,
    expected: always(serves(Empty, 1, Open)),
};

/// Declares a test for each row. A row has the fields in which it differs from [`PLAIN_START`].
macro_rules! table {
    ($run:ident; $($(#[$comment:meta])* $name:ident { $($field:ident: $value:expr),* $(,)? })*) => {$(
        $(#[$comment])*
        #[test]
        fn $name() {
            #[allow(clippy::needless_update, reason = "only some rows have all fields")]
            const PROCEDURE: Procedure = Procedure { $($field: $value,)* ..PLAIN_START };
            $run(&PROCEDURE);
        }
    )*};
}

fn cut_with_etcd(procedure: &'static Procedure) {
    if tools::etcd().is_some() {
        cut_everywhere(procedure);
    }
}

table! { cut_everywhere;
    a_standalone_start {}

    a_start_with_a_root_password {
        command: "ETCD_ROOT_PASSWORD=sesame bramble --data-dir data",
        service: "ETCD_ROOT_PASSWORD=sesame bramble --data-dir data",
        expected: always(serves(Empty, 1, Login)),
    }

    init_on_a_blank_card { command: INIT, expected: or_waits(serves(Empty, 1, Certificate)) }

    init_over_a_standalone_store {
        prepare: &[OLD_STORE],
        command: INIT,
        expected: Expected { after: serves(Old, 1, Certificate), unfinished: &[serves(Old, 1, Open), Waits] },
    }

    one_of_three_founders {
        others: COFOUNDERS,
        command: FIRST,
        service: FIRST,
        expected: always(serves(Empty, 3, Open)),
    }

    one_of_three_restored_founders {
        prepare: &[PLAIN_BACKUP, &[
            Run("bramblectl snapshot restore plain.image --data-dir data --yes"),
            Run("bramblectl snapshot restore plain.image --data-dir second --yes"),
            Run("bramblectl snapshot restore plain.image --data-dir third --yes"),
        ]],
        others: COFOUNDERS,
        command: FIRST,
        service: FIRST,
        expected: always(serves(Saved, 3, Open)),
    }

    a_join_by_invitation {
        prepare: &[&[Serve { members: &[INVITER], commands: &["ETCD_DATA_DIR=second bramblectl put k saved"] }]],
        others: &["bramble --data-dir second"],
        command: "bramble $JOIN --data-dir data",
        expected: or_waits(serves(Saved, 2, Certificate)),
    }

    a_restore_with_cas_on_a_blank_card {
        prepare: &[SECURE_BACKUPS],
        command: RESTORE_WITH_CAS,
        expected: or_waits(SECURE_AND_SAVED),
    }

    a_restore_without_cas_on_a_blank_card {
        prepare: &[SECURE_BACKUPS],
        command: RESTORE_WITHOUT_CAS,
        expected: or_waits(SECURE_AND_SAVED),
    }

    a_restore_with_a_login_on_a_blank_card {
        prepare: &[LOGIN_BACKUP],
        command: "bramblectl snapshot restore login.image --data-dir data --yes",
        expected: or_waits(serves(Saved, 1, Login)),
    }

    a_restore_under_the_name_of_etcdutl {
        prepare: &[PLAIN_BACKUP],
        command: "etcdutl snapshot restore plain.image --data-dir data",
        expected: or_waits(serves(Saved, 1, Open)),
    }

    a_restore_with_cas_over_a_secure_store {
        prepare: &[SECURE_BACKUPS, OLD_SECURE_STORE],
        command: RESTORE_WITH_CAS,
        expected: Expected { after: SECURE_AND_SAVED, unfinished: &[serves(Old, 1, Certificate)] },
    }

    a_restore_without_cas_over_an_open_store {
        prepare: &[SECURE_BACKUPS, OLD_STORE],
        command: RESTORE_WITHOUT_CAS,
        expected: Expected { after: SECURE_AND_SAVED, unfinished: &[serves(Old, 1, Open)] },
    }

    the_first_start_after_a_restore_with_cas {
        prepare: &[SECURE_BACKUPS, &[Run(RESTORE_WITH_CAS)]],
        expected: always(SECURE_AND_SAVED),
    }

    the_first_start_after_a_restore_without_cas {
        prepare: &[SECURE_BACKUPS, &[Run(RESTORE_WITHOUT_CAS)]],
        expected: always(SECURE_AND_SAVED),
    }

    a_blank_member_that_restores_its_backup {
        prepare: &[SECURE_BACKUPS],
        command: "bramble --data-dir data --backup-to file://$HOME/stick --if-blank=restore",
        service: "bramble --data-dir data --backup-to file://$HOME/stick --if-blank=restore",
        expected: always(SECURE_AND_SAVED),
    }

    a_recovery {
        prepare: &[THREE_MEMBERS],
        command: "bramblectl recover --single --yes --data-dir data",
        service: FIRST,
        expected: Expected { after: serves(Saved, 1, Open), unfinished: &[serves(Saved, 3, Open)] },
    }

    the_first_start_after_a_recovery {
        prepare: &[THREE_MEMBERS, &[Run("bramblectl recover --single --yes --data-dir data")]],
        command: FIRST,
        service: FIRST,
        expected: always(serves(Saved, 1, Open)),
    }

    force_new_cluster_in_the_settings {
        prepare: &[THREE_MEMBERS],
        command: FORCED,
        service: FORCED,
        expected: always(serves(Saved, 1, Open)),
    }

    force_new_cluster_by_hand {
        prepare: &[THREE_MEMBERS],
        command: FORCED,
        service: FIRST,
        expected: Expected { after: serves(Saved, 1, Open), unfinished: &[serves(Saved, 3, Open)] },
    }
}

table! { cut_with_etcd;
    a_start_on_the_directory_of_etcd {
        prepare: &[ETCD_DIRECTORY, &[Run("mv source data")]],
        expected: always(serves(Saved, 1, Open)),
    }

    an_import_of_the_directory_of_etcd {
        prepare: &[ETCD_DIRECTORY],
        command: "bramblectl import source --data-dir data",
        expected: or_waits(serves(Saved, 1, Open)),
    }
}

table! { run_beside_waiting_member;
    beside_a_wait_for_the_backups {
        prepare: &[SECURE_BACKUPS],
        command: RESTORE_WITH_CAS,
        service: "bramble --data-dir data --backup-to s3://bucket/home?endpoint=http://127.0.0.1:9000",
        expected: always(SECURE_AND_SAVED),
    }

    beside_a_wait_with_data_set_aside {
        prepare: &[SECURE_BACKUPS, THREE_MEMBERS, &[Run("bramblectl set-aside --data-dir data")]],
        command: RESTORE_WITHOUT_CAS,
        expected: always(SECURE_AND_SAVED),
    }

    beside_a_wait_of_a_store_that_has_yielded {
        prepare: &[SECURE_BACKUPS, OLD_STORE, &[Wait(founder!("data", 23, "--initial-cluster-state existing"))]],
        command: RESTORE_WITHOUT_CAS,
        expected: always(SECURE_AND_SAVED),
    }

    /// A restore refuses such a directory. So another one takes its place, as when a disk is mounted.
    beside_a_wait_for_an_unusable_marker {
        prepare: &[SECURE_BACKUPS, &[
            Run("bramblectl snapshot restore secure.image --data-dir restored --yes"),
            Run("mkdir damaged"),
            Run("touch damaged/FORMER"),
            Run("ln -s damaged data"),
            Run("ln -s restored link"),
        ]],
        command: "mv -T link data",
        expected: always(SECURE_AND_SAVED),
    }

    /// The flags of this member and the next have peer URLs without TLS, which the restored store does not accept.
    beside_a_wait_for_the_founders {
        prepare: &[SECURE_BACKUPS],
        command: RESTORE_WITHOUT_CAS,
        service: "bramble --data-dir data --listen-peer-urls http://127.0.0.1:2380 \
            --initial-advertise-peer-urls http://127.0.0.1:2380 \
            --initial-cluster default=http://127.0.0.1:2380,second=http://127.0.0.1:2480",
        expected: always(Waits),
    }

    beside_a_wait_to_be_added {
        prepare: &[SECURE_BACKUPS, THREE_MEMBERS, &[Run("mv data first")]],
        others: COFOUNDERS,
        command: RESTORE_WITHOUT_CAS,
        service: "bramble --data-dir data --listen-peer-urls http://127.0.0.1:2680 \
            --initial-advertise-peer-urls http://127.0.0.1:2680 --initial-cluster-state existing \
            --initial-cluster default=http://127.0.0.1:2680,second=http://127.0.0.1:2480",
        expected: always(Waits),
    }
}
