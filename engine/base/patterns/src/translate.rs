//! Translates groups, flags, repetitions and assertions.

use std::collections::BTreeSet;

use crate::PatternError::{self, Syntax, TooComplex};
use crate::cursor::Cursor;
use crate::{Alphabet, MAX_NESTING, class};

/// RE2/J's limit on the bounds of `{n,m}`.
const MAX_REPETITIONS: u32 = 1_000;

const INVALID_GROUP: PatternError = Syntax("invalid or unsupported group");

/// Returns the expression as one group in the syntax of the `regex` crate.
pub(crate) fn translate(expression: &str, alphabet: Alphabet) -> Result<String, PatternError> {
    let mut translator = Translator {
        cursor: Cursor(expression),
        alphabet,
        group_names: BTreeSet::new(),
    };
    let translated = translator.alternatives(Flags::default(), 0)?;
    match translator.cursor.next() {
        None => Ok(translated),
        Some(_) => Err(Syntax("unexpected )")),
    }
}

/// Greediness (`U`) is absent, because it does not change whether a whole text matches.
#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multi_line: bool,
    dot_matches_newline: bool,
}

struct Translator<'a> {
    cursor: Cursor<'a>,
    alphabet: Alphabet,
    group_names: BTreeSet<&'a str>,
}

impl Translator<'_> {
    /// Reads up to the end of a group or of the expression.
    fn alternatives(&mut self, mut flags: Flags, depth: u32) -> Result<String, PatternError> {
        if depth > MAX_NESTING {
            return Err(TooComplex);
        }
        let mut alternatives = vec![self.sequence(&mut flags, depth)?];
        while self.cursor.skip("|") {
            alternatives.push(self.sequence(&mut flags, depth)?);
        }
        Ok(format!("(?:{})", alternatives.join("|")))
    }

    fn sequence(&mut self, flags: &mut Flags, depth: u32) -> Result<String, PatternError> {
        let mut atoms: Vec<String> = Vec::new();
        let mut follows_repetition = false;
        while !self.cursor.0.is_empty() && !self.cursor.0.starts_with(['|', ')']) {
            // RE2/J also counts a literal brace as an operator.
            let is_brace = self.cursor.0.starts_with('{');
            let repetition = self.repetition()?;
            match &repetition {
                Some(_) if follows_repetition => return Err(Syntax("nested repetition operator")),
                Some(operator) => {
                    let missing = Syntax("missing argument to repetition operator");
                    atoms.last_mut().ok_or(missing)?.push_str(operator);
                }
                None => self.push_atoms(flags, depth, &mut atoms)?,
            }
            follows_repetition = is_brace || repetition.is_some();
        }
        Ok(atoms.concat())
    }

    /// Reads a repetition operator, if one comes next. The result is in braces, so that a second
    /// operator after `(?i)` or `\Q\E` repeats the first instead of making it lazy.
    fn repetition(&mut self) -> Result<Option<String>, PatternError> {
        let mut ahead = self.cursor;
        let bounds = match ahead.next() {
            Some('*') => Some((0, None)),
            Some('+') => Some((1, None)),
            Some('?') => Some((0, Some(1))),
            Some('{') => bounds(&mut ahead),
            _ => None,
        };
        let Some((min, max)) = bounds else {
            return Ok(None);
        };
        if !(min..=MAX_REPETITIONS).contains(&max.unwrap_or(min)) {
            return Err(Syntax("invalid repeat count"));
        }
        ahead.skip("?");
        self.cursor = ahead;
        let max = max.map(|max| max.to_string()).unwrap_or_default();
        Ok(Some(format!("{{{min},{max}}}")))
    }

    /// Reads one token. A change of flags has no atom, and a quotation has one for each character.
    fn push_atoms(
        &mut self,
        flags: &mut Flags,
        depth: u32,
        atoms: &mut Vec<String>,
    ) -> Result<(), PatternError> {
        if self.cursor.skip("(") {
            atoms.extend(self.group(flags, depth)?);
        } else if self.cursor.skip(r"\Q") {
            let quoted = self.cursor.until(r"\E");
            let quoted = quoted.unwrap_or_else(|| std::mem::take(&mut self.cursor.0));
            let classes = quoted.chars().map(|it| class::range(it.into(), it.into()));
            atoms.extend(classes.map(|class| self.atom(&class, *flags)));
        } else if let Some(assertion) = self.assertion(*flags) {
            atoms.push(assertion.to_owned());
        } else {
            let class = self.class(*flags)?;
            atoms.push(self.atom(&class, *flags));
        }
        Ok(())
    }

    fn assertion(&mut self, flags: Flags) -> Option<&'static str> {
        let (line_start, line_end) = match flags.is_multi_line {
            true => ("(?m:^)", "(?m:$)"),
            false => ("(?:^)", "(?:$)"),
        };
        let assertions = [
            ("^", line_start),
            ("$", line_end),
            (r"\A", "(?:^)"),
            (r"\z", "(?:$)"),
            (r"\b", r"(?-u:\b)"),
            (r"\B", r"(?-u:\B)"),
        ];
        let found = assertions.iter().find(|(token, _)| self.cursor.skip(token));
        found.map(|(_, translated)| *translated)
    }

    /// Reads a token that matches one character.
    fn class(&mut self, flags: Flags) -> Result<String, PatternError> {
        if let Some(class) = class::escaped(&mut self.cursor)? {
            return Ok(class);
        }
        let literal = match self.cursor.next().expect("the sequence has not ended") {
            '[' => return class::bracketed(&mut self.cursor),
            '.' if flags.dot_matches_newline => return Ok(class::ANY.to_owned()),
            '.' => return Ok(r"[^\n]".to_owned()),
            '\\' => self.cursor.escaped()?,
            literal => literal.into(),
        };
        Ok(class::range(literal, literal))
    }

    fn atom(&self, class: &str, flags: Flags) -> String {
        let case = if flags.ignores_case { "i" } else { "" };
        match self.alphabet {
            Alphabet::Ascii => format!(r"(?{case}:[{class}&&\x00-\x7f])"),
            Alphabet::Unicode => format!("(?{case}:{class})"),
        }
    }

    /// Reads what follows `(`. Returns nothing if that only changes the flags of the enclosing group.
    fn group(&mut self, outer: &mut Flags, depth: u32) -> Result<Option<String>, PatternError> {
        let mut flags = *outer;
        if self.cursor.skip("?P<") || self.cursor.skip("?<") {
            self.group_name()?;
        } else if self.cursor.skip("?") {
            flags = self.changed_flags(flags)?;
            if self.cursor.skip(")") {
                *outer = flags;
                return Ok(None);
            }
            self.cursor.skip(":").then_some(()).ok_or(INVALID_GROUP)?;
        }
        let group = self.alternatives(flags, depth + 1)?;
        match self.cursor.skip(")") {
            true => Ok(Some(group)),
            false => Err(Syntax("missing closing )")),
        }
    }

    fn group_name(&mut self) -> Result<(), PatternError> {
        let name = self.cursor.until(">").unwrap_or_default();
        let is_word = name
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || it == b'_');
        match is_word && !name.is_empty() && self.group_names.insert(name) {
            true => Ok(()),
            false => Err(Syntax("invalid or duplicate group name")),
        }
    }

    /// Reads flags such as `i-s`.
    fn changed_flags(&mut self, mut flags: Flags) -> Result<Flags, PatternError> {
        self.set_flags(&mut flags, true);
        match self.cursor.skip("-") && self.set_flags(&mut flags, false) == 0 {
            true => Err(INVALID_GROUP),
            false => Ok(flags),
        }
    }

    /// Reads the letters of flags, and returns their number.
    fn set_flags(&mut self, flags: &mut Flags, value: bool) -> usize {
        let rest = self.cursor.0.trim_start_matches(['i', 'm', 's', 'U']);
        let letters = &self.cursor.0[..self.cursor.0.len() - rest.len()];
        self.cursor.0 = rest;
        for letter in letters.chars() {
            match letter {
                'i' => flags.ignores_case = value,
                'm' => flags.is_multi_line = value,
                's' => flags.dot_matches_newline = value,
                _ => {}
            }
        }
        letters.len()
    }
}

/// Reads what follows the `{` of a repetition. If that is malformed, the brace is a literal.
fn bounds(cursor: &mut Cursor<'_>) -> Option<(u32, Option<u32>)> {
    let min = bound(cursor)?;
    let max = match cursor.skip(",") {
        false => Some(min),
        true if cursor.0.starts_with('}') => None,
        true => Some(bound(cursor)?),
    };
    cursor.skip("}").then_some((min, max))
}

fn bound(cursor: &mut Cursor<'_>) -> Option<u32> {
    let digits = cursor.digits(10, usize::MAX);
    let is_number = digits == "0" || !(digits.is_empty() || digits.starts_with('0'));
    is_number.then(|| digits.parse().unwrap_or(u32::MAX))
}
