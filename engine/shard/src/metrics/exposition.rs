//! The two metrics text formats and their content negotiation.
//!
//! | format | used for |
//! | --- | --- |
//! | OpenMetrics 1.0 | Prometheus, and clients that state no preference |
//! | Prometheus text 0.0.4 | `Accept: text/plain`: agents and tools that support only this format, and browsers |
//!
//! The formats differ little, but a parser for one rejects the other. The older format has no
//! `info` type, `# UNIT` or `# EOF`, and includes the suffix in a counter's name. Callers write a
//! [`Family`] and do not need to know the format.

use std::fmt::{self, Display, Write as _};

use super::Unit;

/// The prefix of all Millrace metrics except the standard `process_` metrics.
const PREFIX: &str = "millrace";

/// A text format of metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Exposition {
    /// OpenMetrics 1.0.
    #[default]
    OpenMetrics,
    /// Prometheus text 0.0.4.
    Prometheus,
}

impl Exposition {
    /// Returns the HTTP content type.
    #[must_use]
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }

    /// Returns the format that an `Accept` header prefers. With equal weights, the more specific
    /// match wins. The default is OpenMetrics.
    #[must_use]
    pub fn accepted(accept: &str) -> Self {
        let open_metrics = preference(accept, "application", &["openmetrics-text"], &["0.", "1."]);
        // Browsers display plain text but would download OpenMetrics.
        let text = preference(accept, "text", &["plain", "html"], &["0.0.4", "1."]);
        match text > open_metrics {
            true => Self::Prometheus,
            false => Self::OpenMetrics,
        }
    }
}

/// Returns a media type's weight in thousandths and the specificity of the match. If several ranges
/// match, the most specific applies (RFC 9110, section 12.5.1).
fn preference(accept: &str, kind: &str, subtypes: &[&str], versions: &[&str]) -> (u16, u8) {
    let ranges = accept.split(',').filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let (range_kind, subtype) = parts.next()?.split_once('/')?;
        let equals = |text: &str, other: &str| text.eq_ignore_ascii_case(other);
        let specificity = match (range_kind, subtype) {
            ("*", "*") => 0,
            (range_kind, "*") if equals(range_kind, kind) => 1,
            (range_kind, subtype) if equals(range_kind, kind) => subtypes
                .iter()
                .any(|text| equals(text, subtype))
                .then_some(2)?,
            _ => return None,
        };
        let mut quality = 1000;
        for parameter in parts {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let value = value.trim().trim_matches('"');
            match name.trim() {
                name if equals(name, "q") => quality = thousandths(value),
                name if equals(name, "version")
                    && !versions.iter().any(|v| value.starts_with(v)) =>
                {
                    return None;
                }
                _ => {}
            }
        }
        Some((specificity, quality))
    });
    let best = ranges.max();
    best.map_or((0, 0), |(specificity, quality)| (quality, specificity))
}

/// Converts a `q` value to thousandths. An invalid value counts as 1.
fn thousandths(value: &str) -> u16 {
    let weight = value
        .parse::<f32>()
        .ok()
        .filter(|weight| weight.is_finite());
    (weight.unwrap_or(1.0).clamp(0.0, 1.0) * 1000.0).round() as u16
}

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A value that only increases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// Counts of observations by bucket.
    Histogram,
    /// A constant whose labels carry the information.
    Info,
}

/// A metrics page being written.
pub(super) struct Page {
    format: Exposition,
    out: String,
}

impl Page {
    pub(super) fn new(format: Exposition) -> Self {
        let out = String::with_capacity(64 << 10);
        Self { format, out }
    }

    /// Starts a Millrace metric. `name` excludes the prefix, unit and suffix.
    pub(super) fn family(&mut self, name: &str, kind: Kind, unit: Unit, help: &str) -> Family<'_> {
        self.standard_family(&format!("{PREFIX}_{name}"), kind, unit, help)
    }

    /// Starts a metric with a standard name, without the Millrace prefix.
    pub(super) fn standard_family(
        &mut self,
        name: &str,
        kind: Kind,
        unit: Unit,
        help: &str,
    ) -> Family<'_> {
        let unit = match unit {
            Unit::Count => "",
            Unit::Bytes => "bytes",
            Unit::Seconds => "seconds",
        };
        let family = match unit {
            "" => name.to_owned(),
            unit => format!("{name}_{unit}"),
        };
        let sample = match kind {
            Kind::Counter => format!("{family}_total"),
            Kind::Info => format!("{family}_info"),
            Kind::Gauge | Kind::Histogram => family.clone(),
        };
        let type_name = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
            Kind::Info => "info",
        };
        let out = &mut self.out;
        match self.format {
            Exposition::OpenMetrics => {
                line(out, format_args!("# TYPE {family} {type_name}"));
                if !unit.is_empty() {
                    line(out, format_args!("# UNIT {family} {unit}"));
                }
                line(out, format_args!("# HELP {family} {help}"));
            }
            Exposition::Prometheus => {
                let type_name = if kind == Kind::Info {
                    "gauge"
                } else {
                    type_name
                };
                line(out, format_args!("# HELP {sample} {help}"));
                line(out, format_args!("# TYPE {sample} {type_name}"));
            }
        }
        Family { out, sample }
    }

    /// Returns the complete page.
    pub(super) fn finish(mut self) -> String {
        if self.format == Exposition::OpenMetrics {
            self.out.push_str("# EOF\n");
        }
        self.out
    }
}

/// A writer for the samples of one metric.
pub(super) struct Family<'a> {
    out: &'a mut String,
    sample: String,
}

impl Family<'_> {
    /// Writes the single sample of a metric without labels.
    pub(super) fn value(&mut self, value: impl Display) {
        line(self.out, format_args!("{} {value}", self.sample));
    }

    /// Writes a sample with preformatted labels. User-supplied text must go through [`escaped`]
    /// first.
    pub(super) fn sample(&mut self, labels: fmt::Arguments<'_>, value: impl Display) {
        self.suffixed_sample("", labels, value);
    }

    /// Writes a histogram sample whose name ends in `suffix`.
    pub(super) fn suffixed_sample(
        &mut self,
        suffix: &str,
        labels: fmt::Arguments<'_>,
        value: impl Display,
    ) {
        let sample = &self.sample;
        line(
            self.out,
            format_args!("{sample}{suffix}{{{labels}}} {value}"),
        );
    }
}

/// Escapes text for use as a label value.
pub(super) fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\\' => out.push_str("\\\\"),
            '"' => out.push_str("\\\""),
            '\n' => out.push_str("\\n"),
            c => out.push(c),
        }
    }
    out
}

fn line(out: &mut String, text: fmt::Arguments<'_>) {
    writeln!(out, "{text}").expect("writing to a string does not fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_metrics_is_the_default_unless_text_is_requested() {
        use Exposition::{OpenMetrics, Prometheus};
        let prometheus_2 = "application/openmetrics-text;version=1.0.0,\
             application/openmetrics-text;version=0.0.1;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        let prometheus_3 = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
             application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,\
             text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        let text_first = "application/openmetrics-text; version=1.0.0; q=0.3, TEXT/plain; Version=\"0.0.4\"; Q=0.9";
        let browser = "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,*/*;q=0.8";
        let cases = [
            ("", OpenMetrics),
            ("*/*", OpenMetrics),
            (prometheus_2, OpenMetrics),
            (prometheus_3, OpenMetrics),
            ("application/openmetrics-text", OpenMetrics),
            ("application/openmetrics-text, text/plain", OpenMetrics),
            ("application/json", OpenMetrics),
            ("text/plain;q=0, */*;q=0.1", OpenMetrics),
            ("text/plain;version=9", OpenMetrics),
            ("nonsense", OpenMetrics),
            ("text/plain", Prometheus),
            ("text/plain; version=0.0.4", Prometheus),
            ("text/plain;version=0.0.4;q=1,*/*;q=0.1", Prometheus),
            ("text/plain;version=0.0.4, */*", Prometheus),
            ("text/*", Prometheus),
            (text_first, Prometheus),
            (
                "application/openmetrics-text;version=2.0.0, text/plain;q=0.2",
                Prometheus,
            ),
            ("application/openmetrics-text;q=0, */*", Prometheus),
            (browser, Prometheus),
        ];
        for (accept, format) in cases {
            assert_eq!(Exposition::accepted(accept), format, "{accept}");
        }
    }

    #[test]
    fn label_values_are_escaped() {
        assert_eq!(escaped("a\"} 1\n\\"), r#"a\"} 1\n\\"#);
    }
}
