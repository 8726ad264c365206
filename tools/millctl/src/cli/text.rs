//! Converts lines of text to keys and values. It strips artifacts of editors, and reports likely
//! mistakes with their line numbers.

use bytes::Bytes;
use millrace_console::summaries::pluralize;

use super::exit::{Exit, Failure};
use super::lines::{Block, strip_carriage_return};

/// The format of the input lines.
#[derive(Clone, Debug)]
pub(super) struct LineFormat {
    /// The separator between key and value.
    pub(super) separator: Option<String>,
    /// Whether carriage returns are kept.
    pub(super) keeps_carriage_returns: bool,
    /// Whether the lines are binary data.
    pub(super) is_binary: bool,
}

/// Parses lines in order.
#[derive(Debug)]
pub(super) struct TextLines {
    format: LineFormat,
    has_warned: bool,
    /// The number of blank lines that became records.
    blank_records: u64,
    /// The number of the first line in the current run of blank, keyless lines.
    first_blank_line: Option<u64>,
}

/// The key, if lines have keys, and the value.
type KeyValue = (Option<Bytes>, Bytes);

impl TextLines {
    pub(super) fn new(format: LineFormat) -> Self {
        Self {
            format,
            has_warned: false,
            blank_records: 0,
            first_blank_line: None,
        }
    }

    /// Checks a block before it is parsed. Returns a warning, at most once, for input that is sent
    /// but may be a mistake.
    pub(super) fn check(&mut self, block: &Block) -> Result<Option<String>, Failure> {
        let LineFormat {
            keeps_carriage_returns,
            is_binary,
            ..
        } = self.format;
        if is_binary {
            return Ok(None);
        }
        let is_one_line = block.first_line == 1 && !block.bytes.contains(&b'\n');
        if is_one_line
            && !keeps_carriage_returns
            && strip_carriage_return(block.bytes.clone()).contains(&b'\r')
        {
            let message = "the input has carriage returns but no newline; pipe it through `tr '\\r' '\\n'` to \
                 split it into lines, or use --keep-cr to send one record";
            return Err(at_line(1, Failure::new(Exit::Other, message)));
        }
        if self.has_warned || str::from_utf8(&block.bytes).is_ok() {
            return Ok(None);
        }
        self.has_warned = true;
        let invalid_line = block
            .lines()
            .find(|(_, line)| str::from_utf8(line).is_err());
        let line = invalid_line.map_or(block.first_line, |(line, _)| line);
        Ok(Some(format!(
            "line {line} is not valid UTF-8 and is sent unchanged; convert text with --encoding \
             windows-1252 or `iconv`, or use --binary for binary data"
        )))
    }

    /// Returns a warning if blank lines have become records.
    pub(super) fn blank_warning(&self) -> Option<String> {
        let count = pluralize(self.blank_records, "blank line");
        (self.blank_records > 0)
            .then(|| format!("the records include {count}; `grep '\\S'` removes such lines"))
    }

    /// Returns a line's key and value.
    ///
    /// With a key separator, blank lines are skipped at the end of the input, where editors leave
    /// them, and are an error elsewhere. Without a separator, a blank line is an empty value.
    pub(super) fn read(&mut self, line: u64, bytes: Bytes) -> Result<Option<KeyValue>, Failure> {
        let bytes = match self.format.is_binary || self.format.keeps_carriage_returns {
            true => bytes,
            false => strip_carriage_return(bytes),
        };
        let Some(separator) = &self.format.separator else {
            self.blank_records +=
                u64::from(!self.format.is_binary && bytes.trim_ascii().is_empty());
            return Ok(Some((None, bytes)));
        };
        let split = split_key(&bytes, separator.as_bytes());
        if split.is_none() && !self.format.is_binary && bytes.trim_ascii().is_empty() {
            self.first_blank_line.get_or_insert(line);
            return Ok(None);
        }
        match (self.first_blank_line, split) {
            (None, Some((key, value))) => Ok(Some((Some(key), value))),
            (None, None) => Err(missing_key_failure(line, separator, &bytes)),
            (Some(blank), _) => Err(missing_key_failure(blank, separator, b"")),
        }
    }
}

fn split_key(line: &Bytes, separator: &[u8]) -> Option<(Bytes, Bytes)> {
    let at = memchr::memmem::find(line, separator)?;
    Some((line.slice(..at), line.slice(at + separator.len()..)))
}

fn missing_key_failure(line: u64, separator: &str, bytes: &[u8]) -> Failure {
    let mut message = format!("the line has no key separator '{separator}'");
    if separator == "\\t" && bytes.contains(&b'\t') {
        message += ", which is a backslash followed by t; in most shells, write a tab as $'\\t'";
    }
    at_line(line, Failure::new(Exit::Other, message))
}

/// Prefixes a failure's message with a line number.
pub(super) fn at_line(line: u64, failure: Failure) -> Failure {
    Failure::new(failure.exit, format!("line {line}: {}", failure.message))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    fn lines(separator: Option<&str>) -> TextLines {
        TextLines::new(LineFormat {
            separator: separator.map(str::to_owned),
            keeps_carriage_returns: false,
            is_binary: false,
        })
    }

    fn block(bytes: &'static [u8]) -> Block {
        Block {
            first_line: 1,
            bytes: Bytes::from_static(bytes),
        }
    }

    #[test]
    fn a_line_is_split_at_the_first_separator() {
        let split = |line: &'static str, separator: &str| {
            split_key(&Bytes::from_static(line.as_bytes()), separator.as_bytes())
        };
        let pair = |key: &'static str, value: &'static str| Some((key.into(), value.into()));
        assert_eq!(split("k:v:w", ":"), pair("k", "v:w"));
        assert_eq!(split("::v", "::"), pair("", "v"));
        assert_eq!(split("k\t", "\t"), pair("k", ""));
        assert_eq!(split("kv", ":"), None);
    }

    #[test]
    fn blank_lines_may_end_a_file_of_keys() {
        let mut text = lines(Some(":"));
        let pair = Some((Some("k".into()), "v".into()));
        assert_eq!(text.read(1, "k:v\r".into()).unwrap(), pair);
        assert_eq!(text.read(2, "".into()).unwrap(), None);
        assert_eq!(text.read(3, " \r".into()).unwrap(), None);
        let error = text.read(4, "k:v".into()).unwrap_err();
        assert!(error.message.starts_with("line 2: "), "{error}");
        assert_eq!(
            lines(None).read(1, "\r".into()).unwrap(),
            Some((None, "".into()))
        );
        assert!(
            lines(Some("\\t"))
                .read(1, "k\tv".into())
                .unwrap_err()
                .message
                .contains("$'\\t'")
        );
    }

    #[test]
    fn suspicious_input_is_reported_once_or_rejected() {
        let mut text = lines(None);
        assert_eq!(text.check(&block(b"a\r\nb\r")).unwrap(), None);
        let warning = text.check(&block(b"a\nGr\xf6\xdfe\n")).unwrap().unwrap();
        assert!(warning.starts_with("line 2 "), "{warning}");
        assert_eq!(text.check(&block(b"\xff\n")).unwrap(), None);
        assert_eq!(text.check(&block(b"a\r")).unwrap(), None);
        assert!(text.check(&block(b"a\rb\r")).is_err());
        text.format.is_binary = true;
        assert_eq!(text.check(&block(b"a\rb\r")).unwrap(), None);
    }
}
