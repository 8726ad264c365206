//! Counts events by their source, so that `millctl doctor` can name it.
//!
//! **Invariant:** nothing here is called for a batch that is stored normally.
//!
//! **Bound:** a shard remembers the `MAX_SOURCES` most recent sources of each kind of event.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_latency::attribution::{ClientTraffic, Event, EventCount, Source};
use millrace_model::{ErrorCode, TopicId};

/// Maximum sources of each kind of event in a shard, and in a broker's sample.
pub(crate) const MAX_SOURCES: usize = 64;

/// Names are truncated to this many bytes, which every topic name fits.
const MAX_NAME_LEN: usize = 256;

/// Rates over a shorter time are unreliable, so concurrent observers share a sample of the clients.
const MIN_TRAFFIC_INTERVAL: Duration = Duration::from_millis(500);

/// The reason of [`Event::Rejection`] for connections.
pub const REFUSED_CONNECTIONS: &str = "connections refused at a limit or for invalid input";

/// Returns the reason of [`Event::Rejection`] for batches.
pub fn rejected_batches(code: ErrorCode) -> String {
    format!("batches rejected with {code}")
}

pub(crate) fn failed_logins(mechanism: &str) -> String {
    format!("failed {mechanism} logins")
}

pub(crate) fn denied_operations(resource: &str) -> String {
    format!("denied {resource} operations")
}

/// A borrowed [`Source`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceRef<'a> {
    pub client_id: Option<&'a str>,
    pub address: Option<IpAddr>,
    pub group: Option<&'a str>,
    pub topic: Option<&'a str>,
    /// The topic, where its name is not at hand.
    pub topic_id: Option<TopicId>,
}

impl<'a> SourceRef<'a> {
    pub fn client(client_id: Option<&'a str>, address: IpAddr) -> Self {
        Self {
            client_id,
            address: Some(address),
            ..Self::default()
        }
    }

    pub fn topic(id: TopicId) -> Self {
        Self {
            topic_id: Some(id),
            ..Self::default()
        }
    }

    /// Copies the names. `name_of` resolves a topic ID.
    pub fn to_source(self, name_of: impl FnOnce(TopicId) -> Arc<str>) -> Source {
        let source = self.truncated();
        let resolved = source.topic_id.map(name_of);
        Source {
            client_id: source.client_id.map(str::to_owned),
            address: source.address.map(|it| it.to_canonical().to_string()),
            group: source.group.map(str::to_owned),
            topic: resolved.as_deref().or(source.topic).map(str::to_owned),
        }
    }

    fn truncated(self) -> Self {
        let truncate = |name: Option<&'a str>| {
            let name = name.filter(|it| !it.is_empty())?;
            Some(&name[..name.floor_char_boundary(MAX_NAME_LEN)])
        };
        Self {
            client_id: truncate(self.client_id),
            group: truncate(self.group),
            topic: truncate(self.topic),
            ..self
        }
    }
}

/// The sources of one shard.
#[derive(Debug, Default)]
pub(crate) struct Attribution {
    /// The most recent source of each kind comes first.
    events: RefCell<BTreeMap<Event, Vec<Entry>>>,
    traffic: RefCell<Option<(Instant, Vec<ClientTraffic>)>>,
}

#[derive(Debug)]
struct Entry {
    detail: String,
    client_id: Option<String>,
    address: Option<IpAddr>,
    group: Option<String>,
    topic: Option<String>,
    topic_id: Option<TopicId>,
    count: u64,
}

impl Entry {
    fn source(&self) -> SourceRef<'_> {
        SourceRef {
            client_id: self.client_id.as_deref(),
            address: self.address,
            group: self.group.as_deref(),
            topic: self.topic.as_deref(),
            topic_id: self.topic_id,
        }
    }
}

impl Attribution {
    pub(super) fn add(&self, event: Event, detail: &str, source: SourceRef<'_>, count: u64) {
        let (source, mut events) = (source.truncated(), self.events.borrow_mut());
        let entries = events.entry(event).or_default();
        let is_same = |it: &Entry| it.detail == detail && it.source() == source;
        let at = entries.iter().position(is_same).unwrap_or_else(|| {
            entries.truncate(MAX_SOURCES - 1);
            entries.push(Entry {
                detail: detail.to_owned(),
                client_id: source.client_id.map(str::to_owned),
                address: source.address,
                group: source.group.map(str::to_owned),
                topic: source.topic.map(str::to_owned),
                topic_id: source.topic_id,
                count: 0,
            });
            entries.len() - 1
        });
        entries[at].count += count;
        entries[..=at].rotate_right(1);
    }

    /// Returns the `limit` most recent sources of each kind. The others are forgotten, because
    /// their earlier events would otherwise appear as new ones in a later sample.
    pub(crate) fn events(
        &self,
        limit: usize,
        name_of: impl Fn(TopicId) -> Arc<str>,
    ) -> Vec<EventCount> {
        let mut counts = Vec::new();
        for (&event, entries) in &mut *self.events.borrow_mut() {
            entries.truncate(limit);
            counts.extend(entries.iter().map(|it| EventCount {
                event,
                detail: it.detail.clone(),
                source: it.source().to_source(&name_of),
                count: it.count,
            }));
        }
        counts
    }

    /// Returns the last sample of the clients if it is too early for another.
    pub(crate) fn recent_traffic(&self, now: Instant) -> Option<Vec<ClientTraffic>> {
        let traffic = self.traffic.borrow();
        let (at, clients) = traffic.as_ref()?;
        (now.duration_since(*at) < MIN_TRAFFIC_INTERVAL).then(|| clients.clone())
    }

    pub(crate) fn keep_traffic(&self, now: Instant, clients: &[ClientTraffic]) {
        self.traffic.replace(Some((now, clients.to_vec())));
    }
}

/// Derives a connection's rates from the byte counts that its transport keeps anyway.
#[derive(Clone, Copy, Debug)]
pub struct TrafficMeter {
    since: Instant,
    received: u64,
    sent: u64,
}

impl TrafficMeter {
    pub fn new(opened_at: Instant) -> Self {
        Self {
            since: opened_at,
            received: 0,
            sent: 0,
        }
    }

    /// Returns the rates since the previous call, without a source, or `None` if nothing passed.
    pub fn read(&mut self, now: Instant, received: u64, sent: u64) -> Option<ClientTraffic> {
        let next = Self {
            since: now,
            received,
            sent,
        };
        let before = std::mem::replace(self, next);
        let seconds = now.duration_since(before.since).max(MIN_TRAFFIC_INTERVAL);
        let rate = |now: u64, before| now.saturating_sub(before) as f64 / seconds.as_secs_f64();
        ((received, sent) != (before.received, before.sent)).then(|| ClientTraffic {
            bytes_in_per_second: rate(received, before.received),
            bytes_out_per_second: rate(sent, before.sent),
            ..ClientTraffic::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_source_outlives_any_number_of_rare_ones() {
        let (attribution, address) = (Attribution::default(), IpAddr::from([10, 0, 0, 1]));
        let add =
            |event, id: &str| attribution.add(event, "", SourceRef::client(Some(id), address), 1);
        add(Event::Join, &"\u{20ac}".repeat(1_000));
        for number in 0..1_000 {
            add(Event::Connection, &number.to_string());
            add(Event::Connection, "frequent");
        }
        let events = attribution.events(usize::MAX, |_| unreachable!());
        assert_eq!(events.len(), MAX_SOURCES + 1);
        let id = |at: usize| events[at].source.client_id.as_deref();
        assert_eq!((id(0), events[0].count), (Some("frequent"), 1_000));
        assert_eq!(id(MAX_SOURCES).map(str::len), Some(255));
    }
}
