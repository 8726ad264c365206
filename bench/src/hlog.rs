//! HdrHistogram's binary encoding: interval logs (`.hlog`), and histograms in a worker's results.

use std::io::{self, Write};
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};
use hdrhistogram::serialization::{
    Deserializer, Serializer as _, V2DeflateSerializer, V2Serializer,
};
use hdrhistogram::{Counter, Histogram};
use serde::{Deserialize, de, ser};

use crate::measure::Series;

/// The histograms of a run over time.
#[derive(Clone, Debug)]
pub struct Intervals {
    pub(crate) start: SystemTime,
    pub(crate) acked: Series,
    pub(crate) delivered: Series,
}

impl Intervals {
    /// Writes an interval log in nanoseconds, with the tags `ack` and `e2e`.
    ///
    /// # Errors
    /// Writing to `out` fails.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let mut serializer = V2DeflateSerializer::new();
        let mut log = IntervalLogWriterBuilder::new()
            .with_start_time(self.start)
            .with_base_time(self.start)
            .with_max_value_divisor(1e6)
            .begin_log_with(out, &mut serializer)?;
        let mut intervals: Vec<(Duration, _, _, _)> = Vec::new();
        for (tag, series) in [("ack", &self.acked), ("e2e", &self.delivered)] {
            let buckets = (0_u32..)
                .zip(series.buckets())
                .filter(|(_, bucket)| bucket.max().is_some());
            intervals.extend(
                buckets
                    .map(|(index, bucket)| (series.width() * index, series.width(), tag, bucket)),
            );
        }
        intervals.sort_by_key(|(start, ..)| *start);
        for (start, width, tag, bucket) in intervals {
            log.write_histogram(&bucket.latencies, start, width, Tag::new(tag))
                .map_err(|error| io::Error::other(error.to_string()))?;
        }
        Ok(())
    }
}

pub(crate) fn serialize<C: Counter, S: ser::Serializer>(
    histogram: &Histogram<C>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut bytes = Vec::new();
    V2Serializer::new()
        .serialize(histogram, &mut bytes)
        .map_err(ser::Error::custom)?;
    serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
}

pub(crate) fn deserialize<'de, C: Counter, D: de::Deserializer<'de>>(
    deserializer: D,
) -> Result<Histogram<C>, D::Error> {
    let bytes = BASE64_STANDARD
        .decode(String::deserialize(deserializer)?)
        .map_err(de::Error::custom)?;
    let mut histogram: Histogram<C> = Deserializer::new()
        .deserialize(&mut bytes.as_slice())
        .map_err(de::Error::custom)?;
    histogram.auto(true);
    Ok(histogram)
}
