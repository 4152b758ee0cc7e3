//! SVG primitives for time series charts. Elements are positioned in percent so that text keeps its size at
//! any width; only paths are stretched.

use std::fmt::Write as _;

/// Values are plotted in thousandths, so that low request rates do not round to a flat line.
pub(super) const VALUE_SCALE: u64 = 1_000;
/// The view box of stretched paths: its width, and its number of units per vertical pixel.
const VIEWBOX_WIDTH: u64 = 10_000;
const UNITS_PER_PIXEL: u64 = 10;
/// Padding above the highest value, in pixels.
const TOP_PADDING: u64 = 14;

/// The time range of a chart, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) from: u64,
    pub(super) to: u64,
    /// The current time. Anything later is a projection. Equals `to` if the whole range is in the past.
    pub(super) now: u64,
}

impl Span {
    /// Maps a timestamp to a horizontal position in `0..=scale`.
    fn position(self, at_ms: u64, scale: u64) -> u64 {
        let length = self.to.saturating_sub(self.from).max(1);
        let offset = at_ms.clamp(self.from, self.to.max(self.from)) - self.from;
        u64::try_from(u128::from(offset) * u128::from(scale) / u128::from(length)).unwrap_or(scale)
    }

    /// Returns a timestamp's horizontal position as an SVG attribute value, such as `12.50%`.
    pub(super) fn x_percent(self, at_ms: u64) -> String {
        format_percent(self.position(at_ms, 10_000))
    }

    /// Returns the width of a time interval as a percentage. `min_width` is in hundredths of a percent.
    pub(super) fn width_percent(self, from: u64, to: u64, min_width: u64) -> String {
        format_percent(self.position(to, 10_000).saturating_sub(self.position(from, 10_000)).max(min_width))
    }

    /// Returns a timestamp's horizontal position in thousandths of the chart's width.
    pub(super) fn x_thousandths(self, at_ms: u64) -> u64 {
        self.position(at_ms, 1_000)
    }
}

/// Formats a value given in hundredths of a percent as a CSS percentage.
pub(super) fn format_percent(hundredths: u64) -> String {
    format!("{}.{:02}%", hundredths / 100, hundredths % 100)
}

/// Escapes text for use in markup or in a double-quoted attribute.
pub(super) fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// A timestamp and a value in thousandths.
pub(super) type Sample = (u64, u64);

#[derive(Clone, Copy, Debug)]
pub(super) struct Plot {
    pub(super) span: Span,
    /// Height in pixels.
    pub(super) height: u64,
    /// The value at the top of the y-axis, in thousandths.
    pub(super) y_max: u64,
    /// Sampling interval in milliseconds. Points more than 2.5 intervals apart are drawn with a gap.
    pub(super) step_ms: u64,
}

impl Plot {
    /// Creates a plot whose y-axis ends at a round number.
    pub(super) fn new(span: Span, height: u64, max_value: u64, step_ms: u64) -> Self {
        Self { span, height, y_max: round_axis_max(max_value), step_ms }
    }

    /// Returns a value's height in view box units (pixels times [`UNITS_PER_PIXEL`]).
    fn scaled_height(&self, value: u64) -> u64 {
        let max_height = (self.height - TOP_PADDING) * UNITS_PER_PIXEL;
        u64::try_from(
            u128::from(value.min(self.y_max)) * u128::from(max_height) / u128::from(self.y_max.max(1)),
        )
        .unwrap_or(max_height)
    }

    fn format_point(&self, (at, value): Sample) -> String {
        format!(
            "{} {}",
            self.span.position(at, VIEWBOX_WIDTH),
            self.height * UNITS_PER_PIXEL - self.scaled_height(value)
        )
    }

    /// Splits the values into contiguous runs, starting a new run after each gap in the data.
    fn contiguous_runs<'a, T>(&self, values: &'a [T], time_of: impl Fn(&T) -> u64) -> Vec<&'a [T]> {
        let is_contiguous = |a: &T, b: &T| time_of(b).saturating_sub(time_of(a)) <= self.step_ms * 5 / 2;
        values.chunk_by(is_contiguous).collect()
    }

    /// Draws a line through the values.
    pub(super) fn line(&self, values: &[Sample], class: &str) -> String {
        let mut path = String::new();
        for run in self.contiguous_runs(values, |(at, _)| *at) {
            let points: Vec<_> = run.iter().map(|value| self.format_point(*value)).collect();
            // Writing to a `String` cannot fail. A single point is drawn one step wide so that it is visible.
            let _ = write!(path, "M{}", points.join("L"));
            if let [(at, _)] = run {
                let width = self.span.position(at + self.step_ms, VIEWBOX_WIDTH)
                    - self.span.position(*at, VIEWBOX_WIDTH);
                let _ = write!(path, "h{}", width.max(20));
            }
        }
        if path.is_empty() { path } else { format!("<path class=\"line {class}\" d=\"{path}\"/>") }
    }

    /// Draws the area between the low and high value of each `(time, low, high)` point.
    pub(super) fn area(&self, values: &[(u64, u64, u64)], class: &str) -> String {
        let mut path = String::new();
        for run in self.contiguous_runs(values, |(at, ..)| *at) {
            let upper_points = run.iter().map(|(at, _, high)| self.format_point((*at, *high)));
            let lower_points = run.iter().rev().map(|(at, low, _)| self.format_point((*at, *low)));
            let _ = write!(path, "M{}z", upper_points.chain(lower_points).collect::<Vec<_>>().join("L"));
        }
        if path.is_empty() { path } else { format!("<path class=\"area {class}\" d=\"{path}\"/>") }
    }

    /// Draws a column for each non-zero value.
    pub(super) fn columns(&self, values: &[Sample]) -> String {
        let draw_column = |(at, value): &Sample| {
            let height = self.scaled_height(*value).max(2 * UNITS_PER_PIXEL) / UNITS_PER_PIXEL;
            format!(
                "<rect class=\"err\" x=\"{}\" width=\"{}\" y=\"{}\" height=\"{height}\"/>",
                self.span.x_percent(*at),
                self.span.width_percent(*at, at + self.step_ms, 40),
                self.height - height,
            )
        };
        values.iter().filter(|(_, value)| *value > 0).map(draw_column).collect()
    }

    /// Draws labelled horizontal grid lines.
    pub(super) fn grid(&self, divisions: u64, format_label: impl Fn(u64) -> String) -> String {
        let draw_line = |index: u64| {
            let y = self.height - (self.height - TOP_PADDING) * index / divisions;
            format!(
                "<line class=\"grid\" x1=\"0\" x2=\"100%\" y1=\"{y}\" y2=\"{y}\"/>\
                 <text class=\"unit\" x=\"-8\" y=\"{}\">{}</text>",
                y + 4,
                escape_html(&format_label(self.y_max * index / divisions))
            )
        };
        (1..=divisions).map(draw_line).collect()
    }

    /// Wraps paths in an SVG element that stretches to the chart's width.
    pub(super) fn stretched_svg(&self, paths: &str) -> String {
        format!(
            "<svg width=\"100%\" height=\"{}\" viewBox=\"0 0 {VIEWBOX_WIDTH} {}\" preserveAspectRatio=\"none\">{paths}</svg>",
            self.height,
            self.height * UNITS_PER_PIXEL
        )
    }
}

/// Rounds up to the next value in the series 1, 2, 4, 6, 10, 20, ..., so that the axis midpoint is also a
/// round number.
fn round_axis_max(max_value: u64) -> u64 {
    let magnitude = 10_u64.pow(max_value.max(1).ilog10());
    let candidates = [1, 2, 4, 6, 10].map(|n| magnitude.saturating_mul(n));
    candidates.into_iter().find(|candidate| *candidate >= max_value).unwrap_or(max_value)
}

#[cfg(test)]
mod tests {
    use super::{Plot, Span, escape_html, round_axis_max};

    #[test]
    fn missing_data_is_drawn_as_gap() {
        let span = Span { from: 1_000, to: 11_000, now: 11_000 };
        let plot = Plot::new(span, 114, 60_000, 1_000);
        assert_eq!(
            (span.x_percent(3_500), span.width_percent(2_000, 2_001, 30), span.x_percent(0)),
            ("25.00%".into(), "0.30%".into(), "0.00%".into())
        );
        let line = plot.line(&[(1_000, 60_000), (2_000, 30_000), (7_000, 0)], "new");
        assert_eq!(line, "<path class=\"line new\" d=\"M0 140L1000 640M6000 1140h1000\"/>");
        let area = plot.area(&[(1_000, 0, 60_000), (2_000, 0, 30_000)], "old");
        assert_eq!(area, "<path class=\"area old\" d=\"M0 140L1000 640L1000 1140L0 1140z\"/>");
        assert_eq!(plot.line(&[], "new"), "");
        let columns = plot.columns(&[(1_000, 0), (2_000, 60_000)]);
        assert_eq!(columns, "<rect class=\"err\" x=\"10.00%\" width=\"10.00%\" y=\"14\" height=\"100\"/>");
    }

    #[test]
    fn axes_end_at_round_numbers() {
        for (max_value, expected) in
            [(0, 1), (1, 1), (3, 4), (5, 6), (7, 10), (41, 60), (61, 100), (1_000, 1_000)]
        {
            assert_eq!(round_axis_max(max_value), expected, "{max_value}");
        }
        assert_eq!(round_axis_max(u64::MAX), u64::MAX);
    }

    #[test]
    fn escapes_markup() {
        assert_eq!(escape_html("<b a=\"1\">&"), "&lt;b a=&quot;1&quot;&gt;&amp;");
    }
}
