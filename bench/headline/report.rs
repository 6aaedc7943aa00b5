//! Writes the report: setup, goals, figures and method, as Markdown and as JSON.
use std::fmt::Write as _;
use std::process::Command;

use bramble_bench::BenchError;
use bramble_bench::load::{RESOURCES, burst};
use bramble_bench::machine::Board;
use bramble_bench::versus::goals::{Outcome, outcomes, table};
use bramble_bench::versus::programs::version;
use bramble_bench::versus::scenes::{KIB, KUBERNETES};
use bramble_bench::versus::{Column, DURABILITY, Rival};
use serde_json::{Map, Value, json};

use crate::goals;
use crate::session::{MANY_CREATORS, Session};
use crate::{CommandLine, Entrant, Part, collection, image_pull, overload, pairs, summary, waits};

/// When, where and on what the run took place.
pub struct Setup {
    facts: Vec<(String, String)>,
}

impl Setup {
    pub fn describe(line: &CommandLine, entrants: &[Entrant]) -> Setup {
        let Board { facts: machine, .. } = Board::find();
        let fact = |name: &str| machine.get(name).map_or("unknown", String::as_str);
        let cpus = fact("processors");
        let cpu = fact("processor");
        let memory_kib = fact("memory").trim_end_matches(" kB").parse::<f64>();
        let memory =
            memory_kib.map_or(fact("memory").to_owned(), |kib| format!("{:.1} GiB", kib / 1024.0 / 1024.0));
        let command: Vec<_> =
            std::iter::once("headline".to_owned()).chain(std::env::args().skip(1).map(quoted)).collect();
        let mut facts = vec![
            ("date".to_owned(), first_line(Command::new("date").args(["-u", "+%F %R UTC"]))),
            ("machine".to_owned(), format!("{cpus} CPUs ({cpu}), {memory} of memory")),
            ("system".to_owned(), format!("{}, Linux {}", fact("system"), fact("kernel"))),
            ("command".to_owned(), format!("`{}`", command.join(" "))),
        ];

        let has_only_cards =
            line.parts.iter().all(|part| matches!(part, Part::Card | Part::Overload | Part::Boot));
        for Entrant { column, programs } in entrants {
            let Some(path) = programs.path(column.rival) else { continue };
            let flags = match column.rival {
                Rival::Bramble if has_only_cards => &line.programs.bramble_flag[..],
                Rival::Bramble => &programs.bramble_flags[..],
                _ => &[],
            };
            let flags: String = flags.iter().map(|flag| format!(" `{flag}`")).collect();
            facts.push((column.to_string(), version(path) + &flags));
        }

        if line.parts.contains(&Part::Idle) {
            let version = first_line(Command::new(&line.control_plane).args(["kube-apiserver", "--version"]));
            facts.push(("control plane".to_owned(), version));
        }
        Setup { facts }
    }

    pub fn markdown(&self, session: &Session<'_>) -> String {
        let mut text = "# Headline figures\n\n".to_owned();
        if session.has_failed {
            text += "**Some measurements failed.** The reasons are below their tables.\n\n";
        }
        text += &summary::markdown(&session.report, session.line);

        text += "## Setup\n\n| | |\n|---|---|\n";
        for (name, fact) in &self.facts {
            let _ = writeln!(text, "| {name} | {fact} |");
        }

        let _ =
            writeln!(text, "| duration | {:.1} minutes |\n", session.begun.elapsed().as_secs_f64() / 60.0);

        let _ = writeln!(text, "{DURABILITY}\n");
        for bramble in binaries(session).filter(|_| session.line.goals) {
            for (column, goals) in goals::of(bramble, session.line) {
                let _ = writeln!(text, "## Goals of {column}\n\n{}", table(&goals, &session.report, &column));
            }
        }

        let figures = session.report.merged(waits::LIST_OF, waits::CPU, "CPU time of a whole list, in ms");
        let _ = write!(text, "## Figures\n\n{}## Method\n\n", figures.markdown_of("", main_figures));
        let line = session.line;
        let parts = line.parts.iter().map(|part| method(*part, line));
        for paragraph in common_method(line).into_iter().chain(parts) {
            let _ = writeln!(text, "- {paragraph}");
        }
        text
    }

    /// Writes the file of `--json`.
    pub fn save(&self, session: &Session<'_>) -> Result<(), BenchError> {
        let Some(path) = &session.line.json else { return Ok(()) };
        let setup: Map<_, _> = self.facts.iter().map(|(name, fact)| (name.clone(), json!(fact))).collect();
        let goals = binaries(session).flat_map(|bramble| goals::of(bramble, session.line));
        let goals = goals.map(|(column, goals)| {
            let outcomes = outcomes(&goals, &session.report, &column);
            (column.to_string(), outcomes.iter().map(Outcome::json).collect::<Value>())
        });

        let all = json!({
            "setup": setup, "seconds": session.begun.elapsed().as_secs(), "failed": session.has_failed,
            "goals": goals.collect::<Map<_, _>>(), "scenes": session.report.compact_json(),
        });
        std::fs::write(path, format!("{all}\n"))
            .map_err(|why| format!("cannot write {}: {why}", path.display()).into())
    }
}

/// Selects the figures of a scene that the Markdown shows. The JSON has all.
fn main_figures(mut names: Vec<&'static str>) -> Vec<&'static str> {
    const DETAILS: [&str; 5] = ["load generator", "RSS", ", quiet", ", empty", "together"];
    // Memory has scenes of its own.
    let is_about_speed = names.contains(&"per s");

    names.retain(|name| !DETAILS.iter().any(|detail| name.contains(detail)));
    names.retain(|name| !(is_about_speed && name.starts_with("Rss")));
    names
}

fn binaries<'a>(session: &Session<'a>) -> impl Iterator<Item = &'a Column> {
    session.entrants.iter().map(|entrant| &entrant.column).filter(|column| column.rival == Rival::Bramble)
}

fn quoted(argument: String) -> String {
    if argument.contains(' ') { format!("'{argument}'") } else { argument }
}

fn first_line(command: &mut Command) -> String {
    let output = command.output().map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&output).lines().next().unwrap_or("unknown").to_owned()
}

fn common_method(line: &CommandLine) -> [String; 3] {
    [
        format!(
            "The servers alternate, with their default settings, each time on a new ext4 file system on a loop device \
             with direct I/O. They share the CPUs with the load generator (threads: {}), a gRPC client in a closed \
             loop. A scene warms up for {:?} and is measured for {:?}. Values are half random.",
            line.threads(),
            line.warm_up_seconds,
            line.seconds,
        ),
        format!(
            "A figure is the median of the turns ({}), with minimum and maximum in brackets. A ratio is the median of \
             the turns' ratios. A scene in which a request failed has no figures.",
            line.turns
        ),
        "*RssAnon* is anonymous memory. *RssFile* is file-backed memory (code and mapped files), which the kernel can \
         reclaim. Neither includes the page cache of files that are not mapped. *device* bytes and *flushes* are the \
         kernel's counts, and include the file system's writes."
            .to_owned(),
    ]
}

fn method(part: Part, line: &CommandLine) -> String {
    match part {
        Part::Pairs => format!(
            "**In slices:** all servers keep running, in directories of one file system, and take turns of {:?} under \
             load: {} for each. TLS is used where the name says so, and for the Kubernetes updates. *The kernel's \
             workers* are the threads that complete I/O and commit the journal, for any process.",
            pairs::SLICE,
            line.slices
        ),
        Part::Kubernetes => format!(
            "**Kubernetes updates:** {} clients with mutual TLS update {} objects of 2 to 10 kB under {} prefixes: a \
             get, then a transaction that compares the revision and puts, or else gets. Each prefix has its own \
             connection and one watcher with `prev_kv`. The watchers must receive every acknowledged write, in order.",
            KUBERNETES.clients,
            KUBERNETES.data.keys,
            RESOURCES.len(),
        ),
        Part::Members => format!(
            "**Three members** share one disk, and use mutual TLS with clients and peers. The clients of the \
             Kubernetes updates use all members in turn. The other scenes follow on the same cluster, with {} keys and \
             a third of the clients on each member; their gets are linearizable. CPU time is the sum of the members, \
             memory their mean. *Without requests* is measured for {:?} before the load.",
            KIB.keys, line.members_idle_seconds
        ),
        Part::Failover => format!(
            "**Failover:** three members share one disk, with mutual TLS and the default timing. A write of {} B goes \
             to one of the two followers every {:?}, without waiting for earlier ones, and is not repeated. The leader \
             gets SIGKILL. A write fails if it gets an error, or no answer within {:?}.",
            burst::SMALL.value_bytes,
            burst::SMALL_EVERY,
            burst::SMALL_TIMEOUT,
        ),
        Part::Card => format!(
            "**Card model:** Kubernetes updates for {:?} on simulated cards ({}), which are no real cards. \
             Bramble runs with `--profile=pi`, and detects the card itself. *programmed* includes what the card \
             copies internally. The image pull writes up to {} MiB/s, and syncs each layer of {} MiB. Failed requests \
             are counted. *elections* is the increase of the Raft term of the single member.",
            line.card_seconds,
            line.cards.join(", "),
            image_pull::IMAGE_MIB_PER_S,
            image_pull::LAYER_MIB
        ),
        Part::Overload => format!(
            "**Overload:** each member has its own simulated card, and an image pull writes to each card unless the \
             scene's name lacks it. Bramble runs with `--profile=pi`, and detects the card itself. For {:?}, {} clients \
             with mutual TLS create incompressible values of {} kB, and repeat a write after an error or after {:?}. On \
             other connections, a write of {} B is sent every {:?}; one that fails counts with its timeout of {:?}. \
             Clients use all members in turn. *One writer* has a run of its own, on new cards. The latency *before* \
             and *after* is measured for {:?}, the latter from {:?} after the burst. Failed requests are counted.",
            line.overload_seconds,
            burst::WRITERS,
            burst::LARGE.value_bytes / 1000,
            burst::LARGE_TIMEOUT,
            burst::SMALL.value_bytes,
            burst::SMALL_EVERY,
            burst::SMALL_TIMEOUT,
            overload::CALM,
            overload::RECOVERS,
        ),
        Part::Cpu => String::from(
            "**Fixed rates:** all servers run at the same time, and get the same requests in an open loop. \
             Only the Kubernetes updates use TLS. With watchers, an operation is a delivered event of 1 KiB, \
             and includes its share of the put; a turn ends when all events have arrived.",
        ),
        Part::Single => format!(
            "**Single server:** the scenes run without TLS, one after the other on the same server with {} keys. \
             *echo* is a gRPC server without a store, and *bare* a synced overwrite of 4 KiB without a server. \
             kine executes a plain put, which API servers do \
             not send, as a create, a get and an update, and acknowledges it even if a concurrent put prevents it.",
            KIB.keys
        ),
        Part::Waits => format!(
            "**A start, lists, a new member and a large put:** Bramble runs with `--profile=pi`, and in the columns *{}* \
             also with `{}`. The values are objects that a real API server has stored, copied with new UIDs and digests, \
             and written in random order. Before a *start*, the server gets SIGKILL, and its data is evicted from the page \
             cache; the figures are those at its first answer to a linearizable get. The *first list* follows at once, as \
             a RangeStream, and its figures include the start. For the other lists, it is restarted with a \
             warm page cache in each turn, and lists all keys three times, without TLS. The *sender* is a single member, \
             from the request that adds a learner until that has all keys; its bytes are those of the loopback interface. \
             The large put is the first on an open connection, through a proxy that delays the data.",
            waits::LIMITED,
            waits::MEMORY_LIMIT
        ),
        Part::Boot => format!(
            "**From power on:** each turn has a new simulated card, which is no real card. It reads 4 KiB at the minimum \
             rate of its class. Bramble runs with `--profile=pi`, and detects the card itself. {} pods, copied from those \
             of a real API server, are written in random order. The idle server gets SIGKILL, and the card is mounted \
             again, so that nothing of it is in the page cache. The *start* lasts from the start of the process to its \
             first answer to a linearizable get. The *list* follows at once, in pages of {} with mutual TLS. Reads are \
             the requests of the block device. *card busy* is the modelled time of its reads, writes and flushes. The \
             mount is not measured, and the programs are not on the card.",
            line.boot_pods,
            collection::PAGE_KEYS
        ),
        Part::Million => format!(
            "**{} keys:** {MANY_CREATORS} clients create them with an API server's transaction, for at most {:?}. The \
             server is then stopped with SIGTERM and restarted with a warm page cache; *restart* ends with its first \
             answer. kine gets one client, because its WAL keeps growing under concurrent ones; its files *without \
             the log* include that WAL. One turn.",
            line.keys, line.load_seconds
        ),
        Part::Idle => format!(
            "**Idle control planes:** each store has its own disk, kube-apiserver, kube-controller-manager, \
             kube-scheduler and a node without pods that renews its lease every 10 s. Progress notifications are sent \
             every 5 s. All run at the same time, and are measured once for {:?}, after their startup has settled. \
             Leader elections are off, as in k3s on SQLite and after `bramblectl migrate k3s`, except in the columns \
             *with elections*. Without them, Bramble also gets k3s's own lease. \
             The control plane is built without compiler optimizations, so its CPU time is only \
             comparable within this table.",
            line.idle_seconds
        ),
    }
}
