//! Runs the Kubernetes scene on the model of an SD card: alone, and while another program writes a container image.
use std::io;
use std::path::Path;
use std::time::Duration;

use bramble_bench::BenchError;
use bramble_bench::cardsim::cost::{Preset, Report};
use bramble_bench::cardsim::{Card, CardOptions};
use bramble_bench::load::{self, Plan};
use bramble_bench::versus::scenes::KUBERNETES;
use bramble_bench::versus::{Figures, Programs, Rival, Running, at_rest};
use bramble_proto::etcdserverpb::StatusRequest;
use bramble_proto::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::image_pull::ImagePull;
use crate::session::{Session, create};
use crate::{CommandLine, Entrant};

/// A card of the model, and the names of its scenes.
pub struct CardScenes {
    pub preset: &'static str,
    pub label: &'static str,
    pub alone: &'static str,
    pub with_image: &'static str,
}

pub const A1: CardScenes = CardScenes {
    preset: "a1",
    label: "A1 card",
    alone: "Kubernetes updates on a card model",
    with_image: "Kubernetes updates on a card model, during an image pull",
};
pub const CHEAP: CardScenes = CardScenes {
    preset: "cheap",
    label: "cheap card",
    alone: "Kubernetes updates on a cheap card model",
    with_image: "Kubernetes updates on a cheap card model, during an image pull",
};
pub const CARDS: [CardScenes; 2] = [A1, CHEAP];

const CARD_BYTES: u64 = 4 << 30;
/// The time without writes after which a server has finished its startup work, and the longest wait for that.
pub const QUIET: Duration = Duration::from_secs(1);
pub const QUIET_WITHIN: Duration = Duration::from_secs(120);

/// Returns the cards that `--cards` selects.
pub fn selected(line: &CommandLine) -> impl Iterator<Item = &'static CardScenes> {
    CARDS.iter().filter(|card| line.cards.iter().any(|name| name == card.preset))
}

/// Creates a card with an ext4 file system.
pub fn make(line: &CommandLine, preset: Option<Preset>) -> Result<Card, BenchError> {
    Ok(Card::make(CardOptions {
        bytes: CARD_BYTES,
        within: line.within.clone(),
        preset,
        ..CardOptions::ext4()
    })?)
}

/// Returns the statistics of a card's model.
pub fn account(card: &Card) -> Result<Report, BenchError> {
    Ok(card.account()?.ok_or("the card has no model")?)
}

/// Returns the programs with the settings of a Raspberry Pi. Unlike in the other parts, Bramble detects the medium itself.
pub fn programs(line: &CommandLine, entrant: &Entrant) -> io::Result<Programs> {
    let mut programs = entrant.programs.with_tls()?;
    programs.bramble_flags.clone_from(&line.programs.bramble_flag);
    if !programs.bramble_flags.iter().any(|flag| flag.starts_with("--profile")) {
        programs.bramble_flags.push("--profile=pi".into());
    }
    Ok(programs)
}

/// Measures one turn of a server, on a new card of each kind.
pub async fn measure(session: &mut Session<'_>, entrant: &Entrant) {
    for scenes in selected(session.line) {
        if let Err(why) = measure_on(scenes, session, entrant).await {
            session.failed(scenes.alone, &entrant.column, &why);
        }
    }
}

async fn measure_on(
    scenes: &CardScenes,
    session: &mut Session<'_>,
    entrant: &Entrant,
) -> Result<(), BenchError> {
    let line = session.line;
    let card = make(line, Preset::named(scenes.preset))?;
    let folder = card.files().join("data");
    std::fs::create_dir(&folder)?;

    let mut server = Running::start(entrant.column.rival, &programs(line, entrant)?, &folder).await?;
    if let Some(profile) = detected_profile(&folder) {
        session.report.note(
            scenes.alone,
            entrant.column.clone(),
            &format!("the first start detected `{profile}`"),
        );
    }

    create(&server, &KUBERNETES.data).await?;
    at_rest(|| io::Result::Ok(card.counts().writes), QUIET, QUIET_WITHIN).await?;

    let plan = Plan {
        work: KUBERNETES.work,
        data: KUBERNETES.data,
        clients: KUBERNETES.clients,
        rate: None,
        measured: line.card_seconds,
        warm_up: Duration::ZERO,
        seed: 1 << 16,
    };
    run(&server, &Plan { measured: line.warm_up_seconds, seed: 3 << 16, ..plan.clone() }).await?;

    card.open_account(None);
    let mut figures = run(&server, &plan).await?;
    let written = account(&card)?;
    let updates = figures["per s"] * plan.measured.as_secs_f64();
    figures.insert("device B/op", written.host_bytes as f64 / updates);
    figures.insert("programmed B/op", written.wear.nand_bytes as f64 / updates);
    session.report.add(scenes.alone, entrant.column.clone(), figures);

    let pull = ImagePull::start(card.files());
    let figures = run(&server, &Plan { seed: 2 << 16, warm_up: line.warm_up_seconds, ..plan }).await;
    pull.stop().await?;
    session.report.add(scenes.with_image, entrant.column.clone(), figures?);

    Ok(server.kill()?)
}

fn detected_profile(data_dir: &Path) -> Option<String> {
    let note = std::fs::read_to_string(data_dir.join("MEDIA")).ok()?;
    note.lines().find_map(|line| line.strip_prefix("kind ")).map(str::to_owned)
}

/// Unlike in other scenes, failed requests are a figure.
async fn run(server: &Running, plan: &Plan) -> Result<Figures, BenchError> {
    let channels = KUBERNETES.connect(server).await?;
    let first_term = term(server).await?;
    let summary = load::run(&channels, plan).await?;

    let [p50_us, _, p99_us, _] = summary.requests.quantiles_us;
    let mut figures = Figures::from([
        ("per s", summary.requests.per_s),
        ("p50 µs", p50_us as f64),
        ("p99 µs", p99_us as f64),
        ("failed requests", summary.failed.values().sum::<u64>() as f64),
    ]);
    if server.rival != Rival::Kine {
        figures.insert("elections", (term(server).await? - first_term) as f64);
    }
    Ok(figures)
}

pub async fn term(server: &Running) -> Result<u64, BenchError> {
    let status = MaintenanceClient::new(server.connect().await?).status(StatusRequest {}).await?;
    Ok(status.into_inner().raft_term)
}
