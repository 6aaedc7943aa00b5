//! An ordinary user follows what `init`, `join`, `cert issue` and `snapshot` print, each time from another directory.
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use age::secrecy::ExposeSecret;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools;
use bramble_tests::wait::{retry, until};

const NOBODY: u32 = 65534;

struct Newcomer {
    boards: Cluster,
}

impl Newcomer {
    fn with_boards(count: usize) -> Option<Newcomer> {
        let mut boards = Cluster::machines(count)?;
        let installed = boards.home(0).with_file_name("bin");
        fs::create_dir(&installed).expect("a directory");
        fs::set_permissions(installed.join(".."), fs::Permissions::from_mode(0o755)).expect("opened");

        for program in [tools::bramble(), tools::bramblectl()] {
            let copy = installed.join(program.file_name().expect("a name"));
            fs::hard_link(&program, &copy)
                .or_else(|_| fs::copy(&program, &copy).map(drop))
                .expect("installed");
        }
        for at in 0..count {
            // `init` prints its token only into a file that it can close to other accounts.
            let log = boards.home(at).join("log");
            fs::write(&log, "").expect("created");
            for path in [boards.home(at), log] {
                chown(path, Some(NOBODY), Some(NOBODY)).expect("given away");
            }
        }

        let login = format!(
            "PATH={}:/usr/bin:/bin setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups",
            installed.display()
        );
        boards.environment = login.split(' ').map(str::to_owned).collect();
        boards.set_setup(&Setup::bramble_at(&installed.join("bramble")));
        Some(Newcomer { boards })
    }

    /// Runs a line in a new directory below the home.
    fn attempt(&self, at: usize, line: &str) -> Result<String, String> {
        let mut shell = self.boards.command(at, Path::new("bash"), "-ec");
        shell.arg(format!("exec 2>&1; export HOME=$PWD; cd $(mktemp -d -p .)\n{line}"));

        let output = shell.output().expect("bash runs");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn run(&self, at: usize, line: &str) -> String {
        self.attempt(at, line).unwrap_or_else(|text| panic!("`{line}` fails: {text}"))
    }

    fn start(&mut self, at: usize, line: &str) {
        self.boards.start_typed(at, line.strip_prefix("bramble ").expect("the server"));
        until(line, || self.boards.log(at).contains("ready to serve"));
    }
}

/// Returns the printed command that has these words.
fn command_with<'a>(text: &'a str, words: &str) -> &'a str {
    let mut parts = text.split(['\n', '`']).flat_map(|part| part.split(": "));
    parts.find(|part| part.contains(words)).unwrap_or_else(|| panic!("no {words} in: {text}")).trim()
}

fn follow_all_advice(has_authentication: bool) {
    let Some(mut user) = Newcomer::with_boards(3) else { return };
    user.start(0, "bramble init --name a");
    until("the banner", || user.boards.log(0).contains("Later starts"));

    let banner = user.boards.log(0);
    let issue = command_with(&banner, "cert issue");
    let ctl = issue.split(" cert issue").next().expect("the program");
    if has_authentication {
        user.run(0, &format!("{ctl} user add root:secret; {ctl} auth enable"));
    }

    user.start(1, command_with(&banner, "bramble join"));
    use_certificate(&user, issue, has_authentication);

    let page = command_with(&banner, "bramblectl page");
    let open = format!("{page} >page.log & trap \"kill $!\" EXIT");
    let wait = "for try in $(seq 300); do url=$(grep -so 'http://[^ ]*' page.log) && break; sleep 0.1; done";
    assert!(user.run(0, &format!("{open}; {wait}; curl -sf ${{url}}status.json")).contains("verdict"));

    open_encrypted_backup(&user, ctl);
    let saved = user.run(0, &format!("{ctl} snapshot save first.image"));
    let restore = command_with(&saved, "snapshot restore").replace("--data-dir DIR", "--data-dir copy");
    let restored = user.run(2, &restore);

    let start = command_with(&restored, "bramble --data-dir");
    user.start(2, start);
    let data_dir = start.rsplit(' ').next().expect("a directory");
    assert_eq!(user.run(2, &format!("ETCD_DATA_DIR={data_dir} bramblectl get lamp")), "lamp\non\n");
}

fn use_certificate(user: &Newcomer, issue: &str, has_authentication: bool) {
    let issue = format!("{issue} --dir ~/'my client'");
    let issued = user.run(0, &issue);
    assert_eq!(issued.contains("user add"), has_authentication, "{issued}");
    if has_authentication {
        user.run(0, command_with(&issued, "user add"));
        user.run(0, command_with(&issued, "user grant-role"));
    }

    let client = format!("bramblectl {}", command_with(&issued, "--endpoints="));
    user.run(1, &format!("{client} put lamp on"));

    let refusal = user.attempt(0, &issue).expect_err("the files exist");
    let renewed = user.run(0, command_with(&refusal, "cert renew"));
    assert!(!renewed.contains("user add"), "{renewed}");
    user.run(0, command_with(&renewed, "cert revoke"));
    user.run(1, &format!("{client} get lamp"));
}

fn open_encrypted_backup(user: &Newcomer, ctl: &str) {
    #[allow(deprecated)]
    let key = age::x25519::Identity::generate();
    user.run(0, &format!("echo {} >~/key.txt", key.to_string().expose_secret()));
    user.run(0, &format!("{ctl} snapshot save file://$HOME/backups --encrypt-to {}", key.to_public()));

    let status = "bramblectl snapshot status file://$HOME/backups";
    assert!(user.attempt(0, status).expect_err("no key").contains("--identity FILE"));
    assert!(user.run(0, &format!("{status} --identity ~/key.txt")).contains("1 key"));

    let refusal = user.attempt(0, "bramblectl snapshot diff file://$HOME/backups other").expect_err("no key");
    let fetch = command_with(&refusal, "snapshot fetch").replace("URL", "file://$HOME/backups");
    user.run(0, &format!("{fetch} --identity ~/key.txt; bramblectl snapshot diff FILE FILE"));
}

#[test]
fn the_printed_commands_work() {
    follow_all_advice(false);
}

#[test]
fn the_printed_commands_work_with_authentication() {
    follow_all_advice(true);
}

#[test]
fn three_members_share_one_machine_as_the_manual_shows() {
    let Some(mut user) = Newcomer::with_boards(3) else { return };
    let page = fs::read_to_string(tools::workspace().join("server/docs/clusters.md")).expect("the page");
    let section = page.split_once("Three members on one machine").expect("the section").1;
    user.start(0, command_with(section, "--name a"));
    until("the banner", || user.boards.log(0).contains("Later starts"));

    let join = user.boards.printed_join(0);
    let refusal = user.attempt(0, &format!("bramble {join}")).expect_err("the ports are in use");
    for flag in ["--listen-client-urls=", "--listen-peer-urls=", "--data-dir"] {
        assert!(refusal.contains(flag), "{refusal}");
    }

    // The other two boards only keep the processes, which run on the first.
    let token = join.rsplit(' ').next().expect("a token");
    for (at, name) in [(1, "--name b"), (2, "--name c")] {
        let line = command_with(section, name).replace("TOKEN", token);
        let mut command = user.boards.command(0, Path::new("env"), &line);
        user.boards.members[at].start_typed(&mut command);
    }

    retry("three voters", || {
        let status = user.attempt(0, "cd; bramblectl status")?;
        if status.contains("tolerates 1 failure") { Ok(()) } else { Err(status) }
    });
}
