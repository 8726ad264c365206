//! Arbitrary-precision decimals for comparisons. A float would round a 17-digit id.

use std::cmp::Ordering;

/// The number `0.digits` times ten to the power of `exponent`. The digits have no leading or
/// trailing zeros.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Decimal {
    /// Always false for zero.
    is_negative: bool,
    digits: Vec<u8>,
    exponent: i64,
}

impl Decimal {
    /// Parses a JSON number. A plus sign and leading zeros are also accepted.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (is_negative, text) = match text.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, text.strip_prefix('+').unwrap_or(text)),
        };
        let (mantissa, power) = match text.split_once(['e', 'E']) {
            Some((mantissa, power)) => (mantissa, exponent(power)?),
            None => (text, 0),
        };
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let is_number = |digits: &str| digits.bytes().all(|digit| digit.is_ascii_digit());
        if whole.is_empty() || !is_number(whole) || !is_number(fraction) || mantissa.ends_with('.')
        {
            return None;
        }
        let mut digits: Vec<u8> = whole.bytes().chain(fraction.bytes()).collect();
        while digits.last() == Some(&b'0') {
            digits.pop();
        }
        let zeros = digits.iter().take_while(|digit| **digit == b'0').count();
        digits.drain(..zeros);
        if digits.is_empty() {
            return Some(Self {
                is_negative: false,
                digits,
                exponent: 0,
            });
        }
        let places = i64::try_from(whole.len()).ok()? - i64::try_from(zeros).ok()?;
        Some(Self {
            is_negative,
            digits,
            exponent: power.saturating_add(places),
        })
    }

    /// Returns a key that orders numbers by absolute value.
    fn magnitude(&self) -> (bool, i64, &[u8]) {
        (!self.digits.is_empty(), self.exponent, &self.digits)
    }
}

/// Parses an exponent, saturating at the limits of `i64`.
fn exponent(text: &str) -> Option<i64> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let max = if text.starts_with('-') {
        i64::MIN
    } else {
        i64::MAX
    };
    Some(text.parse().unwrap_or(max))
}

impl Ord for Decimal {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self.is_negative, other.is_negative) {
            (false, false) => self.magnitude().cmp(&other.magnitude()),
            (true, true) => other.magnitude().cmp(&self.magnitude()),
            (is_negative, _) if is_negative => Ordering::Less,
            _ => Ordering::Greater,
        }
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Decimal {
        Decimal::parse(text).unwrap_or_else(|| panic!("{text} is a number"))
    }

    #[test]
    fn numbers_are_ordered_by_value() {
        let ascending = [
            "-1e400",
            "-20",
            "-3",
            "-0.5",
            "-1e-9",
            "0",
            "1e-9",
            "0.05",
            "0.5",
            "1",
            "1.5",
            "2",
            "10",
            "9007199254740992",
            "9007199254740993",
            "9007199254740993.1",
            "1e400",
            "2e400",
        ];
        for (at, left) in ascending.iter().enumerate() {
            for (right_at, right) in ascending.iter().enumerate() {
                assert_eq!(
                    parse(left).cmp(&parse(right)),
                    at.cmp(&right_at),
                    "{left} {right}"
                );
            }
        }
    }

    #[test]
    fn equivalent_notations_are_equal() {
        for (left, right) in [
            ("100", "1e2"),
            ("1.50", "1.5"),
            ("0.001", "1E-3"),
            ("-0", "0.0"),
            ("007", "+7"),
        ] {
            assert_eq!(parse(left), parse(right));
        }
        for text in [
            "",
            "-",
            "1.",
            ".5",
            "1e",
            "1e+",
            "0x1",
            "1 ",
            "NaN",
            "1.2.3",
            "1e99999999999999999999",
        ] {
            let is_number = text.starts_with("1e9");
            assert_eq!(Decimal::parse(text).is_some(), is_number, "{text}");
        }
    }

    #[test]
    fn whole_numbers_compare_as_integers_do() {
        let mut random = fastrand::Rng::with_seed(7);
        for _ in 0..5_000 {
            let bits = random.u32(1..64);
            let (left, right) = (random.i64(..) >> bits, random.i64(..) >> bits);
            let (a, b) = (parse(&left.to_string()), parse(&right.to_string()));
            assert_eq!(a.cmp(&b), left.cmp(&right), "{left} {right}");
        }
    }
}
