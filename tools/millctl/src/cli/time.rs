//! Parses times (Unix milliseconds, RFC 3339, or relative such as "2 hours ago") and durations,
//! which use the units of the broker's settings ([`millrace_model::spelling`]).
//!
//! Ambiguous input, such as a date without a time zone, is rejected with suggested spellings. Leap
//! seconds are rejected because Unix time has none. Years range from 1970 to 9999.

use std::time::{Duration, SystemTime};

use millrace_model::{Timestamp, spelling};
use time::{Date, Month, OffsetDateTime};

const SECOND_MS: i64 = 1_000;
const DAY_SECONDS: i64 = 86_400;

/// Numbers that are probably Unix seconds, as from `date +%s`: 2001 to 2286 as seconds, but early
/// 1970 as milliseconds.
const LIKELY_UNIX_SECONDS: std::ops::Range<i64> = 1_000_000_000..10_000_000_000;

/// The maximum timeout: one day.
const MAX_TIMEOUT: Duration = Duration::from_secs(86_400);

/// Parses a time: `1730000000000`, `2026-11-22T13:29:15Z`, `2026-11-22T14:29:15.250+01:00` or
/// `2 hours ago`.
///
/// # Errors
/// A message that describes the problem.
pub fn parse_timestamp(text: &str) -> Result<Timestamp, String> {
    timestamp_at(text.trim(), now_ms())
}

fn timestamp_at(text: &str, now: i64) -> Result<Timestamp, String> {
    if !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) {
        let ms = text
            .parse::<i64>()
            .map_err(|_| format!("'{text}' is too far in the future"))?;
        if LIKELY_UNIX_SECONDS.contains(&ms) {
            return Err(format!(
                "'{text}' looks like seconds since 1970; times are in milliseconds: {text}000"
            ));
        }
        return Ok(Timestamp(ms));
    }
    if let Some(ms) = rfc3339(text).or_else(|| parse_relative(text, now)) {
        return Ok(Timestamp(ms));
    }
    let day = match text.to_ascii_lowercase().as_str() {
        "today" => Some(date_of(now)),
        "yesterday" => Some(date_of(now - DAY_SECONDS * SECOND_MS)),
        date => days(date).map(|_| date.to_owned()),
    };
    Err(match day {
        Some(day) => format!(
            "'{text}' is a whole day; write {day}T00:00:00Z for its start in UTC, or a relative \
             time such as '24 hours ago'"
        ),
        None if rfc3339(&format!("{text}Z")).is_some() => {
            format!("'{text}' has no time zone; write {text}Z for UTC, or {text}+02:00")
        }
        None => format!(
            "'{text}' is not a valid time; use a form such as 2026-11-22T13:29:15Z or '2 hours \
             ago', or milliseconds since 1970"
        ),
    })
}

/// Parses a relative time such as `2 hours ago` or `90m ago`.
fn parse_relative(text: &str, now: i64) -> Option<i64> {
    let length = text.to_ascii_lowercase();
    let length = length.strip_suffix("ago")?.trim_end();
    let ms = parse_duration_ms(length).ok()?;
    now.checked_sub(ms).filter(|ms| *ms >= 0)
}

/// Parses a duration that defaults to seconds: `30`, `500ms`, `5m`.
///
/// # Errors
/// A message that describes the problem.
pub fn parse_seconds(text: &str) -> Result<Duration, String> {
    let has_unit = text.trim_end().ends_with(|c: char| !c.is_ascii_digit());
    let with_unit = match has_unit {
        true => text.to_owned(),
        false => format!("{text}s"),
    };
    let time = spelling::duration(&with_unit).ok_or_else(|| {
        format!("'{text}' is not a valid duration; use seconds, or a unit as in 500ms, 30s or 5m")
    })?;
    match time >= Duration::from_millis(1) && time <= MAX_TIMEOUT {
        true => Ok(time),
        false => Err("expected a duration from 1ms to 1d".to_owned()),
    }
}

/// Parses a duration that defaults to milliseconds: `5`, `1s`.
///
/// # Errors
/// A message that describes the problem.
pub fn parse_milliseconds(text: &str) -> Result<Duration, String> {
    spelling::duration(text).filter(|time| *time <= MAX_TIMEOUT).ok_or_else(|| {
        format!("'{text}' is not a duration of at most one day; use milliseconds, or a unit as in 500ms or 5s")
    })
}

/// Parses a duration into milliseconds: `90s`, `1d12h`, `2 hours`, or `PT1H30M` (ISO 8601 without
/// years, months and weeks).
///
/// # Errors
/// A message that describes the problem.
pub fn parse_duration_ms(text: &str) -> Result<i64, String> {
    let seconds = match text.strip_prefix('P') {
        None => seconds_of(text, "dhms"),
        Some(iso) => match iso.split_once('T') {
            None => seconds_of(&iso.to_ascii_lowercase(), "d"),
            Some(("", time)) => seconds_of(&time.to_ascii_lowercase(), "hms"),
            Some((days, time)) => seconds_of(&days.to_ascii_lowercase(), "d")
                .zip(seconds_of(&time.to_ascii_lowercase(), "hms"))
                .and_then(|(days, time)| days.checked_add(time)),
        },
    };
    let has_unit = text.ends_with(|c: char| c.is_ascii_alphabetic());
    let parse_period = || {
        let period = spelling::duration(text).filter(|_| has_unit)?;
        i64::try_from(period.as_millis()).ok()
    };
    seconds
        .and_then(|seconds| seconds.checked_mul(SECOND_MS))
        .or_else(parse_period)
        .ok_or_else(|| {
            format!(
                "'{text}' is not a valid duration; use a form such as 90s, 15m, 1d12h or PT1H30M"
            )
        })
}

/// Sums numbers with units into seconds. Each of `units` may appear at most once, in that order.
fn seconds_of(text: &str, units: &str) -> Option<i64> {
    let (mut rest, mut units, mut sum) = (text, units, 0_i64);
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
        let unit = after.chars().next()?;
        units = &units[units.find(unit)? + unit.len_utf8()..];
        let seconds = match unit {
            'd' => DAY_SECONDS,
            'h' => 3_600,
            'm' => 60,
            _ => 1,
        };
        let seconds = number.parse::<i64>().ok()?.checked_mul(seconds)?;
        sum = sum.checked_add(seconds)?;
        rest = &after[unit.len_utf8()..];
    }
    Some(sum)
}

/// Returns the current time in milliseconds since the Unix epoch.
#[must_use]
pub fn now_ms() -> i64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.ok()
        .and_then(|since| i64::try_from(since.as_millis()).ok())
        .unwrap_or(0)
}

fn rfc3339(text: &str) -> Option<i64> {
    let (date, rest) = text.split_once(['T', 't', ' '])?;
    let zone_at = rest.find(['Z', 'z', '+', '-'])?;
    let (clock, zone) = rest.split_at(zone_at);
    let seconds = days(date)? * DAY_SECONDS - zone_seconds(zone)?;
    let (clock, fraction_ms) = match clock.split_once('.') {
        Some((clock, fraction)) => (clock, fraction_ms(fraction)?),
        None => (clock, 0),
    };
    let [hour, minute, second] = fields::<3>(clock, ':', &[2, 2, 2])?;
    let valid = hour < 24 && minute < 60 && second < 60;
    let ms = (seconds + hour * 3_600 + minute * 60 + second) * SECOND_MS + fraction_ms;
    (valid && ms >= 0).then_some(ms)
}

/// Converts a date such as `2026-11-22` to days since the Unix epoch. Earlier dates are rejected.
fn days(date: &str) -> Option<i64> {
    let [year, month, day] = fields::<3>(date, '-', &[4, 2, 2])?;
    let year = i32::try_from(year).ok().filter(|year| *year >= 1970)?;
    let month = Month::try_from(u8::try_from(month).ok()?).ok()?;
    let date = Date::from_calendar_date(year, month, u8::try_from(day).ok()?).ok()?;
    Some(date.midnight().assume_utc().unix_timestamp() / DAY_SECONDS)
}

/// Formats the UTC date of a time after 1970 as `2026-11-22`.
pub(super) fn date_of(ms: i64) -> String {
    utc(ms.max(0)).chars().take_while(|c| *c != ' ').collect()
}

/// Formats any time as `2026-11-22 13:29:15Z`.
pub(super) fn utc(ms: i64) -> String {
    // Records can have any timestamp, but `time` supports only four-digit years. The calendar
    // repeats every 400 years.
    const CYCLE_SECONDS: i64 = 146_097 * DAY_SECONDS;
    let seconds = ms.div_euclid(SECOND_MS);
    let at = OffsetDateTime::from_unix_timestamp(seconds.rem_euclid(CYCLE_SECONDS))
        .expect("the year is between 1970 and 2370");
    let year = i64::from(at.year()) + 400 * seconds.div_euclid(CYCLE_SECONDS);
    let (month, day) = (u8::from(at.month()), at.day());
    let (hour, minute, second) = at.to_hms();
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}Z")
}

fn zone_seconds(zone: &str) -> Option<i64> {
    let sign = match zone.as_bytes().first()? {
        b'Z' | b'z' => return (zone.len() == 1).then_some(0),
        b'+' => 1,
        _ => -1,
    };
    let [hours, minutes] = fields::<2>(&zone[1..], ':', &[2, 2])?;
    (hours < 24 && minutes < 60).then_some(sign * (hours * 3_600 + minutes * 60))
}

fn fraction_ms(fraction: &str) -> Option<i64> {
    if fraction.is_empty() || !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let digits = fraction.bytes().chain(std::iter::repeat(b'0')).take(3);
    Some(digits.fold(0, |ms, digit| ms * 10 + i64::from(digit - b'0')))
}

/// Parses exactly `N` numbers with exactly these widths.
fn fields<const N: usize>(text: &str, separator: char, widths: &[usize; N]) -> Option<[i64; N]> {
    let mut parts = text.split(separator);
    let mut numbers = [0; N];
    for (number, width) in numbers.iter_mut().zip(widths) {
        let part = parts.next().filter(|part| part.len() == *width)?;
        let digits = part.bytes().all(|b| b.is_ascii_digit());
        *number = digits.then(|| part.parse().ok()).flatten()?;
    }
    parts.next().is_none().then_some(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn milliseconds_and_rfc_3339_are_parsed() {
        let cases = [
            ("0", 0),
            ("1700000000123", 1_700_000_000_123),
            ("1970-01-01T00:00:00Z", 0),
            ("2000-02-29T12:00:00Z", 951_825_600_000),
            ("2023-11-14T22:13:20.1239Z", 1_700_000_000_123),
            ("2023-11-15T00:13:20+02:00", 1_700_000_000_000),
            ("2023-11-14 22:13:20.5-00:00", 1_700_000_000_500),
            ("9999-12-31T23:59:59z", 253_402_300_799_000),
        ];
        for (text, ms) in cases {
            assert_eq!(parse_timestamp(text), Ok(Timestamp(ms)), "{text}");
        }
    }

    #[test]
    fn durations_are_parsed() {
        let cases = [
            ("0s", 0),
            ("90s", 90_000),
            ("15m", 900_000),
            ("1d12h", 129_600_000),
            ("PT1H30M", 5_400_000),
            ("2 hours", 7_200_000),
            ("7 days", 604_800_000),
            ("1.5h", 5_400_000),
            ("P1D", 86_400_000),
            ("P1DT1S", 86_401_000),
        ];
        for (text, ms) in cases {
            assert_eq!(parse_duration_ms(text), Ok(ms), "{text}");
        }
        let invalid = [
            "",
            "5",
            "s",
            "1m1h",
            "1s1s",
            "-1s",
            "P",
            "PT",
            "P1M",
            "P1DT",
            "PT1D",
            "99999999999999999999s",
            "9223372036854775807d",
            "1\u{e9}",
        ];
        for text in invalid {
            assert!(parse_duration_ms(text).is_err(), "{text}");
        }
    }

    #[test]
    fn relative_times_and_dates_are_parsed_or_rejected() {
        let now = 1_700_000_000_000;
        let at = |text: &str| timestamp_at(text, now);
        assert_eq!(at("2 hours ago"), Ok(Timestamp(now - 7_200_000)));
        assert_eq!(at("90m ago"), Ok(Timestamp(now - 5_400_000)));
        assert_eq!(at("1d12h ago"), Ok(Timestamp(now - 129_600_000)));
        for (text, part) in [
            ("yesterday", "2023-11-13T00:00:00Z"),
            ("today", "2023-11-14T00:00:00Z"),
            ("2023-02-28", "2023-02-28T00:00:00Z"),
            ("2023-11-14T22:13:20", "2023-11-14T22:13:20Z"),
            ("soon", "2 hours ago"),
            ("5 ago", "2 hours ago"),
            ("1700000000", "1700000000000"),
        ] {
            let error = at(text).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn dates_match_the_calendar() {
        for date in [
            "1970-01-01",
            "1999-12-31",
            "2000-02-29",
            "2024-03-01",
            "9999-12-31",
        ] {
            let ms = days(date).unwrap() * DAY_SECONDS * SECOND_MS;
            assert_eq!(date_of(ms), date);
            assert_eq!(date_of(ms + DAY_SECONDS * SECOND_MS - 1), date);
        }
    }

    #[test]
    fn extreme_timestamps_are_formatted() {
        assert_eq!(utc(-1), "1969-12-31 23:59:59Z");
        assert_eq!(utc(i64::MAX), "292278994-08-17 07:12:55Z");
        assert_eq!(utc(i64::MIN), "-292275055-05-16 16:47:04Z");
    }

    #[test]
    fn durations_use_the_unit_of_their_option() {
        assert_eq!(parse_seconds("30"), Ok(Duration::from_secs(30)));
        assert_eq!(parse_seconds("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_seconds("5 min"), Ok(Duration::from_secs(300)));
        assert_eq!(parse_milliseconds("5"), Ok(Duration::from_millis(5)));
        assert_eq!(parse_milliseconds("1s"), Ok(Duration::from_secs(1)));
        for text in ["", "0", "2d", "x", "-1", "s"] {
            assert!(parse_seconds(text).is_err(), "{text}");
        }
        for text in ["", "2d", "x", "-1"] {
            assert!(parse_milliseconds(text).is_err(), "{text}");
        }
    }

    #[test]
    fn invalid_times_are_rejected() {
        let cases = [
            "",
            "-1",
            "yesterday",
            "2023-11-14",
            "2023-11-14T22:13:20",
            "2023-02-29T00:00:00Z",
            "2023-13-01T00:00:00Z",
            "2023-11-14T24:00:00Z",
            "2023-11-14T22:13:60Z",
            "2023-11-14T22:13:20.Z",
            "2023-11-14T22:13:20Z0",
            "2023-11-14T22:13:20+1:00",
            "1969-12-31T23:59:59Z",
            "99999999999999999999",
            "+023-11-14T22:13:20Z",
        ];
        for text in cases {
            assert!(parse_timestamp(text).is_err(), "{text}");
        }
    }
}
