//! Charts with a shared time axis. The charts are stacked as horizontal lanes, ordered so that causes appear
//! above their effects. Tables show the same data as numbers.

use super::plot::{Span, escape_html};

/// A stack of charts (lanes) that share a time axis, along with their data tables.
#[derive(Debug, Default)]
pub(super) struct Canvas {
    pub(super) lanes: Vec<Lane>,
    /// The same data as tables, for screen readers and for exact values.
    pub(super) tables: Vec<DataTable>,
}

/// One row in a stack of charts: labels on the left, a chart, and summary values on the right.
#[derive(Debug, Default)]
pub(super) struct Lane {
    /// CSS classes.
    pub(super) class: String,
    pub(super) labels: Vec<Label>,
    /// Height in pixels.
    pub(super) height: u64,
    /// Accessible description. Empty if neighbouring lanes already describe the content.
    pub(super) description: String,
    /// SVG markup with all text escaped.
    pub(super) svg: String,
    pub(super) readouts: Vec<Readout>,
}

/// A label to the left of a chart.
#[derive(Clone, Debug, Default)]
pub(super) struct Label {
    pub(super) text: String,
    pub(super) link: String,
    /// Secondary text, such as the instance's node.
    pub(super) detail: String,
}

/// A summary value to the right of a chart.
#[derive(Clone, Debug, Default)]
pub(super) struct Readout {
    /// CSS class of the colour swatch that identifies the release, or empty.
    pub(super) legend_class: &'static str,
    pub(super) icon: &'static str,
    pub(super) name: String,
    pub(super) value: String,
    pub(super) tone: &'static str,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct DataTable {
    pub(super) caption: &'static str,
    pub(super) headers: Vec<String>,
    pub(super) rows: Vec<Vec<String>>,
}

/// A vertical line across all charts that marks a point in time.
#[derive(Clone, Debug)]
pub(super) struct Marker {
    pub(super) at_ms: u64,
    /// CSS class: `now` for the current time, `went` for a rollback or node loss, and `flag` for other
    /// events.
    pub(super) class: &'static str,
    /// Text shown above the lanes, or empty.
    pub(super) label: String,
}

/// The time range and markers shared by all charts in a stack.
#[derive(Clone, Debug)]
pub(super) struct TimeAxis {
    pub(super) span: Span,
    pub(super) markers: Vec<Marker>,
}

impl TimeAxis {
    /// Creates a lane that draws `content` over the shared background.
    pub(super) fn lane(
        &self,
        class: &str,
        name: &str,
        height: u64,
        description: String,
        content: &str,
    ) -> Lane {
        let label = Label { text: name.to_owned(), ..Label::default() };
        let svg = self.background() + content;
        Lane { class: class.to_owned(), labels: vec![label], height, description, svg, readouts: Vec::new() }
    }

    /// Returns the SVG background of each chart: the markers, and shading over the part that lies in the
    /// future.
    fn background(&self) -> String {
        let Span { to, now, .. } = self.span;
        let future_shading = (now < to).then(|| {
            format!(
                "<rect class=\"later\" x=\"{}\" y=\"0\" width=\"{}\" height=\"100%\"/>",
                self.span.x_percent(now),
                self.span.width_percent(now, to, 0)
            )
        });
        let marker = |marker: &Marker| {
            let x = self.span.x_percent(marker.at_ms);
            format!("<line class=\"{}\" x1=\"{x}\" x2=\"{x}\" y1=\"0\" y2=\"100%\"/>", marker.class)
        };
        future_shading.into_iter().chain(self.markers.iter().map(marker)).collect()
    }

    /// Returns a lane with as many marker labels as fit, or `None` if no marker has a label.
    pub(super) fn marker_label_lane(&self) -> Option<Lane> {
        let mut markers: Vec<_> = self.markers.iter().filter(|marker| !marker.label.is_empty()).collect();
        markers.sort_by_key(|marker| marker.at_ms);
        let ticks = markers.into_iter().map(|marker| {
            let class = if marker.class == "went" { "bad" } else { "now" };
            (marker.at_ms, class, marker.label.clone())
        });
        let svg = self.render_labels(ticks);
        (!svg.is_empty()).then(|| Lane { class: "only".to_owned(), height: 18, svg, ..Lane::default() })
    }

    /// Returns the lane with the time axis's tick labels.
    pub(super) fn tick_label_lane(&self, ticks: impl Iterator<Item = (u64, String)>) -> Lane {
        let svg = self.render_labels(ticks.map(|(at_ms, text)| (at_ms, "", text)));
        Lane { class: "only".to_owned(), height: 18, svg, ..Lane::default() }
    }

    fn render_labels(&self, ticks: impl Iterator<Item = (u64, &'static str, String)>) -> String {
        let mut next_free_x = 0;
        let mut svg = String::new();
        for (at_ms, class, text) in ticks {
            let x_position = self.span.x_thousandths(at_ms);
            // Estimate half the text's width on a narrow chart, in thousandths of the chart's width.
            let half_width = text.chars().count() as u64 * 10;
            let (anchor, left_edge) = if x_position <= half_width.max(30) {
                ("start", x_position)
            } else if x_position + half_width.max(30) >= 1_000 {
                ("end", x_position.saturating_sub(2 * half_width))
            } else {
                ("middle", x_position - half_width)
            };
            if left_edge < next_free_x {
                continue;
            }
            next_free_x = left_edge + 2 * half_width + 10;
            svg.push_str(&format!(
                "<text class=\"{class}\" x=\"{}\" y=\"13\" text-anchor=\"{anchor}\">{}</text>",
                self.span.x_percent(at_ms),
                escape_html(&text)
            ));
        }
        svg
    }
}
