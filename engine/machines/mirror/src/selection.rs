//! Selects the topics and groups of a source.

use millrace_model::is_internal_topic;
use regex::{Regex, RegexBuilder};

/// Maximum memory of a compiled pattern.
const MAX_PATTERN_BYTES: usize = 4 << 20;

/// A regular expression that matches whole names. The empty one matches nothing.
#[derive(Clone, Debug)]
pub struct Pattern(Regex);

impl Pattern {
    /// Compiles a pattern. As in MirrorMaker, commas also separate alternatives.
    ///
    /// # Errors
    /// The expression is invalid or too large.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut is_in_braces = false;
        let alternatives = text.split(|it| {
            is_in_braces = it == '{' || is_in_braces && it != '}';
            it == ',' && !is_in_braces
        });
        let expression = Vec::from_iter(alternatives.map(str::trim)).join("|");
        let build = |text: &str| {
            RegexBuilder::new(text)
                .size_limit(MAX_PATTERN_BYTES)
                .build()
        };
        // The first attempt rejects unbalanced parentheses, which could escape the anchors.
        let built = build(&expression).and_then(|_| build(&format!("^(?:{expression})$")));
        built.map(Self).map_err(|error| {
            let cause = error.to_string();
            let cause = cause.lines().last().unwrap_or_default();
            format!("`{text}` is not a regular expression ({cause}); `.*` matches all names")
        })
    }

    /// Returns whether the pattern matches all of `name`.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        !name.is_empty() && self.0.is_match(name)
    }
}

/// Returns why a topic of the source is never mirrored.
#[must_use]
pub fn exclusion_reason(name: &str, is_internal: bool) -> Option<&'static str> {
    const BROKER_TOPICS: [&str; 3] = [
        "__cluster_metadata",
        "__remote_log_metadata",
        "__share_group_state",
    ];
    (is_internal || is_internal_topic(name) || BROKER_TOPICS.contains(&name))
        .then_some("it is internal to the source's brokers")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names() {
        let pattern = Pattern::parse("orders.*, a{1,2}|b").unwrap();
        for (name, matches) in [
            ("orders.eu", true),
            ("aa", true),
            ("b", true),
            ("ab", false),
        ] {
            assert_eq!(pattern.matches(name), matches, "{name}");
        }
        assert!(!Pattern::parse("").unwrap().matches("a"));
        for invalid in ["*", "a)|(b"] {
            assert!(Pattern::parse(invalid).is_err(), "{invalid}");
        }
    }
}
