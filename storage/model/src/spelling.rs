//! Parses human-readable sizes, durations and booleans. Configuration files, environment variables,
//! flags and topic settings all use this syntax.
//!
//! Parsing ignores case and any whitespace around a value or between number and unit. A number may
//! have a decimal fraction if the result is whole: `1.5h`. All byte units are powers of 1024,
//! because memory, segments and batches are sized that way: `1GB`, `1G` and `1GiB` are equal.

use std::time::Duration;

const BYTES: [(&str, u64); 15] = [
    ("b", 1),
    ("byte", 1),
    ("bytes", 1),
    ("k", 1 << 10),
    ("kb", 1 << 10),
    ("kib", 1 << 10),
    ("m", 1 << 20),
    ("mb", 1 << 20),
    ("mib", 1 << 20),
    ("g", 1 << 30),
    ("gb", 1 << 30),
    ("gib", 1 << 30),
    ("t", 1 << 40),
    ("tb", 1 << 40),
    ("tib", 1 << 40),
];

const SECOND: u64 = 1_000_000;

const MICROSECONDS: [(&str, u64); 26] = [
    ("us", 1),
    ("µs", 1),
    ("ms", 1_000),
    ("milli", 1_000),
    ("millis", 1_000),
    ("millisecond", 1_000),
    ("milliseconds", 1_000),
    ("s", SECOND),
    ("sec", SECOND),
    ("secs", SECOND),
    ("second", SECOND),
    ("seconds", SECOND),
    ("m", 60 * SECOND),
    ("min", 60 * SECOND),
    ("mins", 60 * SECOND),
    ("minute", 60 * SECOND),
    ("minutes", 60 * SECOND),
    ("h", 3_600 * SECOND),
    ("hour", 3_600 * SECOND),
    ("hours", 3_600 * SECOND),
    ("d", 86_400 * SECOND),
    ("day", 86_400 * SECOND),
    ("days", 86_400 * SECOND),
    ("w", 604_800 * SECOND),
    ("week", 604_800 * SECOND),
    ("weeks", 604_800 * SECOND),
];

/// Parses a size in bytes: `1048576`, `512k`, `64MiB`, `1 GB`.
#[must_use]
pub fn bytes(text: &str) -> Option<u64> {
    in_units(text, &BYTES, 1)
}

/// Parses a duration: `1500`, `100us`, `30s`, `7 days`. The default unit is milliseconds.
#[must_use]
pub fn duration(text: &str) -> Option<Duration> {
    in_units(text, &MICROSECONDS, 1_000).map(Duration::from_micros)
}

/// Parses `true`/`false`, `yes`/`no` or `on`/`off`.
#[must_use]
pub fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => Some(true),
        "false" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Returns the number in `text` multiplied by its unit, or by `default_factor` if it has no unit.
fn in_units(text: &str, units: &[(&str, u64)], default_factor: u64) -> Option<u64> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = text.split_at(end.unwrap_or(text.len()));
    let unit = unit.trim().to_lowercase();
    let factor = match unit.as_str() {
        "" => default_factor,
        _ => units.iter().find(|(name, _)| *name == unit)?.1,
    };
    let (whole, fraction) = match number.split_once('.') {
        Some((_, "")) => return None,
        Some((whole, fraction)) => (whole, fraction),
        None => (number, ""),
    };
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let digits: u128 = whole.parse().ok()?;
    let fraction: u128 = match fraction {
        "" => 0,
        _ => fraction.parse().ok()?,
    };
    let scaled = digits.checked_mul(scale)?.checked_add(fraction)?;
    let product = scaled.checked_mul(u128::from(factor))?;
    (product % scale == 0).then_some(())?;
    u64::try_from(product / scale).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed() {
        for text in [
            "1GB",
            "1G",
            "1GiB",
            "1gb",
            " 1 GB ",
            "1024m",
            "1073741824",
            "1073741824 bytes",
            "01g",
        ] {
            assert_eq!(bytes(text), Some(1 << 30), "{text}");
        }
        assert_eq!(bytes("512k"), Some(512 << 10));
        assert_eq!(bytes("1.5k"), Some(1536));
        for text in [
            "",
            "GB",
            "-1",
            "1.",
            ".5k",
            "1.3k",
            "1 G B",
            "1x",
            "1,5k",
            "0x10",
            "1e3",
            "99999999999999999999",
            "16777216t",
            "1..5k",
            "٣",
        ] {
            assert_eq!(bytes(text), None, "{text}");
        }
    }

    #[test]
    fn durations_are_parsed() {
        for text in [
            "7 days",
            "7d",
            "1w",
            "1 week",
            "168h",
            "168 Hours",
            "604800000",
            "604800s",
            "10080 min",
        ] {
            assert_eq!(duration(text), Some(Duration::from_secs(604_800)), "{text}");
        }
        assert_eq!(duration("100us"), Some(Duration::from_micros(100)));
        assert_eq!(duration("1.5s"), Some(Duration::from_millis(1500)));
        assert_eq!(duration("7 dayz"), None);
    }

    #[test]
    fn booleans_are_parsed() {
        for text in ["true", "True", "TRUE", " yes", "on"] {
            assert_eq!(boolean(text), Some(true), "{text}");
        }
        for text in ["false", "False", "no", "Off"] {
            assert_eq!(boolean(text), Some(false), "{text}");
        }
        for text in ["", "1", "0", "t", "wahr"] {
            assert_eq!(boolean(text), None, "{text}");
        }
    }
}
