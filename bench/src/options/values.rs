//! Parsers for command-line values.

use std::fmt;
use std::net::{SocketAddr, ToSocketAddrs};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use crate::measure::Quantile;

/// The inclusive range of record value sizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SizeRange {
    /// The smallest size.
    pub from: usize,
    /// The largest size.
    pub to: usize,
}

impl SizeRange {
    /// Returns whether all values have the same size.
    #[must_use]
    pub fn is_fixed(&self) -> bool {
        self.from == self.to
    }

    /// Returns the mean size, rounded up.
    #[must_use]
    pub fn mean(&self) -> u64 {
        (self.from as u64 + self.to as u64).div_ceil(2)
    }
}

impl FromStr for SizeRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (from, to) = text.split_once("..").unwrap_or((text, text));
        let size = |text| usize::try_from(bytes(text)?).map_err(|error| error.to_string());
        let range = Self {
            from: size(from)?,
            to: size(to)?,
        };
        if range.from == 0 {
            return Err("a record must have at least one byte".to_owned());
        }
        if range.from > range.to {
            return Err(format!("{from} is more than {to}"));
        }
        Ok(range)
    }
}

impl fmt::Display for SizeRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_fixed() {
            true => write!(f, "{}", self.from),
            false => write!(f, "{}..{}", self.from, self.to),
        }
    }
}

/// The number of connections that the clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connections {
    /// A fixed number, shared by all clients.
    Shared(usize),
    /// One connection per client.
    PerClient,
}

impl FromStr for Connections {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.parse()) {
            ("each", _) => Ok(Self::PerClient),
            (_, Ok(number)) if number > 0 => Ok(Self::Shared(number)),
            _ => Err("expected `each` or a positive number".to_owned()),
        }
    }
}

impl fmt::Display for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shared(number) => write!(f, "{number}"),
            Self::PerClient => f.write_str("each"),
        }
    }
}

/// The content of record values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// Incompressible random bytes.
    Random,
    /// Compressible text.
    Text,
    /// Consecutive pieces of a file.
    File(PathBuf),
    /// Values that start with random bytes and end with zeros. Only workload files select it.
    PartlyRandom {
        /// The random bytes of each value.
        random: usize,
        /// The number of distinct values.
        values: usize,
    },
}

impl FromStr for Payload {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("file:")) {
            ("random", _) => Ok(Self::Random),
            ("text", _) => Ok(Self::Text),
            (_, Some(path)) if !path.is_empty() => Ok(Self::File(path.into())),
            _ => Err("expected `random`, `text` or `file:PATH`".to_owned()),
        }
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Random => f.write_str("random"),
            Self::Text => f.write_str("text"),
            Self::PartlyRandom { random, values } => {
                write!(f, "{values} values with {random} random bytes")
            }
            Self::File(path) => write!(f, "file:{}", path.display()),
        }
    }
}

/// A topic configuration entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The name.
    pub name: String,
    /// The value.
    pub value: String,
}

impl FromStr for Setting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => Ok(Self {
                name: name.to_owned(),
                value: value.to_owned(),
            }),
            _ => Err("expected NAME=VALUE, for example retention.ms=60000".to_owned()),
        }
    }
}

/// An upper bound on the latency at one quantile.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Bound {
    /// The quantile that is checked.
    pub quantile: Quantile,
    /// The maximum latency at that quantile.
    pub latency: Duration,
}

impl FromStr for Bound {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (quantile, bound) = text
            .split_once('=')
            .ok_or("expected QUANTILE=BOUND, for example p99=10ms")?;
        let bound = Self {
            quantile: quantile.parse()?,
            latency: duration(bound)?,
        };
        match bound.latency.is_zero() {
            true => Err("the bound must be greater than zero".to_owned()),
            false => Ok(bound),
        }
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={:?}", self.quantile, self.latency)
    }
}

/// A period during which the sink acknowledges nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    /// The start, relative to the first batch.
    pub after: Duration,
    /// The duration.
    pub length: Duration,
}

impl FromStr for Stall {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (after, length) = text
            .split_once('+')
            .ok_or("expected AFTER+LENGTH, for example 2s+1s")?;
        Ok(Self {
            after: duration(after)?,
            length: duration(length)?,
        })
    }
}

/// A percentage. The sign is required, because `0.1` could mean a tenth.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Percent(pub f64);

impl FromStr for Percent {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = text
            .strip_suffix('%')
            .and_then(|number| number.trim().parse().ok());
        number
            .filter(|number| (0.0..f64::INFINITY).contains(number))
            .map(Self)
            .ok_or_else(|| "expected a percentage, for example 10%".to_owned())
    }
}

/// The rate of an open loop, per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rate {
    /// Records.
    Records(NonZeroU32),
    /// Value bytes.
    Bytes(u64),
}

impl Rate {
    /// Returns the nearest rate in records, or `None` if it is out of range.
    #[must_use]
    pub fn records(self, size: SizeRange) -> Option<NonZeroU32> {
        match self {
            Self::Records(records) => Some(records),
            Self::Bytes(bytes) => NonZeroU32::new(
                (bytes.saturating_add(size.mean() / 2) / size.mean())
                    .try_into()
                    .ok()?,
            ),
        }
    }
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid =
            || "expected records per second (5000) or bytes per second (10MB, 1.5GiB)".to_owned();
        let text = text.strip_suffix("/s").unwrap_or(text);
        let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let unit: u32 = match &text[digits.len()..] {
            "" => return digits.parse().map(Self::Records).map_err(|_| invalid()),
            unit => unit_bytes(unit).ok_or_else(invalid)?,
        };
        let number: f64 = digits.trim().parse().map_err(|_| invalid())?;
        Ok(Self::Bytes((number * f64::from(unit)) as u64))
    }
}

/// The QUIC addresses of one or more brokers of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Brokers(pub Vec<SocketAddr>);

impl fmt::Display for Brokers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<_> = self.0.iter().map(SocketAddr::to_string).collect();
        f.write_str(&addresses.join(","))
    }
}

/// Resolves a comma-separated list. As in Kafka's `bootstrap.servers`, one valid entry is enough.
pub(super) fn broker(text: &str) -> Result<Brokers, String> {
    let (mut addresses, mut failure) = (Vec::new(), format!("{text:?} has no address"));
    for entry in text.split(',') {
        match entry.trim().to_socket_addrs() {
            Ok(resolved) => addresses.extend(resolved.take(1)),
            Err(error) => failure = format!("{entry:?} is not a valid host:port: {error}"),
        }
    }
    match addresses.is_empty() {
        true => Err(failure),
        false => Ok(Brokers(addresses)),
    }
}

/// Parses a duration such as `500us`, `250ms`, `10s` or `5m`. A bare number means seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let number: f64 = digits
        .parse()
        .map_err(|_| format!("{text:?} is not a duration"))?;
    let seconds = match &text[digits.len()..] {
        "us" => number / 1e6,
        "ms" => number / 1e3,
        "" | "s" => number,
        "m" => number * 60.0,
        "h" => number * 3600.0,
        unit => return Err(format!("{unit:?} is not us, ms, s, m or h")),
    };
    Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())
}

/// Parses a size such as `4096`, `64KiB`, `256MB` or `10GiB`.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let number: u64 = digits
        .parse()
        .map_err(|_| format!("{text:?} is not a size"))?;
    let unit = &text[digits.len()..];
    let unit = unit_bytes(unit)
        .ok_or_else(|| format!("{unit:?} is not B, kB, MB, GB, KiB, MiB or GiB"))?;
    number
        .checked_mul(unit.into())
        .ok_or_else(|| format!("{text:?} is too large"))
}

fn unit_bytes(unit: &str) -> Option<u32> {
    Some(match unit {
        "" | "B" => 1,
        "kB" | "KB" => 1_000,
        "MB" => 1_000_000,
        "GB" => 1_000_000_000,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_sizes_have_units() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("80us"), Ok(Duration::from_micros(80)));
        assert_eq!(duration("2"), Ok(Duration::from_secs(2)));
        assert_eq!(duration("1.5m"), Ok(Duration::from_secs(90)));
        assert!(duration("2 fortnights").is_err());
        assert!(duration("-1s").is_err());
        assert_eq!(bytes("4096"), Ok(4096));
        assert_eq!(bytes("2GiB"), Ok(2 << 30));
        assert_eq!(bytes("2GB"), Ok(2_000_000_000));
        assert!(bytes("2Gb").is_err());
        assert!(bytes("99999999999GiB").is_err());
    }

    #[test]
    fn a_rate_is_in_records_or_bytes() {
        let records = |text: &str| {
            Some(
                text.parse::<Rate>()
                    .ok()?
                    .records("500..1500".parse().ok()?)?
                    .get(),
            )
        };
        assert_eq!(records("5000"), Some(5_000));
        assert_eq!(records("10MB"), Some(10_000));
        assert_eq!(records("1.5MiB/s"), Some(1_573));
        for invalid in ["0", "1B", "-1MB", "10Mb", "1.5", "MB", "99999GB"] {
            assert_eq!(records(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn all_listed_brokers_are_kept() {
        for list in ["127.0.0.1:9644", "127.0.0.1:9644,[::1]:9645"] {
            assert_eq!(broker(list).unwrap().to_string(), list);
        }
        assert!(broker("").is_err() && broker("127.0.0.1").is_err());
    }

    #[test]
    fn a_size_is_a_value_or_a_range() {
        let range = |from, to| Ok(SizeRange { from, to });
        assert_eq!("100..2KiB".parse(), range(100, 2048));
        assert_eq!("1KiB".parse(), range(1024, 1024));
        for invalid in ["0", "2..1", "0..5", "..", "1..", "a", "1..2..3"] {
            assert!(invalid.parse::<SizeRange>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn printed_values_parse_back() {
        let round_trip = |text: &str| text.parse::<Payload>().map(|value| value.to_string());
        for text in ["random", "text", "file:/tmp/a=b"] {
            assert_eq!(round_trip(text).as_deref(), Ok(text));
        }
        assert!(round_trip("file:").is_err() && round_trip("words").is_err());
        let round_trip = |text: &str| text.parse::<Connections>().map(|value| value.to_string());
        assert_eq!(round_trip("each").as_deref(), Ok("each"));
        assert_eq!(round_trip("10").as_deref(), Ok("10"));
        assert!(round_trip("0").is_err() && round_trip("all").is_err());
        let round_trip = |text: &str| text.parse::<Bound>().map(|value| value.to_string());
        assert_eq!(round_trip("p99.9=10ms").as_deref(), Ok("p99.9=10ms"));
        for invalid in [
            "p99", "10ms", "p101=1s", "p=1s", "99=1s", "p99=0", "p99=-1s",
        ] {
            assert!(round_trip(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn settings_and_stalls_have_two_parts() {
        let setting: Setting = "a.b=c=d".parse().unwrap();
        assert_eq!((&*setting.name, &*setting.value), ("a.b", "c=d"));
        assert!("=c".parse::<Setting>().is_err() && "a".parse::<Setting>().is_err());
        let stall: Stall = "2s+500ms".parse().unwrap();
        assert_eq!(stall.length, Duration::from_millis(500));
        assert!("2s".parse::<Stall>().is_err());
    }
}
