//! The value types of settings and their text forms. As in Kafka, a bare number is in the unit of
//! the key's name (bytes or milliseconds). A suffix selects another unit ([`spelling`]).

use std::borrow::Cow;
use std::fmt;
use std::num::{NonZeroU8, NonZeroU32};
use std::path::PathBuf;
use std::time::Duration;

use millrace_model::{ShardCount, spelling};

use crate::cpu_list::Cpus;

/// A description of the valid values, as a phrase that follows "expected". `{port}` is replaced
/// with the key's standard port.
pub(super) type Expected = Cow<'static, str>;

/// The type of a configuration value.
pub(super) trait Setting: Sized {
    /// Whether an invalid value may contain a secret, so that its error must not quote it.
    const MAY_HOLD_SECRET: bool = false;

    /// Parses `text`, which is already trimmed.
    ///
    /// # Errors
    /// The text is invalid. The error describes the valid values.
    fn parse(text: &str) -> Result<Self, Expected>;

    /// Formats the value as Kafka does: sizes in bytes and durations in milliseconds. A duration
    /// that is not a whole number of milliseconds has a unit suffix.
    fn text(&self) -> String;
}

/// A number of bytes: `1048576`, `512k`, `64MiB`, `1 GB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

impl ByteSize {
    /// Returns the size as a `usize`, saturating on overflow.
    #[must_use]
    pub fn as_usize(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}

impl Setting for ByteSize {
    fn parse(text: &str) -> Result<Self, Expected> {
        spelling::bytes(text)
            .map(Self)
            .ok_or("a number of bytes, for example 1048576 or 64MiB".into())
    }

    fn text(&self) -> String {
        self.0.to_string()
    }
}

/// A number of bytes, or `auto` to size by the host's free memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemorySize {
    /// The size follows the free memory.
    Auto,
    /// Like `Auto`, but with a lower minimum imposed by the memory limit.
    AutoWithMinimum(ByteSize),
    /// A fixed size.
    Bytes(ByteSize),
}

impl MemorySize {
    /// The per-shard minimum of each reader cache with `auto`: 32 MiB.
    const MIN_AUTO_BYTES: ByteSize = ByteSize(32 << 20);

    /// Returns the fixed size, or the per-shard minimum for [`MemorySize::Auto`].
    #[must_use]
    pub const fn min_bytes(self) -> ByteSize {
        match self {
            Self::Auto => Self::MIN_AUTO_BYTES,
            Self::AutoWithMinimum(bytes) | Self::Bytes(bytes) => bytes,
        }
    }

    /// Returns whether the size follows the free memory.
    #[must_use]
    pub const fn is_auto(self) -> bool {
        !matches!(self, Self::Bytes(_))
    }
}

impl Setting for MemorySize {
    fn parse(text: &str) -> Result<Self, Expected> {
        if text.eq_ignore_ascii_case("auto") {
            return Ok(Self::Auto);
        }
        let bytes = ByteSize::parse(text).map(Self::Bytes);
        bytes.map_err(|expected| format!("auto, or {expected}").into())
    }

    fn text(&self) -> String {
        match self {
            Self::Auto | Self::AutoWithMinimum(_) => "auto".to_owned(),
            Self::Bytes(bytes) => bytes.text(),
        }
    }
}

/// A duration: `1500` (milliseconds), `100us`, `30s`, `5m`, `2h`, `7 days`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Period(pub Duration);

impl Period {
    /// Returns the period in milliseconds.
    #[must_use]
    pub fn as_millis(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX)
    }
}

impl Setting for Period {
    fn parse(text: &str) -> Result<Self, Expected> {
        spelling::duration(text)
            .map(Self)
            .ok_or("a number of milliseconds, or for example 100us, 30s, 5m, 2h, 7d".into())
    }

    fn text(&self) -> String {
        match self.0.subsec_nanos() % 1_000_000 {
            0 => self.as_millis().to_string(),
            _ => format!("{}us", self.0.as_micros()),
        }
    }
}

/// A duration in whole milliseconds, for topic defaults. It accepts values up to 2^63, which
/// conventionally means "never".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Age(pub u64);

impl Setting for Age {
    fn parse(text: &str) -> Result<Self, Expected> {
        match text.parse() {
            Ok(millis) => Ok(Self(millis)),
            Err(_) => Period::parse(text).map(|period| Self(period.as_millis())),
        }
    }

    fn text(&self) -> String {
        self.0.to_string()
    }
}

/// A duration in whole minutes, at least one: `10080`, `7 days`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Minutes(pub NonZeroU32);

impl Setting for Minutes {
    fn parse(text: &str) -> Result<Self, Expected> {
        const MILLIS_PER_MINUTE: u64 = 60_000;
        let in_units = || {
            let millis = Period::parse(text).ok()?.as_millis();
            let minutes = u32::try_from(millis / MILLIS_PER_MINUTE).ok()?;
            (millis % MILLIS_PER_MINUTE == 0).then_some(minutes)
        };
        let minutes = match text.bytes().all(|byte| byte.is_ascii_digit()) {
            true => text.parse().ok(),
            false => in_units(),
        };
        minutes
            .and_then(NonZeroU32::new)
            .map(Self)
            .ok_or("a number of minutes from 1 to 4294967295, or for example 12h, 7d".into())
    }

    fn text(&self) -> String {
        self.0.to_string()
    }
}

/// A value, or -1 for no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unlimited<T> {
    /// No limit.
    Unlimited,
    /// A finite limit.
    Limit(T),
}

impl<T: Setting> Setting for Unlimited<T> {
    fn parse(text: &str) -> Result<Self, Expected> {
        if text == "-1" {
            Ok(Self::Unlimited)
        } else {
            let limit = T::parse(text).map(Self::Limit);
            limit.map_err(|expected| format!("{expected}, or -1 for no limit").into())
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Unlimited => "-1".to_owned(),
            Self::Limit(limit) => limit.text(),
        }
    }
}

/// A path, or `none`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OptionalPath(pub Option<PathBuf>);

impl Setting for OptionalPath {
    fn parse(text: &str) -> Result<Self, Expected> {
        match text {
            "" => Err("a path, or none".into()),
            _ if is_none(text) => Ok(Self(None)),
            _ => Ok(Self(Some(PathBuf::parse(text)?))),
        }
    }

    fn text(&self) -> String {
        self.0
            .as_ref()
            .map_or_else(|| "none".to_owned(), |path| path.display().to_string())
    }
}

/// An HTTP or HTTPS URL, or `none`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OptionalUrl(pub Option<String>);

impl Setting for OptionalUrl {
    fn parse(text: &str) -> Result<Self, Expected> {
        if is_none(text) {
            return Ok(Self(None));
        }
        let lower = text.to_ascii_lowercase();
        let rest = ["http://", "https://"]
            .iter()
            .find_map(|scheme| lower.strip_prefix(scheme));
        match rest {
            Some(rest) if !rest.is_empty() && !rest.contains(char::is_whitespace) => {
                Ok(Self(Some(text.to_owned())))
            }
            _ => Err("none, or an address that begins with http:// or https://".into()),
        }
    }

    fn text(&self) -> String {
        self.0.clone().unwrap_or_else(|| "none".to_owned())
    }
}

/// The number of shards to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cores {
    /// One for each core that this process may use.
    All,
    /// A fixed number.
    Count(ShardCount),
}

impl Cores {
    /// Returns the number of shards for `available` cores. `All` is capped at 255.
    #[must_use]
    pub fn shards(self, available: usize) -> ShardCount {
        match self {
            Self::Count(count) => count,
            Self::All => u8::try_from(available).map_or(NonZeroU8::MAX, |cores| {
                NonZeroU8::new(cores).unwrap_or(NonZeroU8::MIN)
            }),
        }
    }
}

impl Setting for Cores {
    fn parse(text: &str) -> Result<Self, Expected> {
        match text.parse() {
            Ok(count) => Ok(Self::Count(count)),
            Err(_) if text.eq_ignore_ascii_case("all") => Ok(Self::All),
            Err(_) => Err("a number from 1 to 255, or all; cpu.list chooses the CPUs".into()),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::All => "all".to_owned(),
            Self::Count(count) => count.to_string(),
        }
    }
}

impl Setting for Cpus {
    fn parse(text: &str) -> Result<Self, Expected> {
        let expected = "all, or CPU numbers and ascending ranges, for example 2-5,8";
        Self::from_text(text).ok_or(expected.into())
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

/// The I/O backend of the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Io {
    /// io_uring if available, otherwise the portable runtime.
    Auto,
    /// io_uring. Startup fails if it is unavailable.
    Uring,
    /// epoll, with threads for file I/O.
    Portable,
}

impl Setting for Io {
    fn parse(text: &str) -> Result<Self, Expected> {
        match text.to_ascii_lowercase().as_str() {
            "auto" => Ok(Self::Auto),
            "uring" | "io_uring" => Ok(Self::Uring),
            "portable" => Ok(Self::Portable),
            _ => Err("auto, uring or portable".into()),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Auto => "auto",
            Self::Uring => "uring",
            Self::Portable => "portable",
        }
        .to_owned()
    }
}

/// How files are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskMode {
    /// With O_DIRECT, bypassing the page cache.
    Direct,
    /// Through the page cache: for development on file systems without O_DIRECT.
    Buffered,
}

impl Setting for DiskMode {
    fn parse(text: &str) -> Result<Self, Expected> {
        match text.to_ascii_lowercase().as_str() {
            "direct" => Ok(Self::Direct),
            "buffered" => Ok(Self::Buffered),
            _ => Err("direct or buffered".into()),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Direct => "direct",
            Self::Buffered => "buffered",
        }
        .to_owned()
    }
}

/// Whether the logs of a shard share a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalUse {
    /// Only while the device is short of IOPS for separate writes per log.
    Auto,
    /// Always, for small batches.
    On,
    /// Never.
    Off,
}

impl Setting for JournalUse {
    fn parse(text: &str) -> Result<Self, Expected> {
        match text.to_ascii_lowercase().as_str() {
            "auto" => Ok(Self::Auto),
            "on" => Ok(Self::On),
            "off" => Ok(Self::Off),
            _ => Err("auto, on or off".into()),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Auto => "auto",
            Self::On => "on",
            Self::Off => "off",
        }
        .to_owned()
    }
}

/// The format of the broker's log output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object per line.
    Json,
}

impl Setting for LogFormat {
    fn parse(text: &str) -> Result<Self, Expected> {
        match text.to_ascii_lowercase().as_str() {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err("text or json".into()),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Text => "text",
            Self::Json => "json",
        }
        .to_owned()
    }
}

impl Setting for PathBuf {
    fn parse(text: &str) -> Result<Self, Expected> {
        // In a file or after `=`, no shell expands `~` or `$HOME`, so they would become literal
        // directory names.
        let home = || std::env::home_dir().filter(|home| home.is_absolute());
        match text.strip_prefix('~') {
            _ if text.is_empty() => Err("a path".into()),
            _ if text.starts_with('$') => {
                Err("a path without variables, which are not expanded here".into())
            }
            Some(rest) if rest.is_empty() || rest.starts_with('/') => match home() {
                Some(home) => Ok(home.join(rest.trim_start_matches('/'))),
                None => {
                    Err("an absolute path, because the home directory for `~` is unknown".into())
                }
            },
            _ => Ok(Self::from(text)),
        }
    }

    fn text(&self) -> String {
        self.display().to_string()
    }
}

impl Setting for bool {
    fn parse(text: &str) -> Result<Self, Expected> {
        spelling::boolean(text).ok_or("true or false".into())
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

impl Setting for String {
    fn parse(text: &str) -> Result<Self, Expected> {
        if text.is_empty() {
            Err("a non-empty value".into())
        } else {
            Ok(text.to_owned())
        }
    }

    fn text(&self) -> String {
        self.clone()
    }
}

impl Setting for u32 {
    fn parse(text: &str) -> Result<Self, Expected> {
        text.parse()
            .map_err(|_| "a number from 0 to 4294967295".into())
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

impl Setting for NonZeroU32 {
    fn parse(text: &str) -> Result<Self, Expected> {
        text.parse()
            .map_err(|_| "a number from 1 to 4294967295".into())
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0)
    }
}

/// Returns whether `text` is `none`, ignoring case.
pub(super) fn is_none(text: &str) -> bool {
    text.eq_ignore_ascii_case("none")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn sizes_and_periods_take_units() {
        assert_eq!(ByteSize::parse("1048588"), Ok(ByteSize(1_048_588)));
        assert_eq!(ByteSize::parse("64MiB"), Ok(ByteSize(64 << 20)));
        assert_eq!(MemorySize::parse("Auto"), Ok(MemorySize::Auto));
        assert_eq!(MemorySize::parse("4 GB").unwrap().text(), "4294967296");
        assert_eq!(
            Period::parse("1500"),
            Ok(Period(Duration::from_millis(1500)))
        );
        assert_eq!(
            Period::parse("100us"),
            Ok(Period(Duration::from_micros(100)))
        );
        assert_eq!(
            Period::parse("250ms"),
            Ok(Period(Duration::from_millis(250)))
        );
        assert_eq!(
            Period::parse("7d"),
            Ok(Period(Duration::from_secs(7 * 86_400)))
        );
    }

    #[test]
    fn invalid_numbers_are_rejected() {
        for text in ["", "MiB", "-5", "+5", "1.3MiB", "99999999999999999999"] {
            assert!(ByteSize::parse(text).is_err(), "{text}");
        }
        assert!(
            ByteSize::parse("18446744073709551615TiB").is_err(),
            "overflow"
        );
        assert!(Period::parse("-1").is_err());
        assert_eq!(Unlimited::<Period>::parse("-1"), Ok(Unlimited::Unlimited));
        assert!(Unlimited::<Period>::parse("-2").is_err());
    }

    #[test]
    fn ages_may_be_unlimited_and_minutes_accept_other_units() {
        for text in ["9223372036854775807", "604800000", "100"] {
            assert_eq!(Age::parse(text).unwrap().text(), text);
        }
        assert_eq!(Age::parse("7 days"), Ok(Age(604_800_000)));
        for text in ["10080", "7 days", "168h"] {
            assert_eq!(Minutes::parse(text).unwrap().text(), "10080", "{text}");
        }
        for text in ["", "0", "30s", "-1", "4294967296"] {
            assert!(Minutes::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn keywords_are_case_insensitive() {
        assert_eq!(bool::parse("True"), Ok(true));
        assert_eq!(bool::parse("off"), Ok(false));
        assert_eq!(LogFormat::parse("JSON"), Ok(LogFormat::Json));
        assert_eq!(DiskMode::parse("Buffered"), Ok(DiskMode::Buffered));
        assert_eq!(OptionalPath::parse("None"), Ok(OptionalPath(None)));
        assert_eq!(Cores::parse("ALL"), Ok(Cores::All));
    }

    #[test]
    fn the_core_count_fits_a_connection_id() {
        assert_eq!(Cores::parse("all").unwrap().shards(2).get(), 2);
        assert_eq!(Cores::All.shards(1000).get(), 255);
        assert_eq!(Cores::All.shards(0).get(), 1);
        assert_eq!(Cores::parse("3").unwrap().shards(1).get(), 3);
        assert!(Cores::parse("0").is_err());
        assert!(Cores::parse("256").is_err());
    }
}
