//! The query parser.

use super::json::Step;
use super::{Comparison, MAX_LEN, MAX_TERMS, Predicate, Query, SyntaxError, Term};

/// Size units, longest first.
const UNITS: [(&str, u64); 9] = [
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("k", 1_000),
    ("m", 1_000_000),
    ("b", 1),
];

/// Comparison operators. An operator precedes any other that is its prefix.
const COMPARISONS: [(&str, Comparison); 8] = [
    ("!=", Comparison::NotEqual),
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::GreaterOrEqual),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
    ("=", Comparison::Equal),
    (":", Comparison::Equal),
    ("~", Comparison::Contains),
];

/// The input text and the current position.
struct Reader<'a> {
    text: &'a str,
    at: usize,
}

pub(super) fn parse(text: &str) -> Result<Query, SyntaxError> {
    let mut reader = Reader { text, at: 0 };
    if text.len() > MAX_LEN {
        return Err(reader.syntax_error(0, format!("a query has at most {MAX_LEN} bytes")));
    }
    let (mut terms, mut has_newer_syntax) = (Vec::<Term>::new(), false);
    let mut parenthesis = None;
    loop {
        reader.skip_spaces();
        if reader.rest().is_empty() {
            if let Some(at) = parenthesis.filter(|_| terms.iter().any(|it| it.starts_alternative)) {
                return Err(reader.syntax_error(
                    at,
                    "parentheses are not supported; repeat the common terms on both sides of `or`",
                ));
            }
            let text = text.to_owned();
            return Ok(Query {
                terms,
                text,
                has_newer_syntax,
            });
        }
        if terms.len() == MAX_TERMS {
            let message = format!("a query has at most {MAX_TERMS} words");
            return Err(reader.syntax_error(reader.at, message));
        }
        let is_or = !terms.is_empty() && reader.conjunction("or");
        let is_and = !terms.is_empty() && !is_or && reader.conjunction("and");
        if reader.rest().trim_start_matches('-').starts_with('(') {
            parenthesis.get_or_insert(reader.at);
        }
        let term = reader.term(is_or)?;
        has_newer_syntax |= is_or || is_and || matches!(term.predicate, Predicate::Offset(..));
        terms.push(term);
    }
}

impl<'a> Reader<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn skip_spaces(&mut self) {
        let rest = self.rest();
        self.at += rest.len() - rest.trim_start().len();
    }

    fn skip(&mut self, prefix: &str) -> bool {
        let is_present = self.rest().starts_with(prefix);
        self.at += if is_present { prefix.len() } else { 0 };
        is_present
    }

    fn syntax_error(&self, at: usize, message: impl Into<String>) -> SyntaxError {
        SyntaxError {
            at: self.text[..at].encode_utf16().count(),
            message: message.into(),
        }
    }

    /// Skips `word`, in any case, if another term follows it.
    fn conjunction(&mut self, word: &str) -> bool {
        let mut words = self.rest().split_whitespace();
        let is_present =
            words.next().is_some_and(|it| it.eq_ignore_ascii_case(word)) && words.next().is_some();
        if is_present {
            self.at += word.len();
            self.skip_spaces();
        }
        is_present
    }

    fn term(&mut self, starts_alternative: bool) -> Result<Term, SyntaxError> {
        let begin = self.at;
        let is_negated = self.skip("-");
        if is_negated && self.rest().starts_with(|c: char| c.is_whitespace())
            || self.rest().is_empty()
        {
            return Err(self.syntax_error(begin, "`-` must be followed by the term to exclude"));
        }
        let predicate = self.predicate()?;
        Ok(Term {
            starts_alternative,
            is_negated,
            predicate,
        })
    }

    fn predicate(&mut self) -> Result<Predicate, SyntaxError> {
        if self.rest().starts_with('"') {
            return self.quoted_string().map(Predicate::Anywhere);
        }
        let begin = self.at;
        let name = self.take_while(|c| !is_end_of_name(c));
        let after_name = self.rest().chars().next();
        match name {
            "value" if matches!(after_name, Some('.' | '[')) => {
                let path = self.path()?;
                let (comparison, text) = self.comparison_and_operand(begin, "value")?;
                return Ok(Predicate::Value(path, comparison, text));
            }
            "header" if after_name == Some('.') => {
                self.skip(".");
                let name = match self.rest().starts_with('"') {
                    true => self.quoted_string()?,
                    false => {
                        let is_end = |c: char| c.is_whitespace() || "=!<>~:".contains(c);
                        self.take_while(|c| !is_end(c)).to_owned()
                    }
                };
                if name.is_empty() {
                    return Err(
                        self.syntax_error(begin, "expected a header name: header.source=web")
                    );
                }
                let (comparison, text) = self.comparison_and_operand(begin, "header")?;
                return Ok(Predicate::Header(name, comparison, text));
            }
            _ => {}
        }
        if !["key", "value", "partition", "offset", "size"].contains(&name)
            || self.comparison().is_none()
        {
            return self.word(begin);
        }
        let (comparison, text) = self.comparison_and_operand(begin, name)?;
        let parse_integer = |text: &str| text.parse::<u64>().ok();
        match name {
            "key" => Ok(Predicate::Key(comparison, text)),
            "value" => Ok(Predicate::Value(Vec::new(), comparison, text)),
            _ if comparison == Comparison::Contains => Err(self.syntax_error(
                begin,
                format!("{name} is a number and does not support `~`"),
            )),
            "partition" => match parse_integer(&text) {
                Some(number) => Ok(Predicate::Partition(comparison, number)),
                None => Err(self.syntax_error(begin, "a partition is a number: partition:3")),
            },
            "offset" => match parse_integer(&text) {
                Some(number) => Ok(Predicate::Offset(comparison, number)),
                None => Err(self.syntax_error(begin, "an offset is a number: offset>5")),
            },
            _ => match size(&text) {
                Some(size) => Ok(Predicate::Size(comparison, size)),
                None => Err(self.syntax_error(begin, "a size is a number of bytes: size>1MB")),
            },
        }
    }

    /// Parses a bare word: `null` or literal text.
    fn word(&mut self, begin: usize) -> Result<Predicate, SyntaxError> {
        self.at = begin;
        let word = self.take_while(|c| !c.is_whitespace());
        match word {
            "null" => Ok(Predicate::Null),
            word => Ok(Predicate::Anywhere(word.to_owned())),
        }
    }

    fn comparison(&self) -> Option<(&'static str, Comparison)> {
        let mut operators = COMPARISONS.into_iter();
        operators.find(|(operator, _)| self.rest().starts_with(operator))
    }

    fn comparison_and_operand(
        &mut self,
        begin: usize,
        subject: &str,
    ) -> Result<(Comparison, String), SyntaxError> {
        let Some((operator, comparison)) = self.comparison() else {
            let message =
                format!("expected an operator after {subject}: one of : = != < > <= >= ~");
            return Err(self.syntax_error(self.at, message));
        };
        self.skip(operator);
        if self.rest().starts_with('"') {
            return Ok((comparison, self.quoted_string()?));
        }
        match self.take_while(|c| !c.is_whitespace()) {
            "" => Err(self.syntax_error(
                begin,
                format!("expected a value to compare the {subject} with"),
            )),
            text => Ok((comparison, text.to_owned())),
        }
    }

    fn path(&mut self) -> Result<Vec<Step>, SyntaxError> {
        let mut steps = Vec::new();
        loop {
            let begin = self.at;
            if self.skip("[") {
                let number = self.take_while(|c| c.is_ascii_digit()).parse();
                let (Ok(number), true) = (number, self.skip("]")) else {
                    return Err(self.syntax_error(begin, "expected an array index: value.items[0]"));
                };
                steps.push(Step::Index(number));
            } else if self.skip(".") {
                let name = match self.rest().starts_with('"') {
                    true => self.quoted_string()?,
                    false => self.take_while(|c| !is_end_of_name(c)).to_owned(),
                };
                if name.is_empty() {
                    return Err(self.syntax_error(
                        begin,
                        "expected a field name after the dot: value.total>100",
                    ));
                }
                steps.push(Step::Name(name));
            } else {
                return Ok(steps);
            }
        }
    }

    /// Parses a quoted string, in which `\"` and `\\` are escapes.
    fn quoted_string(&mut self) -> Result<String, SyntaxError> {
        let begin = self.at;
        self.skip("\"");
        let mut text = String::new();
        let mut chars = self.rest().char_indices();
        while let Some((at, character)) = chars.next() {
            match character {
                '"' if text.is_empty() => {
                    return Err(self.syntax_error(begin, "the quoted text is empty"));
                }
                '"' => {
                    self.at += at + 1;
                    return Ok(text);
                }
                '\\' => text.extend(chars.next().map(|(_, character)| character)),
                character => text.push(character),
            }
        }
        Err(self.syntax_error(begin, "the quotation mark is not closed"))
    }

    fn take_while(&mut self, is_part: impl Fn(char) -> bool) -> &'a str {
        let rest = self.rest();
        let end = rest.find(|c| !is_part(c)).unwrap_or(rest.len());
        self.at += end;
        &rest[..end]
    }
}

/// Returns whether `c` ends an unquoted name.
fn is_end_of_name(c: char) -> bool {
    c.is_whitespace() || "=!<>~:.[]\"".contains(c)
}

/// Parses a size in bytes, with an optional unit.
fn size(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let unit = UNITS.iter().find(|(unit, _)| text.ends_with(unit));
    let (number, factor) = match unit {
        Some((unit, factor)) => (&text[..text.len() - unit.len()], *factor),
        None => (text.as_str(), 1),
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole = whole.parse::<u64>().ok()?.checked_mul(factor)?;
    if fraction.is_empty() {
        return Some(whole);
    }
    let scale = 10_u64.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let fraction =
        u128::from(fraction.parse::<u64>().ok()?) * u128::from(factor) / u128::from(scale);
    whole.checked_add(u64::try_from(fraction).ok()?)
}
