//! Draws the grid. A cell is blue where Bramble is faster than etcd, and orange where it is slower.
use bramble_bench::grid::{self, CARDS, Contender, LOADS};
use bramble_bench::svg::{document, text};

use crate::report::{Results, rounded};

const LABELS_WIDTH: usize = 280;
const HEADER_HEIGHT: usize = 56;
const CELL_WIDTH: usize = 112;
const CELL_HEIGHT: usize = 28;
const MARGIN: usize = 12;
/// The ratio, in either direction, that gets the strongest colour.
const RATIO_MAX: f64 = 8.0;

pub fn svg(results: &Results) -> String {
    let title = r#"<tspan font-weight="bold">Bramble's writes per second ÷ etcd's</tspan>, and its share of the card's limit (modelled cards)"#;
    let mut body = text(MARGIN, 22, title);
    body += &text(MARGIN, HEADER_HEIGHT - 8, "clients × value; card: flush, rate");
    for (column, card) in CARDS.iter().enumerate() {
        body += &text(LABELS_WIDTH + column * CELL_WIDTH + 2, HEADER_HEIGHT - 8, &card.to_string());
    }
    for (row, load) in LOADS.iter().enumerate() {
        body += &text(MARGIN, HEADER_HEIGHT + row * CELL_HEIGHT + 18, &load.to_string());
    }

    for (number, cell) in grid::cells().enumerate() {
        let Some(ratio) = results.ratio(cell, Contender::Etcd) else { continue };
        let Some(share) = results.share_of_limit(cell) else { continue };
        let x = LABELS_WIDTH + number % CARDS.len() * CELL_WIDTH;
        let y = HEADER_HEIGHT + number / CARDS.len() * CELL_HEIGHT;
        let colour = if ratio >= 1.0 { "#5aa2e0" } else { "#f08c28" };
        let opacity = (0.1 + ratio.log(RATIO_MAX).abs()).min(1.0);

        body += &format!(
            r#"<rect x="{x}" y="{y}" width="{CELL_WIDTH}" height="{CELL_HEIGHT}" stroke="white" fill="{colour}" fill-opacity="{opacity:.2}"/>"#
        );
        body +=
            &text(x + MARGIN, y + 18, &format!(r#"<tspan font-weight="bold">{} ×</tspan>"#, rounded(ratio)));
        body += &text(x + 68, y + 18, &format!("{:.0} %", share * 100.0));
    }

    let width = LABELS_WIDTH + CARDS.len() * CELL_WIDTH + MARGIN;
    let height = HEADER_HEIGHT + LOADS.len() * CELL_HEIGHT + MARGIN;
    document(width, height, &body)
}
