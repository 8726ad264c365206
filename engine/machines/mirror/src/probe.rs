//! Derives the names with which a source is asked whether it hides what a pattern selects.

use std::collections::BTreeSet;

/// Follows the fixed start of an expression, to give a name that only a prefixed or wildcard ACL covers.
const SUFFIX: &str = "millrace-probe";

/// A name that stands for one alternative of a pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The name to ask for.
    pub name: String,
    /// The alternative, unless it is just that name.
    pub expression: Option<String>,
}

impl Probe {
    /// Returns the probes for the alternatives of a valid pattern, except for the names in `listed`.
    #[must_use]
    pub fn of_unlisted(pattern: &str, listed: &BTreeSet<&str>) -> Vec<Self> {
        let (mut depth, mut is_escaped) = (0_u32, false);
        let alternatives = pattern.split(|it| {
            match it {
                _ if std::mem::take(&mut is_escaped) => return false,
                '\\' => is_escaped = true,
                '(' | '[' | '{' => depth += 1,
                ')' | ']' | '}' => depth = depth.saturating_sub(1),
                _ => {}
            }
            depth == 0 && matches!(it, ',' | '|')
        });
        let alternatives = BTreeSet::from_iter(alternatives.map(str::trim));
        let probes = alternatives.into_iter().filter(|it| !it.is_empty());
        let probes = probes.map(Self::new);
        probes
            .filter(|it| it.expression.is_some() || !listed.contains(&*it.name))
            .collect()
    }

    fn new(alternative: &str) -> Self {
        let text = alternative.trim_start_matches('^').trim_end_matches('$');
        let text = text.replace("\\.", ".").replace("\\-", "-");
        // A dot on its own is almost always meant as a dot.
        let Some(at) = text.find(|it| "\\^$*+?()[]{}|".contains(it)) else {
            return Self {
                name: text,
                expression: None,
            };
        };
        let mut start = text[..at].to_owned();
        if text[at..].starts_with(['*', '+', '?', '{']) {
            start.pop();
        }
        Self {
            name: start + SUFFIX,
            expression: Some(alternative.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_probed_unless_listed_and_expressions_by_their_start() {
        let pattern = r"listed, a.b|^c\.d$,orders\..*,.*,x(y|z){1,2},,e[,|]";
        let probes = Probe::of_unlisted(pattern, &BTreeSet::from(["listed"]));
        let probes = probes.iter().map(|it| (&*it.name, it.expression.is_some()));
        let expected = [
            ("millrace-probe", true),
            ("c.d", false),
            ("a.b", false),
            ("emillrace-probe", true),
            ("orders.millrace-probe", true),
            ("xmillrace-probe", true),
        ];
        assert_eq!(Vec::from_iter(probes), expected);
    }
}
