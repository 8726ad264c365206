//! Parses the topics to create at startup: `orders`, `orders:3`, `orders:3 retention.ms=1000`.

use millrace_operations::operations::topics::{NewTopic, Placement};

/// Parses a `--topic` value or a line of a topics file: a name, an optional partition count, and
/// settings.
///
/// # Errors
/// The syntax is invalid. The broker validates the name and settings later.
pub(super) fn parse(text: &str) -> Result<NewTopic, String> {
    const USAGE: &str =
        "expected a topic such as orders, orders:3 or \"orders:3 retention.ms=1000\"";
    let mut words = text.split_whitespace();
    let spec = words
        .next()
        .ok_or_else(|| format!("a topic without a name; {USAGE}"))?;
    let (name, partitions) = match spec.split_once(':') {
        None => (spec, None),
        Some((name, count)) => {
            let count: Option<u32> = count.parse().ok().filter(|count| *count > 0);
            let rejected = || format!("`{spec}` has an invalid number of partitions; {USAGE}");
            (name, Some(count.ok_or_else(rejected)?))
        }
    };
    let setting = |word: &str| {
        let (key, value) = word.split_once('=')?;
        Some((key.to_owned(), value.to_owned()))
    };
    let settings = words.map(|word| {
        setting(word).ok_or_else(|| format!("`{word}` is not a topic setting; {USAGE}"))
    });
    Ok(NewTopic {
        name: name.to_owned(),
        placement: Placement::Automatic {
            partitions,
            replication: None,
        },
        settings: settings.collect::<Result<_, _>>()?,
    })
}

/// Parses a file with one topic per line. Empty lines and lines that start with `#` are skipped.
///
/// # Errors
/// As for [`parse`], with the line number.
pub(super) fn parse_lines(text: &str) -> Result<Vec<NewTopic>, String> {
    let lines = (1..).zip(text.lines().map(str::trim));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|(at, line)| parse(line).map_err(|error| format!("line {at}: {error}")))
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn topic_specifications_are_parsed() {
        let text =
            "# of the shop\n\norders:3 retention.ms=1000 cleanup.policy=compact,delete\n  users\n";
        let topics = parse_lines(text).unwrap();
        let summaries = topics.iter().map(|topic| {
            let Placement::Automatic { partitions, .. } = topic.placement else {
                panic!("replicas were chosen")
            };
            (topic.name.as_str(), partitions, topic.settings.len())
        });
        let summaries: Vec<_> = summaries.collect();
        assert_eq!(summaries, [("orders", Some(3), 2), ("users", None, 0)]);
        assert_eq!(topics[0].settings[1].1, "compact,delete");
        for (invalid, expected) in [
            ("a\nb:x", "line 2: `b:x` has an invalid number"),
            ("a:0", "`a:0` has an invalid number"),
            ("a:3:2", "`a:3:2` has an invalid number"),
            ("a retention", "`retention` is not a topic setting"),
        ] {
            let error = parse_lines(invalid).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert!(parse("  ").is_err());
    }
}
