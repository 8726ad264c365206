//! The schema of the audit file: one JSON object per line. `docs/security.md` lists the fields.

use std::borrow::Cow;
use std::net::IpAddr;

use millrace_latency::display::utc;
use millrace_model::{BrokerId, Timestamp};
use serde::Serialize;

/// Maximum length, in characters, of a client-controlled string.
const MAX_CHARS: usize = 256;

/// The type of an audit event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A login succeeded or failed.
    Login,
    /// An operation was denied.
    Refusal,
    /// A resource was changed.
    Change,
    /// Events were lost.
    Lost,
}

/// The principal and connection that caused an event.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Origin<'a> {
    /// For example `User:alice`. `None` if the client gave no name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub principal: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<Cow<'a, str>>,
}

/// The fields of an audit line, except for the time and the broker ID.
#[derive(Clone, Debug, Serialize)]
pub struct Event<'a> {
    pub event: Kind,
    #[serde(flatten)]
    pub by: Origin<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mechanism: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) decision: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub times: Option<u64>,
    /// Whether the event may use the queue capacity that is reserved for administrative changes.
    #[serde(skip)]
    pub(super) has_priority: bool,
}

/// Returns the value of the `decision` field.
pub(super) const fn decision(is_allowed: bool) -> &'static str {
    match is_allowed {
        true => "allowed",
        false => "denied",
    }
}

impl<'a> Event<'a> {
    pub(super) fn new(event: Kind, origin: Origin<'a>) -> Self {
        Self {
            event,
            by: origin,
            mechanism: None,
            operation: None,
            resource: None,
            name: None,
            decision: None,
            rule: None,
            reason: None,
            times: None,
            has_priority: event == Kind::Change,
        }
    }

    /// Formats the event as a JSON line, including the newline.
    pub(super) fn line(&self, at: Timestamp, broker: BrokerId) -> String {
        #[derive(Serialize)]
        struct Line<'a> {
            time: String,
            broker: u32,
            #[serde(flatten)]
            event: &'a Event<'a>,
        }
        let line = Line {
            time: time(at),
            broker: broker.0,
            event: self,
        };
        serde_json::to_string(&line).expect("all map keys are strings") + "\n"
    }
}

/// Truncates a client-controlled string, which can be as long as a request.
pub fn truncate(text: &str) -> Cow<'_, str> {
    let end = text.char_indices().nth(MAX_CHARS);
    Cow::Borrowed(end.map_or(text, |(end, _)| &text[..end]))
}

/// Formats a timestamp as RFC 3339, in UTC.
fn time(Timestamp(ms): Timestamp) -> String {
    let ms = u64::try_from(ms).unwrap_or(0);
    let (seconds, ms) = (ms / 1_000, ms % 1_000);
    let minute = utc(seconds).replace(' ', "T");
    format!("{minute}:{:02}.{ms:03}Z", seconds % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_omits_unknown_fields() {
        let origin = Origin {
            principal: Some("User:a\"b\n".into()),
            address: "10.0.0.1".parse().ok(),
            protocol: Some("kafka"),
            client_id: None,
        };
        let event = Event {
            operation: Some("Write"),
            resource: Some("topic"),
            name: Some(truncate("t")),
            decision: Some(decision(false)),
            ..Event::new(Kind::Refusal, origin)
        };
        let line = event.line(Timestamp(1_700_000_000_042), BrokerId(3));
        let expected = concat!(
            r#"{"time":"2023-11-14T22:13:20.042Z","broker":3,"event":"refusal","principal":"User:a\"b\n","address":"10.0.0.1","#,
            r#""protocol":"kafka","operation":"Write","resource":"topic","name":"t","decision":"denied"}"#,
            "\n"
        );
        assert_eq!(line, expected);
        let long = "\u{e9}".repeat(1_000);
        assert_eq!(truncate(&long).chars().count(), MAX_CHARS);
    }
}
