//! Suggests a key for an unknown setting name.
//!
//! Suggestions correct only typos, because a suggestion with a different meaning can cause data
//! loss: `log.retention.hours` is not a misspelling of `log.retention.bytes`. A word that is a unit
//! or occurs in another setting is therefore assumed to be intended. If two keys are equally close,
//! neither is suggested.

use std::collections::HashSet;

use super::keys::{KEYS, topic_default_of};
use crate::catalogue;

/// Unit names, which are never treated as typos even if no setting contains them.
const UNITS: [&str; 26] = [
    "ns", "us", "ms", "s", "sec", "secs", "second", "seconds", "m", "min", "mins", "minute",
    "minutes", "h", "hour", "hours", "d", "day", "days", "week", "weeks", "kb", "mb", "gb", "mib",
    "gib",
];

/// Words up to this length may have only one typo.
const SHORT_WORD_LEN: usize = 4;

/// The first words of the names of security settings.
const SECURITY_WORDS: [&str; 9] = [
    "authorizer",
    "https",
    "listener",
    "listeners",
    "principal",
    "sasl",
    "security",
    "ssl",
    "tls",
];

/// Other settings that protect the broker or decide where it listens.
const SECURITY_NAMES: [&str; 8] = [
    "advertised.listeners",
    "alter.config.policy.class.name",
    "bootstrap.user.file",
    "connections.max.reauth.ms",
    "create.topic.policy.class.name",
    "java.security.auth.login.config",
    "max.connections.per.ip",
    "super.users",
];

/// Returns the key that `written` probably means. It may be spelled as a file key, a variable or a
/// flag.
pub fn closest_key(written: &str) -> Option<&'static str> {
    let written = written.to_lowercase().replace(['_', '-'], ".");
    // For a topic setting, suggest the broker key that provides its default.
    if let Some(key) = topic_default_of(&written) {
        return Some(key.name);
    }
    let vocabulary = known_words();
    let distances = KEYS
        .iter()
        .filter_map(|key| Some((distance(&written, key.name, &vocabulary)?, key.name)));
    let mut distances: Vec<_> = distances.collect();
    distances.sort_unstable();
    match distances[..] {
        [(first, _), (second, _), ..] if first == second => None,
        [(_, key), ..] => Some(key),
        [] => None,
    }
}

/// Returns whether an unknown name was probably meant to protect the broker, in which case ignoring
/// it could leave the broker open.
pub(super) fn implies_protection(name: &str) -> bool {
    let name = name.to_lowercase().replace(['_', '-'], ".");
    let first = name.split('.').next().unwrap_or_default();
    SECURITY_WORDS.contains(&first)
        || (name.contains(".name.") && edit_distance(first.as_bytes(), b"listener") <= 2)
        || closest_security_setting(&name).is_some()
}

/// Returns the security setting that `name` is a misspelling of.
pub(super) fn closest_security_setting(name: &str) -> Option<&'static str> {
    let keys = KEYS.iter().map(|key| key.name);
    let names = keys.chain(catalogue::brokers().map(|setting| setting.row.name));
    let security_settings = names.filter(|candidate| {
        let first = candidate.split('.').next().unwrap_or_default();
        SECURITY_WORDS.contains(&first) || SECURITY_NAMES.contains(candidate)
    });
    let matches = security_settings.filter_map(|candidate| {
        let allowed = if candidate.len() < 10 { 1 } else { 2 };
        let errors = (candidate.len().abs_diff(name.len()) <= allowed)
            .then(|| edit_distance(name.as_bytes(), candidate.as_bytes()))?;
        (errors <= allowed).then_some((errors, candidate))
    });
    matches.min().map(|(_, candidate)| candidate)
}

fn known_words() -> HashSet<&'static str> {
    let keys = KEYS.iter().map(|key| key.name);
    let kafka_names = catalogue::brokers().map(|setting| setting.row.name);
    let words = keys.chain(kafka_names).flat_map(|name| name.split('.'));
    words.chain(UNITS).collect()
}

/// Returns the number of typos between a name and a key, or `None` if the name has a different
/// meaning.
fn distance(written: &str, key: &str, vocabulary: &HashSet<&str>) -> Option<usize> {
    let without_dots = |name: &str| name.replace('.', "");
    if without_dots(written) == without_dots(key) {
        return Some(1);
    }
    let (mut words, mut expected) = (written.split('.'), key.split('.'));
    let mut errors = 0;
    loop {
        match (words.next(), expected.next()) {
            (None, None) => return Some(errors),
            (Some(word), Some(expected)) if word == expected => {}
            (Some(word), Some(expected)) => errors += typo_count(word, expected, vocabulary)?,
            _ => return None,
        }
    }
}

fn typo_count(word: &str, expected: &str, vocabulary: &HashSet<&str>) -> Option<usize> {
    let is_plural = |singular: &str, plural: &str| plural.strip_suffix('s') == Some(singular);
    let differs_by_plural = is_plural(word, expected) || is_plural(expected, word);
    // `m` and `ms` are different units.
    let is_short_unit = word.len().min(expected.len()) < SHORT_WORD_LEN && UNITS.contains(&word);
    if differs_by_plural && !is_short_unit {
        return Some(1);
    }
    if vocabulary.contains(word) {
        return None;
    }
    let errors = edit_distance(word.as_bytes(), expected.as_bytes());
    let allowed = match expected.len() {
        0..=SHORT_WORD_LEN => 1,
        _ => 2,
    };
    (errors <= allowed).then_some(errors)
}

/// Counts single-byte insertions, deletions and substitutions, and transpositions of adjacent
/// bytes.
fn edit_distance(a: &[u8], b: &[u8]) -> usize {
    let mut rows = vec![vec![0; b.len() + 1]; a.len() + 1];
    rows[0] = (0..=b.len()).collect();
    for i in 1..=a.len() {
        rows[i][0] = i;
        for j in 1..=b.len() {
            let replaced = rows[i - 1][j - 1] + usize::from(a[i - 1] != b[j - 1]);
            let mut min = replaced.min(rows[i - 1][j] + 1).min(rows[i][j - 1] + 1);
            if i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] {
                min = min.min(rows[i - 2][j - 2] + 1);
            }
            rows[i][j] = min;
        }
    }
    rows[a.len()][b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typo_suggests_the_intended_key() {
        for (written, key) in [
            ("log.retention.mss", "log.retention.ms"),
            ("log.retnetion.ms", "log.retention.ms"),
            ("LOG_RETENTION_BYTE", "log.retention.bytes"),
            ("num_partitions", "num.partitions"),
            ("num.partition", "num.partitions"),
            ("log.segment.bites", "log.segment.bytes"),
            ("DATADIR", "data.dir"),
            ("data.dri", "data.dir"),
            ("node-ids", "node.id"),
            ("retention.ms", "log.retention.ms"),
        ] {
            let found = closest_key(written);
            assert_eq!(found, Some(key), "{written}");
        }
    }

    #[test]
    fn an_unrelated_key_is_not_treated_as_a_typo() {
        for written in [
            "log.retention.hours",
            "log.retention.days",
            "log.retention.s",
            "log.retention.m",
            "log.retention.mb",
            "log.retention.size",
            "log.segment.ms",
            "group.mix.session.timeout.ms",
            "log.roll.bytes",
            "max.partitions",
            "colour",
            "",
        ] {
            assert_eq!(closest_key(written), None, "{written}");
        }
    }

    #[test]
    fn a_transposition_counts_as_one_edit() {
        assert_eq!(edit_distance(b"dri", b"dir"), 1);
        assert_eq!(edit_distance(b"bites", b"bytes"), 1);
        assert_eq!(edit_distance(b"", b"ab"), 2);
        assert_eq!(edit_distance(b"kitten", b"sitting"), 3);
    }
}
