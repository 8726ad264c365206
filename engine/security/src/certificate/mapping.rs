//! `ssl.principal.mapping.rules`: shorter names for the subjects of certificates.
//!
//! `RULE:pattern/replacement/[LU]` or `DEFAULT`, with commas between. The first rule counts whose pattern matches the whole name.
//! Patterns are regular expressions in linear time: without the backward references and look-around that Java has.

use regex::{Captures, Regex, RegexBuilder};

use crate::Principal;

/// Rules that a broker can have.
pub const MAX_RULES: usize = 100;

/// Memory of a pattern, compiled.
const MAX_PATTERN_SIZE: usize = 1 << 20;

/// Makes principals of the subjects of certificates.
#[derive(Clone, Debug)]
pub struct PrincipalMapping(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    /// The name as it is.
    Default,
    Replace {
        pattern: Regex,
        replacement: String,
        case: Case,
    },
}

#[derive(Clone, Copy, Debug)]
enum Case {
    Kept,
    Lower,
    Upper,
}

/// Why a text is no list of rules.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MappingError {
    /// It is not written like one.
    #[error(
        "`{0}` is no rule: it is DEFAULT or RULE:pattern/replacement/, with L or U behind for the case"
    )]
    Malformed(String),
    /// A pattern is no regular expression, or one that could take for ever.
    #[error("the pattern `{pattern}` cannot be used: {why}")]
    Pattern {
        /// The pattern.
        pattern: String,
        /// Why not.
        why: String,
    },
    /// There are more than anybody needs.
    #[error("there are up to {MAX_RULES} rules")]
    TooMany,
}

impl PrincipalMapping {
    /// Reads rules as Kafka's configuration has them. No text stands for `DEFAULT`.
    ///
    /// # Errors
    /// It says what is wrong with the first bad rule.
    pub fn parse(text: &str) -> Result<Self, MappingError> {
        let mut rules = Vec::new();
        let is_between = |c: char| c == ',' || c.is_whitespace();
        let mut rest = text.trim_start_matches(is_between);
        while !rest.is_empty() {
            let (rule, after) = Rule::take(rest)?;
            rules.push(rule);
            if rules.len() > MAX_RULES {
                return Err(MappingError::TooMany);
            }
            let next = after.trim_start();
            if !next.is_empty() && !next.starts_with(',') {
                return Err(MappingError::Malformed(rest.to_owned()));
            }
            rest = next.trim_start_matches(is_between);
        }
        if rules.is_empty() {
            rules.push(Rule::Default);
        }
        Ok(Self(rules))
    }

    /// The principal of a certificate with this subject. `None` if no rule is for it: then nobody is let in by it.
    #[must_use]
    pub fn principal(&self, subject: &str) -> Option<Principal> {
        let name = self.0.iter().find_map(|rule| rule.apply(subject))?;
        (!name.is_empty()).then(|| Principal::user(&name))
    }
}

impl Rule {
    /// The first rule of a text, and what is behind it.
    fn take(text: &str) -> Result<(Self, &str), MappingError> {
        if let Some(after) = text.strip_prefix("DEFAULT") {
            return Ok((Self::Default, after));
        }
        let parts = || {
            let (pattern, rest) = until_slash(text.strip_prefix("RULE:")?)?;
            let (replacement, rest) = until_slash(rest)?;
            Some((pattern, replacement, rest))
        };
        let malformed = || MappingError::Malformed(text.to_owned());
        let (pattern, replacement, rest) = parts().ok_or_else(malformed)?;
        let (case, rest) = match rest.as_bytes().first() {
            Some(b'L') => (Case::Lower, &rest[1..]),
            Some(b'U') => (Case::Upper, &rest[1..]),
            _ => (Case::Kept, rest),
        };
        let compile = |text: &str| RegexBuilder::new(text).size_limit(MAX_PATTERN_SIZE).build();
        // Compiled alone first, because unbalanced parentheses would escape the anchors.
        let compiled = compile(pattern).and_then(|_| compile(&format!("^(?:{pattern})$")));
        let compiled = compiled.map_err(|error| MappingError::Pattern {
            pattern: pattern.to_owned(),
            why: error.to_string(),
        })?;
        let rule = Self::Replace {
            pattern: compiled,
            replacement: replacement.to_owned(),
            case,
        };
        Ok((rule, rest))
    }

    fn apply(&self, subject: &str) -> Option<String> {
        let Self::Replace {
            pattern,
            replacement,
            case,
        } = self
        else {
            return Some(subject.to_owned());
        };
        let name = expand(replacement, &pattern.captures(subject)?);
        Some(match case {
            Case::Kept => name,
            Case::Lower => name.to_lowercase(),
            Case::Upper => name.to_uppercase(),
        })
    }
}

/// A part of a rule, which ends at a slash without a backslash before it.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    for (at, c) in text.char_indices() {
        match c {
            '/' if !is_escaped => return Some((&text[..at], &text[at + 1..])),
            _ => is_escaped = c == '\\' && !is_escaped,
        }
    }
    None
}

/// A replacement in Java's form: `$1` is a group, if there is one, and a backslash takes the next character as it is.
fn expand(replacement: &str, groups: &Captures<'_>) -> String {
    let mut expanded = String::new();
    let mut rest = replacement.chars().peekable();
    while let Some(c) = rest.next() {
        if c == '\\' {
            expanded.extend(rest.next());
            continue;
        }
        let digit = rest.peek().and_then(|next| next.to_digit(10));
        let group = digit.map(|digit| digit as usize);
        let Some(mut group) = group.filter(|group| c == '$' && *group < groups.len()) else {
            expanded.push(c);
            continue;
        };
        rest.next();
        // As many digits as there are groups for.
        while let Some(digit) = rest.peek().and_then(|next| next.to_digit(10)) {
            let longer = group * 10 + digit as usize;
            if longer >= groups.len() {
                break;
            }
            group = longer;
            rest.next();
        }
        expanded.push_str(groups.get(group).map_or("", |found| found.as_str()));
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapped(rules: &str, subject: &str) -> Option<String> {
        let mapping = PrincipalMapping::parse(rules).unwrap();
        let principal = mapping.principal(subject)?;
        Some(principal.name().to_owned())
    }

    /// Those of Kafka's documentation (KIP-371).
    #[test]
    fn the_first_rule_that_matches_the_whole_name_counts() {
        let rules = "RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/,\n\
                     RULE:^CN=(.*?),OU=(.*?),O=(.*?),L=(.*?),ST=(.*?),C=(.*?)$/$1@$2/L,\n\
                     RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/L, DEFAULT";
        for (subject, name) in [
            ("CN=kafka-server1, OU=KAFKA", "kafka"),
            ("CN=kafka1,OU=ServiceUsers,O=x", "kafka1"),
            ("CN=kafka1,OU=SME,O=mycp,L=Fulton,ST=MD,C=US", "kafka1@sme"),
            ("cn=JohnDoe,ou=x", "johndoe"),
            ("OU=JohnDoe", "OU=JohnDoe"),
        ] {
            assert_eq!(mapped(rules, subject).as_deref(), Some(name), "{subject}");
        }
        assert_eq!(mapped("", "CN=a").as_deref(), Some("CN=a"));
        assert_eq!(mapped("RULE:^CN=b$/b/", "CN=a"), None);
        assert_eq!(mapped("RULE:^CN=(.*)$//", "CN=a"), None);
        // A part of the name is not enough.
        assert_eq!(mapped("RULE:CN=a/admin/", "CN=alice"), None);
        assert_eq!(mapped("RULE:a|CN=b/admin/", "xCN=b"), None);
    }

    #[test]
    fn replacements_are_javas() {
        for (replacement, name) in [
            ("$1-$2", "a-b"),
            ("$3$1", "$3a"),
            ("$12", "a2"),
            ("\\$1", "$1"),
            ("$0\\/x", "a=b/x"),
            ("$", "$"),
        ] {
            let rule = format!("RULE:(.)=(.)/{replacement}/");
            assert_eq!(mapped(&rule, "a=b").as_deref(), Some(name), "{replacement}");
        }
        assert_eq!(mapped("RULE:a\\/(b)/$1/U", "a/b").as_deref(), Some("B"));
    }

    #[test]
    fn what_is_no_rule_is_refused_with_a_reason() {
        for malformed in [
            "RULE:a",
            "RULE:a/b",
            "rule:a/b/",
            "DEFAULTS",
            "RULE:a/b/X",
            "RULE:a/b/LU",
        ] {
            let refused = PrincipalMapping::parse(malformed).unwrap_err();
            assert!(matches!(refused, MappingError::Malformed(_)), "{malformed}");
        }
        for pattern in ["RULE:(/a/", "RULE:(?=a)/a/", "RULE:(a{1000}){1000}/a/"] {
            let refused = PrincipalMapping::parse(pattern).unwrap_err();
            assert!(matches!(refused, MappingError::Pattern { .. }), "{pattern}");
        }
        let many = vec!["DEFAULT"; MAX_RULES + 1].join(",");
        assert_eq!(
            PrincipalMapping::parse(&many).unwrap_err(),
            MappingError::TooMany
        );
    }
}
