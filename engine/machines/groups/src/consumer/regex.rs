//! Resolves a regular expression to the topics whose whole name matches.
//!
//! The syntax is RE2, as in Kafka, restricted to ASCII because topic names are ASCII. Matching is
//! linear in the length of the names, and the compiled size is bounded.

use millrace_model::ErrorCode;
use regex::bytes::{Regex, RegexBuilder};

use super::failure;
use super::limits::{INTERNAL_TOPICS, MAX_REGEX_LEN, MAX_REGEX_NESTING, MAX_REGEX_PROGRAM};
use crate::{Failure, TopicsImage};

/// Returns the matching topics, sorted.
///
/// # Errors
/// [`ErrorCode::InvalidRegularExpression`] if the expression is invalid or too large.
pub(super) fn resolve(expression: &str, topics: &TopicsImage) -> Result<Vec<String>, Failure> {
    matching(expression, topics.by_name.keys())
}

/// Like [`resolve`], but starts from the `previous` matches and tests only the `new` topics.
pub(super) fn update(
    expression: &str,
    previous: &[String],
    new: &[&String],
    topics: &TopicsImage,
) -> Result<Vec<String>, Failure> {
    let mut names = previous.to_vec();
    names.retain(|name| topics.by_name.contains_key(name));
    if !new.is_empty() {
        names.extend(matching(expression, new.iter().copied())?);
        names.sort();
        names.dedup();
    }
    Ok(names)
}

fn matching<'a>(
    expression: &str,
    names: impl Iterator<Item = &'a String>,
) -> Result<Vec<String>, Failure> {
    let regex = compile(expression)?;
    Ok(names
        .filter(|name| !INTERNAL_TOPICS.contains(&name.as_str()) && regex.is_match(name.as_bytes()))
        .cloned()
        .collect())
}

fn compile(expression: &str) -> Result<Regex, Failure> {
    if expression.len() > MAX_REGEX_LEN {
        let len = expression.len();
        return Err(failure(
            ErrorCode::InvalidRegularExpression,
            format!("a regular expression may have at most {MAX_REGEX_LEN} bytes, not {len}"),
        ));
    }
    // Compile the bare expression first: unbalanced parentheses could otherwise escape the
    // anchoring group.
    build(expression)
        .and_then(|_| build(&format!("^(?:{expression})$")))
        .map_err(|error| {
            // The last line holds the message; the lines above it mark the position.
            let error = error.to_string();
            let reason = error.lines().last().unwrap_or_default();
            failure(
                ErrorCode::InvalidRegularExpression,
                format!("`{expression}` is not a regular expression: {reason}"),
            )
        })
}

fn build(expression: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(expression)
        .unicode(false)
        .size_limit(MAX_REGEX_PROGRAM)
        .nest_limit(MAX_REGEX_NESTING)
        .build()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TopicImage;
    use millrace_model::TopicId;

    fn topics() -> TopicsImage {
        let mut topics = TopicsImage::default();
        for (at, name) in ["__consumer_offsets", "ab", "abc", "b.c", "bxc", "Logs"]
            .into_iter()
            .enumerate()
        {
            let id = TopicId([u8::try_from(at).unwrap(); 16]);
            topics
                .by_name
                .insert(name.to_owned(), TopicImage { id, partitions: 1 });
            topics.by_id.insert(id, name.to_owned());
        }
        topics
    }

    #[test]
    fn the_whole_name_must_match() {
        let matches = |expression: &str| resolve(expression, &topics()).unwrap().join(" ");
        assert_eq!(matches("a|ab"), "ab");
        assert_eq!(matches("ab.*"), "ab abc");
        assert_eq!(matches(r"b\.c"), "b.c");
        assert_eq!(matches("(?i)LOGS"), "Logs");
        assert_eq!(matches("^ab$|^abc$"), "ab abc");
        assert_eq!(matches(".*"), "Logs ab abc b.c bxc");
        assert_eq!(matches("__consumer_offsets"), "");
    }

    #[test]
    fn invalid_or_oversized_expressions_are_rejected() {
        let deep = format!("{}a{}", "(".repeat(60), ")".repeat(60));
        let too_long = "a".repeat(MAX_REGEX_LEN + 1);
        for bad in [
            "(",
            "a)|(?:b",
            "[z-a]",
            "(?=a)b",
            r"(a)\1",
            "(a{999}){999}",
            &deep,
            &too_long,
        ] {
            let failure = resolve(bad, &topics()).unwrap_err();
            assert_eq!(failure.code, ErrorCode::InvalidRegularExpression, "{bad}");
        }
    }
}
