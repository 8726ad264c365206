//! Renders line charts as SVG. Colours are CSS classes, so a chart follows the page's light or dark
//! theme. Points show their value in a tooltip.

use std::fmt::Write;

use crate::display::escape;

/// Chart size in SVG units; the page scales it.
const WIDTH: f64 = 900.0;
const HEIGHT: f64 = 320.0;

/// Margins for the axis labels.
const LEFT: f64 = 74.0;
const RIGHT: f64 = 26.0;
const TOP: f64 = 12.0;
const BOTTOM: f64 = 42.0;

/// Number of colours in the stylesheet. Further lines reuse them.
pub const COLOURS: usize = 7;

/// Maximum points with a tooltip per line. More would overlap.
const MAX_TOOLTIPS: usize = 150;

/// Round grid steps, as multiples of a power of ten.
const ROUND_STEPS: [f64; 3] = [1.0, 2.0, 5.0];

/// Maximum grid lines on a logarithmic axis, so that labels do not overlap.
const MAX_TICKS: usize = 12;

/// The scale of an axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scale {
    /// Linear, starting at zero.
    Linear,
    /// Logarithmic. Values must be positive.
    Log,
}

/// An axis.
#[derive(Clone, Copy, Debug)]
pub struct Axis {
    /// The title, including the unit unless [`Self::label`] adds one.
    pub title: &'static str,
    /// The scale.
    pub scale: Scale,
    /// Formats a value.
    pub label: fn(f64) -> String,
}

/// The stroke style of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stroke {
    /// A solid line.
    Solid,
    /// A dashed line.
    Dashed,
    /// A dotted line.
    Dotted,
}

/// A line of a chart.
#[derive(Clone, Debug)]
pub struct Line {
    /// The name in the legend.
    pub name: String,
    /// The colour index.
    pub colour: usize,
    /// The stroke style.
    pub stroke: Stroke,
    /// The points, from left to right.
    pub points: Vec<(f64, f64)>,
}

/// A line chart. Points that an axis cannot represent are omitted.
#[derive(Clone, Debug)]
pub struct Chart {
    /// The horizontal axis.
    pub x: Axis,
    /// The vertical axis.
    pub y: Axis,
    /// The lines. Later ones are drawn on top.
    pub lines: Vec<Line>,
}

impl Chart {
    /// Renders the chart and its legend, or an empty string if it has no points.
    pub fn render(&self) -> String {
        let Some((x, y)) = self.spans() else {
            return String::new();
        };
        let mut out = String::from("<div class=\"chart\">");
        self.legend(&mut out);
        let _ = write!(
            out,
            "<svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" aria-label=\"{} over {}\">",
            escape(self.y.title),
            escape(self.x.title)
        );
        for at in y.ticks() {
            let y_position = y.position(at);
            let right = WIDTH - RIGHT;
            let _ = write!(
                out,
                "<path class=\"grid\" d=\"M{LEFT} {y_position:.1}H{right}\"/>\
                 <text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{}</text>",
                LEFT - 8.0,
                y_position + 4.0,
                escape(&(self.y.label)(at))
            );
        }
        for at in x.ticks() {
            let x_position = x.position(at);
            let bottom = HEIGHT - BOTTOM;
            let _ = write!(
                out,
                "<path class=\"grid\" d=\"M{x_position:.1} {TOP}V{bottom}\"/>\
                 <text x=\"{x_position:.1}\" y=\"{:.1}\" text-anchor=\"middle\">{}</text>",
                bottom + 17.0,
                escape(&(self.x.label)(at))
            );
        }
        let _ = write!(
            out,
            "<text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"middle\">{}</text>",
            (LEFT + WIDTH - RIGHT) / 2.0,
            HEIGHT - 6.0,
            escape(self.x.title)
        );
        for line in &self.lines {
            self.draw(line, x, y, &mut out);
        }
        out.push_str("</svg></div>\n");
        out
    }

    fn legend(&self, out: &mut String) {
        out.push_str("<div class=\"legend\">");
        for line in &self.lines {
            let _ = write!(
                out,
                "<span><svg viewBox=\"0 0 28 10\"><path class=\"{}\" d=\"M1 5H27\"/></svg>{}</span>",
                class(line),
                escape(&line.name)
            );
        }
        let _ = write!(out, "<span class=\"unit\">{}</span>", escape(self.y.title));
        out.push_str("</div>");
    }

    fn draw(&self, line: &Line, x: Span, y: Span, out: &mut String) {
        let points: Vec<_> = self.visible_points(line).collect();
        let mut path = String::new();
        for (number, &(x_value, y_value)) in points.iter().enumerate() {
            let command = if number == 0 { 'M' } else { 'L' };
            let _ = write!(
                path,
                "{command}{:.1} {:.1}",
                x.position(x_value),
                y.position(y_value)
            );
        }
        let _ = write!(out, "<path class=\"{}\" d=\"{path}\"/>", class(line));
        let stride = points.len().div_ceil(MAX_TOOLTIPS).max(1);
        for (number, &(x_value, y_value)) in points.iter().enumerate().step_by(stride) {
            if points.len() == 1 && number == 0 {
                let colour = line.colour % COLOURS;
                let (x, y) = (x.position(x_value), y.position(y_value));
                let _ = write!(
                    out,
                    "<circle class=\"dot f{colour}\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"4\"/>"
                );
            }
            let _ = write!(
                out,
                "<circle class=\"hit\" cx=\"{:.1}\" cy=\"{:.1}\" r=\"6\"><title>{}: {} at {}</title></circle>",
                x.position(x_value),
                y.position(y_value),
                escape(&line.name),
                escape(&(self.y.label)(y_value)),
                escape(&(self.x.label)(x_value))
            );
        }
    }

    fn visible_points<'a>(
        &self,
        line: &'a Line,
    ) -> impl Iterator<Item = (f64, f64)> + Clone + use<'a> {
        let (x, y) = (self.x.scale, self.y.scale);
        let points = line.points.iter().copied();
        points.filter(move |&(x_value, y_value)| x.can_plot(x_value) && y.can_plot(y_value))
    }

    fn spans(&self) -> Option<(Span, Span)> {
        let points = || self.lines.iter().flat_map(|line| self.visible_points(line));
        let x = Span::of(self.x.scale, points().map(|(x_value, _)| x_value))?;
        let y = Span::of(self.y.scale, points().map(|(_, y_value)| y_value))?;
        let (right, bottom) = (WIDTH - RIGHT, HEIGHT - BOTTOM);
        Some((
            x.with_extent(LEFT, right),
            y.rounded().with_extent(bottom, TOP),
        ))
    }
}

fn class(line: &Line) -> String {
    let stroke = match line.stroke {
        Stroke::Solid => "",
        Stroke::Dashed => " thin",
        Stroke::Dotted => " faint",
    };
    format!("mark s{}{stroke}", line.colour % COLOURS)
}

impl Scale {
    fn can_plot(self, value: f64) -> bool {
        value.is_finite() && (self == Self::Linear || value > 0.0)
    }
}

/// The value range of an axis and its extent in the image.
#[derive(Clone, Copy, Debug)]
struct Span {
    scale: Scale,
    low: f64,
    high: f64,
    from: f64,
    to: f64,
}

impl Span {
    fn of(scale: Scale, values: impl Iterator<Item = f64> + Clone) -> Option<Self> {
        let high = values.clone().max_by(f64::total_cmp)?;
        let low = match scale {
            Scale::Linear => 0.0,
            Scale::Log => values.min_by(f64::total_cmp)?,
        };
        let high = match scale {
            Scale::Linear if high <= low => low + 1.0,
            Scale::Log if high <= low => low * 2.0,
            _ => high,
        };
        Some(Self {
            scale,
            low,
            high,
            from: 0.0,
            to: 1.0,
        })
    }

    /// Extends the range to round values, so that no line touches the frame.
    fn rounded(self) -> Self {
        match self.scale {
            Scale::Linear => {
                let step = linear_step(self.high);
                let high = ((self.high * 1.02) / step).ceil() * step;
                Self { high, ..self }
            }
            Scale::Log => {
                let magnitude = |value: f64| 10_f64.powf(value.log10().floor());
                let (low, high) = (magnitude(self.low), magnitude(self.high));
                let lower_bounds = ROUND_STEPS.iter().rev().map(|step| step * low);
                let upper_bounds = ROUND_STEPS.iter().chain(&[10.0]).map(|step| step * high);
                Self {
                    low: lower_bounds
                        .into_iter()
                        .find(|at| *at <= self.low)
                        .unwrap_or(low),
                    high: upper_bounds
                        .into_iter()
                        .find(|at| *at >= self.high)
                        .unwrap_or(high * 10.0),
                    ..self
                }
            }
        }
    }

    fn with_extent(self, from: f64, to: f64) -> Self {
        Self { from, to, ..self }
    }

    fn position(&self, value: f64) -> f64 {
        let share = match self.scale {
            Scale::Linear => (value - self.low) / (self.high - self.low),
            Scale::Log => (value / self.low).ln() / (self.high / self.low).ln(),
        };
        self.from + share * (self.to - self.from)
    }

    fn ticks(&self) -> Vec<f64> {
        match self.scale {
            Scale::Linear => {
                let step = linear_step(self.high);
                let count = ((self.high - self.low) / step + 1e-9).floor() as u32;
                (0..=count)
                    .map(|n| self.low + f64::from(n) * step)
                    .collect()
            }
            Scale::Log => {
                let candidates = (1..=ROUND_STEPS.len()).rev();
                let mut candidates =
                    candidates.map(|steps| self.round_values(&ROUND_STEPS[..steps]));
                let fitting = candidates.find(|ticks| ticks.len() <= MAX_TICKS);
                fitting.unwrap_or_else(|| self.round_values(&ROUND_STEPS[..1]))
            }
        }
    }

    /// Returns the multiples `steps` of each power of ten that lie on the axis.
    fn round_values(&self, steps: &[f64]) -> Vec<f64> {
        let first = self.low.log10().floor() as i32;
        let last = self.high.log10().ceil() as i32;
        let values = (first..=last)
            .flat_map(|power| steps.iter().map(move |step| step * 10_f64.powi(power)));
        let tolerance = 1.0 + 1e-9;
        values
            .filter(|at| *at * tolerance >= self.low && *at <= self.high * tolerance)
            .collect()
    }
}

/// Returns a round grid step of at least a sixth of a linear axis.
fn linear_step(high: f64) -> f64 {
    let raw_step = high / 6.0;
    let magnitude = 10_f64.powf(raw_step.log10().floor());
    let steps = ROUND_STEPS
        .iter()
        .chain(&[10.0])
        .map(|step| step * magnitude);
    steps
        .into_iter()
        .find(|step| *step >= raw_step * (1.0 - 1e-9))
        .unwrap_or(magnitude * 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(scale: Scale, values: &[f64]) -> Span {
        let span = Span::of(scale, values.iter().copied()).expect("there are values");
        span.rounded().with_extent(0.0, 100.0)
    }

    #[test]
    fn linear_axes_span_zero_to_a_round_number() {
        let span = span(Scale::Linear, &[38.0, 87.0]);
        assert_eq!(span.ticks(), [0.0, 20.0, 40.0, 60.0, 80.0, 100.0]);
        assert_eq!(span.position(50.0), 50.0);
    }

    #[test]
    fn logarithmic_axes_contain_all_values() {
        let span = span(Scale::Log, &[130.0, 4_900.0]);
        assert_eq!((span.low, span.high), (100.0, 5_000.0));
        let ticks: Vec<f64> = span.ticks().iter().map(|at| at.round()).collect();
        assert_eq!(ticks, [100.0, 200.0, 500.0, 1_000.0, 2_000.0, 5_000.0]);
        assert!(span.position(130.0) > 0.0 && span.position(4_900.0) < 100.0);
        let odds = self::span(Scale::Log, &[1.0, 50_000.0]);
        assert!(odds.ticks().contains(&2.0), "the median has a line");
        let wide = self::span(Scale::Log, &[1.0, 1e6]);
        assert_eq!(wide.ticks().len(), 7, "a wide axis has only its decades");
    }

    #[test]
    fn equal_values_still_have_an_axis() {
        for scale in [Scale::Linear, Scale::Log] {
            let span = span(scale, &[7.0]);
            assert!(span.position(7.0).is_finite());
            assert!(span.ticks().len() >= 2, "{scale:?}: {:?}", span.ticks());
        }
        assert!(span(Scale::Linear, &[0.0]).position(0.0).is_finite());
    }

    #[test]
    fn points_that_cannot_be_plotted_are_omitted() {
        let axis = |scale| Axis {
            title: "t",
            scale,
            label: |value| value.to_string(),
        };
        let line = Line {
            name: "a & b".to_owned(),
            colour: COLOURS + 1,
            stroke: Stroke::Solid,
            points: vec![(0.0, 1.0), (1.0, 0.0), (2.0, 10.0), (3.0, f64::NAN)],
        };
        let chart = Chart {
            x: axis(Scale::Linear),
            y: axis(Scale::Log),
            lines: vec![line],
        };
        let svg = chart.render();
        assert!(svg.contains("a &amp; b"));
        assert!(svg.contains("class=\"mark s1\""), "the colours repeat");
        assert_eq!(svg.matches("<title>").count(), 2);
        assert!(!svg.contains("NaN") && !svg.contains("inf"));
        let empty = Chart {
            lines: Vec::new(),
            ..chart
        };
        assert_eq!(empty.render(), "");
    }
}
