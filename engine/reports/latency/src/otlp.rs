//! Decodes client metrics in the OpenTelemetry format (`MetricsData`, version 1).
//!
//! Only gauges and sums are read. Histograms, summaries and unknown fields are skipped.
//!
//! **Bound:** data beyond [`MAX_METRICS`], [`MAX_ATTRIBUTES`] and [`MAX_TEXT`] is dropped.

use serde::{Deserialize, Serialize};

/// Maximum data points kept per client. A Java producer with a hundred partitions sends about five
/// hundred.
pub const MAX_METRICS: usize = 2_000;

/// Maximum attributes per data point.
pub const MAX_ATTRIBUTES: usize = 16;

/// Maximum bytes of a name or value.
pub const MAX_TEXT: usize = 256;

/// A data point reported by a client.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientMetric {
    /// The metric name, such as `org.apache.kafka.producer.record.queue.time.avg`.
    pub name: String,
    /// The attributes, as name-value pairs.
    pub attributes: Vec<(String, String)>,
    /// The value.
    pub value: f64,
    /// How the value is aggregated, or `None` for a gauge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sum: Option<Sum>,
}

/// The properties of a data point of a sum, such as a counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sum {
    /// Whether the sum only increases.
    pub is_monotonic: bool,
    /// Whether the value counts from the previous report instead of from the client's start.
    pub is_delta: bool,
    /// The start of the counted interval, or 0 if it is unknown.
    pub start_unix_ns: u64,
    /// The end of the counted interval, or 0 if it is unknown.
    pub time_unix_ns: u64,
}

/// The bytes are not a valid `MetricsData` message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedMetrics;

/// Returns the data points in a message.
///
/// # Errors
/// [`MalformedMetrics`] if the message is malformed.
pub fn read_metrics(message: &[u8]) -> Result<Vec<ClientMetric>, MalformedMetrics> {
    let mut metrics = Vec::new();
    for_each(message, &[1], &mut |resource| {
        for_each(resource, &[2, 2], &mut |metric| {
            read_metric(metric, &mut metrics)
        })
    })?;
    Ok(metrics)
}

fn read_metric(metric: &[u8], metrics: &mut Vec<ClientMetric>) -> Result<(), MalformedMetrics> {
    let mut name = String::new();
    for_each(metric, &[1], &mut |text| {
        name = read_text(text)?;
        Ok(())
    })?;
    const GAUGE: u64 = 5;
    const SUM: u64 = 7;
    let mut sum = Sum::default();
    for_each(metric, &[SUM], &mut |message| {
        sum = read_sum(message)?;
        Ok(())
    })?;
    for (kind, sum) in [(GAUGE, None), (SUM, Some(sum))] {
        for_each(metric, &[kind, 1], &mut |point| {
            if let Some(metric) = read_point(&name, sum, point)?
                && metrics.len() < MAX_METRICS
            {
                metrics.push(metric);
            }
            Ok(())
        })?;
    }
    Ok(())
}

fn read_sum(message: &[u8]) -> Result<Sum, MalformedMetrics> {
    const DELTA: u64 = 1;
    let (mut sum, mut fields) = (Sum::default(), Fields(message));
    while let Some((field, content)) = fields.next()? {
        match (field, content) {
            (2, Content::Varint(temporality)) => sum.is_delta = temporality == DELTA,
            (3, Content::Varint(flag)) => sum.is_monotonic = flag != 0,
            _ => {}
        }
    }
    Ok(sum)
}

fn read_point(
    name: &str,
    sum: Option<Sum>,
    point: &[u8],
) -> Result<Option<ClientMetric>, MalformedMetrics> {
    let (mut start_unix_ns, mut time_unix_ns) = (0, 0);
    let (mut value, mut attributes) = (None, Vec::new());
    let mut fields = Fields(point);
    while let Some((field, content)) = fields.next()? {
        match (field, content) {
            (2, Content::Fixed64(time)) => start_unix_ns = time,
            (3, Content::Fixed64(time)) => time_unix_ns = time,
            (4, Content::Fixed64(bits)) => value = Some(f64::from_bits(bits)),
            #[allow(
                clippy::cast_precision_loss,
                reason = "client-reported values need not be exact"
            )]
            (6, Content::Fixed64(bits)) => value = Some(bits.cast_signed() as f64),
            (7, Content::Bytes(attribute)) if attributes.len() < MAX_ATTRIBUTES => {
                attributes.push(read_attribute(attribute)?);
            }
            _ => {}
        }
    }
    // Drop non-finite values, such as the mean of no samples.
    let value = value.filter(|value| value.is_finite());
    Ok(value.map(|value| ClientMetric {
        name: name.to_owned(),
        attributes,
        value,
        sum: sum.map(|sum| Sum {
            start_unix_ns,
            time_unix_ns,
            ..sum
        }),
    }))
}

fn read_attribute(attribute: &[u8]) -> Result<(String, String), MalformedMetrics> {
    let (mut key, mut value) = (String::new(), String::new());
    for_each(attribute, &[1], &mut |text| {
        key = read_text(text)?;
        Ok(())
    })?;
    for_each(attribute, &[2], &mut |any_value| {
        let mut fields = Fields(any_value);
        while let Some((field, content)) = fields.next()? {
            value = match (field, content) {
                (1, Content::Bytes(text)) => read_text(text)?,
                (2, Content::Varint(number)) => (number != 0).to_string(),
                (3, Content::Varint(number)) => number.cast_signed().to_string(),
                (4, Content::Fixed64(bits)) => f64::from_bits(bits).to_string(),
                _ => continue,
            };
        }
        Ok(())
    })?;
    Ok((key, value))
}

fn read_text(text: &[u8]) -> Result<String, MalformedMetrics> {
    let text = std::str::from_utf8(text).map_err(|_| MalformedMetrics)?;
    Ok(text[..text.floor_char_boundary(MAX_TEXT)].to_owned())
}

/// Calls `visit` for each nested message at the field path `path`.
fn for_each(
    message: &[u8],
    path: &[u64],
    visit: &mut dyn FnMut(&[u8]) -> Result<(), MalformedMetrics>,
) -> Result<(), MalformedMetrics> {
    let (first, rest) = path.split_first().expect("the field path is not empty");
    let mut fields = Fields(message);
    while let Some((field, content)) = fields.next()? {
        if let (true, Content::Bytes(inner)) = (field == *first, content) {
            match rest {
                [] => visit(inner)?,
                rest => for_each(inner, rest, visit)?,
            }
        }
    }
    Ok(())
}

/// A reader for the fields of a Protocol Buffers message.
struct Fields<'a>(&'a [u8]);

enum Content<'a> {
    Varint(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
    Fixed32,
}

impl<'a> Fields<'a> {
    fn next(&mut self) -> Result<Option<(u64, Content<'a>)>, MalformedMetrics> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let tag = self.varint()?;
        let content = match tag & 7 {
            0 => Content::Varint(self.varint()?),
            1 => {
                let bytes = self.take(8)?;
                Content::Fixed64(u64::from_le_bytes(bytes.try_into().expect("eight bytes")))
            }
            2 => {
                let len = usize::try_from(self.varint()?).map_err(|_| MalformedMetrics)?;
                Content::Bytes(self.take(len)?)
            }
            5 => {
                self.take(4)?;
                Content::Fixed32
            }
            _ => return Err(MalformedMetrics),
        };
        Ok(Some((tag >> 3, content)))
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], MalformedMetrics> {
        self.0.split_off(..len).ok_or(MalformedMetrics)
    }

    fn varint(&mut self) -> Result<u64, MalformedMetrics> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            number |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(MalformedMetrics)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    /// Encodes a length-delimited field.
    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let mut out = vec![number << 3 | 2];
        let mut len = content.len();
        while len > 0x7f {
            out.push((len & 0x7f) as u8 | 0x80);
            len >>= 7;
        }
        out.push(len as u8);
        out.extend(content);
        out
    }

    fn point(value: f64) -> Vec<u8> {
        let mut point = vec![3 << 3 | 1];
        point.extend([1; 8]);
        point.push(4 << 3 | 1);
        point.extend(value.to_bits().to_le_bytes());
        let attribute = [field(1, b"node_id"), field(2, &[3 << 3, 7])].concat();
        point.extend(field(7, &attribute));
        point
    }

    fn message(kind: u8, value: f64) -> Vec<u8> {
        let data = field(kind, &field(1, &point(value)));
        let metric = field(2, &[field(1, b"a.b"), data].concat());
        field(1, &field(2, &[field(1, b"scope"), metric].concat()))
    }

    #[test]
    fn gauges_and_sums_are_read_and_others_skipped() {
        let expected = ClientMetric {
            name: "a.b".to_owned(),
            attributes: vec![("node_id".to_owned(), "7".to_owned())],
            value: 1.5,
            sum: None,
        };
        let sum = ClientMetric {
            sum: Some(Sum {
                time_unix_ns: u64::from_le_bytes([1; 8]),
                ..Sum::default()
            }),
            ..expected.clone()
        };
        let counter = read_sum(&[2 << 3, 2, 3 << 3, 1]).unwrap();
        assert!(counter.is_monotonic && !counter.is_delta);
        assert!(read_sum(&[2 << 3, 1]).unwrap().is_delta);
        let concatenated = [message(5, 1.5), message(7, 1.5), message(9, 1.5)].concat();
        assert_eq!(read_metrics(&concatenated), Ok(vec![expected, sum]));
        assert_eq!(read_metrics(&message(5, f64::NAN)), Ok(Vec::new()));
        assert_eq!(read_metrics(&[]), Ok(Vec::new()));
    }

    #[test]
    fn arbitrary_bytes_never_panic_and_truncated_input_is_rejected() {
        let complete = message(5, 2.0);
        for end in 1..complete.len() {
            assert_eq!(read_metrics(&complete[..end]), Err(MalformedMetrics));
        }
        let mut state = 1_u64;
        for _ in 0..20_000 {
            let mut damaged = complete.clone();
            for _ in 0..3 {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                let at = (state >> 33) as usize % damaged.len();
                damaged[at] = (state >> 24) as u8;
            }
            let _ = read_metrics(&damaged);
        }
    }
}
