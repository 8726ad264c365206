//! Parses request paths into segments and query strings into name-value pairs.

/// Percent-decodes a path segment or query component.
#[must_use]
pub fn percent_decode(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut plain = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        let escaped = (byte == b'%').then(|| bytes.get(at + 1..at + 3)).flatten();
        let escaped = escaped.and_then(|digits| Some(digit(digits[0])? << 4 | digit(digits[1])?));
        plain.push(escaped.unwrap_or(byte));
        at += if escaped.is_some() { 3 } else { 1 };
    }
    String::from_utf8_lossy(&plain).into_owned()
}

fn digit(byte: u8) -> Option<u8> {
    let digit = char::from(byte).to_digit(16)?;
    u8::try_from(digit).ok()
}

/// Returns the decoded segments of a path.
#[must_use]
pub fn segments(path: &str) -> Vec<String> {
    path.split('/').map(percent_decode).collect()
}

/// The query of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    pairs: Vec<(String, String)>,
}

impl Query {
    /// Parses the text after the question mark. If a name is repeated, its first value is used.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let pairs = text.split('&').filter(|pair| !pair.is_empty());
        let pairs = pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (
                percent_decode(&name.replace('+', " ")),
                percent_decode(&value.replace('+', " ")),
            )
        });
        Self {
            pairs: pairs.collect(),
        }
    }

    /// Returns whether the name is present, with or without a value.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.pairs.iter().any(|(key, _)| key == name)
    }

    /// Returns the value for a name, unless it is empty.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&str> {
        let mut pairs = self.pairs.iter();
        let (_, value) = pairs.find(|(key, _)| key == name)?;
        (!value.is_empty()).then_some(value)
    }

    /// Parses the value for a name as a number.
    ///
    /// # Errors
    /// A user-facing message if the value is not a number.
    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let Some(value) = self.value(name) else {
            return Ok(None);
        };
        let number = value.parse().map(Some);
        number.map_err(|_| format!("`{name}` is a number, not `{value}`"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_escapes_are_decoded_and_invalid_ones_kept() {
        for (text, plain) in [
            ("a%2Fb", "a/b"),
            ("%c3%A9", "\u{e9}"),
            ("100%", "100%"),
            ("%zz%4", "%zz%4"),
            ("%ff", "\u{fffd}"),
        ] {
            assert_eq!(percent_decode(text), plain);
        }
    }

    #[test]
    fn a_query_is_parsed_into_pairs() {
        let query = Query::parse("id=a%2Fb+c&plan&limit=7&x=&id=second&n=y");
        assert_eq!(query.value("id"), Some("a/b c"));
        assert!(query.has("plan") && query.value("plan").is_none() && query.value("x").is_none());
        assert_eq!(query.number::<u32>("limit"), Ok(Some(7)));
        assert_eq!(query.number::<u32>("after"), Ok(None));
        assert!(query.number::<u32>("n").is_err());
    }
}
