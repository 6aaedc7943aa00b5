//! Metrics of the machine: temperature, and CPU throttling due to heat or undervoltage.
use std::sync::OnceLock;

use bramble_machine::throttling::{Reading, Throttling};
use parking_lot::Mutex;

use super::families::{Kind, Scrape};

/// The machine's sensors, and their values at the last scrape.
struct Sensors {
    sources: Throttling,
    last: Mutex<Reading>,
}

/// Returns the source of these metrics. Sensors are detected at the first scrape.
pub(super) fn source() -> impl Fn(&mut Scrape) + Send + Sync + 'static {
    let found = OnceLock::new();
    move |scrape| {
        let Sensors { sources, last } = found.get_or_init(|| {
            let sources = Throttling::find_files();
            let last = Mutex::new(sources.look());
            Sensors { sources, last }
        });
        let now = sources.look();
        let before = std::mem::replace(&mut *last.lock(), now);

        scrape.family(
            Kind::Gauge,
            "bramble_throttled",
            "1 for each reason for CPU throttling since the last scrape: temperature or undervoltage.",
            &["reason"],
            before.held_back(&now).into_iter().map(|reason| ([reason], 1.0)),
        );

        if let Some(celsius) = sources.vitals().celsius {
            scrape.gauge(
                "bramble_temperature_celsius",
                "Highest temperature of the machine's sensors.",
                celsius,
            );
        }
    }
}
