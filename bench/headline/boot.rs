//! Measures a boot on a modelled SD card: from the start of a server with a cold page cache to the end of its first list.
use std::io;
use std::time::Instant;

use bramble_bench::BenchError;
use bramble_bench::cardsim::Card;
use bramble_bench::cardsim::cost::{Preset, ReadClass, Report};
use bramble_bench::versus::{Figures, Running, at_rest};

use crate::objects::{ObjectSets, Objects};
use crate::session::Session;
use crate::{CommandLine, Entrant, card, collection};

/// The time of the start and the list together.
pub const TOTAL: &str = "total s";

/// A kind of card on which the servers boot.
pub struct BootCard {
    label: &'static str,
    /// The preset that models its writes.
    preset: &'static str,
    reads: ReadClass,
}

impl BootCard {
    /// Returns the cards that `--boot-cards` selects.
    pub fn selected(line: &CommandLine) -> impl Iterator<Item = BootCard> {
        line.boot_cards.iter().map(|&reads| match reads {
            ReadClass::A1 => BootCard { label: card::A1.label, preset: card::A1.preset, reads },
            // An A2 card reaches the rate of its class only if the board queues commands.
            ReadClass::A2 => BootCard { label: "A2 card", preset: "a2_cq", reads },
        })
    }

    pub fn scene(&self, pods: u64) -> String {
        format!("{} with {pods} pods: from power on to the end of the first list", self.label)
    }

    fn preset(&self) -> Result<Preset, BenchError> {
        let preset = Preset::named(self.preset).ok_or_else(|| format!("there is no card {}", self.preset))?;
        Ok(Preset { reads: Some(self.reads), ..preset })
    }
}

/// Runs the part.
pub async fn measure(session: &mut Session<'_>) -> Result<(), BenchError> {
    let line = session.line;
    session.progress("Boot: collecting objects from an API server");
    let pods = ObjectSets::collect(session).await?.pods;

    for kind in BootCard::selected(line) {
        let scene = kind.scene(line.boot_pods);
        for turn in 1..=line.turns {
            for entrant in session.bramble_and_etcd() {
                session.progress(&format!(
                    "Boot, {}, turn {turn} of {}: {}",
                    kind.label, line.turns, entrant.column
                ));
                match fill_and_boot(line, &entrant, kind.preset()?, &pods).await {
                    Ok(figures) => session.report.add(&scene, entrant.column, figures),
                    Err(why) => session.failed(&scene, &entrant.column, &why),
                }
            }
        }
    }
    Ok(())
}

/// Uses a new card, because a start changes the files: a second one might have no log to replay.
async fn fill_and_boot(
    line: &CommandLine,
    entrant: &Entrant,
    preset: Preset,
    pods: &Objects,
) -> Result<Figures, BenchError> {
    let mut card = card::make(line, Some(preset))?;
    let folder = card.files().join("data");
    std::fs::create_dir(&folder)?;
    let programs = card::programs(line, entrant)?;
    let mut server = Running::start(entrant.column.rival, &programs, &folder).await?;

    // Bramble has detected the card. The load is not measured, so it runs without the card's delays.
    card.set_preset(Preset::linear(0.0, f64::INFINITY));
    collection::fill(&server, line.boot_pods, pods).await?;
    at_rest(|| io::Result::Ok(card.counts().writes), card::QUIET, card::QUIET_WITHIN).await?;

    // A new mount has nothing in the page cache, not even the directories and inodes.
    server.kill()?;
    card.unplug()?;
    card.plug_in()?;
    card.set_preset(preset);

    let mut server = Running::start(entrant.column.rival, &programs, &folder).await?;
    let figures = first_list(&server, &card, line.boot_pods).await;
    server.kill()?;
    figures
}

/// Lists the pods of a server that has just started. The card's statistics must begin with that start.
async fn first_list(server: &Running, card: &Card, pods: u64) -> Result<Figures, BenchError> {
    let at_start = card::account(card)?;
    let begun = Instant::now();
    collection::list_in_pages(collection::client(server).await?, pods).await?;
    let list_s = begun.elapsed().as_secs_f64();
    let at_end = card::account(card)?;

    let start_s = server.started_in.as_secs_f64();
    let read_mb = |report: &Report| report.read_bytes as f64 / 1e6;
    Ok(Figures::from([
        (TOTAL, start_s + list_s),
        ("start: s", start_s),
        ("start: card busy s", at_start.busy_s()),
        ("start: read requests", at_start.reads as f64),
        ("start: read MB", read_mb(&at_start)),
        ("list: s", list_s),
        ("list: card busy s", at_end.busy_s() - at_start.busy_s()),
        ("list: read requests", (at_end.reads - at_start.reads) as f64),
        ("list: read MB", read_mb(&at_end) - read_mb(&at_start)),
    ]))
}
