//! Runs the parts: the servers take turns, each time on a new file system.
use std::time::{Duration, Instant};

use bramble_bench::disk::Disk;
use bramble_bench::load::{self, Data, Work};
use bramble_bench::shape::{Log, Shape};
use bramble_bench::versus::cluster::Cluster;
use bramble_bench::versus::scenes::{GETS, KIB, KUBERNETES, LONE_PUT, PAGES, PUTS, WATCHERS};
use bramble_bench::versus::{Column, Figures, ManyKeys, Report, Rival, Running, Scene, at_rest, data, scene};
use bramble_bench::{BenchError, memory_figures};

use crate::{CommandLine, Entrant, Part, boot, card, failover, fixed_rate, idle, overload, pairs, waits};

pub const UPDATES: Scene = scene("update 4 KiB, 16 clients", Work::Update, data(KIB.keys, 4096), 16, &[]);
/// The scenes of the part `single`. The reads come before the updates, which enlarge the values.
const SINGLE: [Scene; 6] = [LONE_PUT, PUTS, Scene { fill: false, ..GETS }, PAGES, UPDATES, WATCHERS];

pub const FEW_PUTS: Scene =
    Scene { fill: true, ..scene("three members: put 1 KiB, one client on each", Work::Put, KIB, 3, &[]) };
/// The scenes of the part `members`, besides the Kubernetes updates.
pub const REPLICATED: [Scene; 4] = [
    FEW_PUTS,
    scene("three members: put 1 KiB, 63 clients", Work::Put, KIB, 63, &[]),
    scene("three members: get 1 KiB, 63 clients", Work::Get, KIB, 63, &[]),
    scene("three members: update 4 KiB, 15 clients", Work::Update, UPDATES.data, 15, &[]),
];

pub const ONE_MEMBER: &str = "Kubernetes updates, one member";
pub const THREE_MEMBERS: &str = "Kubernetes updates, three members";
pub const THREE_IDLE: &str = "three members without requests";
pub const STARTED: &str = "single server, after its start";
pub const AFTER_SCENES: &str = "single server, after the scenes";

/// The figures of a scene that the report shows.
const SHOWN: [&str; 11] = [
    "per s",
    "p50 µs",
    "p99 µs",
    "events/s",
    "event p99 µs",
    "CPU µs/op",
    "load generator CPU µs/op",
    "device B/op",
    "flushes/op",
    "RssAnon MB",
    "RssFile MB",
];
/// The figures of the part `million` that the report shows begin with one of these.
const SHOWN_OF_MANY: [&str; 6] = ["keys", "load s", "Rss", "files", "device", "restart"];

const DISK_BYTES: u64 = 4 << 30;
/// The clients that create the keys before a scene, and those that create a million.
const CREATORS: u32 = 32;
pub const MANY_CREATORS: u32 = 128;
/// The time without writes after which a server has finished its startup work, and the longest wait for that.
const QUIET: Duration = Duration::from_millis(500);
const QUIET_WITHIN: Duration = Duration::from_secs(30);

/// Returns the scenes of the part `single` that `--only` selects.
pub fn selected(line: &CommandLine) -> Vec<Scene> {
    SINGLE.into_iter().filter(|scene| line.selects(scene.name)).collect()
}

/// A run and its results so far.
pub struct Session<'a> {
    pub line: &'a CommandLine,
    pub entrants: &'a [Entrant],
    pub report: Report,
    /// A measurement failed; the report has the reason instead of its figures.
    pub has_failed: bool,
    pub begun: Instant,
}

impl<'a> Session<'a> {
    pub fn new(line: &'a CommandLine, entrants: &'a [Entrant]) -> Session<'a> {
        Session { line, entrants, report: Report::default(), has_failed: false, begun: Instant::now() }
    }

    /// Runs a part. The failure of a server goes into the report; an error means that no disk can be made.
    pub async fn run(&mut self, part: Part) -> Result<(), BenchError> {
        let turns = match part {
            Part::Pairs => return pairs::measure(self).await,
            Part::Idle => return idle::measure(self).await,
            Part::Cpu => return fixed_rate::measure(self).await,
            Part::Waits => return waits::measure(self).await,
            Part::Boot => return boot::measure(self).await,
            Part::Million => 1,
            _ => self.line.turns,
        };

        let card_rivals = &self.line.card_rivals;
        let takes_part = |entrant: &&Entrant| match (part, entrant.column.rival) {
            (Part::Single, _) => true,
            (_, Rival::Echo) => false,
            (Part::Card, rival) => card_rivals.contains(&rival),
            (Part::Overload | Part::Failover, rival) => rival != Rival::Kine,
            _ => true,
        };
        let mut order: Vec<_> = self.entrants.iter().filter(takes_part).collect();
        for turn in 1..=turns {
            for entrant in &order {
                if part == Part::Members && entrant.column.rival == Rival::Kine {
                    self.report.note(THREE_MEMBERS, Rival::Kine, "SQLite is not replicated");
                    continue;
                }

                self.progress(&format!("{part:?}, turn {turn} of {turns}: {}", entrant.column));
                let (name, done) = match part {
                    Part::Kubernetes => {
                        (ONE_MEMBER.to_owned(), self.one_member(entrant, &self.disk()?).await)
                    }
                    Part::Members => {
                        (THREE_MEMBERS.to_owned(), self.three_members(entrant, &self.disk()?).await)
                    }
                    Part::Failover => {
                        (failover::SCENE.to_owned(), self.failover(entrant, &self.disk()?).await)
                    }
                    Part::Card => {
                        card::measure(self, entrant).await;
                        continue;
                    }
                    Part::Overload => {
                        overload::measure(self, entrant).await;
                        continue;
                    }
                    Part::Million => (self.many().name(), self.million(entrant, &self.disk()?).await),
                    Part::Single => (AFTER_SCENES.to_owned(), self.single(entrant, &self.disk()?).await),
                    Part::Pairs | Part::Cpu | Part::Idle | Part::Waits | Part::Boot => {
                        unreachable!("they arrange their own turns")
                    }
                };

                if let Err(why) = done {
                    self.failed(&name, &entrant.column, &why);
                }
            }

            // No server is always the first.
            let by = order.len().min(1);
            order.rotate_left(by);
        }
        Ok(())
    }

    /// Returns etcd and each binary of Bramble, as far as they take part.
    pub fn bramble_and_etcd(&self) -> Vec<Entrant> {
        let mut entrants = self.entrants.to_vec();
        entrants.retain(|entrant| matches!(entrant.column.rival, Rival::Bramble | Rival::Etcd));
        entrants
    }

    pub fn progress(&self, text: &str) {
        eprintln!("{:5.0} s  {text}", self.begun.elapsed().as_secs_f64());
    }

    pub fn failed(&mut self, scene: &str, column: &Column, why: &BenchError) {
        self.progress(&format!("{column} failed: {why}"));
        self.report.note(scene, column.clone(), &format!("failed: {why}"));
        self.has_failed = true;
    }

    pub fn disk(&self) -> Result<Disk, BenchError> {
        Ok(Disk::make(DISK_BYTES, &self.line.within, "")?)
    }

    /// Measures a scene, and reports it under `name`.
    async fn play(
        &mut self,
        name: &str,
        scene: &Scene,
        column: &Column,
        servers: &impl AsRef<[Running]>,
        disk: &Disk,
    ) -> Result<(), BenchError> {
        let scene = Scene { warm_up: self.line.warm_up_seconds, ..scene.clone() };
        let channels = scene.connect(servers).await?;
        match scene.measure(servers, &channels, Some(&disk.device()), self.line.seconds).await {
            Ok(mut measured) => {
                measured.figures.retain(|name, _| SHOWN.contains(name));
                self.report.add(name, column.clone(), measured.figures);
            }
            Err(why) => self.failed(name, column, &why.into()),
        }
        Ok(())
    }

    async fn one_member(&mut self, entrant: &Entrant, disk: &Disk) -> Result<(), BenchError> {
        let mut server =
            start(&Entrant { programs: entrant.programs.with_tls()?, ..entrant.clone() }, disk).await?;
        create(&server, &KUBERNETES.data).await?;
        self.play(ONE_MEMBER, &KUBERNETES, &entrant.column, &server, disk).await?;
        Ok(server.kill()?)
    }

    async fn three_members(&mut self, entrant: &Entrant, disk: &Disk) -> Result<(), BenchError> {
        let cluster =
            Cluster::start(entrant.column.rival, &entrant.programs.with_tls()?, &disk.files()).await?;
        cluster.settled().await?;
        let begun = Instant::now();
        let before = cluster.usage()?;
        tokio::time::sleep(self.line.members_idle_seconds).await;

        let usage = cluster.usage()?;
        let seconds = begun.elapsed().as_secs_f64();
        let mut idle = Figures::from(memory_figures!(usage, ""));
        idle.insert("CPU ms/s", (usage.cpu_s - before.cpu_s) * 1e3 / seconds);
        create(&cluster.as_ref()[0], &KUBERNETES.data).await?;
        self.play(THREE_MEMBERS, &KUBERNETES, &entrant.column, &cluster, disk).await?;
        self.report.add(THREE_IDLE, entrant.column.clone(), idle);

        for scene in &REPLICATED {
            self.play(scene.name, scene, &entrant.column, &cluster, disk).await?;
        }
        Ok(())
    }

    async fn failover(&mut self, entrant: &Entrant, disk: &Disk) -> Result<(), BenchError> {
        let figures = failover::measure(entrant, disk).await?;
        self.report.add(failover::SCENE, entrant.column.clone(), figures);
        Ok(())
    }

    async fn single(&mut self, entrant: &Entrant, disk: &Disk) -> Result<(), BenchError> {
        let column = &entrant.column;
        let mut server = start(entrant, disk).await?;
        let is_store = column.rival != Rival::Echo;
        let mut scenes = selected(self.line);

        if is_store {
            self.report.add(STARTED, column.clone(), memory_figures!(server.process_usage()?, "").into());
            create(&server, &KIB).await?;
        } else {
            scenes.retain(|scene| scene.name == LONE_PUT.name);
        }

        for scene in &scenes {
            self.play(scene.name, scene, column, &server, disk).await?;
        }

        if is_store {
            self.report.add(
                AFTER_SCENES,
                column.clone(),
                memory_figures!(server.process_usage()?, "").into(),
            );
        } else if !scenes.is_empty() {
            let times = Log::make(Shape::Overwrite4k, &disk.files())?.run(None, self.line.seconds)?;
            let figures = Figures::from([("per s", times.per_s), ("p50 µs", times.quantiles_us[0] as f64)]);
            self.report.add(LONE_PUT.name, Rival::Bare, figures);
        }
        Ok(server.kill()?)
    }

    fn many(&self) -> ManyKeys {
        ManyKeys {
            keys: self.line.keys,
            clients: MANY_CREATORS,
            within: self.line.load_seconds,
            quiet: 3 * QUIET,
        }
    }

    async fn million(&mut self, entrant: &Entrant, disk: &Disk) -> Result<(), BenchError> {
        let many = self.many();
        let Entrant { column, programs } = entrant;
        // SQLite has one writer. Concurrent clients keep it from resetting its WAL, which would fill the disk.
        let many = if column.rival == Rival::Kine { ManyKeys { clients: 1, ..many } } else { many };
        let folder = disk.files().join("data");
        let io_counts = || Ok(disk.device().io_counts()?);
        let mut figures = many.measure(column.rival, programs, &folder, io_counts).await?;
        figures.retain(|name, _| SHOWN_OF_MANY.iter().any(|begin| name.starts_with(begin)));

        let keys = figures["keys"];
        if keys < many.keys as f64 {
            let note =
                format!("the load was stopped after {:?}; these figures are for {keys} keys", many.within);
            self.report.note(&many.name(), column.clone(), &note);
        }
        self.report.add(&many.name(), column.clone(), figures);
        Ok(())
    }
}

/// Starts a server, and waits until it has created its files.
pub async fn start(entrant: &Entrant, disk: &Disk) -> Result<Running, BenchError> {
    let folder = disk.files().join("data");
    std::fs::create_dir(&folder)?;
    let server = Running::start(entrant.column.rival, &entrant.programs, &folder).await?;
    at_rest(|| disk.device().io_counts(), QUIET, QUIET_WITHIN).await?;
    Ok(server)
}

pub async fn create(server: &Running, data: &Data) -> Result<(), BenchError> {
    load::create(&[server.connect().await?], data, CREATORS, Duration::MAX).await?;
    Ok(())
}
