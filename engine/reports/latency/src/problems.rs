//! A broker's report of its problems.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::display::{age, utc, visible};

/// Maximum characters shown of a message. The broker's own messages are no longer than this.
const MAX_MESSAGE_CHARS: usize = 500;

/// A broker's readiness and its partitions with problems. The JSON form has the same fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemsDocument {
    /// [`crate::VERSION`].
    pub version: u32,
    /// The reason why the broker is not ready, if any.
    pub not_ready: Option<String>,
    /// `full`, `hung` or `slow`, if the disk of a broker in a cluster has a fault. Earlier versions do not report it.
    #[serde(default)]
    pub disk: Option<String>,
    /// Whether a CPU quota throttles the broker, which makes its disk appear slow.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cpu_throttled: bool,
    /// Why new certificates were rejected, so that the previous ones remain in use. Earlier
    /// versions do not report it.
    #[serde(default)]
    pub certificates: Vec<String>,
    /// The certificates in use that have expired or soon will. `/readyz` omits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expiring: Vec<CertificateExpiry>,
    /// The data directories that are almost full. `/readyz` omits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filling: Vec<String>,
    /// The mirrors that lag or cannot follow their source. `/readyz` omits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mirrors: Vec<String>,
    /// The steps of the wall clock, its differences from other brokers' clocks, and their effect.
    /// `/readyz` omits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clock: Vec<String>,
    /// That the broker cannot open files or accept connections now. `/readyz` omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_files: Option<String>,
    /// The limits on open files and connections that were reached recently. `/readyz` omits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<String>,
    /// The damage that was found and repaired, if any. `/readyz` omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repairs: Option<RepairCounts>,
    /// The problems of data directories, object stores and uploads. `/readyz` omits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub storage: Vec<String>,
    /// Records that the broker keeps without serving them. `/readyz` omits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set_aside: Vec<String>,
    /// The fingerprint of `delegation.token.secret.key`, if it is set. `/readyz` omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delegation_key: Option<u16>,
    /// The total number of partitions with problems. The list may be truncated.
    pub total: u64,
    /// The partitions, by topic.
    pub troubles: Vec<ProblemEntry>,
}

/// A certificate or CA that has expired or soon will.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateExpiry {
    /// Its label in the metrics, such as `server` or `authority`.
    pub certificate: String,
    /// The remaining validity, which is negative after the expiry.
    pub seconds: i64,
}

impl CertificateExpiry {
    /// A certificate is reported this long before it expires, as in the alert rule.
    pub const EXPIRY_WARNING_SECONDS: i64 = 14 * 86_400;

    /// Returns `None` if the certificate needs no attention yet.
    #[must_use]
    pub fn new(certificate: String, seconds: i64) -> Option<Self> {
        (seconds < Self::EXPIRY_WARNING_SECONDS).then_some(Self {
            certificate,
            seconds,
        })
    }

    /// Returns whether new connections fail already.
    #[must_use]
    pub fn has_expired(&self) -> bool {
        self.seconds < 0
    }
}

impl fmt::Display for CertificateExpiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, time) = (&self.certificate, age(self.seconds.unsigned_abs() as f64));
        match self.has_expired() {
            true => write!(
                f,
                "the certificate `{name}` expired {time} ago, so new connections fail"
            )?,
            false => write!(f, "the certificate `{name}` expires in {time}")?,
        }
        f.write_str("; replace its file, which needs no restart")
    }
}

/// The damage that a broker has found and repaired since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairCounts {
    /// `millrace_scrub_findings_total`.
    pub scrub_findings: u64,
    /// `millrace_log_repairs_total`.
    pub log_repairs: u64,
}

impl fmt::Display for RepairCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = |count| if count == 1 { "" } else { "s" };
        let (logs, repairs) = (self.scrub_findings, self.log_repairs);
        write!(
            f,
            "since the start, the scrubber has found damage in {logs} log{}, and the broker has completed {repairs} repair{}",
            plural(logs),
            plural(repairs)
        )
    }
}

/// A partition with a problem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProblemEntry {
    /// The topic's name, or its id if it was deleted.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// `damaged`, `failed`, `disk_full`, `out_of_descriptors`, `offline`, or `blocked`
    /// for share groups and delayed records.
    pub trouble: String,
    /// When the problem was detected, in milliseconds since the Unix epoch.
    pub since_ms: i64,
    /// A user-facing description.
    pub message: String,
}

/// Formats the readiness, then one line per problem.
impl fmt::Display for ProblemsDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.not_ready {
            None => writeln!(f, "ready")?,
            Some(reason) => writeln!(f, "{}", visible(reason, MAX_MESSAGE_CHARS))?,
        }
        if let Some(fault) = &self.disk {
            writeln!(f, "disk: {}", visible(fault, MAX_MESSAGE_CHARS))?;
        }
        for problem in &self.storage {
            writeln!(f, "storage: {}", visible(problem, MAX_MESSAGE_CHARS))?;
        }
        for problem in &self.mirrors {
            writeln!(f, "{}", visible(problem, MAX_MESSAGE_CHARS))?;
        }
        for limit in self.open_files.iter().chain(&self.limits) {
            writeln!(f, "limit: {}", visible(limit, MAX_MESSAGE_CHARS))?;
        }
        for problem in &self.clock {
            writeln!(f, "clock: {}", visible(problem, MAX_MESSAGE_CHARS))?;
        }
        for records in &self.set_aside {
            writeln!(f, "set aside: {}", visible(records, MAX_MESSAGE_CHARS))?;
        }
        for reason in &self.certificates {
            writeln!(f, "certificates: {}", visible(reason, MAX_MESSAGE_CHARS))?;
        }
        for expiry in &self.expiring {
            writeln!(f, "expiry: {expiry}")?;
        }
        for directory in &self.filling {
            writeln!(f, "space: {}", visible(directory, MAX_MESSAGE_CHARS))?;
        }
        if let Some(repairs) = &self.repairs {
            writeln!(f, "repairs: {repairs}")?;
        }
        for entry in &self.troubles {
            writeln!(f, "{entry}")?;
        }
        match self.total.saturating_sub(self.troubles.len() as u64) {
            0 => Ok(()),
            omitted => writeln!(f, "and {omitted} more partitions: /troubles lists them"),
        }
    }
}

impl fmt::Display for ProblemEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = utc(u64::try_from(self.since_ms / 1000).unwrap_or(0));
        let kind = self.trouble.replace('_', " ");
        write!(
            f,
            "{}-{}: {kind} since {since} UTC",
            self.topic, self.partition
        )?;
        match self.message.as_str() {
            "" => Ok(()),
            message => write!(f, ": {}", visible(message, MAX_MESSAGE_CHARS)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_shows_readiness_and_the_others_show_problems() {
        let mut document = ProblemsDocument::default();
        assert_eq!(document.to_string(), "ready\n");
        document.total = 3;
        document.troubles.push(ProblemEntry {
            topic: "orders".to_owned(),
            partition: 7,
            trouble: "disk_full".to_owned(),
            since_ms: 1_709_210_096_000,
            message: "no\nspace".to_owned(),
        });
        let expected = "ready\norders-7: disk full since 2024-02-29 12:34 UTC: no\\nspace\n\
                        and 2 more partitions: /troubles lists them\n";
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
