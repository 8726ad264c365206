//! The position in an expression, and the tokens that are the same inside and outside a class.

use crate::PatternError;

const INVALID_ESCAPE: PatternError = PatternError::Syntax("invalid escape sequence");

/// The part of an expression that has not been read yet.
#[derive(Clone, Copy)]
pub(crate) struct Cursor<'a>(pub(crate) &'a str);

impl<'a> Cursor<'a> {
    pub(crate) fn next(&mut self) -> Option<char> {
        let mut chars = self.0.chars();
        let next = chars.next();
        self.0 = chars.as_str();
        next
    }

    /// Skips `prefix` if it comes next.
    pub(crate) fn skip(&mut self, prefix: &str) -> bool {
        let rest = self.0.strip_prefix(prefix);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    /// Returns the text before `end`, and skips both. Stays in place if `end` does not occur.
    pub(crate) fn until(&mut self, end: &str) -> Option<&'a str> {
        let (before, after) = self.0.split_once(end)?;
        self.0 = after;
        Some(before)
    }

    /// Reads up to `most` digits.
    pub(crate) fn digits(&mut self, radix: u32, most: usize) -> &'a str {
        let digits = self.0.chars().take(most);
        let len = digits.take_while(|digit| digit.is_digit(radix)).count();
        let (digits, rest) = self.0.split_at(len);
        self.0 = rest;
        digits
    }

    /// Reads what follows the backslash of an escaped character, and returns its code point.
    pub(crate) fn escaped(&mut self) -> Result<u32, PatternError> {
        let code_point = match self.digits(8, 3) {
            "" => match self.next().ok_or(INVALID_ESCAPE)? {
                'x' => self.hexadecimal(),
                'a' => Some(0x07),
                'f' => Some(0x0c),
                'n' => Some(0x0a),
                'r' => Some(0x0d),
                't' => Some(0x09),
                'v' => Some(0x0b),
                other => (!other.is_ascii_alphanumeric()).then_some(other.into()),
            },
            // A single digit would be a backreference.
            octal if octal.len() == 1 && octal != "0" => None,
            octal => u32::from_str_radix(octal, 8).ok(),
        };
        code_point.ok_or(INVALID_ESCAPE)
    }

    fn hexadecimal(&mut self) -> Option<u32> {
        let digits = match self.skip("{") {
            true => Some(self.digits(16, usize::MAX)).filter(|_| self.skip("}")),
            false => Some(self.digits(16, 2)).filter(|digits| digits.len() == 2),
        };
        let code_point = u32::from_str_radix(digits?, 16).ok()?;
        (code_point <= char::MAX.into()).then_some(code_point)
    }
}
