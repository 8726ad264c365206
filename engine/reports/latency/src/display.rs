//! Formats values for display.

use std::time::Duration;

use time::OffsetDateTime;

/// Formats 1 / (1 - quantile) as a percentile.
#[must_use]
pub fn percentile(odds: f64) -> String {
    let percent = 100.0 * (1.0 - 1.0 / odds);
    let nines = (odds.log10().floor().max(0.0) as usize).saturating_sub(1);
    let text = format!("{percent:.nines$}");
    match text.contains('.') {
        true => format!("{}%", text.trim_end_matches('0').trim_end_matches('.')),
        false => format!("{text}%"),
    }
}

/// Formats microseconds in the most readable unit.
#[must_use]
pub fn micros(us: f64) -> String {
    let (value, unit) = match us {
        ..1e3 => (us, "\u{b5}s"),
        1e3..1e6 => (us / 1e3, "ms"),
        _ => (us / 1e6, "s"),
    };
    format!("{} {unit}", short(value))
}

/// Formats a number with about three significant digits.
#[must_use]
pub fn short(value: f64) -> String {
    let text = match value.abs() {
        100.0.. => return grouped(value),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    };
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats a whole number with thin spaces as thousands separators.
#[must_use]
pub fn grouped(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut out = String::new();
    for (index, digit) in digits.char_indices() {
        let remaining = digits.len() - index;
        if index > 0 && remaining.is_multiple_of(3) && digit.is_ascii_digit() && !out.ends_with('-')
        {
            out.push('\u{202f}');
        }
        out.push(digit);
    }
    out
}

/// Formats bytes as a number of MiB.
#[must_use]
pub fn mebibytes(bytes: u64) -> String {
    format!("{:.1}", bytes as f64 / f64::from(1 << 20))
}

/// Formats bytes in the most readable unit.
#[must_use]
pub fn size(bytes: f64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB", "PB"];
    let (mut value, mut unit) = (bytes, 0);
    // A value that would round to 1000 moves to the next unit.
    while value >= 999.5 && unit + 1 < units.len() {
        value /= 1000.0;
        unit += 1;
    }
    let digits = usize::from(unit > 0 && value < 9.95);
    format!("{value:.digits$} {}", units[unit])
}

/// Formats seconds using the two largest units.
#[must_use]
pub fn age(seconds: f64) -> String {
    let seconds = seconds.max(0.0) as u64;
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m{:02}s", seconds % 60),
        (0, ..) => format!("{hours}h{minutes:02}m"),
        _ => format!("{days}d{hours:02}h"),
    }
}

/// Makes untrusted text safe for one line of a terminal. Control, invisible and bidirectional
/// characters are escaped, and text beyond `max` characters is truncated.
#[must_use]
pub fn visible(text: &str, max: usize) -> String {
    let mut out = String::new();
    for (at, character) in text.chars().enumerate() {
        let is_invisible = matches!(
            character,
            '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
        );
        match character {
            _ if at == max => {
                out.push('\u{2026}');
                break;
            }
            character if character.is_control() || is_invisible => {
                out.extend(character.escape_default());
            }
            character => out.push(character),
        }
    }
    out
}

/// Formats seconds since the Unix epoch as a UTC date and time.
#[must_use]
pub fn utc(seconds: u64) -> String {
    // `time` ends with the year 9999, but the calendar repeats every 400 years.
    const CYCLE_SECONDS: u64 = 146_097 * 86_400;
    let at = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(seconds % CYCLE_SECONDS);
    let year = u64::from(at.year().unsigned_abs()) + seconds / CYCLE_SECONDS * 400;
    let (month, day) = (u8::from(at.month()), at.day());
    let (hour, minute) = (at.hour(), at.minute());
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}")
}

/// Escapes text for HTML.
#[must_use]
pub fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            other => out.push(other),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_human_readable() {
        assert_eq!(micros(148.2), "148 \u{b5}s");
        assert_eq!(micros(1_480.0), "1.48 ms");
        assert_eq!(micros(2_000_000.0), "2 s");
        assert_eq!(percentile(1.0), "0%");
        assert_eq!(percentile(10.0), "90%");
        assert_eq!(percentile(100.0), "99%");
        assert_eq!(percentile(10_000.0), "99.99%");
        assert_eq!(percentile(2.0), "50%");
        assert_eq!(grouped(1_234_567.0), "1\u{202f}234\u{202f}567");
        assert_eq!(grouped(-123.0), "-123");
        assert_eq!(size(0.0), "0 B");
        assert_eq!(size(999.0), "999 B");
        assert_eq!(size(1_234.0), "1.2 kB");
        assert_eq!(size(999_900.0), "1.0 MB");
        assert_eq!(size(12_345_678.0), "12 MB");
        assert_eq!(age(59.9), "59s");
        assert_eq!(age(61.0), "1m01s");
        assert_eq!(age(3_660.0), "1h01m");
        assert_eq!(age(90_000.0), "1d01h");
        assert_eq!(utc(0), "1970-01-01 00:00");
        assert_eq!(utc(1_709_210_096), "2024-02-29 12:34");
        assert_eq!(utc(253_402_300_800), "10000-01-01 00:00");
    }

    #[test]
    fn untrusted_text_stays_on_one_line() {
        assert_eq!(visible("a b\u{e9}", 9), "a b\u{e9}");
        assert_eq!(visible("a\nb\r\x1b[31m", 99), "a\\nb\\r\\u{1b}[31m");
        assert_eq!(visible("x\u{202e}y\u{2028}", 99), "x\\u{202e}y\\u{2028}");
        assert_eq!(visible("abcdef", 3), "abc\u{2026}");
        assert_eq!(visible("abc", 3), "abc");
    }
}
