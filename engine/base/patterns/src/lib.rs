//! Regular expressions in the syntax of RE2/J, in which Kafka evaluates subscriptions and the
//! filter of ListTransactions.
//!
//! The `regex` crate does the matching, in linear time. Its syntax is similar, but accepts, refuses
//! and means other things in many details. An expression is therefore parsed here, and translated
//! to a form in which every character is escaped and every flag is explicit.
//! `tools/interop/compare` checks the result against Kafka with generated expressions.
//!
//! This crate is pure: it does no I/O, never awaits and reads no clock.

mod class;
mod cursor;
mod translate;

use regex::bytes::{Regex, RegexBuilder};

/// Maximum bytes of a compiled expression. It fits any sensible pattern and keeps the compile time
/// of a hostile one (`(a{999}){999}`) to milliseconds.
const MAX_PROGRAM_BYTES: usize = 1024 * 1024;

/// Maximum depth of groups and of repetitions of repetitions, because the compiler is recursive.
const MAX_NESTING: u32 = 50;

/// A compiled expression that must match a whole text.
#[derive(Clone, Debug)]
pub struct Pattern(Regex);

/// The characters of the texts that a pattern is matched against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alphabet {
    /// For topic names. Classes such as `\pL` compile to a fraction of their full size.
    Ascii,
    /// Any text.
    Unicode,
}

/// The reason why an expression is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// RE2/J refuses the expression too.
    #[error("{0}")]
    Syntax(&'static str),
    /// The expression exceeds a limit of Millrace.
    #[error("it is too large or too deeply nested")]
    TooComplex,
}

impl Pattern {
    /// Compiles an expression.
    ///
    /// # Errors
    /// If the expression is invalid or too complex.
    pub fn new(expression: &str, alphabet: Alphabet) -> Result<Self, PatternError> {
        let translated = translate::translate(expression, alphabet)?;
        RegexBuilder::new(&format!(r"\A{translated}\z"))
            .size_limit(MAX_PROGRAM_BYTES)
            // A level is a repetition, a group, an alternation and a concatenation.
            .nest_limit(4 * MAX_NESTING + 16)
            .build()
            .map(Self)
            .map_err(|_| PatternError::TooComplex)
    }

    /// Returns whether the whole text matches.
    #[must_use]
    pub fn matches(&self, text: &str) -> bool {
        self.0.is_match(text.as_bytes())
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_mean_what_they_mean_in_re2j() {
        for (expression, matching, other) in [
            (r"\Qa.\E.*", "a.b", "axb"),
            (r"\Qa.", "a.", "ab"),
            (r"\Qab\E+", "abb", "abab"),
            (r"[\w-.]+", "a-.", "a,"),
            (r"[\d-a-z]+", "1-m", "A"),
            (r"[a&&b]", "&", "c"),
            (r"[[a]]", "[]", "a"),
            (r"[]a]", "]", "b"),
            (r"[^[:^alpha:]]", "a", "1"),
            (r"\p{L}\PL\p{^Lu}", "a1b", "a1B"),
            (r"{a}|b{,2}|c{01}", "b{,2}", "bb"),
            (r"\<a\>", "<a>", "a"),
            (r"\141\x62\x{63}\0", "abc\0", "abc"),
            (r"a(?i)b|c", "C", "Ab"),
            (r"(a(?i)b)c", "aBc", "aBC"),
            (r"a(?i)*", "aa", "A"),
            (r"(?i)[^k]", "a", "K"),
            (r"(?s).(?-s).", "\na", "\n\n"),
            (r"(?m)a$\n^b", "a\nb", "ab"),
            (r"(?P<1>a)(?<b>b)", "ab", "a"),
            (r"a|ab", "ab", "abc"),
            (r"a|\x{d800}|\p{Cs}", "a", "b"),
        ] {
            for alphabet in [Alphabet::Ascii, Alphabet::Unicode] {
                let pattern = Pattern::new(expression, alphabet).expect(expression);
                assert!(pattern.matches(matching), "{expression}");
                assert!(!pattern.matches(other), "{expression}");
            }
        }
    }

    #[test]
    fn only_unicode_classes_and_case_folding_go_beyond_ascii() {
        let matches = |expression, text| {
            let pattern = Pattern::new(expression, Alphabet::Unicode).expect(expression);
            pattern.matches(text)
        };
        assert!(matches(r"\pL\p{Greek}.\W", "éαéé") && matches("(?i)é", "É"));
        assert!(!matches(r"\w", "é") && !matches(r"\d", "٣") && !matches(r"é\b", "é"));
    }

    #[test]
    fn what_re2j_refuses_is_refused() {
        let invalid = r"( a)|(?:b [a [z-a] [a-\d] [\b] [[:nope:]] * a** a*+ {* a{2}{3} a{1001} a{2,1} \ \1 \8
            \e \E \Z \C \u0061 \x6 \x{} \x{110000} \p \p{Letter} \p{greek} (?x) (?u) (?-) (?i-) (?=a)
            (?P<>a) (?P<a-b>a) (?P<n>a)(?P<n>b)";
        for expression in invalid.split_whitespace() {
            let error = Pattern::new(expression, Alphabet::Ascii).expect_err(expression);
            assert!(matches!(error, PatternError::Syntax(_)), "{expression}");
        }
    }

    #[test]
    fn every_unicode_class_compiles() {
        for name in class::unicode_class_names() {
            Pattern::new(&format!(r"(?i)\p{{{name}}}"), Alphabet::Unicode).expect(name);
        }
    }

    #[test]
    fn size_and_depth_are_limited() {
        let nested = |depth| format!("{}[^a]{}", "(a|b".repeat(depth), ")*".repeat(depth));
        for fitting in [&nested(50), r"\pL{1,249}"] {
            Pattern::new(fitting, Alphabet::Ascii).expect(fitting);
        }
        let repeated = format!("a{}", "*(?i)".repeat(3_000));
        for excessive in [&nested(51), &repeated, "(a{999}){999}"] {
            let result = Pattern::new(excessive, Alphabet::Ascii);
            assert_eq!(result, Err(PatternError::TooComplex));
        }
    }
}
