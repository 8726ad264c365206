//! Resolves a regular expression to the topics whose whole name matches.
//!
//! The syntax is that of RE2/J, as in Kafka.

use millrace_model::ErrorCode;
use millrace_patterns::{Alphabet, Pattern};

use super::failure;
use super::limits::{INTERNAL_TOPICS, MAX_REGEX_LEN};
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
    let pattern = compile(expression)?;
    Ok(names
        .filter(|name| !INTERNAL_TOPICS.contains(&name.as_str()) && pattern.matches(name))
        .cloned()
        .collect())
}

fn compile(expression: &str) -> Result<Pattern, Failure> {
    if expression.len() > MAX_REGEX_LEN {
        let len = expression.len();
        return Err(failure(
            ErrorCode::InvalidRegularExpression,
            format!("a regular expression may have at most {MAX_REGEX_LEN} bytes, not {len}"),
        ));
    }
    Pattern::new(expression, Alphabet::Ascii).map_err(|reason| {
        failure(
            ErrorCode::InvalidRegularExpression,
            format!("`{expression}` is not a regular expression: {reason}"),
        )
    })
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
