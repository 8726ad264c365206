//! Finds a value in JSON without parsing the whole document.
//!
//! The text is scanned once, without recursion or building a tree. Invalid JSON yields no value,
//! and text after the value is not examined.

use std::borrow::Cow;
use std::fmt;

/// One step of a JSON path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The object member with this name.
    Name(String),
    /// The array element at this index.
    Index(usize),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => write!(f, ".{name}"),
            Self::Index(index) => write!(f, "[{index}]"),
        }
    }
}

/// The source text of a JSON value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RawValue<'a>(&'a str);

impl<'a> RawValue<'a> {
    pub(super) fn is_number(&self) -> bool {
        self.0.starts_with(|c: char| c == '-' || c.is_ascii_digit())
    }

    /// Returns the unescaped content of a string, or the source text of any other value.
    pub(super) fn text(&self) -> Cow<'a, str> {
        let inner = self
            .0
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'));
        match inner {
            Some(inner) => unescape(inner),
            None => Cow::Borrowed(self.0),
        }
    }
}

/// Returns the value at `path`.
pub(super) fn find<'a>(json: &'a [u8], path: &[Step]) -> Option<RawValue<'a>> {
    let mut scanner = Scanner { json, at: 0 };
    for step in path {
        match step {
            Step::Name(name) => scanner.enter_member(name)?,
            Step::Index(index) => scanner.enter_element(*index)?,
        }
    }
    scanner.skip_spaces();
    let begin = scanner.at;
    scanner.skip_value()?;
    std::str::from_utf8(&json[begin..scanner.at])
        .ok()
        .map(RawValue)
}

struct Scanner<'a> {
    json: &'a [u8],
    at: usize,
}

impl<'a> Scanner<'a> {
    fn peek(&self) -> Option<u8> {
        self.json.get(self.at).copied()
    }

    fn skip_spaces(&mut self) {
        while self.peek().is_some_and(|byte| byte.is_ascii_whitespace()) {
            self.at += 1;
        }
    }

    /// Skips whitespace, then consumes `byte` if it is next.
    fn take(&mut self, byte: u8) -> bool {
        self.skip_spaces();
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn enter_member(&mut self, name: &str) -> Option<()> {
        if !self.take(b'{') {
            return None;
        }
        loop {
            self.skip_spaces();
            let key = self.string()?;
            if !self.take(b':') {
                return None;
            }
            let is_match = std::str::from_utf8(key).is_ok_and(|key| unescape(key) == name);
            if is_match {
                return Some(());
            }
            self.skip_value()?;
            if !self.take(b',') {
                return None;
            }
        }
    }

    fn enter_element(&mut self, index: usize) -> Option<()> {
        if !self.take(b'[') {
            return None;
        }
        for _ in 0..index {
            self.skip_value()?;
            if !self.take(b',') {
                return None;
            }
        }
        self.skip_spaces();
        (self.peek() != Some(b']')).then_some(())
    }

    /// Consumes a string and returns the raw bytes between its quotes.
    fn string(&mut self) -> Option<&'a [u8]> {
        if self.peek() != Some(b'"') {
            return None;
        }
        let begin = self.at + 1;
        let mut at = begin;
        loop {
            at += memchr::memchr2(b'"', b'\\', self.json.get(at..)?)?;
            if self.json[at] == b'"' {
                self.at = at + 1;
                return Some(&self.json[begin..at]);
            }
            at += 2;
        }
    }

    fn skip_value(&mut self) -> Option<()> {
        self.skip_spaces();
        let mut depth = 0_usize;
        loop {
            match self.peek()? {
                b'"' => drop(self.string()?),
                b'{' | b'[' => {
                    depth += 1;
                    self.at += 1;
                    continue;
                }
                b'}' | b']' => {
                    depth = depth.checked_sub(1)?;
                    self.at += 1;
                }
                b',' | b':' if depth > 0 => {
                    self.at += 1;
                    continue;
                }
                byte if byte.is_ascii_whitespace() => {
                    self.at += 1;
                    continue;
                }
                _ => {
                    let is_end =
                        |byte: &u8| b",:{}[]\"".contains(byte) || byte.is_ascii_whitespace();
                    let rest = &self.json[self.at..];
                    let len = rest.iter().position(is_end).unwrap_or(rest.len());
                    if len == 0 {
                        return None;
                    }
                    self.at += len;
                }
            }
            if depth == 0 {
                return Some(());
            }
        }
    }
}

/// Unescapes a JSON string. An unknown escape yields the escaped character.
fn unescape(text: &str) -> Cow<'_, str> {
    if !text.contains('\\') {
        return Cow::Borrowed(text);
    }
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('\\') {
        plain.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        let Some(escape) = rest.chars().next() else {
            break;
        };
        rest = &rest[escape.len_utf8()..];
        match escape {
            'n' => plain.push('\n'),
            't' => plain.push('\t'),
            'r' => plain.push('\r'),
            'b' => plain.push('\u{8}'),
            'f' => plain.push('\u{c}'),
            'u' => plain.push(unicode_escape(&mut rest)),
            other => plain.push(other),
        }
    }
    plain.push_str(rest);
    Cow::Owned(plain)
}

/// Decodes the four hex digits of a Unicode escape, or of a surrogate pair.
fn unicode_escape(rest: &mut &str) -> char {
    let unit = |rest: &mut &str| {
        let unit = rest
            .get(..4)
            .and_then(|digits| u16::from_str_radix(digits, 16).ok())?;
        *rest = &rest[4..];
        Some(unit)
    };
    let Some(first) = unit(rest) else {
        return char::REPLACEMENT_CHARACTER;
    };
    let mut units = vec![first];
    if (0xd800..0xdc00).contains(&first)
        && let Some(mut after_prefix) = rest.strip_prefix("\\u")
        && let Some(second) = unit(&mut after_prefix)
    {
        units.push(second);
        *rest = after_prefix;
    }
    let mut chars = char::decode_utf16(units);
    let character = chars.next().and_then(Result::ok);
    character.unwrap_or(char::REPLACEMENT_CHARACTER)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> Vec<Step> {
        let steps = text.split('.').filter(|step| !step.is_empty());
        let step = |step: &str| match step.parse() {
            Ok(index) => Step::Index(index),
            Err(_) => Step::Name(step.to_owned()),
        };
        steps.map(step).collect()
    }

    fn text(json: &str, steps: &str) -> Option<String> {
        find(json.as_bytes(), &path(steps)).map(|found| found.text().into_owned())
    }

    #[test]
    fn a_path_selects_its_value() {
        let json = r#" {"a": [1, {"b\n": "x\"}y", "c": -1.5e3}, [2,3]], "d": {"e": null}, "\u00e9": "\ud83d\ude00"} "#;
        for (steps, value) in [
            ("a.0", Some("1")),
            ("a.1.c", Some("-1.5e3")),
            ("a.1.b\n", Some("x\"}y")),
            ("a.2", Some("[2,3]")),
            ("a.2.1", Some("3")),
            ("a.2.2", None),
            ("a.3", None),
            ("d.e", Some("null")),
            ("d", Some("{\"e\": null}")),
            ("e", None),
            ("\u{e9}", Some("\u{1f600}")),
            ("d.e.f", None),
        ] {
            assert_eq!(text(json, steps).as_deref(), value, "{steps}");
        }
    }

    #[test]
    fn invalid_json_has_no_fields() {
        for json in [
            "", "{", "{\"a\"", "{\"a\":", "{\"a\":}", "[", "a", "{a:1}", "{\"b\\", "\u{e9}",
        ] {
            assert_eq!(text(json, "a"), None, "{json}");
            assert_eq!(text(json, "0"), None, "{json}");
        }
        let deep = "[".repeat(1_000_000);
        assert_eq!(text(&deep, "0.0"), None);
    }
}
