//! Runs the Kubernetes scene on the model of an SD card: alone, and while another program writes a container image.
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bramble_bench::BenchError;
use bramble_bench::cardsim::cost::Preset;
use bramble_bench::cardsim::{Card, CardOptions};
use bramble_bench::load::{self, Plan};
use bramble_bench::versus::scenes::KUBERNETES;
use bramble_bench::versus::{Figures, Rival, Running, at_rest};
use bramble_proto::etcdserverpb::StatusRequest;
use bramble_proto::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::Entrant;
use crate::session::{Session, create};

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

/// An image is unpacked at up to this rate, and each layer is synced.
pub const IMAGE_MIB_PER_S: u32 = 20;
pub const LAYER_MIB: usize = 32;

const CARD_BYTES: u64 = 4 << 30;
/// The time without writes after which a server has finished its startup work, and the longest wait for that.
const QUIET: Duration = Duration::from_secs(1);
const QUIET_WITHIN: Duration = Duration::from_secs(120);

/// Measures one turn of a server, on a new card of each kind.
pub async fn measure(session: &mut Session<'_>, entrant: &Entrant) {
    let line = session.line;
    for scenes in CARDS.iter().filter(|card| line.cards.iter().any(|name| name == card.preset)) {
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
    let card = Card::make(CardOptions {
        bytes: CARD_BYTES,
        within: line.within.clone(),
        preset: Preset::named(scenes.preset),
        ..CardOptions::ext4()
    })?;
    let folder = card.files().join("data");
    std::fs::create_dir(&folder)?;

    // Unlike in the other parts, Bramble detects the medium itself.
    let mut programs = entrant.programs.with_tls()?;
    programs.bramble_flags.clone_from(&line.programs.bramble_flag);
    if !programs.bramble_flags.iter().any(|flag| flag.starts_with("--profile")) {
        programs.bramble_flags.push("--profile=pi".into());
    }
    let mut server = Running::start(entrant.column.rival, &programs, &folder).await?;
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
    let written = card.account()?.ok_or("the card has no model")?;
    let updates = figures["per s"] * plan.measured.as_secs_f64();
    figures.insert("device B/op", written.host_bytes as f64 / updates);
    figures.insert("programmed B/op", written.wear.nand_bytes as f64 / updates);
    session.report.add(scenes.alone, entrant.column.clone(), figures);

    let (stop, stopped) = mpsc::channel();
    let files = card.files();
    let pull = tokio::task::spawn_blocking(move || write_image(&files, &stopped));
    let figures = run(&server, &Plan { seed: 2 << 16, warm_up: line.warm_up_seconds, ..plan }).await;
    drop(stop);
    pull.await??;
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

async fn term(server: &Running) -> Result<u64, BenchError> {
    let status = MaintenanceClient::new(server.connect().await?).status(StatusRequest {}).await?;
    Ok(status.into_inner().raft_term)
}

/// Writes layers until `stopped` is closed.
fn write_image(folder: &Path, stopped: &mpsc::Receiver<()>) -> io::Result<()> {
    let mebibyte = vec![b'x'; 1 << 20];
    let pause = Duration::from_secs(1) / IMAGE_MIB_PER_S;

    for number in 0.. {
        let mut layer = File::create(folder.join(format!("layer-{number}")))?;
        for _ in 0..LAYER_MIB {
            if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return Ok(());
            }
            layer.write_all(&mebibyte)?;
        }
        layer.sync_all()?;
    }
    Ok(())
}
