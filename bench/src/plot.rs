//! Draws bar charts and line charts as SVG.
use std::ops::Range;

use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

use crate::versus::short;

/// Colours that colour-blind people can tell apart (Okabe and Ito).
const COLOURS: [RGBColor; 6] = [
    RGBColor(0, 114, 178),
    RGBColor(230, 159, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(86, 180, 233),
    RGBColor(213, 94, 0),
];
const WIDTH: u32 = 800;
/// The height of a text line in a bar chart, and of a bar.
const ROW: u32 = 18;
const MARGIN: i32 = 12;
/// The length of the longest bar of a group; its label stands after it.
const BAR_LONGEST: f64 = 520.0;

/// Why a chart could not be drawn.
#[derive(Debug, thiserror::Error)]
#[error("cannot draw the plot {title}: {why}")]
pub struct PlotError {
    title: String,
    why: String,
}

#[derive(Debug, thiserror::Error)]
enum DrawError {
    #[error("there are no data points")]
    NoPoints,
    #[error(transparent)]
    Backend(#[from] DrawingAreaErrorKind<std::io::Error>),
}

/// A group of bars under one heading.
pub struct Group {
    /// The heading.
    pub name: String,
    /// The label and value of each bar.
    pub bars: Vec<(String, f64)>,
}

/// A line of a line chart.
pub struct Line {
    /// The label.
    pub name: String,
    /// The points as (x, y), from left to right.
    pub points: Vec<(f64, f64)>,
}

/// The axes of a line chart.
pub struct Axes<'a> {
    /// The label of the x axis.
    pub x: &'a str,
    /// The label of the y axis.
    pub y: &'a str,
    /// Makes the x axis logarithmic.
    pub x_is_log: bool,
    /// Where the y axis begins.
    pub base: Base,
}

/// Where the y axis begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Base {
    /// At the smallest value.
    Least,
    /// At zero, so that heights can be compared; leaves room for the legend above the lines.
    Zero,
}

/// Room for a legend of three lines above the highest value, as a fraction of that value.
const ROOM: f64 = 0.35;

impl Base {
    /// Returns the range of the axis for this range of values.
    fn side(self, values: Range<f64>) -> Range<f64> {
        match self {
            Base::Least => values,
            Base::Zero => 0.0..values.end * (1.0 + ROOM),
        }
    }

    /// Returns the corner for the legend where no line passes.
    fn names(self) -> SeriesLabelPosition {
        match self {
            Base::Least => SeriesLabelPosition::LowerRight,
            Base::Zero => SeriesLabelPosition::UpperRight,
        }
    }
}

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// Draws a bar chart. Bar lengths compare only within a group; each bar is labelled with its value.
///
/// # Errors
/// The chart cannot be drawn.
pub fn bars(title: &str, groups: &[Group]) -> Result<String, PlotError> {
    let mut names: Vec<&str> = Vec::new();
    for (name, _) in groups.iter().flat_map(|group| &group.bars) {
        if !names.contains(&name.as_str()) {
            names.push(name);
        }
    }

    let rows: usize = groups.iter().map(|group| group.bars.len() + 2).sum();
    draw(title, ROW * (rows as u32 + 3), |area| {
        text(area, title, (MARGIN, MARGIN), 16)?;
        let mut top = MARGIN + 2 * ROW as i32;
        for group in groups {
            text(area, &group.name, (MARGIN, top), 13)?;
            let most = group.bars.iter().map(|(_, value)| *value).fold(f64::MIN_POSITIVE, f64::max);
            for (name, value) in &group.bars {
                // A label has the same colour in all groups.
                let nth = names.iter().position(|one| one == name).unwrap_or(0);
                top += ROW as i32;
                let right = MARGIN + (BAR_LONGEST * value.max(0.0) / most) as i32;
                let corners = [(MARGIN, top), (right.max(MARGIN + 1), top + ROW as i32 - 4)];
                area.draw(&Rectangle::new(corners, colour(nth).filled()))?;
                text(area, &format!("{name} {}", short(*value)), (right + 6, top), 13)?;
            }
            top += 2 * ROW as i32;
        }
        Ok(())
    })
}

/// Draws a line chart with a legend. Leaves out points that a logarithmic axis cannot show.
///
/// # Errors
/// There is no point, or the chart cannot be drawn.
pub fn lines(title: &str, axes: &Axes<'_>, lines: &[Line]) -> Result<String, PlotError> {
    draw(title, 420, |area| {
        let kept: Vec<Line> = lines.iter().map(|line| line.within(axes)).collect();
        let points = || kept.iter().flat_map(|line| &line.points);
        let y = axes.base.side(range(points().map(|point| point.1))?);
        let x = range(points().map(|point| point.0))?;
        if axes.x_is_log {
            lines_on(area, title, axes, x.log_scale(), y, &kept)
        } else {
            lines_on(area, title, axes, x, y, &kept)
        }
    })
}

impl Line {
    fn within(&self, axes: &Axes<'_>) -> Line {
        let fits = |(x, y): &&(f64, f64)| x.is_finite() && y.is_finite() && (!axes.x_is_log || *x > 0.0);
        Line { name: self.name.clone(), points: self.points.iter().filter(fits).copied().collect() }
    }
}

fn lines_on<X>(
    area: &Area<'_>,
    title: &str,
    axes: &Axes<'_>,
    x: X,
    y: Range<f64>,
    lines: &[Line],
) -> Result<(), DrawError>
where
    X: AsRangedCoord<Value = f64>,
    X::CoordDescType: ValueFormatter<f64>,
{
    let mut chart = ChartBuilder::on(area)
        .caption(title, ("sans-serif", 16))
        .margin(MARGIN)
        .x_label_area_size(40)
        .y_label_area_size(64)
        .build_cartesian_2d(x, y)?;
    chart.configure_mesh().x_desc(axes.x).y_desc(axes.y).max_light_lines(0).draw()?;

    for (nth, line) in lines.iter().enumerate() {
        let colour = colour(nth);
        let series = LineSeries::new(line.points.iter().copied(), colour.stroke_width(2));
        let drawn = chart.draw_series(series)?;
        drawn
            .label(&line.name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], colour.stroke_width(2)));
    }

    let mut names = chart.configure_series_labels();
    names.position(axes.base.names()).background_style(WHITE.mix(0.8)).border_style(BLACK);
    names.draw().map_err(DrawError::from)
}

fn colour(nth: usize) -> RGBColor {
    COLOURS[nth % COLOURS.len()]
}

/// Returns the range of the values, widened if they are all equal.
fn range(values: impl Iterator<Item = f64>) -> Result<Range<f64>, DrawError> {
    let (least, most) = values
        .fold((f64::INFINITY, f64::NEG_INFINITY), |(least, most), value| (least.min(value), most.max(value)));
    match least.partial_cmp(&most) {
        Some(std::cmp::Ordering::Less) => Ok(least..most),
        Some(std::cmp::Ordering::Equal) => Ok(least..least + least.abs().max(1.0) / 10.0),
        _ => Err(DrawError::NoPoints),
    }
}

fn text(area: &Area<'_>, text: &str, at: (i32, i32), size: u32) -> Result<(), DrawError> {
    area.draw(&Text::new(text.to_owned(), at, ("sans-serif", size).into_font())).map_err(DrawError::from)
}

fn draw(
    title: &str,
    height: u32,
    content: impl FnOnce(&Area<'_>) -> Result<(), DrawError>,
) -> Result<String, PlotError> {
    let mut svg = String::new();
    let area = SVGBackend::with_string(&mut svg, (WIDTH, height)).into_drawing_area();
    let drawn = area.fill(&WHITE).map_err(DrawError::from).and_then(|()| content(&area));
    let drawn = drawn.and_then(|()| area.present().map_err(DrawError::from));
    drop(area);
    drawn.map(|()| svg).map_err(|why| PlotError { title: title.to_owned(), why: why.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_as_long_as_their_values_to_one_another() {
        let bars = [("one", 10.0), ("two", 5.0)].map(|(name, value)| (name.to_owned(), value)).to_vec();
        let without_one = Group { name: "get".to_owned(), bars: vec![("two".to_owned(), 1.0)] };
        let groups = [Group { name: "put <&> 1 KiB".to_owned(), bars }, without_one];
        let svg = super::bars("puts", &groups).expect("a plot");
        let widths: Vec<f64> = svg
            .lines()
            .filter(|line| line.starts_with("<rect"))
            .filter_map(|line| line.split_once("width=\"")?.1.split('"').next()?.parse().ok())
            .collect();

        assert_eq!(widths[1..], [520.0, 260.0, 520.0], "{svg}");
        assert_eq!(svg.matches("#E69F00").count(), 2, "{svg}");
        assert!(svg.contains("one 10.00") && svg.contains("put &lt;&amp;&gt; 1 KiB"), "{svg}");
    }

    #[test]
    fn lines_need_points_that_their_axis_has() {
        let axes = |x_is_log| Axes { x: "ms", y: "part", x_is_log, base: Base::Least };
        let line = |points: &[(f64, f64)]| [Line { name: "Bramble".to_owned(), points: points.to_vec() }];
        let svg = lines("latency", &axes(true), &line(&[(0.0, 0.0), (1.0, 0.5), (100.0, 1.0)]));
        assert!(svg.expect("a plot").contains("polyline"));
        let none = lines("latency", &axes(true), &line(&[(0.0, 1.0)])).expect_err("no point");
        assert_eq!(none.to_string(), "cannot draw the plot latency: there are no data points");
        assert!(lines("one point", &axes(false), &line(&[(0.0, 3.0)])).is_ok());
    }

    #[test]
    fn heights_compare_where_the_side_begins_with_zero() {
        assert_eq!(Base::Least.side(50.0..100.0), 50.0..100.0);
        assert_eq!(Base::Zero.side(50.0..100.0), 0.0..135.0);
        let line = [Line { name: "Bramble".to_owned(), points: vec![(0.0, 50.0), (1.0, 100.0)] }];
        let axes = Axes { x: "minutes", y: "MB", x_is_log: false, base: Base::Zero };
        let svg = super::lines("memory", &axes, &line).expect("a plot");
        let shown = svg.lines().find(|line| line.contains("<polyline") && line.contains("#0072B2"));
        let points =
            shown.and_then(|line| line.split_once("points=\"")?.1.split_once('"')).expect("a line").0;
        let y: Vec<f64> =
            points.split_whitespace().filter_map(|at| at.split_once(',')?.1.parse().ok()).collect();
        let bottom = y[0];
        let top = y[1];
        assert!(bottom > top && bottom < 300.0, "half as high, and not at the bottom: {y:?}");
    }
}
