//! A parser for Java properties, the format of Kafka's `server.properties`.

/// Returns the entries in file order. A duplicate name is returned twice, and the last entry takes
/// effect.
#[must_use]
pub fn parse(text: &str) -> Vec<(String, String)> {
    let mut entries = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let mut line = line.trim_start().to_owned();
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        while continues(&line) {
            line.pop();
            let Some(next) = lines.next() else { break };
            line.push_str(next.trim_start());
        }
        entries.push(entry(&line));
    }
    entries
}

/// Returns `text` as Java would read it as the value of a property. A line break without a
/// backslash is kept.
pub(super) fn value(text: &str) -> String {
    let mut value = String::new();
    let mut is_continued = false;
    for line in text.trim().lines() {
        value.push_str(if is_continued {
            line.trim_start()
        } else {
            line
        });
        is_continued = continues(line);
        if is_continued {
            value.pop();
        } else {
            value.push('\n');
        }
    }
    unescaped(value.trim_end())
}

/// Removes a pair of quotes around `text`.
pub(super) fn unquoted(text: &str) -> &str {
    let strip_quotes = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    strip_quotes('"')
        .or_else(|| strip_quotes('\''))
        .map_or(text, str::trim)
}

/// Returns whether a line ends with an unescaped backslash.
fn continues(line: &str) -> bool {
    let backslashes = line.bytes().rev().take_while(|byte| *byte == b'\\').count();
    backslashes % 2 == 1
}

/// Splits a line at the first unescaped `=`, `:` or whitespace.
fn entry(line: &str) -> (String, String) {
    let mut is_escaped = false;
    let end = line.find(|character: char| {
        let is_separator =
            !is_escaped && (matches!(character, '=' | ':') || character.is_whitespace());
        is_escaped = character == '\\' && !is_escaped;
        is_separator
    });
    let (name, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim_start();
    let value = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (unescaped(name), unescaped(value.trim()))
}

fn unescaped(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        if character != '\\' {
            plain.push(character);
            continue;
        }
        match characters.next() {
            Some('n') => plain.push('\n'),
            Some('r') => plain.push('\r'),
            Some('t') => plain.push('\t'),
            Some('f') => plain.push('\u{c}'),
            Some('u') => {
                let digits: String = characters.by_ref().take(4).collect();
                let code = u32::from_str_radix(&digits, 16).ok();
                let decoded = code.and_then(char::from_u32);
                plain.push(decoded.unwrap_or(char::REPLACEMENT_CHARACTER));
            }
            Some(other) => plain.push(other),
            None => {}
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_read_as_java_reads_them() {
        let text = "# a comment\r\n! another\r\n\r\nlisteners=PLAINTEXT://:9092\r\n  log.dirs : /var/lib/a\\\\b \n\
            num.partitions 3\nlog.cleanup.policy=delete,\\\n    compact\nempty=\nalone\nbroker.rack=r\\u00e4ck\\=1";
        let expected = [
            ("listeners", "PLAINTEXT://:9092"),
            ("log.dirs", "/var/lib/a\\b"),
            ("num.partitions", "3"),
            ("log.cleanup.policy", "delete,compact"),
            ("empty", ""),
            ("alone", ""),
            ("broker.rack", "räck=1"),
        ];
        let entries = parse(text);
        let entries = entries
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        assert_eq!(entries.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn malformed_text_is_read_to_its_end() {
        assert_eq!(parse("a=\\u12"), [("a".to_owned(), "\u{12}".to_owned())]);
        assert_eq!(parse("a=b\\"), [("a".to_owned(), "b".to_owned())]);
        assert_eq!(parse("=x"), [(String::new(), "x".to_owned())]);
    }
}
