//! What is wrong with a broker, as it tells.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::words::{utc, visible};

/// Characters of a sentence that are shown. None that the broker makes is longer.
const SHOWN: usize = 500;

/// Whether a broker takes work, and which of its partitions are in trouble. Its JSON has the fields as they are here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TroublesDocument {
    /// [`crate::VERSION`].
    pub version: u32,
    /// Why the broker takes no work, if so.
    pub not_ready: Option<String>,
    /// `full`, `hung` or `slow`, if the disk of a broker in a cluster has a fault. Earlier versions do not report it.
    #[serde(default)]
    pub disk: Option<String>,
    /// Why new certificates are not taken up, so that the former ones count. Earlier versions do not say it.
    #[serde(default)]
    pub certificates: Vec<String>,
    /// How many partitions are in trouble, of which those below may be a part.
    pub total: u64,
    /// The partitions, by topic.
    pub troubles: Vec<TroubleEntry>,
}

/// A partition in trouble.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TroubleEntry {
    /// The topic's name, or its id if it is gone.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// `damaged`, `failed`, `disk_full` or `offline`.
    pub trouble: String,
    /// When it was noticed, in milliseconds since 1970.
    pub since_ms: i64,
    /// A sentence for people.
    pub message: String,
}

/// A line for each.
impl fmt::Display for TroublesDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.not_ready {
            None => writeln!(f, "ready")?,
            Some(why) => writeln!(f, "{}", visible(why, SHOWN))?,
        }
        if let Some(fault) = &self.disk {
            writeln!(f, "disk: {}", visible(fault, SHOWN))?;
        }
        for why in &self.certificates {
            writeln!(f, "certificates: {}", visible(why, SHOWN))?;
        }
        for trouble in &self.troubles {
            writeln!(f, "{trouble}")?;
        }
        match self.total.saturating_sub(self.troubles.len() as u64) {
            0 => Ok(()),
            more => writeln!(f, "and {more} partitions more: /troubles names them"),
        }
    }
}

impl fmt::Display for TroubleEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = utc(u64::try_from(self.since_ms / 1000).unwrap_or(0));
        let trouble = self.trouble.replace('_', " ");
        write!(
            f,
            "{}-{}: {trouble} since {since} UTC",
            self.topic, self.partition
        )?;
        match self.message.as_str() {
            "" => Ok(()),
            message => write!(f, ": {}", visible(message, SHOWN)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_says_whether_it_is_ready_and_the_others_what_is_wrong() {
        let mut document = TroublesDocument::default();
        assert_eq!(document.to_string(), "ready\n");
        document.total = 3;
        document.troubles.push(TroubleEntry {
            topic: "orders".to_owned(),
            partition: 7,
            trouble: "disk_full".to_owned(),
            since_ms: 1_709_210_096_000,
            message: "no\nspace".to_owned(),
        });
        let expected = "ready\norders-7: disk full since 2024-02-29 12:34 UTC: no\\nspace\n\
                        and 2 partitions more: /troubles names them\n";
        assert_eq!(document.to_string(), expected);
        document.not_ready = Some("the broker is shutting down".to_owned());
        document
            .certificates
            .push("a.pem: it has expired".to_owned());
        assert!(document.to_string().starts_with(
            "the broker is shutting down\ncertificates: a.pem: it has expired\norders-7"
        ));
    }
}
