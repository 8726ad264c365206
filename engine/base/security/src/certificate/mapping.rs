//! `ssl.principal.mapping.rules`: maps certificate subjects to shorter user names.
//!
//! Rules are `RULE:pattern/replacement/[LU]` or `DEFAULT`, separated by commas. The first rule
//! whose pattern matches the whole name applies.

use std::fmt;
use std::str::FromStr;

use regex::Captures;

use super::pattern::Pattern;
use crate::Principal;

/// Maximum number of rules.
pub const MAX_RULES: usize = 100;

/// Maps certificate subjects to principals. Two mappings are equal if their rules have the same
/// text.
#[derive(Clone, Debug)]
pub struct PrincipalMapping {
    text: String,
    rules: Vec<Rule>,
}

#[derive(Clone, Debug)]
enum Rule {
    /// Keeps the name unchanged.
    Default,
    Replace {
        pattern: Pattern,
        replacement: String,
        case: Case,
    },
}

#[derive(Clone, Copy, Debug)]
enum Case {
    Unchanged,
    Lower,
    Upper,
}

/// An error in the mapping rules.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MappingError {
    /// A rule has invalid syntax.
    #[error(
        "`{0}` is not a valid rule: use DEFAULT or RULE:pattern/replacement/, optionally followed by L or U to change the case"
    )]
    Malformed(String),
    /// A pattern is invalid, unsupported or too large.
    #[error("the pattern `{pattern}` cannot be used: {why}")]
    Pattern {
        /// The pattern.
        pattern: String,
        /// The reason.
        why: String,
    },
    /// There are too many rules.
    #[error("at most {MAX_RULES} rules are allowed")]
    TooMany,
}

impl PrincipalMapping {
    /// Parses rules in Kafka's configuration syntax. Empty text means `DEFAULT`.
    ///
    /// # Errors
    /// The error of the first invalid rule.
    pub fn parse(text: &str) -> Result<Self, MappingError> {
        let mut rules = Vec::new();
        let is_separator = |c: char| c == ',' || c.is_whitespace();
        let mut rest = text.trim_start_matches(is_separator);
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
            rest = next.trim_start_matches(is_separator);
        }
        if rules.is_empty() {
            return Ok(Self::default());
        }
        let text = text.trim().to_owned();
        Ok(Self { text, rules })
    }

    /// Returns the principal for a certificate subject. `None` means that no rule yields a name, so
    /// the certificate does not authenticate the client.
    #[must_use]
    pub fn principal(&self, subject: &str) -> Option<Principal> {
        let name = self.rules.iter().find_map(|rule| rule.apply(subject))?;
        (!name.is_empty()).then(|| Principal::user(&name))
    }
}

impl Default for PrincipalMapping {
    fn default() -> Self {
        Self {
            text: "DEFAULT".to_owned(),
            rules: vec![Rule::Default],
        }
    }
}

impl PartialEq for PrincipalMapping {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for PrincipalMapping {}

impl FromStr for PrincipalMapping {
    type Err = MappingError;

    fn from_str(text: &str) -> Result<Self, MappingError> {
        Self::parse(text)
    }
}

impl fmt::Display for PrincipalMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Rule {
    /// Parses the first rule and returns it with the remaining text.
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
            _ => (Case::Unchanged, rest),
        };
        let compiled = Pattern::new(pattern).map_err(|reason| MappingError::Pattern {
            pattern: pattern.to_owned(),
            why: reason,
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
            Case::Unchanged => name,
            Case::Lower => name.to_lowercase(),
            Case::Upper => name.to_uppercase(),
        })
    }
}

/// Splits the text at its first unescaped slash.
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

/// Expands a replacement in Java's syntax: `$1` is a capture group if it exists, and a backslash
/// escapes the next character.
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
        // Consume further digits while they still name an existing group.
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

    /// The examples from Kafka's documentation (KIP-371).
    #[test]
    fn the_first_rule_that_matches_the_whole_name_applies() {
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
        // A partial match is not enough.
        assert_eq!(mapped("RULE:CN=a/admin/", "CN=alice"), None);
        assert_eq!(mapped("RULE:a|CN=b/admin/", "xCN=b"), None);
    }

    #[test]
    fn dashes_and_leading_look_aheads_work_as_in_java() {
        let rule = r"RULE:^(?=.*,O=[(|x])CN=(?!broker|root)([\w-.]+),.*$/$1/L";
        assert_eq!(mapped(rule, "CN=App-1.a,O=x").as_deref(), Some("app-1.a"));
        for subject in ["CN=broker-1,O=x", "CN=root,O=x", "CN=app,O=y", "CN=a+b,O=x"] {
            assert_eq!(mapped(rule, subject), None, "{subject}");
        }
    }

    #[test]
    fn other_look_ahead_is_rejected_in_one_line_with_an_alternative() {
        let error = PrincipalMapping::parse("RULE:^CN=(.*?)(?=,).*$/$1/").unwrap_err();
        let error = error.to_string();
        assert!(
            error.contains("look-ahead") && !error.contains('\n'),
            "{error}"
        );
        let alternative = error.rsplit(' ').next().unwrap();
        let rule = format!("RULE:{alternative}/$1/");
        assert_eq!(mapped(&rule, "CN=a,O=b").as_deref(), Some("a"));
    }

    #[test]
    fn mappings_are_compared_and_printed_by_their_text() {
        let parse = |text: &str| text.parse::<PrincipalMapping>().unwrap();
        assert_eq!(parse(" "), PrincipalMapping::default());
        assert_eq!(parse("DEFAULT\r\n"), PrincipalMapping::default());
        assert_ne!(parse("RULE:a/b/"), parse("RULE:a/c/"));
        assert_eq!(parse("RULE:a/b/").to_string(), "RULE:a/b/");
    }

    #[test]
    fn replacements_follow_java_syntax() {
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
    fn an_invalid_rule_is_rejected_with_a_reason() {
        for malformed in [
            "RULE:a",
            "RULE:a/b",
            "rule:a/b/",
            "DEFAULTS",
            "RULE:a/b/X",
            "RULE:a/b/LU",
        ] {
            let rejected = PrincipalMapping::parse(malformed).unwrap_err();
            assert!(
                matches!(rejected, MappingError::Malformed(_)),
                "{malformed}"
            );
        }
        for pattern in [
            "RULE:(/a/",
            "RULE:.*(?=a)/a/",
            "RULE:(?!a)b|a/a/",
            "RULE:a(?=a)*/a/",
            "RULE:(?=(a))a/$1/",
            "RULE:(?<=a)/a/",
            "RULE:(a{1000}){1000}/a/",
        ] {
            let rejected = PrincipalMapping::parse(pattern).unwrap_err();
            assert!(
                matches!(rejected, MappingError::Pattern { .. }),
                "{pattern}"
            );
        }
        let too_many = vec!["DEFAULT"; MAX_RULES + 1].join(",");
        assert_eq!(
            PrincipalMapping::parse(&too_many).unwrap_err(),
            MappingError::TooMany
        );
    }
}
