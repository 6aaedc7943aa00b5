//! Draws the charts of a report: bars for figures, lines for latency distributions.
use super::report::{Report, SceneResults, Spread};
use crate::plot::{self, Axes, Base, Group, Line, PlotError};

/// The figures that get a chart: name of the figure, file name, and title.
const FIGURES: [(&str, &str, &str); 9] = [
    ("per s", "rate", "Requests per second (higher is better)"),
    ("p50 µs", "p50", "p50 latency, µs"),
    ("p99 µs", "p99", "p99 latency, µs"),
    ("device B/op", "device-bytes", "Device bytes written per request"),
    ("flushes/op", "flushes", "Device flushes per request"),
    ("CPU µs/op", "cpu", "Server CPU time per request, µs"),
    ("RSS MB", "memory", "Server resident memory, MB"),
    ("RssAnon MB", "memory-anonymous", "Server anonymous memory, MB"),
    ("RssFile MB", "memory-file-backed", "Server file-backed memory, MB"),
];

/// A chart as a file.
pub struct Plot {
    /// The file name, with extension.
    pub file: String,
    /// The title.
    pub title: String,
    /// The contents.
    pub svg: String,
}

impl Report {
    /// Draws a bar chart of the medians of each figure, and a line chart of each scene's latencies. Adds `what` to each
    /// title.
    ///
    /// # Errors
    /// A chart cannot be drawn.
    pub fn plots(&self, what: &str) -> Result<Vec<Plot>, PlotError> {
        let mut plots = Vec::new();
        for (figure, file, title) in FIGURES {
            let groups: Vec<Group> = self.scenes.iter().filter_map(|scene| scene.group(figure)).collect();
            if !groups.is_empty() {
                let title = format!("{title} ({what})");
                plots.push(Plot { file: format!("{file}.svg"), svg: plot::bars(&title, &groups)?, title });
            }
        }

        for scene in &self.scenes {
            let lines: Vec<Line> = scene.lines();
            if lines.iter().any(|line| !line.points.is_empty()) {
                let title = format!("{}: latency distribution ({what})", scene.name);
                let axes = Axes { x: "ms", y: "percentile", x_is_log: true, base: Base::Least };
                let svg = plot::lines(&title, &axes, &lines)?;
                plots.push(Plot { file: format!("latency-{}.svg", file_name(&scene.name)), title, svg });
            }
        }
        Ok(plots)
    }
}

impl SceneResults {
    fn group(&self, figure: &str) -> Option<Group> {
        let bars = self
            .rivals
            .iter()
            .filter_map(|(rival, runs)| Some((rival.to_string(), Spread::of(runs, figure)?.median)));
        let bars: Vec<_> = bars.collect();
        (!bars.is_empty()).then(|| Group { name: self.name.clone(), bars })
    }

    fn lines(&self) -> Vec<Line> {
        let lines = self.curves.iter().map(|(rival, curve)| {
            let points = curve.iter().map(|(part, us)| (*us as f64 / 1e3, part * 100.0)).collect();
            Line { name: rival.to_string(), points }
        });
        lines.collect()
    }
}

/// Turns a scene's name into a file name of letters, digits and hyphens.
fn file_name(scene: &str) -> String {
    let words = scene.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("-").to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::versus::{Figures, Measured, Rival};

    #[test]
    fn what_was_measured_has_its_plot_and_nothing_else() {
        let mut report = Report::default();
        for (rival, p99) in [(Rival::Bramble, 3.0), (Rival::Kine, 9.0)] {
            let figures = Figures::from([("p99 µs", p99)]);
            report.add_measured(
                "put 1 KiB, 3/s",
                rival,
                Measured { figures, curve: vec![(0.5, 1), (1.0, 3)] },
            );
        }

        report.add("idle", Rival::Bramble, Figures::from([("RSS MB", 20.0)]));
        let plots = report.plots("emulation").expect("plots");
        let files: Vec<_> = plots.iter().map(|plot| plot.file.as_str()).collect();
        assert_eq!(files, ["p99.svg", "memory.svg", "latency-put-1-kib-3-s.svg"]);
        assert!(plots.iter().all(|plot| plot.title.contains("emulation") && plot.svg.contains("emulation")));
        assert!(plots[0].svg.contains("kine 9.000") && !plots[0].svg.contains("idle"));
    }
}
