//! Notices that a write has waited for space in the log, which its client cannot see.
use std::sync::atomic::{AtomicBool, Ordering};

use tracing_subscriber::filter::{DynFilterFn, FilterExt, LevelFilter, Targets};
use tracing_subscriber::layer::Identity;
use tracing_subscriber::{Layer, Registry};

static HAS_WAITED: AtomicBool = AtomicBool::new(false);

/// Returns a layer that records the product's event about such a wait.
pub fn layer() -> impl Layer<Registry> {
    let record = DynFilterFn::new(|_, _| {
        HAS_WAITED.store(true, Ordering::Relaxed);
        false
    });
    Identity::new().with_filter(Targets::new().with_target("full_log", LevelFilter::TRACE).and(record))
}

/// Returns whether a write has waited since the last call.
pub fn has_waited() -> bool {
    HAS_WAITED.swap(false, Ordering::Relaxed)
}
