//! Parses times: milliseconds since the Unix epoch, RFC 3339, or a duration before now.

use time::{Date, Month, OffsetDateTime};

/// Units of relative times, in milliseconds.
const UNITS: [(&str, i64); 5] = [
    ("ms", 1),
    ("s", 1_000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
];

/// Parses a time into milliseconds since the Unix epoch. Relative times count back from `now`.
///
/// # Errors
/// A user-facing message if the text is not a time.
pub fn parse(text: &str, now: i64) -> Result<i64, String> {
    let parsed = text.parse().ok();
    let parsed = parsed.or_else(|| Some(now.saturating_sub(parse_duration(text)?)));
    parsed.or_else(|| parse_date(text)).ok_or_else(|| {
        format!(
            "`{text}` is not a valid time: use milliseconds since 1970, 2026-12-21T13:22:00Z, or a duration such as 15m"
        )
    })
}

fn parse_duration(text: &str) -> Option<i64> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let (_, millis) = UNITS.iter().find(|(name, _)| *name == unit)?;
    let number: i64 = text[..text.len() - unit.len()].parse().ok()?;
    number.checked_mul(*millis)
}

/// Parses RFC 3339. A space may replace the `T`, and a missing zone means UTC.
fn parse_date(text: &str) -> Option<i64> {
    let (date, time) = text.split_once(['T', 't', ' '])?;
    let mut date = date.split('-');
    let mut part = |min, max| number(date.next()?, min, max);
    let (year, month, day) = (part(1970, 9999)?, part(1, 12)?, part(1, 31)?);
    if date.next().is_some() {
        return None;
    }
    let zone_at = time.find(['Z', 'z', '+', '-']).unwrap_or(time.len());
    let (time, zone) = time.split_at(zone_at);
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let mut clock = time.split(':');
    let (hours, minutes) = (number(clock.next()?, 0, 23)?, number(clock.next()?, 0, 59)?);
    let seconds = clock.next().map_or(Some(0), |text| number(text, 0, 60))?;
    if clock.next().is_some() || !fraction.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let millis: String = fraction.chars().chain("000".chars()).take(3).collect();
    let offset = match zone.split_at_checked(1) {
        None | Some(("Z" | "z", "")) => 0,
        Some((sign, zone)) => {
            let (hours, minutes) = zone.split_once(':')?;
            let minutes = number(hours, 0, 23)? * 60 + number(minutes, 0, 59)?;
            if sign == "-" { -minutes } else { minutes }
        }
    };
    let seconds = ((days(year, month, day)? * 24 + hours) * 60 + minutes - offset) * 60 + seconds;
    Some(seconds * 1_000 + millis.parse::<i64>().ok()?)
}

fn number(text: &str, min: i64, max: i64) -> Option<i64> {
    let is_number = !text.is_empty() && text.bytes().all(|digit| digit.is_ascii_digit());
    let number = is_number.then(|| text.parse().ok()).flatten()?;
    (min..=max).contains(&number).then_some(number)
}

/// Returns the days from 1970-01-01 to a date. A day beyond the end of the month carries over into
/// the next month.
fn days(year: i64, month: i64, day: i64) -> Option<i64> {
    let month = Month::try_from(u8::try_from(month).ok()?).ok()?;
    let first = Date::from_calendar_date(i32::try_from(year).ok()?, month, 1).ok()?;
    Some((first - OffsetDateTime::UNIX_EPOCH.date()).whole_days() + day - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_time_format_is_parsed() {
        let now = 1_000_000_000_000;
        for (text, time) in [
            ("1700000000000", 1_700_000_000_000),
            ("15m", now - 900_000),
            ("250ms", now - 250),
            ("2d", now - 172_800_000),
            ("1970-01-01T00:00:00Z", 0),
            ("2023-11-14T22:13:20Z", 1_700_000_000_000),
            ("2023-11-14 22:13:20.5", 1_700_000_000_500),
            ("2023-11-14T23:13:20.0129+01:00", 1_700_000_000_012),
            ("2023-11-14T22:13Z", 1_699_999_980_000),
            ("2024-02-29T00:00:00Z", 1_709_164_800_000),
            ("2024-02-30T00:00:00Z", 1_709_251_200_000),
        ] {
            assert_eq!(parse(text, now), Ok(time), "{text}");
        }
        for text in [
            "",
            "m",
            "15",
            "1x",
            "2023-13-01T00:00:00Z",
            "2023-11-14",
            "2023-11-14T25:00Z",
            "2023-11-14T22:13:20+1",
            "99999999999999999999d",
            "\u{e9}m",
        ] {
            assert_eq!(parse(text, now).is_ok(), text == "15", "{text}");
        }
    }
}
