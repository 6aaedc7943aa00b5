//! Runs the same workloads on Bramble and on other servers, and reports the results.
//!
//! ```text
//! Programs ─► Running (a Rival's server), or a Cluster of them ─► Scene::measure ─► Report ─► Markdown, JSON, charts
//! ```
pub mod baselines;
mod certificates;
pub mod cluster;
pub mod goals;
mod learner;
mod many;
mod metrics;
mod plots;
pub mod programs;
mod report;
mod rival;
mod samples;
mod scene;
pub mod scenes;
mod usage;

pub use certificates::Certificates;
pub use learner::Learner;
pub use many::ManyKeys;
pub use plots::Plot;
pub use programs::Programs;
pub use report::{Column, DURABILITY, Report, Spread, short};
pub use rival::{Rival, Running, free_ports};
pub use samples::{Sample, Samples, file_bytes};
pub use scene::{Curve, Figures, Measured, Scene, WARM_UP, data, scene};
pub use usage::{ProcessUsage, at_rest, group_usage, peak_bytes, process_usage};
