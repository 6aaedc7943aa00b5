//! Draws the card scenes as pairs of bars. Each pair has its own scale, which begins at zero.
use bramble_bench::svg::{document, text};
use bramble_bench::versus::{Report, Rival, Spread};

use crate::card::CARDS;

const LABELS_WIDTH: usize = 150;
const PANEL_WIDTH: usize = 185;
const BAR_WIDTH_MAX: f64 = 120.0;
const HEADER_HEIGHT: usize = 58;
const BAR_PITCH: usize = 19;
const CARD_PITCH: usize = 50;

const COLOURS: [(Rival, &str); 2] = [(Rival::Bramble, "#a3245c"), (Rival::Etcd, "#9aa4ae")];

struct Panel {
    title: &'static str,
    figure: &'static str,
    divisor: f64,
}

const PANELS: [Panel; 3] = [
    Panel { title: "updates per second", figure: "per s", divisor: 1.0 },
    Panel { title: "p99 latency, ms", figure: "p99 µs", divisor: 1e3 },
    Panel { title: "kB programmed per update", figure: "programmed B/op", divisor: 1e3 },
];

pub fn svg(report: &Report) -> String {
    let mut body = text(
        12,
        22,
        r#"<tspan font-weight="bold">Kubernetes updates on a model of an SD card</tspan> (no real card)"#,
    );
    for (column, panel) in PANELS.iter().enumerate() {
        body += &text(LABELS_WIDTH + column * PANEL_WIDTH, HEADER_HEIGHT - 9, panel.title);
    }

    let mut top = HEADER_HEIGHT;
    for card in CARDS.iter().filter(|card| !report.runs(card.alone, &Rival::Bramble.into()).is_empty()) {
        body += &text(12, top + 12, card.label);
        for (row, (rival, _)) in COLOURS.iter().enumerate() {
            body += &text(90, top + row * BAR_PITCH + 12, rival.name());
        }
        for (column, panel) in PANELS.iter().enumerate() {
            body += &panel.bars(report, card.alone, LABELS_WIDTH + column * PANEL_WIDTH, top);
        }
        top += CARD_PITCH;
    }

    let width = LABELS_WIDTH + PANELS.len() * PANEL_WIDTH;
    document(width, top, &body)
}

impl Panel {
    fn bars(&self, report: &Report, scene: &str, left: usize, top: usize) -> String {
        let median = |rival: Rival| {
            Some(Spread::of(report.runs(scene, &rival.into()), self.figure)?.median / self.divisor)
        };
        let largest = COLOURS.iter().filter_map(|(rival, _)| median(*rival)).fold(0.0, f64::max);

        let mut bars = String::new();
        for (row, (rival, colour)) in COLOURS.into_iter().enumerate() {
            let Some(value) = median(rival) else { continue };
            let y = top + row * BAR_PITCH;
            let width = (BAR_WIDTH_MAX * value / largest).ceil() as usize;
            let decimals = usize::from(value < 10.0);

            bars += &format!(r#"<rect x="{left}" y="{y}" width="{width}" height="15" fill="{colour}"/>"#);
            bars += &text(left + width + 5, y + 12, &format!("{value:.decimals$}"));
        }
        bars
    }
}
