//! The command lines that are timed, in their order, and the commands of `bramblectl` that are not.
//!
//! Commands run in the directory of the store. `old` and `new` are images from before and after its slip, and `data` is the
//! data directory, with a `copy`. `$URL` has the backups and their changes, `$BEFORE` is the last revision before the slip, `$SLIP` its
//! range of revisions, `$NOW` the last of them, and `$KEY` a key that it has changed.
use bramble_tools::testing::CommandLine;

use crate::stores::LAST_KEY;

/// How a command shows that it has done its work.
#[derive(Clone, Copy)]
pub(crate) enum End {
    /// It exits with one of these codes.
    Exit(&'static [i32]),
    /// It prints this text, and would run forever.
    Prints(&'static str),
    /// It writes this key, and would run forever.
    Writes(&'static str),
}

pub(crate) struct Case {
    /// Arguments of `bramblectl`, unless the first word is `curl`.
    pub(crate) line: &'static str,
    pub(crate) end: End,
}

const fn ok(line: &'static str) -> Case {
    Case { line, end: End::Exit(&[0]) }
}

const fn until(line: &'static str, end: End) -> Case {
    Case { line, end }
}

/// The doctor finds warnings or faults on most machines that are no servers.
const DIAGNOSED: End = End::Exit(&[0, 1, 2]);
const DIFFERENT: End = End::Exit(&[1]);
const NOT_FOUND: End = End::Exit(&[1]);

/// While no member runs.
pub(crate) const STOPPED: &[Case] = &[
    ok("check --data-dir data"),
    ok("repair --data-dir data"),
    ok("recover --data-dir copy --single --yes"),
    ok("log dump --data-dir data --values"),
    ok("snapshot status new"),
    ok("snapshot verify new"),
    ok("snapshot verify $URL"),
    until("snapshot diff old new", DIFFERENT),
    until("snapshot diff old new --namespace kiosk", DIFFERENT),
    ok("snapshot list $URL"),
    ok("snapshot fetch $URL fetched"),
    ok("snapshot restore new --data-dir member --keep-revisions"),
    ok("snapshot restore $URL --data-dir restored"),
    ok("snapshot restore $URL --data-dir earlier --revision $BEFORE"),
    ok("backup check $URL"),
    ok("history new $KEY --values"),
    ok("history $URL $KEY"),
    until("history $URL missing", NOT_FOUND),
    ok("keys new"),
    ok("keys old --namespace shop"),
    ok("cat old $KEY"),
    ok("du --from new"),
    ok("export new"),
    ok("export new --format etcd --to etcd.db"),
    ok("export new --format kine --to state.db"),
    ok("import etcd.db --data-dir from-etcd"),
    ok("import state.db --data-dir from-kine"),
    ok("snapshot restore etcd.db --data-dir from-snapshot"),
];

/// While the member runs. In the gateway's JSON, `AA==` selects all keys.
pub(crate) const RUNNING: &[Case] = &[
    ok("status"),
    until("doctor --data-dir data --time 0", DIAGNOSED),
    ok("du"),
    ok("top --for 100ms"),
    ok("endpoint health"),
    ok("endpoint status"),
    ok("endpoint hashkv"),
    ok("get / --prefix"),
    ok("get / --prefix --rev $BEFORE -w json"),
    ok("get / --prefix --sort-by MODIFY --order DESCEND --limit 10"),
    ok("get / --prefix --count-only --rev $BEFORE -w fields"),
    until("watch / --prefix --rev 2 --prev-kv", End::Prints(LAST_KEY)),
    ok("lease list"),
    ok("lease timetolive 1 --keys"),
    ok("curl $MEMBER/"),
    ok("curl $MEMBER/status.json"),
    ok("curl $MEMBER/metrics"),
    ok("curl $MEMBER/readyz"),
    ok(r#"curl $MEMBER/v3/kv/range -d {"key":"AA==","range_end":"AA=="}"#),
    ok(r#"curl $MEMBER/v3/kv/txn -d {"success":[{"request_range":{"key":"AA==","range_end":"AA=="}}]}"#),
    ok("curl $MEMBER/v3/lease/leases -d {}"),
    ok("curl $MEMBER/v3/maintenance/snapshot -d {}"),
    until(
        r#"curl $MEMBER/v3/watch -d {"create_request":{"key":"AA==","range_end":"AA==","start_revision":2}}"#,
        End::Prints(r#""mod_revision":"$NOW""#),
    ),
    ok("snapshot save saved"),
    ok("snapshot save saved.db --format etcd"),
    ok("import $MEMBER --data-dir from-member"),
    ok("changes $URL"),
    ok("undo --all"),
    ok("undo --all --from $URL"),
    ok("undo $KEY --dry-run"),
    ok("snapshot restore old --live --prefix / --overwrite --dry-run"),
    ok("snapshot restore $URL --live --namespace shop --overwrite --dry-run"),
    ok("snapshot restore $URL --live --exact-key $KEY --overwrite --dry-run"),
    // From here on, the store changes.
    ok("undo $SLIP --yes"),
    ok("snapshot save $URL --encrypt-to none"),
    ok("snapshot prune $URL --keep 1 --grace 0s"),
    until(
        "make-mirror $MEMBER --prefix /registry/events/ --dest-prefix mirror/",
        End::Writes("mirror/kiosk/web-last"),
    ),
    ok("lease revoke 1"),
    ok("del /registry/secrets/ --prefix --prev-kv"),
    ok("snapshot restore old --live --prefix /registry/secrets/"),
    ok(r#"curl $MEMBER/v3/kv/deleterange -d {"key":"AA==","range_end":"AA==","prev_kv":true}"#),
    ok("compaction $NOW --physical"),
    ok("defrag"),
];

/// The commands without a case, with the reason. Subcommands are named one by one, so that a new one is noticed.
pub(crate) const UNTIMED: &[(&str, &str)] = &[
    (
        "They do not read the store",
        "version, completion, man, derive-peer-certificate, add-tls-listener, set-aside, rebuild, keep, new-store",
    ),
    (
        "They change or test settings",
        "backup off, backup decline, config set, config unset, config copy-to-service",
    ),
    (
        "They are `snapshot save` and `snapshot list`, or parts of those",
        "backup now, backup list, backup worker",
    ),
    ("They touch only the keys that they name", "put, lock, elect, lease grant, lease keep-alive"),
    (
        "They depend on the number of members",
        "member list, member add, member invite, member leave, member set, member update, member remove, member promote, \
         invite-first, witness add, witness remove, move-leader, alarm list, alarm disarm, downgrade validate, \
         downgrade enable, downgrade cancel",
    ),
    (
        "They depend on the number of users, roles and certificates",
        "user add, user delete, user get, user list, user passwd, user grant-role, user revoke-role, role add, role delete, \
         role get, role list, role grant-permission, role revoke-permission, auth enable, auth disable, auth status, \
         cert issue, cert renew, cert list, cert revoke, cert rotate-ca",
    ),
    ("They pass on requests that are timed through the gateway", "txn, page"),
    (
        "They need an installed service; their saves, checks, imports and exports are timed alone",
        "backup setup, backup passwd, backup run, migrate, connect",
    ),
];

/// Returns the commands of `bramblectl` that are neither timed nor listed.
pub(crate) fn forgotten_commands() -> Vec<String> {
    let is_known = |command: &String| {
        let is_timed = |case: &Case| format!("{} ", case.line).starts_with(&format!("{command} "));
        STOPPED.iter().chain(RUNNING).any(is_timed)
            || UNTIMED.iter().any(|(_, commands)| commands.split(", ").any(|listed| listed == command))
    };
    commands_below(&CommandLine::program()).into_iter().filter(|command| !is_known(command)).collect()
}

fn commands_below(parent: &clap::Command) -> Vec<String> {
    let mut commands = Vec::new();
    for command in parent.get_subcommands() {
        let name = command.get_name();
        if command.has_subcommands() {
            commands.extend(commands_below(command).iter().map(|rest| format!("{name} {rest}")));
        } else {
            commands.push(name.to_owned());
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_command_is_timed_or_listed() {
        assert_eq!(super::forgotten_commands(), [""; 0]);
    }
}
