//! The boards of one life, with their cards, addresses and service managers.
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb::AuthenticateRequest;
use bramble_tests::cluster::{Cluster, join_line};
use bramble_tests::tools;
use bramble_tests::wait::retry;
use bramble_tests::witness::Witness;

use super::oracle::Oracle;

/// The machine for drills.
pub const SPARE: usize = 3;
const WITNESS: usize = 4;
pub const PATIENCE: Duration = Duration::from_secs(150);
const UNIT: &str = "[Service]
Environment=ETCD_NAME=%m ETCD_DATA_DIR=/var/lib/bramble
EnvironmentFile=-/etc/default/bramble
ExecStart=/usr/bin/bramble
";
/// Does what systemd does with [`UNIT`].
const START: &str = r#"set -a; ETCD_NAME=$(cat /etc/machine-id) ETCD_DATA_DIR=/var/lib/bramble; . /etc/default/bramble; exec "$0""#;
/// The exit status after which the service is not restarted.
const EXCLUDED: i32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    On,
    Off,
    /// Off, and the owner cannot switch it on.
    Away,
}

pub struct Board {
    pub address: IpAddr,
    pub power: Power,
    /// Whether its card has died, and its new one has not been started.
    pub is_blank: bool,
}

pub struct Site {
    /// The boards, and then the spare.
    pub boards: Vec<Board>,
    pub count: usize,
    pub oracle: Oracle,
    pub passphrase: String,
    has_tls: bool,
    /// The flags that `bramblectl` needs on a board.
    pub login: &'static str,
    /// Counts the cards, addresses and names that were handed out.
    serial: u8,
    diary: String,
    begun: Instant,
    _witness: Option<Witness>,
    pub machines: Cluster,
}

impl Site {
    /// Returns a running cluster of this kind, and moves this thread to its network.
    pub fn new(kind: &str) -> Option<Site> {
        let machines = Cluster::machines(WITNESS + 1)?;
        machines.networks().enter();
        let board = |at| Board { address: machines.networks().host(at), power: Power::Off, is_blank: true };
        let count = kind.chars().find_map(|letter| letter.to_digit(10)).expect("a number of boards") as usize;

        let mut site = Site {
            boards: (0..=SPARE).map(board).collect(),
            count,
            oracle: Oracle::new(),
            passphrase: "first".to_owned(),
            has_tls: kind.starts_with("init"),
            login: "",
            serial: 0,
            diary: String::new(),
            begun: Instant::now(),
            _witness: None,
            machines,
        };
        fs::create_dir(site.shared("nas")).expect("a directory");

        for at in site.all() {
            site.insert_blank_card(at);
            if !kind.contains("+follower") || at == count - 1 {
                site.add_settings(at, &site.backup_settings());
            }
        }
        if site.has_tls {
            site.found_by_init()
        } else {
            site.found_by_flags()
        }

        if kind.contains("+witness") {
            let witness = Witness::start_in(site.machines.networks(), WITNESS);
            let invitation = witness.invite();
            retry("the witness", || site.ctl(0, &invitation));
            retry("its vote", || site.ctl(0, "status").and_then(|status| having(status, "tolerates 1")));
            site._witness = Some(witness);
        }
        if kind.contains("+auth") {
            site.enable_authentication();
        }
        Some(site)
    }

    fn found_by_init(&mut self) {
        for at in self.all() {
            let line = if at == 0 { "init".to_owned() } else { self.invitation(0) };
            self.start_typed(at, &line);
            retry("a member", || self.ctl(at, "put lamp on"));
        }

        self.ctl(0, "cert issue app --role data --dir ../app").expect("a certificate");
        self.oracle.connection.cacert = Some(self.shared("app/ca.crt"));
        self.oracle.connection.cert = Some(self.shared("app/client.crt"));
        self.oracle.connection.key = Some(self.shared("app/client.key"));
    }

    fn found_by_flags(&mut self) {
        let peer_url = |at: usize| format!("http://{}:2380", self.boards[at].address);
        let founders: Vec<_> = self.all().map(|at| format!("b{at}={}", peer_url(at))).collect();
        for at in self.all() {
            let client_url = format!("http://{}:2379", self.boards[at].address);
            let settings = [
                "ETCD_BCRYPT_COST=4".to_owned(),
                format!("ETCD_NAME=b{at}"),
                format!("ETCD_INITIAL_CLUSTER={}", founders.join(",")),
                format!("ETCD_LISTEN_PEER_URLS={}", peer_url(at)),
                format!("ETCD_INITIAL_ADVERTISE_PEER_URLS={}", peer_url(at)),
                format!("ETCD_LISTEN_CLIENT_URLS={client_url}"),
                format!("ETCD_ADVERTISE_CLIENT_URLS={client_url}"),
            ];
            self.add_settings(at, &(settings.join("\n") + "\n"));
        }

        self.all().for_each(|at| self.switch(at, Power::On));
        retry("the cluster", || self.ctl(0, "put lamp on"));
    }

    fn enable_authentication(&mut self) {
        for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
            self.ctl(0, words).expect("done");
        }
        self.login = "--user=root:secret";
        self.oracle.login = Some(AuthenticateRequest { name: "root".into(), password: "secret".into() });
    }

    pub fn all(&self) -> std::ops::Range<usize> {
        0..self.count
    }

    fn shared(&self, name: &str) -> PathBuf {
        self.machines.home(0).with_file_name(name)
    }

    pub fn url(&self) -> String {
        format!("file://{}", self.shared("nas").display())
    }

    fn backup_settings(&self) -> String {
        format!(
            "ETCD_BACKUP_SCHEDULE=@yearly\nETCD_BACKUP_TO={}\nETCD_BACKUP_ENCRYPT_TO=passphrase\n\
             BRAMBLE_BACKUP_PASSPHRASE={}\n",
            self.url(),
            self.passphrase
        )
    }

    fn settings_file(&self, at: usize) -> PathBuf {
        self.machines.home(at).join("etc/default/bramble")
    }

    pub fn add_settings(&self, at: usize, lines: &str) {
        let before = fs::read_to_string(self.settings_file(at)).expect("the settings");
        fs::write(self.settings_file(at), before + lines).expect("written");
    }

    pub fn has_backup_settings(&self, at: usize) -> bool {
        fs::read_to_string(self.settings_file(at)).is_ok_and(|text| text.contains("ETCD_BACKUP_TO"))
    }

    fn next_serial(&mut self) -> u8 {
        self.serial += 1;
        self.serial
    }

    /// The card has the package, and nothing else.
    pub fn insert_blank_card(&mut self, at: usize) {
        self.switch(at, Power::Off);
        let home = self.machines.home(at);
        for dir in ["etc", "lib"] {
            fs::remove_dir_all(home.join(dir)).ok();
        }
        for dir in ["etc/default", "etc/systemd/system", "lib"] {
            fs::create_dir_all(home.join(dir)).expect("a directory");
        }

        let machine_id = format!("{:032x}\n", self.next_serial());
        fs::write(home.join("etc/machine-id"), machine_id).expect("written");
        fs::write(home.join("etc/systemd/system/bramble.service"), UNIT).expect("written");
        fs::write(self.settings_file(at), "").expect("written");
        self.boards[at].is_blank = true;
    }

    pub fn lose_card(&mut self, at: usize) {
        self.insert_blank_card(at);
        self.oracle.forget(at);
    }

    pub fn readdress(&mut self, at: usize) {
        let address = Ipv4Addr::new(10, 77, 0, 110 + self.next_serial()).into();
        self.machines.networks().readdress(at, address);
        self.boards[at].address = address;

        // A board gets its address when it boots.
        if self.boards[at].power == Power::On {
            self.switch(at, Power::On);
        }
    }

    pub fn rename(&mut self, at: usize) {
        self.machines.members[at].host_name = format!("card{}", self.next_serial());
    }

    /// Switching a board on starts its service, or restarts it.
    pub fn switch(&mut self, at: usize, power: Power) {
        self.keep_log(at);
        self.boards[at].power = power;
        if power == Power::On {
            let mut service = self.machines.command(at, Path::new("sh"), "-c");
            self.machines.members[at].start_typed(service.arg(START).arg(tools::bramble()));
            self.boards[at].is_blank = false;
        }
    }

    /// Runs `sudo bramble …`. The service takes over at the next start.
    pub fn start_typed(&mut self, at: usize, line: &str) {
        self.keep_log(at);
        self.machines.start_typed(at, line);
        self.boards[at].power = Power::On;
        self.boards[at].is_blank = false;
    }

    /// Stops the member, and moves its problems to the diary.
    fn keep_log(&mut self, at: usize) {
        if self.machines.members[at].is_up() {
            if !self.machines.members[at].has_ended() {
                self.machines.members[at].daemon().cut_power();
            }
            self.machines.kill(at);
            self.note(&format!("board {at} had logged:\n{}", self.problems_in_log(at)));
        }
    }

    fn problems_in_log(&self, at: usize) -> String {
        let log = self.machines.log(at);
        let lines: Vec<_> = log.lines().filter(|line| !line.contains(r#""level":"info""#)).collect();
        lines[lines.len().saturating_sub(6)..].join("\n")
    }

    pub fn invitation(&self, from: usize) -> String {
        join_line(&retry("an invitation", || self.ctl(from, "member invite")))
    }

    /// Runs `sudo bramblectl` for the member on a board.
    pub fn ctl(&self, at: usize, words: &str) -> Result<String, String> {
        let endpoint = if self.has_tls {
            String::new()
        } else {
            format!("--endpoints={}:2379", self.boards[at].address)
        };
        self.machines.ctl(at, &format!("{endpoint} {} {words}", self.login))
    }

    /// Restarts the services that have ended, lets the client look, and returns the boards that serve.
    pub fn observe(&mut self) -> Vec<usize> {
        let mut running = Vec::new();
        for at in self.all() {
            if self.boards[at].power != Power::On {
                continue;
            }
            let member = &mut self.machines.members[at];
            if member.has_ended() && member.exit_code() != Some(EXCLUDED) {
                self.switch(at, Power::On);
            }
            running.push((at, SocketAddr::new(self.boards[at].address, 2379)));
        }

        let observed = self.oracle.observe(&running);
        observed.unwrap_or_else(|violation| self.fail(&violation))
    }

    /// Lets time pass while the client goes on.
    pub fn pause(&mut self, time: Duration) {
        let until = Instant::now() + time;
        while Instant::now() < until {
            self.observe();
            std::thread::sleep(
                until.saturating_duration_since(Instant::now()).min(Duration::from_millis(500)),
            );
        }
    }

    /// Waits until all boards that are on have served.
    pub fn until_served(&mut self) {
        let running = self.all().filter(|at| self.boards[*at].power == Power::On).count();
        self.until("the boards serve", |site| {
            (site.observe().len() == running).then_some(()).ok_or_else(String::new)
        });
    }

    pub fn until<T>(&mut self, what: &str, mut attempt: impl FnMut(&mut Site) -> Result<T, String>) -> T {
        let begun = Instant::now();
        loop {
            match attempt(self) {
                Ok(done) => return done,
                Err(why) if begun.elapsed() > PATIENCE => self.fail(&format!("{what}: not in time: {why}")),
                Err(_) => std::thread::sleep(Duration::from_secs(1)),
            }
        }
    }

    pub fn note(&mut self, text: &str) {
        self.diary += &format!("[{:.0?}] {}\n", self.begun.elapsed(), text.trim_end());
    }

    pub fn fail(&self, violation: &str) -> ! {
        let log =
            |at: usize| format!("-- board {at}, {}\n{}\n", self.boards[at].address, self.problems_in_log(at));
        panic!("{violation}\n{}{}", self.diary, self.all().map(log).collect::<String>())
    }
}

/// Returns a program's output, as an error if it lacks this text.
pub fn having(printed: String, text: &str) -> Result<String, String> {
    if printed.contains(text) { Ok(printed) } else { Err(printed) }
}
