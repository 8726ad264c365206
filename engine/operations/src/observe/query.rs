//! Query strings of the diagnostic pages. Each parameter must be known to the page and may occur
//! once.

use super::PageError;

/// A parsed query string.
#[derive(Debug)]
pub(crate) struct Query<'a> {
    pairs: Vec<(&'a str, &'a str)>,
}

impl<'a> Query<'a> {
    /// Parses the text after the `?`. Percent-encoding is not supported, because no valid value
    /// needs it.
    ///
    /// # Errors
    /// A parameter is not in `keys` or occurs twice.
    pub(crate) fn parse(text: &'a str, keys: &[&str]) -> Result<Self, PageError> {
        let mut pairs: Vec<(&str, &str)> = Vec::new();
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if !keys.contains(&name) {
                let message = format!("`{name}` is not one of {}", keys.join(", "));
                return Err(PageError::Query(message));
            }
            if pairs.iter().any(|(other, _)| *other == name) {
                return Err(PageError::Query(format!("`{name}` is given twice")));
            }
            pairs.push((name, value));
        }
        Ok(Self { pairs })
    }

    /// Returns the value of a parameter, if present.
    pub(crate) fn value(&self, name: &str) -> Option<&'a str> {
        let mut pairs = self.pairs.iter();
        pairs
            .find(|(other, _)| *other == name)
            .map(|(_, value)| *value)
    }

    /// Formats those of the named parameters that are present, each with a leading `&`.
    pub(super) fn format_subset(&self, names: &[&str]) -> String {
        let pairs = self.pairs.iter().filter(|(name, _)| names.contains(name));
        pairs
            .flat_map(|(name, value)| ["&", name, "=", value])
            .collect()
    }

    /// Returns the `limit` parameter, or `default` if it is absent.
    ///
    /// # Errors
    /// The value is not a number.
    pub(super) fn limit(&self, default: usize) -> Result<usize, PageError> {
        match self.value("limit") {
            None => Ok(default),
            Some(limit) => limit
                .parse()
                .map_err(|_| PageError::Query(format!("limit must be a number, not `{limit}`"))),
        }
    }

    /// Maps a parameter to one of the given choices. The first choice is the default.
    ///
    /// # Errors
    /// The value is not one of the choices.
    pub(super) fn one_of<T: Copy>(
        &self,
        name: &str,
        choices: &[(&str, T)],
    ) -> Result<T, PageError> {
        let Some(value) = self.value(name) else {
            return Ok(choices[0].1);
        };
        let mut matches = choices.iter().filter(|(text, _)| *text == value);
        matches.next().map(|(_, choice)| *choice).ok_or_else(|| {
            let choices: Vec<&str> = choices.iter().map(|(text, _)| *text).collect();
            PageError::Query(format!(
                "{name} must be one of {}, not `{value}`",
                choices.join(", ")
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn names_must_be_known_and_unique() {
        let keys = ["stage", "shard"];
        let query = Query::parse("stage=ack&shard=1", &keys).unwrap();
        assert_eq!(query.value("stage"), Some("ack"));
        assert_eq!(query.value("topic"), None);
        assert!(Query::parse("", &keys).unwrap().pairs.is_empty());
        for (text, names) in [("stge=ack", "stage, shard"), ("shard=1&shard=2", "twice")] {
            let error = Query::parse(text, &keys).unwrap_err().to_string();
            assert!(error.contains(names), "{error}");
        }
    }

    #[test]
    fn an_enum_parameter_is_validated_and_defaults_to_the_first_value() {
        let choices = [("text", 1), ("json", 2)];
        let parse_format = |text| Query::parse(text, &["format"])?.one_of("format", &choices);
        assert_eq!(parse_format("").unwrap(), 1);
        assert_eq!(parse_format("format=json").unwrap(), 2);
        let error = parse_format("format=xml").unwrap_err().to_string();
        assert_eq!(error, "format must be one of text, json, not `xml`");
    }
}
