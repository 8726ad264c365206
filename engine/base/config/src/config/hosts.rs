//! The host names that browsers use to reach this broker.

use super::value::{Expected, Setting, is_none};

/// A list of lowercase host names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hosts(pub Vec<String>);

impl Setting for Hosts {
    fn parse(text: &str) -> Result<Self, Expected> {
        if is_none(text) {
            return Ok(Self::default());
        }
        let is_name = |name: &str| {
            let is_part = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
            !name.is_empty() && name.chars().all(is_part)
        };
        let names = text.split(',').map(|name| name.trim().to_ascii_lowercase());
        let names: Vec<String> = names.collect();
        match names.iter().all(|name| is_name(name)) {
            true => Ok(Self(names)),
            false => Err("none, or names without a port: console.example.com,localbroker".into()),
        }
    }

    fn text(&self) -> String {
        match self.0.is_empty() {
            true => "none".to_owned(),
            false => self.0.join(","),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn names_are_separated_by_commas() {
        let hosts = Hosts::parse("Console.example.com, b").unwrap();
        assert_eq!(hosts.text(), "console.example.com,b");
        assert_eq!(Hosts::parse(&hosts.text()), Ok(hosts));
        assert_eq!(Hosts::parse("none").unwrap().text(), "none");
        for invalid in ["http://a", "a:80", "a,,b"] {
            assert!(Hosts::parse(invalid).is_err(), "{invalid}");
        }
    }
}
