//! The grid of cards and loads, and the measurement of one cell.
mod measure;

pub use bramble_cells::{Arrival, CARDS, CELLS, CardSpeed, Cell, LOADS, Load, Members, cells};
pub use measure::{Contender, Outcome, measure};
